package apiserver_test

import (
	"fmt"
	"maps"
	"net/http"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"authd/api"
	"authd/internal/apiserver/servertest"
	"authd/state"
	"authd/state/platform"
)

// A client that asks first is told the harm and the previous values. A harmless change and an
// emergency do not ask, however many domains they reach.
func TestOnlyHarmRequiresConfirmation(t *testing.T) {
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
	for i := range 12 {
		pool := []string{"default", "both"}[i/11]
		env.MustDo(http.StatusCreated, "POST", "/v1/domains",
			fmt.Sprintf(`{"tenant":"acme","from":"c%d.customer.example","mode":"cname","pool":%q}`, i, pool))
	}
	env.MustDo(http.StatusOK, "PATCH", "/v1/nameservers/copy", `{"addresses":["203.0.113.53"]}`)
	env.MustApply(platform.RecordSecondaryStatus{Name: "copy", ListedInNS: new(true)})
	const records = "/v1/records/p-dns.test"
	for _, c := range []struct {
		method, path, body string
		message            string // empty if no confirmation is needed
	}{
		{"PATCH", "/v1/pools/default", `{"spf":["ip4:10.0.0.1"]}`, "SPF list would change from ip4:192.0.2.0/24 to "},
		{"PATCH", records, servertest.RecordPatch("mx1/A", `{"ttl":300,"values":["192.0.2.26"]}`),
			`mx1.p-dns.test A would change from "192.0.2.25 (TTL 300)" to "192.0.2.26 (TTL 300)"`},
		{"PATCH", records, servertest.RecordDeletion("mx1/A"),
			"warning: record: mx1.p-dns.test A: "},
		{"PATCH", records, servertest.RecordPatch("*.edge/A", `{"ttl":300,"values":["192.0.2.82"]}`), "192.0.2.82"},
		{"PATCH", records, servertest.RecordPatch("mx1/AAAA", `{"values":["2001:db8::25"]}`), "a pool uses this host"},
		{"PATCH", records, servertest.RecordDeletion("_spf/TXT"), "192.0.2.1 ~all"},
		{"PATCH", "/v1/nameservers/ns1?force=true", `{"addresses":["192.0.2.99"]}`,
			`addresses would change from "192.0.2.53, 2001:db8::53" to 192.0.2.99`},

		{"PATCH", "/v1/nameservers/copy", `{"addresses":["203.0.113.99"]}`, "from 203.0.113.53 to "},
		{"DELETE", "/v1/nameservers/copy", "", "It would leave the NS records"},

		{"PATCH", "/v1/nameservers/copy", `{"addresses":["203.0.113.53"],"notify_addresses":["203.0.113.97"]}`, ""},
		{"PATCH", records, servertest.RecordPatch("_acme-challenge/TXT", `{"values":["proof"]}`), ""},
		{"PATCH", records, servertest.RecordDeletion("_acme-challenge/TXT"), ""},
		{"PATCH", records, servertest.RecordPatch("mx1/TXT", `{"values":["rack 4"]}`), ""},
		{"PATCH", records, servertest.RecordPatch("www/A", `{"values":["192.0.2.8"]}`), ""},
		{"PATCH", "/v1/pools/both", `{"open":false}`, ""},
		{"PATCH", "/v1/pools/default", `{"algorithms":["rsa","ed25519"]}`, ""},
		{"PATCH", "/v1/pools/new", `{"spf":["ip4:198.51.100.0/24"]}`, ""},
		{"PATCH", "/v1/zones/p-dns.example", `{"contact":"dns@p-dns.test"}`, ""},
		{"POST", "/v1/domains", `{"tenant":"acme","from":"new.customer.example","mode":"cname"}`, ""},
		{"POST", "/v1/tenants", `{"id":"initech","name":"Initech"}`, ""},
		{"PATCH", "/v1/pools/default", `{"dmarc_policy":"v=DMARC1; p=reject"}`, ""},
		{"PATCH", "/v1/settings", `{"dmarc_report_host":"reports.p-dns.test"}`, ""},
		{"PATCH", "/v1/nameservers/copy?reason=dead", `{"down":true}`, ""},
		{"PATCH", "/v1/tenants/acme", `{"suspended":true}`, ""},
		{"PATCH", "/v1/tenants/acme", `{"suspended":false}`, ""},
		{"POST", "/v1/rotations/emergency", `{"all":true,"reason":"leak"}`, ""},
	} {
		desc := c.method + " " + c.path + " " + c.body
		before := env.EncodedState()
		resp := env.doWithHeader(api.ConfirmHeader, "ask", c.method, c.path, c.body)
		if c.message == "" {
			if resp.Code >= 300 {
				t.Errorf("%s = %d %s, want success without confirmation", desc, resp.Code, resp.Body)
			}
			continue
		}
		if !resp.Problem.NeedsConfirmation() || !strings.Contains(resp.Problem.Detail, c.message) {
			t.Errorf("%s = %d %s, want a confirmation request that contains %q", desc, resp.Code, resp.Body, c.message)
		}
		if string(env.EncodedState()) != string(before) {
			t.Errorf("%s was rejected, but changed the state", desc)
		}
	}
	resp := env.doWithHeader(api.ConfirmHeader, "warn", "PATCH", records, servertest.RecordDeletion("mx1/A"))
	if resp.Code != http.StatusOK {
		t.Errorf("deletion that is confirmed in advance = %d, want 200", resp.Code)
	}
	if warnings := resp.Header().Values(api.WarningHeader); len(warnings) != 1 ||
		!strings.HasPrefix(warnings[0], "record: ") {
		t.Errorf("warnings = %q, want one about the record", warnings)
	}
}

