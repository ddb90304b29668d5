package e2e

import (
	"os"
	"syscall"
	"testing"

	"authd/internal/testenv"
	"authd/test/integration/testbed"
)

// markLongParallel marks a test that takes minutes. It runs only with the build tag
// integration, and then in parallel with others.
func markLongParallel(t *testing.T) {
	t.Helper()
	testenv.MarkSlow(t)
	t.Parallel()
}

// buildAuthd returns the path of a private copy of authd.
func buildAuthd(t *testing.T) (binary string) {
	t.Helper()
	return testbed.Build(t, "")
}

// writeProgram writes an executable file. It blocks forks meanwhile, because a child of another test
// would keep the file open until it calls exec, and the program would fail to start with ETXTBSY
// (https://go.dev/issue/22315).
func writeProgram(path string, text []byte) error {
	syscall.ForkLock.RLock()
	defer syscall.ForkLock.RUnlock()
	return os.WriteFile(path, text, 0o700)
}
