package node

import (
	"context"
	"errors"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"sync"
	"testing"
	"time"

	"golang.org/x/sys/unix"
)

// The predecessor removes its PID file as soon as it may exit. If the successor wrote its PID only
// then, the write could fall between the predecessor's check and its removal.
func TestPIDFileIsWrittenBeforePredecessorExits(t *testing.T) {
	dir := t.TempDir()
	l, err := listenForSuccessor(dir)
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	address, cleanup, err := handoverSocketAddr(dir)
	if err != nil {
		t.Fatal(err)
	}
	defer cleanup()
	successorEnd, err := net.DialUnix("unixpacket", nil, address)
	if err != nil {
		t.Fatal(err)
	}
	defer successorEnd.Close()
	predecessorEnd, err := l.AcceptUnix()
	if err != nil {
		t.Fatal(err)
	}
	defer predecessorEnd.Close()
	lock, err := lockDataDir(dir)
	if err != nil {
		t.Fatal(err)
	}
	defer lock.Close()

	p := &process{config: startConfig{nodeConfig: &nodeConfig{PIDFile: filepath.Join(dir, "pid")}}, logger: slog.New(slog.DiscardHandler)}
	p.handover = &handoverState{dataDirLock: lock, predecessor: &predecessorProcess{conn: successorEnd, exited: make(chan struct{})}}
	// A FIFO blocks the write until it has a reader.
	pipe := p.config.PIDFile + ".new"
	if err := unix.Mkfifo(pipe, 0o600); err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(t.Context())
	var wg sync.WaitGroup
	wg.Go(func() { p.finishTakeOver(ctx) })
	defer p.tasks.Wait()
	defer wg.Wait()
	defer cancel()
	defer func() {
		// If the test fails early, unblock the writer.
		if f, err := os.OpenFile(pipe, os.O_RDWR, 0); err == nil {
			t.Cleanup(func() { f.Close() })
		}
	}()
	predecessorEnd.SetReadDeadline(time.Now().Add(50 * time.Millisecond))
	if m, _, err := receiveHandoverMessage(predecessorEnd); !errors.Is(err, os.ErrDeadlineExceeded) {
		t.Fatalf("received %q (%v) before the PID file was written, want a timeout", m.Kind, err)
	}
	reader, err := os.Open(pipe)
	if err != nil {
		t.Fatal(err)
	}
	defer reader.Close()
	if _, err := reader.Read(make([]byte, 16)); err != nil {
		t.Fatal(err)
	}
	predecessorEnd.SetReadDeadline(time.Now().Add(10 * time.Second))
	if m, _, err := receiveHandoverMessage(predecessorEnd); err != nil || m.Kind != handoverMsgSuccessorServing {
		t.Fatalf("received %q, %v, want %q", m.Kind, err, handoverMsgSuccessorServing)
	}
	if _, err := os.Stat(p.config.PIDFile); err != nil {
		t.Errorf("Stat(PID file): %v", err)
	}
}

func TestReadPIDFileRejectsProcessGroups(t *testing.T) {
	path := filepath.Join(t.TempDir(), "pid")
	for _, text := range []string{"-1\n", "0\n", "-234\n"} {
		if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		if pid, err := ReadPIDFile(path); err == nil {
			t.Errorf("ReadPIDFile of %q = %d, want an error", text, pid)
		}
	}
}