// TestOrdinaryChanges in test/mailsim judges the codes. This test covers the advice.
func TestConsequencesGiveAdvice(t *testing.T) {
	env := newTestEnv(t)
	env.AddDelegatedDomain("acme", "send.a.example")
	env.AddFallbackAddress("default", "send.notify.example")
	const pool = "/v1/pools/default"
	for _, c := range []struct{ method, path, body, want string }{
		{"PATCH", pool, `{"spf":["ip4:192.0.0.0/16"]}`, "wait 1 hour, and only then send"},
		{"PATCH", pool, `{"spf":["ip6:2001:db8::/32"]}`, "mail from ip4:192.0.2.0/24 fails SPF"},
		{"PATCH", pool, `{"tracking":["192.0.2.80"]}`, "keep 2001:db8::80 running for 5 minutes"},
		{"PATCH", pool, `{"spf":["ip4:192.0.2.0/24","ip4:192.0.2.25"]}`, ""},
		{"PATCH", "/v1/pools/both", `{"spf":["ip4:192.0.2.1"]}`, ""},
		{"DELETE", "/v1/domains/send.notify.example", "", "fallback address is deferred"},
		{"POST", "/v1/rotations/emergency", `{"all":true,"stop_signing":true,"reason":"leak"}`, ""},
		{"PATCH", "/v1/tenants/acme", `{"suspended":true}`, ""},
	} {
		resp := env.doWithHeader(api.ConfirmHeader, "ask", c.method, c.path, c.body)
		asks := resp.Problem.NeedsConfirmation() && strings.Contains(resp.Problem.Detail, c.want)
		if c.want == "" && resp.Code >= 300 || c.want != "" && !asks {
			t.Errorf("%s %s %s = %d %s, want the prompt %q", c.method, c.path, c.body, resp.Code, resp.Body, c.want)
		}
	}
}

