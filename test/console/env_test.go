package console

import (
	"testing"

	"authd/internal/apiserver"
	"authd/internal/apiserver/servertest"
)

// A testEnv is a [servertest.Env] with the helper methods of this package's tests.
type testEnv struct{ *servertest.Env }

func newTestEnv(t *testing.T, options ...func(*apiserver.Config)) *testEnv {
	t.Helper()
	return &testEnv{servertest.New(t, options...)}
}
