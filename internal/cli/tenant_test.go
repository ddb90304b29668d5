package cli

import (
	"bytes"
	"strings"
	"testing"

	"authd/internal/apiserver/servertest"
)

func TestDomainAddRequiresTenantOnceThereIsAnother(t *testing.T) {
	for _, other := range []string{"aaa", "zzz"} { // listed before and after default
		env := servertest.New(t)
		run := startAPI(t, env)
		for _, row := range strings.Split(strings.TrimSpace(run(ExitOK, "tenant", "list")), "\n")[1:] {
			run(ExitOK, "tenant", "delete", strings.Fields(row)[0], "--yes")
		}
		run(ExitOK, "domain", "add", "first.example")
		run(ExitOK, "domain", "add", "second.example")

		run(ExitOK, "tenant", "add", other)
		before := env.EncodedState()
		if out := run(ExitUsage, "domain", "add", "third.example"); !strings.Contains(out, "--tenant is required") {
			t.Errorf("domain add printed %q, want it to ask for --tenant", out)
		}
		if !bytes.Equal(env.EncodedState(), before) {
			t.Error("the refused domain add changed the state")
		}
		run(ExitOK, "domain", "add", "third.example", "--tenant", "default")
		run(ExitOK, "domain", "add", "fourth.example", "--tenant", other)
		if out := run(ExitOK, "domain", "list", "--tenant", "default"); strings.Count(out, ".example") != 3 {
			t.Errorf("the tenant default has these domains, want the first three:\n%s", out)
		}
	}
}
