package apiserver_test

import (
	"fmt"
	"net/http"
	"net/netip"
	"regexp"
	"slices"
	"strings"
	"testing"

	"authd/api"
	"authd/cluster"
	"authd/cluster/state/accounts"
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
			"warning: pool default: mx[0]: mx1.p-dns.test has no address"},
		{"PATCH", records, servertest.RecordPatch("*.edge/A", `{"ttl":300,"values":["192.0.2.82"]}`),
			4, "192.0.2.82"},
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
	resp := env.doWithHeader(api.ConfirmThresholdHeader, "6", "PATCH", records, servertest.RecordDeletion("mx1/A"))
	if resp.Code != http.StatusOK {
		t.Errorf("deletion below the threshold = %d, want 200", resp.Code)
	}
	if warnings := resp.Header().Values(api.WarningHeader); len(warnings) != 1 ||
		!strings.Contains(warnings[0], "so mail to it bounces") {
		t.Errorf("warnings = %q, want one about bounces", warnings)
	}
}

func TestConfirmationWarnsIfSPFDropsMailServer(t *testing.T) {
	env := newTestEnv(t)
	env.AddDelegatedDomain("acme", "send.a.example")
	env.AddMailServer(env.Now, "mx") // at 192.0.2.25
	env.MustApply(accounts.AddAccessToken{Token: accounts.AccessToken{
		ID: "local", Hash: [32]byte{1}, Role: accounts.RoleSigner,
		AllowedSubnets: []netip.Prefix{netip.MustParsePrefix("192.0.2.200/32")},
	}})
	env.RecordSigner(cluster.SignerContact{TokenID: "local", Address: "127.0.0.1", Polls: true})
	for mechanism, want := range map[string][]string{
		"ip4:192.0.0.0/16":   nil,
		"ip4:192.0.2.25":     {"192.0.2.200"},
		"ip4:192.0.2.128/25": {"192.0.2.25"},
		"ip6:2001:db8::/32":  {"192.0.2.200", "192.0.2.25"},
	} {
		resp := env.doWithHeader(api.ConfirmThresholdHeader, "1", "PATCH", "/v1/pools/default", `{"spf":["`+mechanism+`"]}`)
		var got []string
		for _, m := range regexp.MustCompile(`no longer lists (\S+),`).FindAllStringSubmatch(resp.Problem.Detail, -1) {
			got = append(got, m[1])
		}
		if resp.Code != http.StatusConflict || !slices.Equal(got, want) {
			t.Errorf("setting %s = %d %s, want a confirmation that warns about %q", mechanism, resp.Code, resp.Body, want)
		}
	}
}

func TestMalformedHeadersAreRejected(t *testing.T) {
	env := newTestEnv(t)
	before := string(env.EncodedState())
	for header, tests := range map[string][][]string{
		api.ConfirmThresholdHeader: {{"ten"}, {""}, {"-1"}, {"+1"},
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
