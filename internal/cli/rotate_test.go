package cli

import (
	"errors"
	"net/http"
	"regexp"
	"strings"
	"testing"
	"time"

	"authd/api"
	"authd/cluster/state"
	"authd/internal/apiserver/servertest"
	"authd/keys"
)

func TestEarlyRotationErrorIncludesRetryTime(t *testing.T) {
	readyAt := time.Date(2026, 12, 22, 20, 22, 15, 0, time.UTC)
	early := &api.Problem{Status: http.StatusConflict, Code: api.CodeTooEarly, Detail: `standby "2612-sqmxli" is not ready`, Field: "key", RetryAt: &readyAt}
	const want = "resolvers may not see the next key yet. Try again after 2026-12-22T20:22:15Z"
	if got := formatError(explainStandbyNotReady(early)); got != want {
		t.Errorf("formatted error = %q, want %q", got, want)
	}
	for _, other := range []error{errors.New("no node answers"), &api.Problem{Status: http.StatusConflict, Code: api.CodeTooEarly}} {
		if got := explainStandbyNotReady(other); got != other {
			t.Errorf("explainStandbyNotReady(%v) = %v, want it unchanged", other, got)
		}
	}
}

func TestStagedRotationListsUnswitchedDomains(t *testing.T) {
	fixture := servertest.New(t)
	fixture.ConfirmStandbys(fixture.AddDelegatedDomain("acme", "send.good.example").ID)
	lost := fixture.AddDelegatedDomain("acme", "send.lost.example")
	fixture.SetDNSVerification(true)
	fixture.AddDomain("acme", "send.pending.example", api.ModeCNAME)
	for range 2 {
		fixture.ObserveRecords(lost, state.StatusMissing)
		fixture.AdvanceTime(4 * 24 * time.Hour)
	}
	if got := fixture.DomainByName("send.lost.example").State; got != state.DomainLost {
		t.Fatalf("state of send.lost.example = %s, want lost", got)
	}
	run := startAPI(t, fixture)
	run(ExitOK, "rotate", "--tenant", "acme", "--canary-percentages", "50,100", "--pause-between-stages", "1m", "--reason", "a test")
	var id state.ID
	for range 10 { // simulate the leader's rotation job
		for _, id = range fixture.State().Rotations().DueIDs(fixture.ClusterTime) {
			fixture.MustApply(state.AdvanceRotation{ID: id})
		}
		for _, task := range fixture.State().DueTasksAfter(state.DueTask{}, 10, fixture.ClusterTime) {
			if task.Step.Kind == keys.StepActivate {
				fixture.MustApply(state.StepKey{Domain: task.Domain, Step: task.Step})
			}
		}
		fixture.AdvanceTime(time.Hour)
	}
	out := run(ExitOK, "rotation", "show", id.String())
	for _, want := range []string{`State +done`, `Switched +1`, `Not switched +send.lost.example: \S.*`, `Not switched +send.pending.example: it has no active key yet`} {
		if !regexp.MustCompile(`(?m)^` + want + `$`).MatchString(out) {
			t.Errorf("authd rotation show: want a line that matches %s, got:\n%s", want, out)
		}
	}
	if followed := run(ExitOK, "rotation", "show", id.String(), "--follow"); !strings.HasSuffix(followed, out) {
		t.Errorf("authd rotation show --follow printed:\n%s\nwant it to end with:\n%s", followed, out)
	}
}

func TestRotationSuggestsValidCommands(t *testing.T) {
	t.Setenv("AUTHD_TOKEN", "x")
	var out strings.Builder
	printRotation(&out, &api.BulkRotation{ID: "r1", DomainsNeedingRecord: 1, CompromisedTXTRecords: 1})
	suggestions := regexp.MustCompile(`authd (rotation show .*)`).FindAllStringSubmatch(out.String(), -1)
	if len(suggestions) != 2 {
		t.Fatalf("printRotation suggested %d commands, want 2:\n%s", len(suggestions), &out)
	}
	for _, m := range suggestions {
		parsed, err := NewCommandParser(t.Context()).Parse(strings.Fields(m[1]))
		if err == nil {
			err = checkFlagCombinations(parsed)
		}
		if err != nil {
			t.Errorf("parsing %q = %v, want nil", m[0], err)
		}
	}
}
