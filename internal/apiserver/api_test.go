package apiserver_test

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

// in is the same house for a test within its test.
func (h *house) in(t *testing.T) *house { return &house{h.Env.ForSubtest(t)} }
