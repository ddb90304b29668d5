package domains_test

import (
	"fmt"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/miekg/dns"

	"authd/api"
	"authd/internal/apiserver/servertest"
	"authd/keys/keystest"
	"authd/state"
	"authd/zone"
	"authd/zone/dnsdata"
)

// A platform's application knows only the account's ID and the text that the customer typed.
func TestAddDomainReturnsSetupLink(t *testing.T) {
	h := newFixture(t)
	h.SetDNSVerification(true)
	h.MustDo(http.StatusOK, "PATCH", "/v1/settings", `{"setup_base_url":"https://setup.acme.example"}`)
	h.MustDo(http.StatusCreated, "POST", "/v1/tenants", `{"id":"7731","name":"Initech"}`)
	const body = `{"tenant":"7731","from":"  Info@Initech.example "}`
	first := servertest.Decode[api.AddDomainResult](h, h.MustDo(http.StatusCreated, "POST", "/v1/domains", body))
	if first.Domain.Name != "initech.example" || first.Mode != api.ModeCNAME || first.Tenant != "7731" {
		t.Errorf("added domain = %+v, want initech.example in mode cname for tenant 7731", first)
	}
	if len(first.Records) != 5 {
		t.Errorf("added domain = %+v, want 5 records", first)
	}
	if first.SetupURLWarning != "" {
		t.Errorf("added domain = %+v, want no warning", first)
	}
	secret, ok := strings.CutPrefix(first.SetupURL, "https://setup.acme.example/s/")
	h.Tokens["link"] = secret
	a := h.DoAs("link", "GET", "/v1/setup", "")
	if !ok || a.Code != http.StatusOK {
		t.Fatalf("GET /v1/setup with link %s = %d %s, want 200", first.SetupURL, a.Code, a.Body)
	}
	if servertest.Decode[api.Setup](h, a).TenantName != "Initech" {
		t.Errorf("GET /v1/setup with link %s = %d %s, want the tenant Initech", first.SetupURL, a.Code, a.Body)
	}
	again := servertest.Decode[api.AddDomainResult](h, h.MustDo(http.StatusOK, "POST", "/v1/domains", body))
	if again.ID != first.ID || again.SetupURL == "" {
		t.Errorf("repeated request returned domain %s with link %q, want %s with a link",
			again.ID, again.SetupURL, first.ID)
	}
	if a := h.DoAs("link", "PUT", "/v1/setup/mode", `{"mode":"delegated"}`); a.Code != http.StatusOK {
		t.Errorf("switch to delegated mode = %d %s, want 200", a.Code, a.Body)
	}
	again = servertest.Decode[api.AddDomainResult](h, h.MustDo(http.StatusOK, "POST", "/v1/domains", body))
	if again.ID != first.ID || again.Mode != api.ModeDelegated || again.Domain.Name != "send.initech.example" {
		t.Errorf("request repeated after a mode change returned %s in mode %s, want %s in mode delegated",
			again.ID, again.Mode, first.ID)
	}
	other := servertest.Decode[api.AddDomainResult](h,
		h.MustDo(http.StatusCreated, "POST", "/v1/domains", `{"tenant":"acme","from":"initech.example"}`))
	if other.ID == first.ID {
		t.Error("another tenant got the same domain, want its own")
	}
}

// A customer can have domains for several related names. The typed name selects the domain,
// regardless of which ones exist.
func TestAddDomainIgnoresRelatedDomains(t *testing.T) {
	h := newFixture(t)
	h.AddTenants("7731")
	const typed = `{"tenant":"7731","from":"ada@initech.example"}`
	first := servertest.Decode[api.AddDomainResult](h,
		h.MustDo(http.StatusCreated, "POST", "/v1/domains", `{"tenant":"7731","from":"send.initech.example"}`))
	second := servertest.Decode[api.AddDomainResult](h, h.MustDo(http.StatusCreated, "POST", "/v1/domains", typed))
	if "send."+second.Domain.Name != first.Domain.Name || second.Mode != api.ModeCNAME {
		t.Errorf("POST %s returned %s in mode %s, want the parent of %s in mode cname",
			typed, second.Domain.Name, second.Mode, first.Domain.Name)
	}
	again := servertest.Decode[api.AddDomainResult](h, h.MustDo(http.StatusOK, "POST", "/v1/domains", typed))
	if again.ID != second.ID {
		t.Errorf("repeated POST %s returned %s, want %s", typed, again.Domain.Name, second.Domain.Name)
	}
}

