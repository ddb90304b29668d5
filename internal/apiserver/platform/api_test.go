package platform_test

import (
	"testing"

	"authd/internal/apiserver"
	"authd/internal/apiserver/servertest"
)

// house is an API with its replica, and what the tests here do with it.
type house struct{ *servertest.Env }

func newHouse(t *testing.T, changes ...func(*apiserver.Config)) *house {
	t.Helper()
	return &house{servertest.New(t, changes...)}
}
