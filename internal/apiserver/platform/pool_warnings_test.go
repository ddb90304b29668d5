package platform_test

import (
	"errors"
	"fmt"
	"net/http"
	"strings"
	"testing"

	"authd/api"
	"authd/internal/apiserver/servertest"
)

func (env *testEnv) patchWithConfirm(mode api.ConfirmMode, path, body string) servertest.Response {
	env.Helper()
	r := servertest.NewRequest("PATCH", path, body)
	r.Header.Set("Content-Type", "application/json")
	r.Header.Set("Authorization", "Bearer "+env.Tokens["admin"])
	r.Header.Set(api.ConfirmHeader, string(mode))
	return env.Send(r)
}

// checkWarning changes a pool that has no domains. If want is set, the dry run and the change must
// contain text. A repetition and a read never do, and nothing asks for confirmation.
func (env *testEnv) checkWarning(body, text string, want bool) {
	env.Helper()
	const path = "/v1/pools/unused"
	check := func(step string, resp servertest.Response, status int, want bool) {
		env.Helper()
		if resp.Code != status || strings.Contains(resp.Body.String(), text) != want {
			env.Errorf("%s of %s = %d %s, want %d, and %q = %t", step, body, resp.Code, resp.Body, status, text, want)
		}
	}
	check("dry run", env.patchWithConfirm(api.ConfirmDryRun, path, body), http.StatusConflict, want)
	check("change", env.patchWithConfirm(api.ConfirmAsk, path, body), http.StatusOK, want)
	check("repetition", env.patchWithConfirm(api.ConfirmAsk, path, body), http.StatusOK, false)
	check("read", env.Do("GET", path, ""), http.StatusOK, false)
	env.MustDo(http.StatusNoContent, "DELETE", path, "")
}

func TestPoolWarnsOfMistypedOutsideHosts(t *testing.T) {
	env := newTestEnv(t)
	env.DNS.TXT = func(name string) []string {
		return map[string][]string{"six.corp.example": {"exists without an A record"}}[name]
	}
	for _, body := range []string{
		`{"mx":[%q]}`, `{"mx":["5 mx1.p-dns.test",%q]}`, `{"reply_host":%q}`, `{"tracking":[%q]}`,
	} {
		for _, tt := range []struct {
			host   string
			dnsErr error
			want   bool
		}{
			{"typo.corp.example", nil, true},
			{"typo.corp.example", errors.New("timeout"), false},
			{"six.corp.example", nil, false},
			{"ns1.p-dns.test", nil, false},
		} {
			env.DNS.Err = tt.dnsErr
			env.checkWarning(fmt.Sprintf(body, tt.host), tt.host+" does not exist", tt.want)
		}
	}
}

// Each way to put a delegated customer under a pool's policy asks, exactly if receivers would then treat
// some forged mail more leniently.
func TestLenientPoolPolicyAsks(t *testing.T) {
	// A fate has two forged messages each from the domain, a subdomain, and a name that does not exist.
	// They are accepted, quarantined or rejected. The customer's own policy rejects them all.
	fates := map[string]string{
		"":                                       "rr rr rr",
		"v=DMARC1; p=reject; pct=100; t=n":       "rr rr rr",
		"v=DMARC1; p=reject; pct=50":             "rq rq rq",
		"v=DMARC1; p=reject; t=y":                "qq qq qq",
		"v=DMARC1; p=reject; sp=none":            "rr aa aa",
		"v=DMARC1; p=reject; np=quarantine":      "rr rr qq",
		"v=DMARC1; p=reject; sp=none; np=reject": "rr aa rr",
		"v=DMARC1; p=Quarantine":                 "qq qq qq",
		"v=DMARC1; p=none; sp=reject":            "aa rr rr",
		"v=DMARC1; p=none":                       "aa aa aa",
	}
	isWeakened := func(old, next string) bool {
		for i := range fates[old] {
			if fates[next][i] < fates[old][i] {
				return true
			}
		}
		return false
	}
	env := newTestEnv(t)
	const pool, otherPool = "/v1/pools/default", "/v1/pools/both"
	delegated := "/v1/domains/" + env.AddDelegatedDomain("acme", "send.lender.example").ID
	cname := "/v1/domains/" + env.AddDomain("acme", "shop.example", api.ModeCNAME).ID
	body := func(policy string) string { return fmt.Sprintf(`{"dmarc_policy":%q}`, policy) }
	set := func(path, policy string) { env.MustDo(http.StatusOK, "PATCH", path, body(policy)) }
	for next := range fates {
		env.checkWarning(body(next), "lenient DMARC policy", isWeakened("", next))
		set(otherPool, next)
		for old := range fates {
			check := func(change, path, body string, want bool) {
				t.Helper()
				p := env.patchWithConfirm(api.ConfirmDryRun, path, body).Problem
				if !p.NeedsConfirmation() || strings.Contains(p.Detail, "warning: record: ") != want {
					t.Errorf("%s from %q to %q: %s\nwant the consequence = %t", change, old, next, p.Detail, want)
				}
			}
			set(pool, old)
			check("edit of the pool", pool, body(next), isWeakened(old, next))
			check("move", delegated, `{"pool":"both"}`, isWeakened(old, next))
			check("move in CNAME mode", cname, `{"pool":"both"}`, false)
			if old != "" {
				set(delegated, old)
				check("edit of a policy that no domain uses", pool, body(next), false)
				check("move with an own policy", delegated, `{"pool":"both"}`, false)
				set(pool, next)
				check("removal of the own policy", delegated, body(""), isWeakened(old, next))
				set(delegated, "")
			}
		}
	}
	set(pool, "")
	if resp := env.patchWithConfirm(api.ConfirmAsk, pool, body("v=DMARC1; p=none")); resp.Code != http.StatusConflict {
		t.Errorf("PATCH with p=none = %d %s, want a question", resp.Code, resp.Body)
	}
}