func TestRejectedAddDomainChangesNothing(t *testing.T) {
	h := newFixture(t)
	h.MustDo(http.StatusOK, "PATCH", "/v1/tenants/globex", `{"suspended":true}`)
	for body, code := range map[string]string{
		`{"tenant":"acme","from":"x.p-dns.test"}`:                   api.CodeConflict,
		`{"tenant":"acme","from":"customer.example","pool":"nope"}`: api.CodeInvalid,
		`{"tenant":"acme","from":"a.example","domain":"b.example"}`: api.CodeInvalid,
		`{"tenant":"new","from":"customer.example"}`:                api.CodeNotFound,
		`{"tenant":"globex","from":"customer.example"}`:             api.CodeTenantSuspended,
	} {
		before := h.EncodedState()
		if a := h.Do("POST", "/v1/domains", body); a.Problem.Code != code {
			t.Errorf("POST %s = %d %s, want code %s", body, a.Code, a.Body, code)
		}
		if string(before) != string(h.EncodedState()) {
			t.Errorf("POST %s changed the state, want no change", body)
		}
	}
	a := h.DoAs("app", "POST", "/v1/domains", `{"from":"customer.example"}`)
	if a.Code != http.StatusUnprocessableEntity || a.Problem.Field != "tenant" {
		t.Errorf("adding a domain without a tenant = %d %s, want 422 for field tenant", a.Code, a.Body)
	}
	if d := servertest.Decode[api.AddDomainResult](h, h.DoAs("app", "POST", "/v1/domains",
		`{"tenant":"acme","from":"customer.example"}`)); d.Tenant != "acme" || d.SetupURLWarning == "" {
		t.Errorf("added domain = %+v, want tenant acme and a warning", d)
	}
}

func TestAddExistingDomainIgnoresNoField(t *testing.T) {
	h := newFixture(t)
	h.MustDo(http.StatusOK, "PATCH", "/v1/pools/other", `{}`)
	const fields = `"tenant":"acme","from":"customer.example"`
	h.MustDo(http.StatusCreated, "POST", "/v1/domains", `{`+fields+`}`)
	a := h.MustDo(http.StatusConflict, "POST", "/v1/domains", `{`+fields+`,"pool":"other"}`)
	if a.Problem.Field != "pool" {
		t.Errorf("POST with another pool = %s, want an error for field pool", a.Body)
	}
	h.MustDo(http.StatusCreated, "POST", "/v1/domains", `{`+fields+`,"mode":"delegated"}`)
}

// deepName returns a name in shop.example with the given number of labels.
func deepName(labels int) string { return strings.Repeat("a.", labels-2) + "shop.example" }

func TestNewNamesHaveAtMostTenLabels(t *testing.T) {
	const add, list = "POST /v1/domains", "PUT /v1/domains/shop.example/from-domains"
	const bulk = "POST /v1/import"
	for _, tt := range []struct{ request, fields, wantField string }{
		{add, `"from":"jane@NAME"`, "from"},
		{add, `"from":"www.NAME"`, "from"},
		{add, `"from":"NAME","mode":"delegated"`, "from"},
		{add, `"from":"PARENT","return_path_domain":"NAME"`, "return_path_domain"},
		{add, `"from":"PARENT","tracking_domain":"NAME"`, "tracking_domain"},
		{bulk, `"domain":"NAME"`, "domain"},
		{bulk, `"domain":"NAME","mode":"cname"`, "domain"},
		{bulk, `"domain":"NAME","mode":"delegated"`, "domain"},
		{bulk, `"domain":"PARENT","return_path_domain":"NAME"`, "return_path_domain"},
		{bulk, `"domain":"PARENT","tracking_domain":"NAME"`, "tracking_domain"},
		{list, `"from_domains":["shop.example","NAME"]`, "from_domains[1]"},
	} {
		h := newFixture(t)
		h.AddDomain("acme", "shop.example", api.ModeCNAME)
		method, path, _ := strings.Cut(tt.request, " ")
		format := map[string]string{add: `{"tenant":"acme",%s}`, bulk: `{"items":[{"tenant":"acme",%s}]}`, list: `{%s}`}
		for _, labels := range []int{11, 10} {
			names := strings.NewReplacer("NAME", deepName(labels), "PARENT", deepName(labels-1))
			body := names.Replace(fmt.Sprintf(format[tt.request], tt.fields))
			before := h.State().Index()
			resp := h.Do(method, path, body)
			isRefused := strings.Contains(resp.Body.String(), `"field":"`+tt.wantField+`"`) &&
				strings.Contains(resp.Body.String(), "at most 10")
			isLogged := h.State().Index() != before
			if want := labels > 10; isRefused != want || isLogged == want || !want && resp.Code >= 300 {
				t.Errorf("%s %s = %d %s, want refused = %t", tt.request, body, resp.Code, resp.Body, want)
			}
		}
	}
}

