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

func TestPoolWarnsOfHostsWithoutAddress(t *testing.T) {
	env := newTestEnv(t)
	for _, record := range [][2]string{
		{"mx1/A", "192.0.2.25"},
		{"six/AAAA", "2001:db8::25"},
		{"alias/CNAME", "mx1.p-dns.test."},
		{"words/TXT", "no address"},
		{"*.wild/A", "192.0.2.26"},
		{"cut/NS", "ns.elsewhere.example."},
	} {
		env.MustDo(http.StatusOK, "PATCH", "/v1/records/p-dns.test",
			servertest.RecordPatch(record[0], fmt.Sprintf(`{"ttl":300,"values":[%q]}`, record[1])))
	}
	env.DNS.CNAMEs = map[string]string{"mx.elsewhere.example": "mx1.p-dns.test"}
	for _, tt := range []struct{ host, message string }{
		{"mx1.p-dns.test.", ""},
		{"six.p-dns.test.", ""},
		{"ns1.p-dns.test.", ""},
		{"mx.wild.p-dns.test.", ""},
		{"a.b.wild.p-dns.test.", ""},
		{"mx.cut.p-dns.test.", ""},
		{"mx.elsewhere.example.", ""},
		{"typo.elsewhere.example.", "does not exist"},
		{"mx9.p-dns.test.", "mx[0]: mx9.p-dns.test has no address in platform zone p-dns.test"},
		{"words.p-dns.test.", "has no address"},
		{"p-dns.test.", "has no address"},
		{"wild.p-dns.test.", "has no address"},
		{"alias.p-dns.test.", "alias.p-dns.test is an alias"},
	} {
		resp := env.MustDo(http.StatusOK, "PATCH", "/v1/pools/tried",
			fmt.Sprintf(`{"spf":["ip4:192.0.2.0/24"],"mx":[%q]}`, tt.host))
		got := strings.Join(servertest.Decode[api.Pool](env, resp).Warnings, "; ")
		if tt.message == "" && got != "" || !strings.Contains(got, tt.message) {
			t.Errorf("MX %s: warnings = %q, want %q", tt.host, got, tt.message)
		}
	}
	missingHosts := `{"spf":["ip4:192.0.2.0/24"],"mx":["10 mx1.p-dns.test.","20 mx2.p-dns.test."],"tracking":["edge.p-dns.test."]}`
	env.MustDo(http.StatusOK, "PATCH", "/v1/pools/tried", missingHosts)
	warnings := func() []string {
		return servertest.Decode[api.Pool](env, env.MustDo(http.StatusOK, "GET", "/v1/pools/tried", "")).Warnings
	}
	if got := warnings(); len(got) != 2 || !strings.HasPrefix(got[0], "mx[1]: ") ||
		!strings.HasPrefix(got[1], "tracking: ") {
		t.Errorf("warnings = %q, want one for mx[1] and one for tracking", got)
	}
	env.MustDo(http.StatusOK, "PATCH", "/v1/records/p-dns.test",
		servertest.RecordPatch("mx2/AAAA", `{"ttl":300,"values":["2001:db8::26"]}`))
	env.MustDo(http.StatusOK, "PATCH", "/v1/records/p-dns.test",
		servertest.RecordPatch("edge/CNAME", `{"ttl":300,"values":["edge.elsewhere.example."]}`))
	if got := warnings(); got != nil {
		t.Errorf("warnings after adding the hosts = %q, want none", got)
	}
}

