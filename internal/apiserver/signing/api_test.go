package signing_test

import (
	"testing"

	"authd/internal/apiserver"
	"authd/internal/apiserver/servertest"
)

// house is an API with its replica, and what the tests here do with it.
type testEnv struct{ *servertest.Env }

func newTestEnv(t *testing.T, options ...func(*apiserver.Config)) *testEnv {
	t.Helper()
	return &testEnv{servertest.New(t, options...)}
}

// in is the same house for a test within its test.
func (env *testEnv) forSubtest(t *testing.T) *testEnv { return &testEnv{env.Env.ForSubtest(t)} }
