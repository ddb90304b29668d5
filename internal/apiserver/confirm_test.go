package apiserver_test

import (
	"fmt"
	"net/http"
	"regexp"
	"slices"
	"strings"
	"testing"

	"authd/api"
	"authd/cluster/state"
	"authd/cluster/state/platform"
	"authd/internal/apiserver/servertest"
)

// A single typo could affect all customers. A client that sends the threshold header is first told
// how many domains a change may affect, and the previous values.
func TestBulkChangesRequireConfirmation(t *testing.T) {
	env := newTestEnv(t)
	env.MustDo(http.StatusOK, "PATCH", "/v1/records/p-dns.test",
		servertest.RecordPatch("mx1/A", `{"ttl":300,"values":["192.0.2.25"]}`))
	env.MustDo(http.StatusOK, "PATCH", "/v1/records/p-dns.test",
		servertest.RecordPatch("*.edge/A", `{"ttl":300,"values":["192.0.2.81"]}`))
	env.MustDo(http.StatusOK, "PATCH", "/v1/records/p-dns.test",
		servertest.RecordPatch("_spf/TXT", `{"ttl":300,"values":["v=spf1 ip4:192.0.2.1 ~all"]}`))
	env.DNS.TXT = func(string) []string { return []string{"v=spf1 ip4:192.0.2.1 ~all"} }
	env.MustDo(http.StatusOK, "PATCH", "/v1/pools/both",
		`{"tracking":["a.edge.p-dns.test"],"spf":["include:_spf.p-dns.test"]}`)
	for i := range 4 {
		pool := []string{"default", "both"}[i/3]
		env.MustDo(http.StatusCreated, "POST", "/v1/domains",
			fmt.Sprintf(`{"tenant":"acme","from":"c%d.customer.example","mode":"cname","pool":%q}`, i, pool))
	}
	env.MustDo(http.StatusOK, "PATCH", "/v1/nameservers/copy", `{"addresses":["203.0.113.53"]}`)
	env.MustApply(platform.RecordSecondaryStatus{Name: "copy", ListedInNS: new(true)})
	const records = "/v1/records/p-dns.test"
	for _, c := range []struct {
		method, path, body string
		domains            int // the upper bound; 0 if no confirmation is needed
		message            string
	}{
		{"PATCH", "/v1/pools/default", `{"spf":["ip4:10.0.0.1"]}`, 3, "spf: ip4:192.0.2.0/24 -> "},
		{"PATCH", "/v1/pools/default", `{"dmarc_policy":"v=DMARC1; p=reject"}`, 3, "dmarc_policy: (none) -> "},
		{"PATCH", records, servertest.RecordPatch("mx1/A", `{"ttl":300,"values":["192.0.2.26"]}`),
			4, "mx1.p-dns.test A: 192.0.2.25 (TTL 300) -> 192.0.2.26 (TTL 300)"},
		{"PATCH", records, servertest.RecordDeletion("mx1/A"), 4,
			"warning: bounces: pool default: bounces no longer reach 192.0.2.25"},
		{"PATCH", records, servertest.RecordPatch("*.edge/A", `{"ttl":300,"values":["192.0.2.82"]}`),
			4, "192.0.2.82"},
		{"PATCH", records, servertest.RecordPatch("mx1/AAAA", `{"values":["2001:db8::25"]}`), 4, "2001:db8::25"},
		{"PATCH", records, servertest.RecordDeletion("_spf/TXT"), 4, "192.0.2.1 ~all"},
		{"PATCH", "/v1/nameservers/ns1?force=true", `{"addresses":["192.0.2.99"]}`,
			4, "addresses: 192.0.2.53, 2001:db8::53 -> 192.0.2.99"},
		{"PATCH", "/v1/settings", `{"dmarc_report_host":"reports.p-dns.test"}`, 4, "dmarc_report_host: (none) -> "},

		{"PATCH", "/v1/nameservers/copy", `{"addresses":["203.0.113.99"]}`, 4, "addresses: 203.0.113.53 -> "},
		{"DELETE", "/v1/nameservers/copy", "", 4, "in_ns_records: true -> false"},
		{"PATCH", "/v1/nameservers/copy?reason=dead", `{"down":true}`, 4, "down: false -> "},
		{"PATCH", "/v1/tenants/acme", `{"suspended":true}`, 4, "tenant acme updated; suspended: false -> true"},
		{"POST", "/v1/rotations/emergency", `{"all":true,"reason":"leak"}`, 4, "4 domains:"},

		{"PATCH", "/v1/nameservers/copy", `{"addresses":["203.0.113.53"],"notify_addresses":["203.0.113.97"]}`, 0, ""},
		{"PATCH", records, servertest.RecordPatch("_acme-challenge/TXT", `{"values":["proof"]}`), 0, ""},
		{"PATCH", records, servertest.RecordDeletion("_acme-challenge/TXT"), 0, ""},
		{"PATCH", records, servertest.RecordPatch("mx1/TXT", `{"values":["rack 4"]}`), 0, ""},
		{"PATCH", records, servertest.RecordPatch("www/A", `{"values":["192.0.2.8"]}`), 0, ""},
		{"PATCH", records, servertest.RecordDeletion("www/A"), 0, ""},
		{"PATCH", "/v1/pools/both", `{"open":false}`, 0, ""},
		{"PATCH", "/v1/pools/default", `{"algorithms":["rsa","ed25519"]}`, 0, ""},
		{"PATCH", "/v1/pools/new", `{"spf":["ip4:198.51.100.0/24"]}`, 0, ""},
		{"PATCH", "/v1/zones/p-dns.example", `{"contact":"dns@p-dns.test"}`, 0, ""},
		{"POST", "/v1/domains", `{"tenant":"acme","from":"new.customer.example","mode":"cname"}`, 0, ""},
		{"POST", "/v1/tenants", `{"id":"initech","name":"Initech"}`, 0, ""},
	} {
		desc := c.method + " " + c.path + " " + c.body
		if c.domains == 0 {
			if resp := env.doWithHeader(api.ConfirmThresholdHeader, "1", c.method, c.path, c.body); resp.Code >= 300 {
				t.Errorf("%s = %d %s, want success without confirmation", desc, resp.Code, resp.Body)
			}
			continue
		}
		before := env.EncodedState()
		resp := env.doWithHeader(api.ConfirmThresholdHeader, fmt.Sprint(c.domains), c.method, c.path, c.body)
		if resp.Problem.Code != api.CodeConfirmationRequired ||
			!strings.Contains(resp.Problem.Detail, fmt.Sprintf("affects up to %d domain", c.domains)) ||
			!strings.Contains(resp.Problem.Detail, c.message) {
			t.Errorf("%s = %d %s, want a confirmation request for %d domains that contains %q",
				desc, resp.Code, resp.Body, c.domains, c.message)
		}
		if string(env.EncodedState()) != string(before) {
			t.Errorf("%s was rejected, but changed the state", desc)
		}
	}
	resp := env.doWithHeader(api.ConfirmThresholdHeader, fmt.Sprint(api.NeverConfirm),
		"PATCH", records, servertest.RecordDeletion("mx1/A"))
	if resp.Code != http.StatusOK {
		t.Errorf("deletion that is confirmed in advance = %d, want 200", resp.Code)
	}
	if warnings := resp.Header().Values(api.WarningHeader); len(warnings) != 1 ||
		!strings.HasPrefix(warnings[0], "bounces: ") {
		t.Errorf("warnings = %q, want one about bounces", warnings)
	}
}

