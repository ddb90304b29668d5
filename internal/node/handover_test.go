package node

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func TestHandoverSocketSupportsLongPaths(t *testing.T) {
	dir := filepath.Join(t.TempDir(), strings.Repeat("long", 30))
	if err := os.Mkdir(dir, 0o700); err != nil {
		t.Fatal(err)
	}
	l, err := listenForSuccessor(dir)
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	go func() {
		if conn, err := l.AcceptUnix(); err == nil {
			receiveHandoverMessage(conn)
			sendHandoverMessage(conn, handoverMessage{Kind: handoverMsgRefused, PID: 7, Reason: "not today"}, nil)
			conn.Close()
		}
	}()
	if _, err := requestHandover(t.Context(), dir, nil); err == nil || !strings.Contains(err.Error(), "process 7 rejected the handover: not today") {
		t.Errorf("requestHandover() = %v, want the refusal of process 7", err)
	}
}
