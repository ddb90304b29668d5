package agent

import (
	"context"
	"errors"
	"io/fs"
	"net"
	"os"
	"slices"
	"strings"
	"syscall"
	"time"
)

const (
	// startTimeout is how long [Check] waits for the agent, which has often just been restarted.
	startTimeout      = 5 * time.Second
	startPollInterval = 100 * time.Millisecond
	// relockInterval is how soon the agent locks an output directory that was replaced.
	relockInterval = time.Second
)

var errNotRunning = errors.New("the agent is not running")

// checkRunning returns a problem for each address and output of c that no agent serves.
func (c *config) checkRunning(ctx context.Context) []Problem {
	for deadline := time.Now().Add(startTimeout); ; time.Sleep(startPollInterval) {
		var problems []Problem
		for _, address := range slices.Concat(c.Listen, c.Milter.Listen) {
			if err := checkListening(address); err != nil {
				problems = append(problems, Problem{Subject: "listen " + address, Err: err})
			}
		}
		for _, out := range c.Outputs {
			if err := checkDirectoryHeld(out.Dir); err != nil {
				problems = append(problems, Problem{Subject: "output " + out.Dir, Err: err})
			}
		}
		if len(problems) == 0 || ctx.Err() != nil || time.Now().After(deadline) {
			return problems
		}
	}
}

// splitNetwork returns the arguments for [net.Dial] that reach an address of the configuration.
func splitNetwork(address string) (network, rest string) {
	if path, ok := strings.CutPrefix(address, "unix:"); ok {
		return "unix", path
	}
	return "tcp", address
}

func checkListening(address string) error {
	network, address := splitNetwork(address)
	conn, err := net.DialTimeout(network, address, requestTimeout)
	switch {
	case errors.Is(err, syscall.ECONNREFUSED), errors.Is(err, fs.ErrNotExist):
		return errNotRunning
	case err != nil:
		return err
	}
	return conn.Close()
}

// holdDirectory keeps a shared lock on dir until ctx is done. An agent that only writes files has no
// port, so the lock shows that it runs. The kernel releases it however the process ends.
func holdDirectory(ctx context.Context, dir string) {
	var held *os.File // closing a nil file does nothing
	for {
		if f, err := lockDirectory(dir, syscall.LOCK_SH); err == nil {
			held.Close()
			held = f
		}
		select {
		case <-time.After(relockInterval):
		case <-ctx.Done():
			held.Close()
			return
		}
	}
}

// checkDirectoryHeld returns an error unless a process runs [holdDirectory] for dir.
func checkDirectoryHeld(dir string) error {
	f, err := lockDirectory(dir, syscall.LOCK_EX)
	switch {
	case errors.Is(err, syscall.EWOULDBLOCK):
		return nil
	case err == nil:
		f.Close()
	case !errors.Is(err, fs.ErrNotExist):
		return err
	}
	return errNotRunning
}

// lockDirectory locks dir without waiting. Closing the file releases the lock.
func lockDirectory(dir string, how int) (*os.File, error) {
	f, err := os.OpenFile(dir, os.O_RDONLY|syscall.O_DIRECTORY, 0)
	if err != nil {
		return nil, err
	}
	if err := syscall.Flock(int(f.Fd()), how|syscall.LOCK_NB); err != nil {
		return nil, errors.Join(err, f.Close())
	}
	return f, nil
}