// TestOrdinaryChanges in internal/e2e/mailsim judges the codes. This test covers the advice, and
// records that the simulated customers lack.
func TestOnlyConsequencesPromptBelowThreshold(t *testing.T) {
	env := newTestEnv(t)
	env.AddDelegatedDomain("acme", "send.a.example")
	env.AddFallbackAddress("default", "send.notify.example")
	const records, pool = "/v1/records/send.a.example", "/v1/pools/default"
	set := func(rrset, value string) string { return servertest.RecordPatch(rrset, `{"values":["`+value+`"]}`) }
	for _, c := range []struct{ method, path, body, want string }{
		{"PATCH", pool, `{"spf":["ip4:192.0.0.0/16"]}`, "wait 1 hour, and only then send"},
		{"PATCH", pool, `{"spf":["ip6:2001:db8::/32"]}`, "mail from ip4:192.0.2.0/24 fails SPF"},
		{"PATCH", pool, `{"tracking":["192.0.2.80"]}`, "keep 2001:db8::80 running for 5 minutes"},
		{"PATCH", pool, `{"spf":["ip4:192.0.2.0/24","ip4:192.0.2.25"]}`, ""},
		{"PATCH", "/v1/pools/both", `{"spf":["ip4:192.0.2.1"]}`, ""},
		{"DELETE", "/v1/domains/send.notify.example", "", "fallback address is deferred"},
		{"PATCH", records, set("own/TXT", "v=spf1 ip4:192.0.2.0/24 -all"), ""},
		{"PATCH", records, set("own/TXT", "v=spf1 ip4:192.0.2.0/24 ip4:192.0.2.1 ~all"), ""},
		{"PATCH", records, set("own/TXT", "v=spf1 ip4:192.0.0.0/16 ~all"), "warning: spf_added: "},
		{"PATCH", records, set("_dmarc.own/TXT", "v=DMARC1; p=none; rua=mailto:a@a.example"), ""},
		{"PATCH", records, set("_dmarc.own/TXT", "v=DMARC1; p=none; rua=mailto:b@a.example,mailto:a@a.example"), ""},
		{"PATCH", records, set("_dmarc.own/TXT", "v=DMARC1; p=none; rua=mailto:b@a.example"), "warning: reports: "},
		{"PATCH", records, set("www/CNAME", "web.example."), ""},
		{"PATCH", records, servertest.RecordDeletion("www/CNAME"), ""},
		{"PATCH", records, set("v._domainkey/CNAME", "key.vendor.example."), ""},
		{"PATCH", records, set("v-bounces/CNAME", "mx.vendor.example."), ""},
		{"PATCH", records, servertest.RecordDeletion("v._domainkey/CNAME"), "warning: dkim: "},
		{"PATCH", records, servertest.RecordDeletion("v-bounces/CNAME"), "warning: dns: "},
		{"POST", "/v1/rotations/emergency", `{"all":true,"stop_signing":true,"reason":"leak"}`, ""},
		{"PATCH", "/v1/tenants/acme", `{"suspended":true}`, ""},
	} {
		resp := env.doWithHeader(api.ConfirmThresholdHeader, "10", c.method, c.path, c.body)
		asks := resp.Problem.ReachedConfirmThreshold() && strings.Contains(resp.Problem.Detail, c.want)
		if c.want == "" && resp.Code >= 300 || c.want != "" && !asks {
			t.Errorf("%s %s %s = %d %s, want the prompt %q", c.method, c.path, c.body, resp.Code, resp.Body, c.want)
		}
	}
}

