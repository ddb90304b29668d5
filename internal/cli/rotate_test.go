package cli

import (
	"errors"
	"net/http"
	"net/http/httptest"
	"regexp"
	"strings"
	"testing"
	"time"

	"authd/api"
	"authd/cluster/state"
	"authd/internal/apiserver/servertest"
	"authd/internal/cmdenv"
	"authd/keys"
)

func TestASecondRotationSaysWhenToTryAgain(t *testing.T) {
	at := time.Date(2026, 12, 22, 20, 22, 15, 0, time.UTC)
	early := &api.Problem{Status: http.StatusConflict, Code: api.CodeTooEarly, Detail: `standby "2612-sqmxli" is not ready`, Field: "key", ReadyAt: &at}
	if got, want := explain(tooEarly(early)), "some receivers may not find the next key in DNS yet. Try again after 2026-12-22T20:22:15Z"; got != want {
		t.Errorf("got %q, want %q", got, want)
	}
	for _, other := range []error{errors.New("no node answers"), &api.Problem{Status: http.StatusConflict, Code: api.CodeTooEarly}} {
		if got := tooEarly(other); got != other {
			t.Errorf("%v became %v", other, got)
		}
	}
}

func TestARotationInStagesNamesTheLostAndPendingDomains(t *testing.T) {
	h := servertest.New(t)
	h.ConfirmStandbys(h.AddDelegatedDomain("acme", "send.good.example").ID)
	lost := h.AddDelegatedDomain("acme", "send.lost.example")
	h.SetVerification(true)
	h.AddDomain("acme", "send.pending.example", "cname")
	for range 2 {
		h.ObserveRecords(lost, state.StatusMissing)
		h.AdvanceTime(4 * 24 * time.Hour)
	}
	if is := h.DomainByName("send.lost.example").State; is != state.DomainLost {
		t.Fatalf("the domain is %s", is)
	}
	server := httptest.NewServer(h.Handler)
	defer server.Close()
	t.Setenv("AUTHD_TOKEN", h.Tokens["admin"])
	run := func(args ...string) string {
		var said strings.Builder
		if code := execute(&cmdenv.Env{Ctx: t.Context(), Stdin: strings.NewReader(""), Stdout: &said, Stderr: &said}, append(args, "--addr", server.URL)); code != ExitOK {
			t.Fatalf("%s: exit status %d: %s", args, code, &said)
		}
		return said.String()
	}
	run("rotate", "--tenant", "acme", "--canary", "50,100", "--pause", "1m", "--reason", "a test")
	var id state.ID
	for range 10 { // as the leader does
		for _, id = range h.State().Rotations().DueIDs(h.ClusterTime) {
			h.MustApply(state.AdvanceRotation{ID: id})
		}
		for _, task := range h.State().DueTasksAfter(state.DueTask{}, 10, h.ClusterTime) {
			if task.Step.Kind == keys.StepActivate {
				h.MustApply(state.StepKey{Domain: task.Domain, Step: task.Step})
			}
		}
		h.AdvanceTime(time.Hour)
	}
	said := run("rotation", "show", id.String())
	for _, want := range []string{`State +done`, `Switched +1`, `Not switched +send.lost.example: \S.*`, `Not switched +send.pending.example: no key signs for it yet`} {
		if !regexp.MustCompile(`(?m)^` + want + `$`).MatchString(said) {
			t.Errorf("want %s:\n%s", want, said)
		}
	}
	if followed := run("rotation", "show", id.String(), "--follow"); !strings.HasSuffix(followed, said) {
		t.Errorf("whoever follows it reads:\n%s", followed)
	}
}
