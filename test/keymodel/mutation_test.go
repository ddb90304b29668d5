package keymodel

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"authd/internal/testenv"
)

const (
	rules = "../../keys/ring.go"
	truth = "world_test.go"
)

// Each mutation breaks a rule, drops an assumption or tightens a bound.
var mutations = []struct{ name, file, old, new string }{
	{"no wait for caches", rules, "oldestAnswer -= t.Cache", ""},
	{"server watermark without history", rules,
		"f.Servers.AsOf(oldestAnswer)", "min(f.Servers.AsOf(f.Now), oldestAnswer)"},
	{"no wait for leases", rules, " - t.Lease", ""},
	{"no wait for mail in transit", rules, " - t.Transit", ""},
	{"same second counts as served", rules, "s.Since >= before", "s.Since > before"},
	{"same second counts as drained", rules, "s.Since < drained", "s.Since <= drained"},
	{"planned switch skips a server", rules, "(f, t, urgent)", "(f, t, true)"},
	{"urgent switch waits for all", rules, "(f, t, urgent)", "(f, t, false)"},
	{"no propagation timeout", rules, " - t.PropagationTimeout", ""},
	{"no grace", rules, " && s.Since < f.Now-t.Grace", ""},
	{"stolen key drains", rules, "s.Stolen && s.Since < f.Now-t.Grace", "false"},
	{"stolen successor", rules, " || !s.isUsable()", " || s.Key.IsLost()"},
	{"lost successor", rules, " || !s.isUsable()", " || s.Stolen"},
	{"lost key is not urgent", rules, "|| !r.Slots[active].isUsable()", "|| r.Slots[active].Stolen"},
	{"lost next key stays", rules, "s.Stage == NextKey && s.Key.IsLost()", "false"},
	{"lost key does not drain", rules, "s.Stage == NextKey && s.Key.IsLost()", "s.Key.IsLost()"},
	{"successor without CNAME", rules, "f.Reach[i] != reach && f.Reach[i] != Pasted", "false"},
	{"partial reach is never used", rules, "reach = Partial", ""},
	{"planned switch to a partial reach", rules, "urgent && !r.hasBetter", "!r.hasBetter"},
	{"partial reach beats a whole one", rules, "f.Reach[i] == Reachable && !isDraining", "isDraining && false"},
	{"partial reach beats a good copy", rules, "f.Reach[i] == Pasted && s.Stage == Retired && s.isUsable()", "false"},
	{"partial reach waits for a lost key", rules, "&& !isDraining", "&& (isDraining || true)"},
	{"lost CNAME is not urgent", rules, " || f.Reach[active] == Missing", ""},
	{"no return to a retired key", rules, "urgent && i >= 0", "false"},
	{"no replacement in place", rules, "case unusable &&", "case unusable && false &&"},
	{"hasty replacement in place", rules, " && !r.freesSlotSoon(f, reach)", ""},
	{"stolen key waits for a lost one", rules, "Retired && s.Stolen", "Retired"},
	{"pasted key stops", rules, " && f.Reach[active] != Pasted", ""},
	{"pasted slot is refilled", rules, "stage && f.Reach[i] == reach", "stage && f.Reach[i] != Missing"},
	{"no planned rotation", rules, " || r.Slots[active].Since < f.RotateBefore", ""},
	{"deleted domain signs", rules, "Retired}, active >= 0", "Retired}, false"},
	{"backup keeps its times", rules, "s.Since = now", ""},
	{"backup stays unused", rules, "r.Used = true // perhaps", "//"},
	{"stale node renews leases", truth,
		"m.signer = m.node", "m.signer = m.node; m.signer.age = min(m.node.age, int8(m.Lease))"},
	{"clock jumps count", "explore_test.go", "m.tick(true)", "m.advanceClock()"},
	{"partitions cost nothing", truth, "s.late = m.has(partitions)", ""},
	{"tighter bound on signing", truth, "<= grace+spread", "< grace+spread"},
	{"tighter bound on revocation", truth, "<= 2*grace+spread", "< 2*grace+spread"},
	{"tighter bound on forgery", truth, "< 2*grace+2*spread", "< 2*grace+2*spread-1"},
}

// TestMutations checks that TestExplore finds a violation after each mutation. Without AUTHD_LONG,
// it checks only that each still applies.
func TestMutations(t *testing.T) {
	for _, m := range mutations {
		t.Run(m.name, func(t *testing.T) {
			src, err := os.ReadFile(m.file)
			if err != nil {
				t.Fatal(err)
			}
			if n := strings.Count(string(src), m.old); n != 1 {
				t.Fatalf("%s contains %q %d times, want 1", m.file, m.old, n)
			}
			if !testenv.IsLong() {
				return
			}
			mutant := writeTemp(t, strings.Replace(string(src), m.old, m.new, 1))
			overlay := writeTemp(t, fmt.Sprintf(`{"Replace": {%q: %q}}`, m.file, mutant))
			search := exec.Command("go", "test", "-vet=off", "-failfast", "-run=TestExplore", "-overlay", overlay)
			search.Env = append(os.Environ(), "AUTHD_LONG=") // the quick scenarios must find it
			out, err := search.CombinedOutput()
			found := regexp.MustCompile("violation: .*").Find(out)
			if found == nil {
				t.Fatalf("no violation (error: %v):\n%s", err, out)
			}
			t.Logf("%s", found)
		})
	}
}

func writeTemp(t *testing.T, text string) string {
	t.Helper()
	name := filepath.Join(t.TempDir(), "file")
	if err := os.WriteFile(name, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	return name
}