func TestClaimsCauseNoPrompt(t *testing.T) {
	env := newTestEnv(t)
	env.SetDNSVerification(true)
	env.AddDomain("acme", "a.example", api.ModeCNAME)
	for _, c := range [][3]string{
		{"PATCH", "/v1/pools/default", `{"spf":["ip4:198.51.100.1"],"tracking":[]}`},
		{"DELETE", "/v1/domains/a.example", ""},
	} {
		if resp := env.doWithHeader(api.ConfirmThresholdHeader, "10", c[0], c[1], c[2]); resp.Code >= 300 {
			t.Errorf("%s = %d %s, want success", c, resp.Code, resp.Body)
		}
	}
}

func TestConsequencesOfDeletionIgnoreOtherTenants(t *testing.T) {
	env := newTestEnv(t)
	d := env.AddDomain("acme", "a.example", api.ModeCNAME)
	ask := func() string {
		r := servertest.NewRequest("DELETE", "/v1/domains/"+d.ID, "")
		r.Header.Set("Authorization", "Bearer "+env.Tokens["app"])
		r.Header.Set(api.ConfirmThresholdHeader, "10")
		_, warnings, _ := strings.Cut(env.Send(r).Problem.Detail, "warning: ")
		return warnings
	}
	alone := ask()
	if !strings.Contains(alone, "links: ") || regexp.MustCompile(`192\.0\.2|p-dns|pool`).MatchString(alone) {
		t.Errorf("warnings = %q, want the end of the links, and nothing about the platform", alone)
	}
	env.AddDomain("globex", "a.example", api.ModeCNAME)
	if got := ask(); got != alone {
		t.Errorf("warnings beside another tenant = %q, want %q", got, alone)
	}
	if !env.HasMetric("authd_api_domains_deleted_total 0") {
		t.Error("an unconfirmed deletion was counted")
	}
}

