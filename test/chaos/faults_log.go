//go:build linux

package main

import (
	"context"
	"io"
	"os"
	"time"
)

// A logPipe carries a node's output to its log file, as a collector would.
type logPipe struct{ r, w *os.File }

func newLogPipe(n *node) (logPipe, error) {
	file, err := n.openLog()
	if err != nil {
		return logPipe{}, err
	}
	r, w, err := os.Pipe()
	if err != nil {
		file.Close()
		return logPipe{}, err
	}
	go func() {
		defer file.Close()
		io.Copy(file, r) // until the fault
	}()
	return logPipe{r, w}, nil
}

// stallReader stops reading from the pipe, and fills it.
func (p logPipe) stallReader() error {
	if err := p.r.SetReadDeadline(time.Now()); err != nil {
		return err
	}
	go p.w.Write(make([]byte, 2<<20)) // more than a pipe holds, so it blocks until p.r is closed
	return nil
}

func (p logPipe) closeReader() error { return p.r.Close() }

// breakLogReaders returns a fault that breaks the readers of all nodes' logs. The leader then
// crashes, which gives Raft something to log. The other nodes must accept writes, and stop on
// SIGTERM.
func breakLogReaders(breakReader func(logPipe) error) func(context.Context, *trial) error {
	return func(ctx context.Context, t *trial) error {
		pipes := map[*node]logPipe{}
		for _, n := range t.nodes {
			p, err := newLogPipe(n)
			if err != nil {
				return err
			}
			defer p.w.Close()
			defer p.r.Close()
			pipes[n] = p
		}
		if err := t.restartInTurn(ctx, func(n *node) error { return n.startWithOutput(pipes[n].w) }); err != nil {
			return err
		}
		for _, p := range pipes {
			if err := breakReader(p); err != nil {
				return err
			}
		}
		if err := onLeader((*trial).crashNode)(ctx, t); err != nil {
			return err
		}
		if err := t.waitHealthy(ctx, recoveryTimeout); err != nil {
			return err
		}
		return t.restartInTurn(ctx, (*node).start)
	}
}
