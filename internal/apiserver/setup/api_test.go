package setup_test

import (
	"testing"

	"authd/internal/apiserver"
	"authd/internal/apiserver/servertest"
)

// A fixture is a test API server with the helper methods of this package's tests.
type fixture struct{ *servertest.Env }

func newFixture(t *testing.T, options ...func(*apiserver.Config)) *fixture {
	t.Helper()
	return &fixture{servertest.New(t, options...)}
}