// Only an ACME challenge, and a new record that replaces no answer, need no confirmation.
func TestRecordChangesThatAsk(t *testing.T) {
	const asks, isSpared = true, false
	for _, apex := range []string{"p-dns.test", "send.a.example"} {
		env := newTestEnv(t)
		env.AddDelegatedDomain("acme", "send.a.example")
		for _, c := range []struct {
			rrset, change string
			want          bool
		}{
			{"host/A", `{"values":["192.0.2.1"]}`, isSpared},
			{"host/A", `{"values":["192.0.2.1"],"ttl":600}`, isSpared},
			{"host/A", `{"add":["192.0.2.2"]}`, asks},
			{"host/A", `{"remove":["192.0.2.1"]}`, asks},
			{"host/TXT", `{"values":["v=spf1 a -all"]}`, isSpared},
			{"host/TXT", `{"values":["v=spf1 -all"]}`, asks},
			{"host/CNAME", `{"values":["host.example."],"replace_all_types":true}`, asks},
			{"host/CNAME", `{"values":[]}`, asks},
			{"v._domainkey/CNAME", `{"values":["key.vendor.example."]}`, isSpared},
			{"v._domainkey/CNAME", `{"values":[]}`, asks},
			{"@/CAA", `{"values":["0 issue ca.example"]}`, asks},
			{"news/MX", `{"values":["10 mx.example."]}`, asks},
			{"news/MX", `{"add":["5 preferred.example."]}`, asks},
			{"child/NS", `{"values":["ns.example."]}`, asks},
			{"_dmarc.news/TXT", `{"values":["v=DMARC1; p=reject"]}`, asks},
			{"*.edge/A", `{"values":["192.0.2.1"]}`, asks},
			{"a.edge/TXT", `{"values":["hides the wildcard"]}`, asks},
			{"_acme-challenge.b.edge/TXT", `{"values":["hides the wildcard"]}`, asks},
			{"_acme-challenge.a.edge/TXT", `{"add":["first"]}`, isSpared},
			{"_acme-challenge.edge/TXT", `{"add":["first"]}`, isSpared},
			{"_acme-challenge.edge/TXT", `{"add":["second"]}`, isSpared},
			{"_acme-challenge.edge/TXT", `{"remove":["first"]}`, isSpared},
			{"_acme-challenge.edge/TXT", `{"values":[]}`, isSpared},
		} {
			path, body := "/v1/records/"+apex, servertest.RecordPatch(c.rrset, c.change)
			resp := env.doWithHeader(api.ConfirmHeader, "ask", "PATCH", path, body)
			if got := strings.Contains(resp.Problem.Detail, "warning: record: "); got != c.want {
				t.Errorf("PATCH %s %s = %d %s, want a question = %t", path, body, resp.Code, resp.Body, c.want)
			}
			env.MustDo(http.StatusOK, "PATCH", path, body)
		}
	}
}

