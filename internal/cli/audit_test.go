package cli

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"authd/api"
	"authd/cluster"
	"authd/internal/apiserver/servertest"
	"authd/internal/testenv"
	"authd/state"
	"authd/state/accounts"
	"authd/state/audit"
)

// A thief can bury a change under harmless ones, and so can the emergency that follows the theft.
func TestAuditListSaysWhenItIsIncomplete(t *testing.T) {
	testenv.MarkSlow(t)
	fixture := servertest.New(t)
	run := startAPI(t, fixture)
	numChanges := 0
	change := func(actor string, count int) {
		fixture.AdvanceTime(time.Hour)
		for count > 0 {
			commands := make([]state.Command, min(count, state.MaxBatchCommands))
			for i := range commands {
				numChanges++
				commands[i] = accounts.AddTenant{ID: fmt.Sprint("t", numChanges), Name: "Tenant"}
			}
			if _, _, err := fixture.Propose(t.Context(), cluster.Actor{ID: actor}, commands...); err != nil {
				t.Fatal(err)
			}
			count -= len(commands)
		}
	}
	check := func(flags string, numMatching int, advice string) {
		t.Helper()
		out := run(ExitOK, strings.Fields("audit list "+flags)...)
		numShown := strings.Count(out, "was added")
		_, warning, hasWarning := strings.Cut(out, "warning:")
		if hasWarning != (numShown < numMatching) || !strings.Contains(warning, advice) {
			t.Errorf("audit list %s shows %d of %d changes with the warning %q, want %q only if any is missing",
				flags, numShown, numMatching, warning, advice)
		}
	}
	change("thief", 50)
	check("--actor thief", 50, "")
	change("thief", 1)
	check("--actor thief", 51, "--limit")
	check("--actor thief --after 0", 51, "--limit")
	check("--actor thief --limit 51", 51, "")

	change("other", audit.MaxEvents)
	change("thief", 1)
	check("--actor thief --limit 1000", 52, "msg=audit")
	check("--actor thief --since 2000-01-01", 52, "msg=audit")
	fixture.AdvanceTime(24 * time.Hour)
	change("thief", 1)
	check("--actor thief --since "+fixture.Now.UTC().Format(time.DateOnly), 1, "")
}

// One long entry must not widen the others, and wrapping must lose nothing.
func TestAuditListFitsTerminal(t *testing.T) {
	var events []api.Event
	for i, reason := range []string{"", strings.Repeat("für später ", 30), strings.Repeat("x", 300)} {
		events = append(events, api.Event{Seq: uint64(i), Type: "tenant.added", Actor: "local", Reason: reason})
	}
	piped := formatEvents(events, 0)
	if lines := strings.Split(piped, "\n"); len(lines) != 5 || len(lines[0]) > 80 || len(lines[1]) > 80 {
		t.Errorf("formatEvents(width 0) = %q, want one line for each event, without padding", piped)
	}
	withoutSpace := strings.NewReplacer(" ", "", "\n", "").Replace
	for width := 20; width < 140; width++ {
		text := formatEvents(events, width)
		if withoutSpace(text) != withoutSpace(piped) {
			t.Fatalf("formatEvents(width %d) = %q, want the text of %q", width, text, piped)
		}
		for line := range strings.SplitSeq(text, "\n") {
			if len([]rune(line)) > width {
				t.Fatalf("formatEvents(width %d) has the line %q", width, line)
			}
		}
	}
}