// addOldDomain adds a domain as a release without the limit did, and returns its ID.
func (h *fixture) addOldDomain(name string) string {
	h.Helper()
	n := servertest.MustName(name)
	id := state.ID{0xff, 1}
	h.MustApply(state.AddDomain{
		ID: id, Name: n, Mode: zone.ModeCNAME, Tenant: "acme", Pool: "default",
		RegisteredDomain: servertest.MustName("shop.example"),
		FromNames:        []dnsdata.Name{n, servertest.MustName("news." + name)},
		CustomerNames:    state.CustomerNames{Tracking: "go"},
	})
	return id.String()
}

func TestSetupPageMakesNoNameTooDeep(t *testing.T) {
	for _, labels := range []int{2, 10, 20} {
		h := newFixture(t)
		h.SetDNSVerification(true)
		h.Tokens["link"] = h.AddSetupLink(h.addOldDomain(deepName(labels)))
		for _, mode := range []string{"delegated", "cname", "delegated"} {
			h.AdvanceTime(time.Minute)
			resp := h.DoAs("link", "PUT", "/v1/setup/mode", `{"mode":"`+mode+`"}`)
			name := h.StoredDomain(h.GetSetup().Domain.ID).Name
			if limit := max(10, labels); resp.Code != http.StatusOK || name.NumLabels() > limit {
				t.Errorf("change to %s = %d with %s, want 200 and at most %d labels", mode, resp.Code, name, limit)
			}
		}
	}
}

func TestExistingDeepNamesKeepWorking(t *testing.T) {
	h := newFixture(t)
	name := deepName(20)
	id := h.addOldDomain(name)
	h.AddMailServers()
	if got := h.GetSender("app", "acme", "news."+name); got.Action != api.ActionSend {
		t.Errorf("sender request = %+v, want send", got)
	}
	item := api.ImportItem{Tenant: "acme", Domain: name}
	if got := h.Import(item); got.Status != "exists" {
		t.Errorf("repeated import = %+v, want exists", got)
	}
	const again = `{"tenant":"acme","from":"NAME","tracking_domain":"go.NAME"}`
	fill := strings.NewReplacer("NAME", name, "PARENT", deepName(19)).Replace
	for _, step := range []struct {
		status             int
		method, path, body string
	}{
		{200, "GET", "/v1/dkim/news.NAME", ""},
		{200, "POST", "/v1/domains", again},
		{422, "POST", "/v1/domains", `{"tenant":"globex","from":"NAME"}`},
		{422, "POST", "/v1/domains", `{"tenant":"acme","from":"new.NAME"}`},
		{200, "PUT", "/v1/domains/NAME/from-domains", `{"from_domains":["news.NAME"]}`},
		{200, "PUT", "/v1/domains/NAME/from-domains", `{"from_domains":["news.NAME","NAME","PARENT"]}`},
		{422, "PUT", "/v1/domains/NAME/from-domains", `{"from_domains":["new.NAME"]}`},
		{201, "POST", "/v1/domains/NAME/setup-links", `{}`},
		{200, "DELETE", "/v1/domains/NAME", ""},
		{409, "POST", "/v1/domains", again},
		{200, "POST", "/v1/domains/NAME/restore", ""},
	} {
		h.MustDo(step.status, step.method, fill(step.path), fill(step.body))
	}
	item.ID = id
	newFixture(t).MustImport(item) // after the loss of all data
}