// A pool may include a mail vendor's SPF record as long as receivers would accept the whole record.
func TestPoolSPFIncludesAreChecked(t *testing.T) {
	env := newTestEnv(t)
	env.DNS.CNAMEs = map[string]string{"mx.example": "mx1.p-dns.test"}
	env.DNS.TXT = func(name string) []string {
		return map[string][]string{
			"amazonses.com":       {"v=spf1 ip4:199.255.192.0/22 -all"},
			"mailgun.org":         {"v=spf1 include:_spf.mailgun.org include:_spf.eu.mailgun.org -all"},
			"_spf.mailgun.org":    {"v=spf1 ip4:192.0.2.1 ~all"},
			"_spf.eu.mailgun.org": {"v=spf1 ip4:192.0.2.2 ~all"},
			"big.example":         {"v=spf1 a mx:big.example a a a a ~all"},
		}[name]
	}
	p := servertest.Decode[api.Pool](env, env.MustDo(http.StatusOK, "PATCH", "/v1/pools/vendors",
		`{"mx":["10 mx.example."],"spf":["include:amazonses.com","ip4:192.0.2.0/24","include:MAILGUN.org."]}`))
	got := strings.Join(p.SPF, " ")
	if got != "include:amazonses.com ip4:192.0.2.0/24 include:mailgun.org" || len(p.Warnings) > 0 {
		t.Errorf("SPF = %q with warnings %q, want the three normalized mechanisms and no warnings", got, p.Warnings)
	}
	for spf, fragments := range map[string][]string{
		// One lookup for the customer's include, one for SES, three for Mailgun and seven for
		// big.example.
		`"include:amazonses.com","include:mailgun.org","include:big.example"`: {`"spf"`,
			"12 DNS lookups", "include:big.example requires the most (7)"},
		`"ip4:192.0.2.1","include:gone.example"`: {`"spf[1]"`,
			"gone.example has no SPF record"},
		`"include:default.spf.p-dns.test"`: {`"spf[0]"`, "own SPF record"},
	} {
		resp := env.MustDo(http.StatusUnprocessableEntity, "PATCH",
			"/v1/pools/default", fmt.Sprintf(`{"spf":[%s]}`, spf))
		for _, fragment := range fragments {
			if !strings.Contains(resp.Body.String(), fragment) {
				t.Errorf("PATCH spf=[%s] = %s, want it to contain %q", spf, resp.Body, fragment)
			}
		}
	}

	// The pool's other fields can be changed even if a vendor's record has disappeared. A DNS
	// failure causes only a warning.
	env.DNS.TXT = nil
	env.MustDo(http.StatusOK, "PATCH", "/v1/pools/vendors", `{"rotation_days":30}`)
	p = servertest.Decode[api.Pool](env, env.MustDo(http.StatusOK, "GET", "/v1/pools/vendors", ""))
	if len(p.Warnings) != 1 || !strings.Contains(p.Warnings[0], "amazonses.com has no SPF record") {
		t.Errorf("warnings = %q, want one about the vendor's record", p.Warnings)
	}
	env.DNS.Err = errors.New("no route to that network")
	p = servertest.Decode[api.Pool](env,
		env.MustDo(http.StatusOK, "PATCH", "/v1/pools/vendors", `{"spf":["include:amazonses.com"]}`))
	if len(p.Warnings) != 1 || !strings.Contains(p.Warnings[0], "spf[0]: cannot determine how many DNS lookups include:amazonses.com requires") {
		t.Errorf("warnings while DNS fails = %q, want one about the unknown lookup count", p.Warnings)
	}
}

func TestClosedPoolRejectsOtherTenants(t *testing.T) {
	env := newTestEnv(t)
	env.MustDo(http.StatusOK, "PATCH", "/v1/pools/dedicated", `{"spf":["ip4:203.0.113.7"]}`)
	claim := func(role, pool string) servertest.Response {
		env.Helper()
		return env.DoAs(role, "POST", "/v1/domains",
			fmt.Sprintf(`{"tenant":"acme","from":"send.customer.example","mode":"cname","pool":%q}`, pool))
	}
	numIDs := env.NumGeneratedIDs
	limitedResp := claim("app", "dedicated")
	missingResp := claim("app", "nothing")
	if limitedResp.Code != http.StatusUnprocessableEntity || limitedResp.Problem.Field != "pool" {
		t.Errorf("error for another tenant's pool = %+v, want 422 for the field pool", limitedResp.Problem)
	}
	if strings.Replace(limitedResp.Problem.Detail, "dedicated", "nothing", 1) != missingResp.Problem.Detail {
		t.Errorf("error for another tenant's pool = %+v, want that of a missing pool, %+v",
			limitedResp.Problem, missingResp.Problem)
	}
	resp := claim("app", "dedicated")
	if resp.Code != http.StatusUnprocessableEntity || !strings.Contains(resp.Problem.Detail, "ask an admin") {
		t.Errorf("adding the domain as app = %d %s, want 422 ask an admin", resp.Code, resp.Body)
	}
	if env.NumGeneratedIDs != numIDs {
		t.Error("an ID was generated for a domain that the pool rejects")
	}
	env.MustDo(http.StatusOK, "PATCH", "/v1/tenants/acme", `{"pool":"dedicated"}`)
	if d := servertest.Decode[api.Domain](env, claim("app", "")); d.Pool != "dedicated" {
		t.Errorf("Pool = %q, want the tenant's pool", d.Pool)
	}
}
