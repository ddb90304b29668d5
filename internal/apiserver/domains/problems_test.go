package domains_test

import (
	"net/http"
	"regexp"
	"strings"
	"testing"

	"authd/api"
	"authd/internal/apiserver/domains"
	"authd/internal/apiserver/servertest"
)

// TestAppCanFollowEveryRemedy covers the problems of domains and senders, which webhooks have too.
func TestAppCanFollowEveryRemedy(t *testing.T) {
	env := servertest.New(t)
	d := env.StoredDomain(env.AddDelegatedDomain("acme", "send.customer.example").ID)
	hasPlaceholder := regexp.MustCompile(`{\w+}`).MatchString
	for _, p := range domains.OperatorProblems(d, servertest.MustName("a.send.customer.example")) {
		namesRequest := env.CheckAdvice(p.Code, p.Text())
		if !namesRequest && !strings.Contains(p.Remedy, "operator must") || hasPlaceholder(p.Text()) {
			t.Errorf("%s = %q, want a request or the operator, and no placeholder", p.Code, p.Text())
		}
		if text := p.ShellRemedy(); strings.Contains(text, "/v1/") || namesRequest && !strings.Contains(text, "run: ") {
			t.Errorf("ShellRemedy() for %s = %q, want a command in place of the request", p.Code, text)
		}
	}
}

func TestDomainThatDoesNotExistHasOneProblem(t *testing.T) {
	for _, mode := range []api.DomainMode{api.ModeCNAME, api.ModeDelegated} {
		env := servertest.New(t)
		env.SetDNSVerification(true)
		env.DNS.Zone = servertest.MustName("example")
		path := "/v1/domains/" + env.AddDomain("acme", "send.shpo.example", mode).ID + "/verify"
		d := servertest.Decode[api.Domain](t, env.MustDo(http.StatusOK, "POST", path, ""))
		if p := d.Problems; len(p) != 1 || p[0].Summary() != "shpo.example does not exist in DNS." {
			t.Errorf("%s: problems = %+v, want only that shpo.example does not exist", mode, p)
		}

		// Some registries keep the records of a domain in their own zone.
		env.DNS.TXT = func(name string) []string { return map[string][]string{"shpo.example": {"x"}}[name] }
		d = servertest.Decode[api.Domain](t, env.MustDo(http.StatusOK, "POST", path, ""))
		if !d.HasProblem("record_missing") || d.HasProblem("domain_not_in_dns") {
			t.Errorf("%s: problems without a delegation = %+v, want missing records", mode, d.Problems)
		}
	}
}
