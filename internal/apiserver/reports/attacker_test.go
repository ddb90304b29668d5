package reports_test

import (
	"bytes"
	"compress/gzip"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"net/smtp"
	"os"
	"os/exec"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"authd/internal/apiserver/servertest"
)

// An attacker floods the SMTP server that accepts reports. It runs in its own process, so that the
// test can measure the cost to the server alone.
type attacker struct {
	Inbox          string
	Report, Forged []byte // a genuine report, and one signed by the wrong domain
	Slow           []byte // a maximum-size report from an authenticated sender

	decompressionBomb                       []byte // a decompression bomb
	manyHeadersMessage, foldedHeaderMessage []byte // a signature over 5,000 headers, and a header of 10,000 lines
	stopped                                 atomic.Bool
	numMessagesSent, numAbandonedConns      atomic.Uint64
}

// attackStats counts the messages that an attacker delivered and the connections that it abandoned
// midway.
type attackStats struct{ Messages, AbandonedConns uint64 }

func TestMain(m *testing.M) {
	if os.Getenv("AUTHD_TEST_ATTACKER") == "" {
		os.Exit(m.Run())
	}
	in, a := json.NewDecoder(os.Stdin), attacker{}
	if err := in.Decode(&a); err != nil {
		panic(err)
	}
	a.runUntilStdinCloses()
	a.printStats()
}

func (a *attacker) printStats() {
	err := json.NewEncoder(os.Stdout).Encode(attackStats{a.numMessagesSent.Load(), a.numAbandonedConns.Load()})
	if err != nil {
		panic(err)
	}
}

// runUntilStdinCloses attacks until standard input is closed. It prints its statistics once the
// attack is under way.
func (a *attacker) runUntilStdinCloses() {
	a.decompressionBomb = []byte(gzipMessage("a@b.example", "<feedback><record>"+strings.Repeat("\x00", 40<<20)))
	a.foldedHeaderMessage = []byte("From: a@evil.example\r\nX: a\r\n" + strings.Repeat(" \r\n", 10_000) + "\r\n")
	a.manyHeadersMessage = []byte("From: a@evil.example\r\nDKIM-Signature: v=1; a=ed25519-sha256; d=evil.example; s=s1; bh=47DEQpj8HBSa+/TImW+5JCeuQeRkm5NMpJWZG3hSuFU=; b=AAAA; h=from" +
		strings.Repeat(":a", 5000) + "\r\n" + strings.Repeat("b:\r\n", 3500) + "\r\n")
	var wg sync.WaitGroup
	for seed := range uint64(8) {
		wg.Go(func() { a.runWorker(rand.New(rand.NewPCG(seed, 1))) })
	}
	deadline := time.Now().Add(servertest.EventuallyTimeout)
	for (a.numMessagesSent.Load() == 0 || a.numAbandonedConns.Load() == 0) && time.Now().Before(deadline) {
		time.Sleep(10 * time.Millisecond)
	}
	a.printStats()
	_, _ = io.Copy(io.Discard, os.Stdin)
	a.stopped.Store(true)
	wg.Wait()
}

// runWorker attacks until a.stopped is set. It keeps only a few abandoned connections open, because
// they would use up the slots for later ones.
func (a *attacker) runWorker(rng *rand.Rand) {
	const dialog = "EHLO x\r\nMAIL FROM:<>\r\nRCPT TO:<a@" + reportsHost + ">\r\nDATA\r\nFrom: a@b.example\r\n"
	var open []net.Conn
	for !a.stopped.Load() {
		if rng.IntN(4) == 0 {
			if c, err := net.Dial("tcp", a.Inbox); err == nil {
				fmt.Fprint(c, dialog[:rng.IntN(len(dialog))])
				open = append(open, c)
				a.numAbandonedConns.Add(1)
			}
		} else if client, err := smtp.Dial(a.Inbox); err == nil {
			for range 5 {
				if sendToReportHost(client, a.randomMessage(rng)) == nil {
					a.numMessagesSent.Add(1)
				}
			}
			client.Close()
		}
		if len(open) > 2 {
			open[0].Close()
			open = open[1:]
		}
	}
	for _, c := range open {
		c.Close()
	}
}

// randomMessage returns an expensive message, a forged report, or a genuine report with random
// bytes changed.
func (a *attacker) randomMessage(rng *rand.Rand) []byte {
	switch rng.IntN(100) {
	case 0:
		return a.Slow
	case 1, 2:
		return a.manyHeadersMessage
	case 3, 4:
		return a.foldedHeaderMessage
	case 5, 6, 7, 8, 9, 10, 11, 12, 13, 14:
		return a.decompressionBomb
	}
	if rng.IntN(3) == 0 {
		return a.Forged
	}
	changed := bytes.Clone(a.Report)
	body := bytes.Index(changed, []byte("<feedback>"))
	for range 1 + rng.IntN(20) {
		changed[body+rng.IntN(len(changed)-body-20)] = "<>&/019az \x00\xff"[rng.IntN(12)]
	}
	return changed
}

// gzipMessage returns a message whose body is file, compressed with gzip.
func gzipMessage(from, file string) string {
	var out bytes.Buffer
	w := gzip.NewWriter(&out)
	_, _ = io.WriteString(w, file)
	_ = w.Close()
	return "From: " + from + "\r\nContent-Type: application/gzip\r\nContent-Transfer-Encoding: base64\r\n\r\n" +
		base64.StdEncoding.EncodeToString(out.Bytes()) + "\r\n"
}

// An attackProcess is a running [attacker] subprocess.
type attackProcess struct {
	t       *testing.T
	process *exec.Cmd
	stdin   io.WriteCloser
	output  *json.Decoder
}

// startAttack starts an attacker, and waits until it has delivered a message and abandoned a
// connection.
func startAttack(t *testing.T, config *attacker) *attackProcess {
	t.Helper()
	a := &attackProcess{t: t, process: exec.Command(os.Args[0])}
	a.process.Env = append(os.Environ(), "AUTHD_TEST_ATTACKER=1")
	a.process.Stderr = os.Stderr
	out, err := a.process.StdoutPipe()
	if err == nil {
		a.stdin, err = a.process.StdinPipe()
	}
	if err == nil {
		err = a.process.Start()
	}
	if err == nil {
		err = json.NewEncoder(a.stdin).Encode(config)
	}
	if err != nil {
		t.Fatal(err)
	}
	a.output = json.NewDecoder(out)
	var stats attackStats
	if err := a.output.Decode(&stats); err != nil || stats.Messages == 0 || stats.AbandonedConns == 0 {
		t.Errorf("attack stats = %+v, %v; want some messages and abandoned connections", stats, err)
	}
	return a
}

func (a *attackProcess) stop() (stats attackStats) {
	a.t.Helper()
	a.stdin.Close()
	if err := errors.Join(a.output.Decode(&stats), a.process.Wait()); err != nil {
		a.t.Fatal(err)
	}
	return stats
}
