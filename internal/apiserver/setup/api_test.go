package setup_test

import (
	"testing"

	"authd/internal/apiserver"
	"authd/internal/apiserver/servertest"
)

// house is an API with its replica, and what the tests here do with it.
type fixture struct{ *servertest.Env }

func newFixture(t *testing.T, options ...func(*apiserver.Config)) *fixture {
	t.Helper()
	return &fixture{servertest.New(t, options...)}
}
