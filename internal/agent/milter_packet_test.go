package agent

import (
	"bufio"
	"io"
	"log/slog"
	"net"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

func TestMilterWaitsLongUnlessMailServerHasTheMessage(t *testing.T) {
	for _, command := range "ODCHMRTLNBEAUK" {
		synctest.Test(t, func(t *testing.T) {
			agentEnd, serverEnd := net.Pipe()
			defer serverEnd.Close()
			listener := (&mailFilter{logger: slog.New(slog.DiscardHandler)}).wrapListener(nil)
			c := &validatingMilterConn{
				Conn:     agentEnd,
				listener: listener.(*validatingMilterListener),
				in:       bufio.NewReader(agentEnd),
			}
			go io.WriteString(serverEnd, "\x00\x00\x00\x04"+string(command)+"x\x00x")
			start := time.Now()
			if _, err := io.Copy(io.Discard, c); err != nil {
				t.Fatal(err)
			}
			want := 2 * time.Hour
			if strings.ContainsRune("LNB", command) {
				want = 5 * time.Minute
			}
			if got := time.Since(start); got != want {
				t.Errorf("after the packet %c, the agent waited for %s, want %s", command, got, want)
			}
		})
	}
}