func TestTenantIDKeepsItsCase(t *testing.T) {
	for _, id := range []string{"org_9fK2", "-X_", strings.Repeat("Z", 48)} {
		h := newFixture(t)
		lower := strings.ToLower(id)
		d := h.AddDelegatedDomain(id, "send.customer.example")
		h.AddDomain(id, "other.example", api.ModeCNAME)
		token := h.MustDo(http.StatusCreated, "POST", "/v1/tokens", `{"role":"signer","tenant":"`+id+`"}`)
		h.Tokens["own"] = servertest.Decode[map[string]any](t, token)["secret"].(string)
		for _, role := range []string{"admin", "staff"} {
			for _, path := range []string{"tenants/" + id, "tenants?q=" + lower,
				"domains?tenant=" + id, "domains/" + d.ID, "audit"} {
				got := h.DoAs(role, "GET", "/v1/"+path, "")
				if got.Code != http.StatusOK || !strings.Contains(got.Body.String(), `"`+id+`"`) {
					t.Errorf("GET %s as %s = %d %s, want %s in it", path, role, got.Code, got.Body, id)
				}
			}
		}
		h.GetSigningKeys("own", "/v1/dkim/"+d.Name+"?tenant="+id)
		h.MustDo(http.StatusOK, "PATCH", "/v1/tenants/"+id, `{"name":"Renamed"}`)
		if got := h.Do("GET", "/v1/tenants?q="+id, ""); !strings.Contains(got.Body.String(), id) {
			t.Errorf("search for %s = %s, want the tenant", id, got.Body)
		}

		h.MustDo(http.StatusNotFound, "GET", "/v1/tenants/"+lower, "")
		h.MustDo(http.StatusConflict, "POST", "/v1/tenants", `{"id":"`+lower+`"}`)
		item := func(tenant string) string {
			return `{"tenant":"` + tenant + `","domain":"new.example","mode":"cname"}`
		}
		h.MustDo(http.StatusConflict, "POST", "/v1/tenants", `{"id":"`+lower+`"}`)
		for _, dryRun := range []bool{true, false} {
			got := h.Do("POST", "/v1/import",
				fmt.Sprintf(`{"dry_run":%t,"items":[%s,%s,%s]}`, dryRun, item(lower), item("New"), item("NEW")))
			if servertest.Decode[api.ImportBatchResult](t, got).AddedCount != 1 ||
				strings.Count(got.Body.String(), "only in case") != 2 {
				t.Errorf("import = %s, want one added item and two conflicts", got.Body)
			}
		}
	}
}

// The DMARC policy and the domain's name are the only parts of a zone that a token with role app
// chooses. Neither must be usable as a key or an SPF record.
func TestCannotSmuggleRecordsViaPolicyOrName(t *testing.T) {
	h := newFixture(t)
	h.AddDelegatedDomain("acme", "send.customer.example")
	h.SetDNSVerification(true)
	for _, text := range []string{"v=spf1 +all", keystest.Pair(60).Payload()} {
		body := servertest.MustJSON(t, api.DomainPatch{DMARCPolicy: &text})
		if a := h.Do("PATCH", "/v1/domains/send.customer.example", body); a.Code != http.StatusUnprocessableEntity {
			t.Errorf("PATCH with dmarc %.20q = %d %s, want 422", text, a.Code, a.Body)
		}
	}
	for _, name := range []string{"_domainkey", "s._domainkey", "*"} {
		body := servertest.MustJSON(t,
			api.NewDomain{Tenant: "acme", FromAddress: name + ".send.customer.example", Mode: api.ModeDelegated})
		if a := h.DoAs("app", "POST", "/v1/domains", body); a.Code != http.StatusUnprocessableEntity {
			t.Errorf("adding %s below the zone = %d %s, want 422", name, a.Code, a.Body)
		}
	}
}

// Resolvers query authd for every name below a delegated zone. Another tenant's claim of such a
// name must be neither verified nor served.
func TestClaimBelowAnotherTenantsZoneIsNotServed(t *testing.T) {
	const name = "x.send.customer.example"
	for _, caller := range []string{"app", "admin"} {
		h := newFixture(t)
		h.AddDelegatedDomain("acme", "send.customer.example")
		h.SetDNSVerification(true)
		body := servertest.MustJSON(t, api.NewDomain{Tenant: "globex", FromAddress: name, Mode: api.ModeDelegated})
		a := h.DoAs(caller, "POST", "/v1/domains", body)
		if a.Code != http.StatusCreated || servertest.Decode[api.Domain](h, a).State != api.DomainPending {
			t.Fatalf("claim as %s = %d %s, want a pending domain", caller, a.Code, a.Body)
		}
		h.Do("PATCH", "/v1/records/"+name, servertest.RecordPatch("b/TXT", `{"values":["v=spf1 +all"]}`))
		for owner, want := range map[string]int{"send.customer.example": 1, name: 0, "b." + name: 0} {
			if got := queryTXT(t, h, owner); len(got) != want {
				t.Errorf("after a claim as %s, %s TXT = %v, want %d records", caller, owner, got, want)
			}
		}
	}
}

// queryTXT returns the answer section of the DNS server's response to a TXT query.
func queryTXT(t *testing.T, h *fixture, name string) []dns.RR {
	t.Helper()
	query, err := new(dns.Msg).SetQuestion(dns.Fqdn(name), dns.TypeTXT).Pack()
	if err != nil {
		t.Fatal(err)
	}
	var reply dns.Msg
	if err := reply.Unpack(zone.NewResponder(h.State().BuildDNSIndex(), "").Reply(nil, query, true)); err != nil {
		t.Fatal(err)
	}
	return reply.Answer
}
