package domains_test

import (
	"net/http"
	"regexp"
	"strings"
	"testing"

	"authd/api"
	"authd/internal/apiserver/domains"
	"authd/internal/apiserver/servertest"
	"authd/internal/cli"
	"authd/zone/dnsdata"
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
		if namesRequest && p.Command == "" || hasPlaceholder(p.Command) {
			t.Errorf("command for %s = %q, want one for each request, and no placeholder", p.Code, p.Command)
		}
	}
}

func TestEveryRemedyCommandParses(t *testing.T) {
	env := servertest.New(t)
	d := *env.StoredDomain(env.AddDelegatedDomain("acme", "send.customer.example").ID)
	d.FromNames = []dnsdata.Name{d.Name, servertest.MustName("b.send.customer.example")}
	for _, p := range domains.OperatorProblems(&d, servertest.MustName("a.send.customer.example")) {
		if p.Command == "" {
			continue
		}
		line, _, _ := strings.Cut(p.Command, " <") // the shell handles a redirection
		args, ok := strings.CutPrefix(line, "authd ")
		if !ok || strings.ContainsAny(args, `"'[]`) {
			t.Errorf("command for %s = %q, want authd with plain arguments", p.Code, p.Command)
		}
		if _, err := cli.NewCommandParser(t.Context()).Parse(strings.Fields(args)); err != nil {
			t.Errorf("command for %s = %q, which does not parse: %v", p.Code, p.Command, err)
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
