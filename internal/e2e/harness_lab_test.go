package e2e_test

import (
	"os/exec"
	"testing"
	"time"

	"authd/zone/zonetest"
)

// The lab drives the built binary and real programs (Knot, unbound, dig,
// python3-dkim) in network and process namespaces of its own: see zonetest.

// lab is a namespace with the programs started in it.
type lab struct {
	*testing.T
	dir string
}

// enterLab runs the test in a namespace of its own. It returns nil in the
// process that the test began in, once the other has ended: the caller returns.
func enterLab(t *testing.T) *lab {
	t.Helper()
	in := zonetest.EnterLab(t)
	if in == nil {
		return nil
	}
	return &lab{T: t, dir: in.Dir}
}

func (l *lab) in() *zonetest.Lab { return &zonetest.Lab{T: l.T, Dir: l.dir} }

// program finds a program that the lab checked for.
func (l *lab) program(name string) string {
	l.Helper()
	return l.in().ProgramPath(name)
}

// run runs a program to its end and gives its output.
func (l *lab) run(name string, args ...string) string {
	l.Helper()
	return l.in().Run(name, args...)
}

// start starts a program that goes on running.
func (l *lab) start(name string, c *exec.Cmd) *zonetest.Process {
	l.Helper()
	return l.in().Start(name, c)
}

// eventually tries until there is no error, and fails the test with the last one
// when the time is over.
func (l *lab) eventually(within time.Duration, what string, try func() error) {
	l.Helper()
	l.in().Eventually(within, what, try)
}

// write writes a file below the lab's directory and gives its path.
func (l *lab) write(name, text string) string {
	l.Helper()
	return l.in().WriteFile(name, text)
}