// A purge ends the name servers to which the customer has delegated, and so all zones behind them.
func TestDeletionNamesNestedDomains(t *testing.T) {
	env := newTestEnv(t)
	const top, middle, bottom = "send.a.example", "news.send.a.example", "eu.news.send.a.example"
	for _, name := range []string{top, middle, bottom, "old." + top, "sender.a.example"} {
		env.AddDelegatedDomain("acme", name)
	}
	env.AddDomain("globex", "a.example", api.ModeCNAME)
	env.MustApply(state.DeleteDomain{ID: env.DomainByName("old." + top).ID})
	warning := regexp.MustCompile(`(\S+) needs the delegation`)
	for name, want := range map[string][]string{top: {middle, bottom}, middle: nil, bottom: nil, "a.example": nil} {
		path := "/v1/domains/" + env.DomainByName(name).ID.String()
		resp := env.doWithHeader(api.ConfirmThresholdHeader, "10", "DELETE", path, "")
		var got []string
		for _, match := range warning.FindAllStringSubmatch(resp.Problem.Detail, -1) {
			got = append(got, match[1])
		}
		if !resp.Problem.ReachedConfirmThreshold() || !slices.Equal(got, want) {
			t.Errorf("deleting %s = %s, want warnings about the nested domains %q", name, resp.Body, want)
		}
	}
}

func TestDryRunChangesNothing(t *testing.T) {
	env := newTestEnv(t)
	before := string(env.EncodedState())
	for _, c := range []struct {
		method, path, body string
		want               int
	}{
		{"PATCH", "/v1/pools/default", `{"rotation_days":30}`, http.StatusConflict},
		{"PATCH", "/v1/pools/default", `{}`, http.StatusConflict},
		{"PATCH", "/v1/pools/default", `{"spf":["mx"]}`, http.StatusUnprocessableEntity},
		{"POST", "/v1/tenants", `{"id":"initech"}`, http.StatusBadRequest},
	} {
		resp := env.doWithHeader(api.ConfirmThresholdHeader, fmt.Sprint(api.AlwaysConfirm), c.method, c.path, c.body)
		if resp.Code != c.want || string(env.EncodedState()) != before {
			t.Errorf("dry run of %v = %d %s, want that status and no change", c, resp.Code, resp.Body)
		}
	}
}

func TestMalformedHeadersAreRejected(t *testing.T) {
	env := newTestEnv(t)
	before := string(env.EncodedState())
	for header, tests := range map[string][][]string{
		api.ConfirmThresholdHeader: {{"ten"}, {""}, {"-2"}, {"+1"},
			{"1.5"}, {"1, 2"}, {"99999999999999999999"}, {"1000", "1"}},
	} {
		for _, values := range tests {
			r := servertest.NewRequest("PATCH", "/v1/pools/default", `{"spf":["ip4:198.51.100.1"]}`)
			r.Header.Set("Content-Type", "application/json")
			r.Header.Set("Authorization", "Bearer "+env.Tokens["admin"])
			r.Header[header] = values
			if resp := env.Send(r); resp.Code != http.StatusBadRequest || resp.Problem.Field != header {
				t.Errorf("PATCH with %s: %q = %d %s, want 400 for that header", header, values, resp.Code, resp.Body)
			}
		}
	}
	if string(env.EncodedState()) != before {
		t.Error("a rejected request changed the state")
	}
}

func TestPreviewHasOnlyTheCallersRights(t *testing.T) {
	env := newTestEnv(t)
	env.AddFallbackAddress("default", "send.notify.example")
	for role, want := range map[string]string{"app": api.CodeForbidden, "admin": api.CodeConfirmationRequired} {
		r := servertest.NewRequest("PATCH", "/v1/tenants/platform", `{"suspended":true}`)
		r.Header.Set("Authorization", "Bearer "+env.Tokens[role])
		r.Header.Set(api.ConfirmThresholdHeader, "1")
		if got := env.Send(r); got.Problem.Code != want {
			t.Errorf("suspending the platform's tenant as %s = %s, want %s", role, got.Body, want)
		}
	}
}
