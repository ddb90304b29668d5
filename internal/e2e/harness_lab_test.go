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
	inner := zonetest.EnterLab(t)
	if inner == nil {
		return nil
	}
	return &lab{T: t, dir: inner.Dir}
}

func (l *lab) zonetestLab() *zonetest.Lab { return &zonetest.Lab{T: l.T, Dir: l.dir} }

// program finds a program that the lab checked for.
func (l *lab) programPath(name string) string {
	l.Helper()
	return l.zonetestLab().ProgramPath(name)
}

// run runs a program to its end and gives its output.
func (l *lab) runProgram(name string, args ...string) string {
	l.Helper()
	return l.zonetestLab().Run(name, args...)
}

// start starts a program that goes on running.
func (l *lab) startProcess(name string, cmd *exec.Cmd) *zonetest.Process {
	l.Helper()
	return l.zonetestLab().Start(name, cmd)
}

// eventually tries until there is no error, and fails the test with the last one
// when the time is over.
func (l *lab) eventually(timeout time.Duration, description string, condition func() error) {
	l.Helper()
	l.zonetestLab().Eventually(timeout, description, condition)
}

// write writes a file below the lab's directory and gives its path.
func (l *lab) writeFile(name, text string) string {
	l.Helper()
	return l.zonetestLab().WriteFile(name, text)
}
