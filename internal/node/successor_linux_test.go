package node

import (
	"errors"
	"net"
	"os"
	"os/exec"
	"syscall"
	"testing"
	"time"
)

func TestStuckSuccessorIsKilled(t *testing.T) {
	const dirEnv = "AUTHD_TEST_STUCK_SUCCESSOR"
	if dir := os.Getenv(dirEnv); dir != "" {
		// This is the successor. It connects, and then waits for a message that never comes.
		address, _, err := handoverSocketAddr(dir)
		if err != nil {
			t.Fatal(err)
		}
		conn, err := net.DialUnix(address.Net, nil, address)
		if err != nil {
			t.Fatal(err)
		}
		_, err = conn.Read(make([]byte, 1))
		t.Fatalf("Read() = %v, want to be killed", err)
	}
	dir := t.TempDir()
	listener, err := listenForSuccessor(dir)
	if err != nil {
		t.Fatal(err)
	}
	defer listener.Close()
	successor := exec.Command(os.Args[0], "-test.run=^TestStuckSuccessorIsKilled$")
	successor.Env = append(os.Environ(), dirEnv+"="+dir)
	if err := successor.Start(); err != nil {
		t.Fatal(err)
	}
	conn, err := listener.AcceptUnix()
	if err != nil {
		t.Fatal(err)
	}
	p := &process{handover: &handoverState{successorTimeout: time.Millisecond}}
	if _, err := p.awaitSuccessorServing(conn); !errors.Is(err, os.ErrDeadlineExceeded) {
		t.Errorf("awaitSuccessorServing() = %v, want a timeout", err)
	}
	conn.Close()
	if err := successor.Wait(); successor.ProcessState.Sys().(syscall.WaitStatus).Signal() != syscall.SIGKILL {
		t.Errorf("successor ended with %v, want SIGKILL", err)
	}
}
