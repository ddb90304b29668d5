package e2e_test

import (
	"os/exec"
	"testing"
	"time"

	"authd/test/testnet"
)

// Lab tests run the built binary and real programs (Knot, Unbound, dig, python3-dkim) in their own
// network and PID namespaces. See package testnet.

// A lab is the environment of a test that runs in its own network and PID namespaces.
type lab struct {
	*testing.T
	dir string
}

// enterLab runs the test again in a child process with new namespaces. In the child, it returns the
// lab. In the original process, it returns nil after the child has exited, and the caller must then
// return.
func enterLab(t *testing.T) *lab {
	t.Helper()
	inner := testnet.EnterLab(t)
	if inner == nil {
		return nil
	}
	return &lab{T: t, dir: inner.Dir}
}

func (l *lab) zonetestLab() *testnet.Lab { return &testnet.Lab{T: l.T, Dir: l.dir} }

// requiredProgramPath returns the path of one of the programs that lab tests require.
func (l *lab) requiredProgramPath(name string) string {
	l.Helper()
	return l.zonetestLab().ProgramPath(name)
}

// runProgram runs a program to completion and returns its output. It fails the test if the program
// fails.
func (l *lab) runProgram(name string, args ...string) string {
	l.Helper()
	return l.zonetestLab().Run(name, args...)
}

// startProcess starts a program in the background.
func (l *lab) startProcess(name string, cmd *exec.Cmd) *testnet.Process {
	l.Helper()
	return l.zonetestLab().Start(name, cmd)
}

// eventually calls condition until it returns nil. After timeout, it fails the test with the last
// error.
func (l *lab) eventually(timeout time.Duration, description string, condition func() error) {
	l.Helper()
	l.zonetestLab().Eventually(timeout, description, condition)
}

// writeFile writes a file below the lab's directory and returns its path.
func (l *lab) writeFile(name, text string) string {
	l.Helper()
	return l.zonetestLab().WriteFile(name, text)
}