func TestClaimsCauseNoPrompt(t *testing.T) {
	env := newTestEnv(t)
	env.SetDNSVerification(true)
	env.AddDomain("acme", "a.example", api.ModeCNAME)
	for _, c := range [][3]string{
		{"PATCH", "/v1/pools/default", `{"spf":["ip4:198.51.100.1"],"tracking":[]}`},
		{"PATCH", "/v1/records/p-dns.test", servertest.RecordPatch("@/MX", `{"values":["10 mx.example."]}`)},
		{"DELETE", "/v1/domains/a.example", ""},
	} {
		if resp := env.doWithHeader(api.ConfirmHeader, "ask", c[0], c[1], c[2]); resp.Code >= 300 {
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
		r.Header.Set(api.ConfirmHeader, "ask")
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
		resp := env.doWithHeader(api.ConfirmHeader, "ask", "DELETE", path, "")
		var got []string
		for _, match := range warning.FindAllStringSubmatch(resp.Problem.Detail, -1) {
			got = append(got, match[1])
		}
		if !resp.Problem.NeedsConfirmation() || !slices.Equal(got, want) {
			t.Errorf("deleting %s = %s, want warnings about the nested domains %q", name, resp.Body, want)
		}
	}
}

// Every operation either describes a change that it would otherwise make, or refuses a dry run.
func TestDryRunChangesNothing(t *testing.T) {
	const domain = "/v1/domains/send.a.example"
	changes := map[string][2]string{ // the path and the body, by operation
		"update-tenant":     {"/v1/tenants/acme", `{"suspended":true}`},
		"delete-tenant":     {"/v1/tenants/globex", ""},
		"update-domain":     {domain, `{"dmarc_policy":"v=DMARC1; p=reject"}`},
		"delete-domain":     {domain, ""},
		"purge-domain":      {domain + "/purge?reason=test", ""},
		"choose-hosts":      {"/v1/domains/b.example/hosts", `{"tracking_domain":"go.b.example"}`},
		"set-from-domains":  {domain + "/from-domains", `{"from_domains":["news.send.a.example"]}`},
		"set-pool":          {"/v1/pools/default", `{"rotation_days":30}`},
		"delete-pool":       {"/v1/pools/unused", ""},
		"set-zone":          {"/v1/zones/p-dns.test", `{"contact":"new@p-dns.test"}`},
		"delete-zone":       {"/v1/zones/unused.test", ""},
		"set-nameserver":    {"/v1/nameservers/ns4", `{"addresses":["192.0.2.56"]}`},
		"delete-nameserver": {"/v1/nameservers/ns3", ""},
		"update-records":    {"/v1/records/p-dns.test", servertest.RecordPatch("www/A", `{"values":["192.0.2.8"]}`)},
		"update-settings":   {"/v1/settings", `{"brand_label":"new"}`},
	}
	for id, pattern := range newTestEnv(t).Handler.Routes().Patterns() {
		if strings.HasPrefix(pattern, "GET ") {
			continue
		}
		env := newTestEnv(t)
		d := env.AddDelegatedDomain("acme", "send.a.example")
		env.SetDNSVerification(true)
		env.Tokens["link"] = env.AddSetupLink(env.AddDomain("acme", "b.example", api.ModeCNAME).ID)
		env.MustDo(http.StatusOK, "PATCH", "/v1/pools/unused", `{}`)
		env.MustDo(http.StatusOK, "PATCH", "/v1/zones/unused.test", `{"contact":"dns@p-dns.test"}`)
		env.MustDo(http.StatusOK, "PATCH", "/v1/nameservers/ns3", `{"addresses":["192.0.2.55"]}`)
		c := env.routeCases()[pattern]
		method, path, body := c.buildRequest(pattern, d, "x")
		want := http.StatusBadRequest
		change, allowsDryRun := changes[id]
		if allowsDryRun {
			path, body, want = change[0], change[1], http.StatusConflict
		}
		before := env.State().Index()
		resp := env.sendAs(c.callers[0], http.Header{api.ConfirmHeader: {"dry-run"}}, method, path, body)
		if resp.Code != want || resp.Problem.Field != api.ConfirmHeader || env.State().Index() != before {
			t.Errorf("dry run of %s = %d %s, want %d and no write", id, resp.Code, resp.Body, want)
		}
		if !allowsDryRun {
			continue
		}
		if resp := env.Do(method, path, body); resp.Code >= 300 || env.State().Index() == before {
			t.Errorf("%s after its dry run = %d %s, want a write", id, resp.Code, resp.Body)
		}
	}
}

// sendAs sends a request with additional headers, as root or with the token of a role.
func (env *testEnv) sendAs(caller string, header http.Header, method, path, body string) servertest.Response {
	r := servertest.NewRequest(method, path, body)
	maps.Copy(r.Header, header)
	r.Header.Set("Content-Type", "application/json")
	if caller == "root" {
		return env.Send(servertest.OnLocalSocket(r))
	}
	r.Header.Set("Authorization", "Bearer "+env.Tokens[caller])
	return env.Send(r)
}

func TestClientNeverCarriesOutDryRun(t *testing.T) {
	env := newTestEnv(t)
	before := env.State().Index()
	c := env.newConfirmingClient(api.ConfirmDryRun, func(string) error { return nil })
	setPool := func(s api.PoolSettings) error {
		_, err := c.SetPool(t.Context(), "default", s)
		return err
	}
	for _, tt := range []struct {
		change string
		err    error
		want   string
	}{
		{"a setting", setPool(api.PoolSettings{RotationDays: new(30)}), api.CodeConfirmationRequired},
		{"nothing", setPool(api.PoolSettings{}), api.CodeConfirmationRequired},
		{"an invalid setting", setPool(api.PoolSettings{SPF: []string{"mx"}}), api.CodeInvalid},
		{"the cluster's time", c.ConfirmTime(t.Context(), api.TimeConfirmation{}), api.CodeMalformed},
	} {
		if !api.HasCode(tt.err, tt.want) {
			t.Errorf("dry run that changes %s = %v, want %s", tt.change, tt.err, tt.want)
		}
	}
	if env.State().Index() != before {
		t.Error("a dry run reached the log")
	}
}

// If a node ignored a header that it does not understand, it would carry out a client's dry run.
func TestUnknownConfirmationIsRefused(t *testing.T) {
	env := newTestEnv(t)
	d := env.AddDelegatedDomain("acme", "send.a.example")
	env.Tokens["link"] = env.AddSetupLink(d.ID)
	before := env.State().Index()
	// Clients have sent these numbers for a dry run, for a question, and for warnings.
	const unknownHeader = "Authd-Confirm-Threshold"
	numbers := [][]string{{"-1"}, {"10"}, {"2147483647"}}
	for header, tests := range map[string][][]string{
		unknownHeader:     append(numbers, []string{"ask"}, []string{""}),
		api.ConfirmHeader: append(numbers, []string{""}, []string{"dry_run"}, []string{"warn", "dry-run"}),
	} {
		for pattern, c := range env.routeCases() {
			method, path, body := c.buildRequest(pattern, d, "x")
			if method == http.MethodGet {
				continue
			}
			for _, values := range tests {
				// The remedy is more useful than a complaint about the same client's parameters.
				resp := env.sendAs(c.callers[0], http.Header{header: values}, method, path+"?unknown=0", body)
				if resp.Code != http.StatusBadRequest || resp.Problem.Field != header ||
					!regexp.MustCompile(`Authd-Confirm\b.* ask.* warn.* dry-run`).MatchString(resp.Problem.Detail) {
					t.Errorf("%s with %s: %q = %d %s, want 400 with the remedy",
						pattern, header, values, resp.Code, resp.Body)
				}
			}
		}
	}
	if env.State().Index() != before {
		t.Error("a refused request reached the log")
	}
}

func TestPreviewHasOnlyTheCallersRights(t *testing.T) {
	env := newTestEnv(t)
	env.AddFallbackAddress("default", "send.notify.example")
	for role, want := range map[string]string{"app": api.CodeForbidden, "admin": api.CodeConfirmationRequired} {
		r := servertest.NewRequest("PATCH", "/v1/tenants/platform", `{"suspended":true}`)
		r.Header.Set("Authorization", "Bearer "+env.Tokens[role])
		r.Header.Set(api.ConfirmHeader, "dry-run")
		if got := env.Send(r); got.Problem.Code != want {
			t.Errorf("suspending the platform's tenant as %s = %s, want %s", role, got.Body, want)
		}
	}
}

func TestRevokingTokenInUseAsksFirst(t *testing.T) {
	env := newTestEnv(t)
	env.AddDelegatedDomain("acme", "send.a.example")
	const self, poll = "/v1/tokens/self", "/v1/dkim/changes?wait=1"
	for _, tt := range []struct {
		token api.AddTokenRequest
		path  string // of its last request
		idle  time.Duration
		asks  bool
	}{
		{api.AddTokenRequest{Role: "app"}, "", 0, false},
		{api.AddTokenRequest{Role: "app"}, self, time.Hour, true},
		{api.AddTokenRequest{Role: "app", TTL: "1m"}, self, time.Hour, false},
		{api.AddTokenRequest{Role: "backup"}, self, 24 * time.Hour, true},
		{api.AddTokenRequest{Role: "backup"}, self, 48 * time.Hour, false},
		{api.AddTokenRequest{Role: "signer"}, poll, time.Minute, true},
		{api.AddTokenRequest{Role: "signer"}, poll, 3 * time.Minute, false},
		{api.AddTokenRequest{Role: "signer", Tenant: "acme"}, poll, time.Minute, true},
	} {
		created := servertest.Decode[api.CreatedToken](t, env.Do("POST", "/v1/tokens", servertest.MustJSON(t, tt.token)))
		env.Tokens["new"] = string(created.Secret)
		if tt.path != "" {
			env.DoAs("new", "GET", tt.path, "")
		}
		env.setVoters(reporting(), env.Members[0]) // another node has seen the request
		env.AdvanceTime(tt.idle)
		path := "/v1/tokens/" + created.Details.ID
		resp := env.doWithHeader(api.ConfirmHeader, "ask", "DELETE", path, "")
		_, remains := env.State().Accounts().Token(created.Details.ID)
		if asks := strings.Contains(resp.Body.String(), "token_in_use"); asks != tt.asks || remains != tt.asks {
			t.Errorf("%+v: DELETE = %d %s, and the token remains = %t", tt, resp.Code, resp.Body, remains)
		}
		resp = env.doWithHeader(api.ConfirmHeader, "ask", "POST", path+"/revoke-compromised", "")
		if resp.Code != http.StatusAccepted {
			t.Errorf("%+v: revoking it as compromised = %d %s, want 202", tt, resp.Code, resp.Body)
		}
	}
}
