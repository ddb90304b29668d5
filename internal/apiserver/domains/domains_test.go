package domains_test

import (
	"context"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	"authd/api"
	"authd/cluster"
	"authd/internal/apiserver"
	"authd/internal/apiserver/domains"
	"authd/internal/apiserver/request"
	"authd/internal/apiserver/servertest"
	"authd/internal/dnscheck/dnsprobe"
	"authd/state"
	"authd/state/health"
	"authd/zone/dnsdata"
)

func TestInvalidDomainNameHasReasonCode(t *testing.T) {
	h := newFixture(t)
	for _, c := range []struct {
		domain string
		mode   api.DomainMode
		reason string
	}{
		{"custo mer", api.ModeCNAME, api.ReasonInvalidName},
		{"-.example", api.ModeDelegated, api.ReasonInvalidName},
		{"_domainkey.customer.example", api.ModeDelegated, api.ReasonInvalidName},
		{"google._domainkey.customer.example", api.ModeCNAME, api.ReasonInvalidName},
		{"co.uk", api.ModeCNAME, api.ReasonPublicSuffix},
		{"co.uk", api.ModeDelegated, api.ReasonPublicSuffix},
	} {
		a := h.Do("POST", "/v1/domains",
			servertest.MustJSON(t, api.NewDomain{Tenant: "acme", FromAddress: c.domain, Mode: c.mode}))
		if a.Code != http.StatusUnprocessableEntity || a.Problem.Code != api.CodeInvalid ||
			a.Problem.InvalidDomainReason != c.reason {
			t.Errorf("adding %s in mode %s = %d %s, want 422 with reason %s",
				c.domain, c.mode, a.Code, a.Body, c.reason)
		}
	}
	if a := h.Do("POST", "/v1/domains", `{"tenant":"acme","from":"co.uk","pool":"x"}`); a.Problem.Field != "pool" ||
		a.Problem.InvalidDomainReason != "" {
		t.Errorf("adding a domain with an unknown pool = %s, want an error for field pool without a reason code", a.Body)
	}
}

func TestAddDomainReturnsRequiredRecords(t *testing.T) {
	h := newFixture(t)
	h.SetDNSVerification(true)
	a := h.MustDo(http.StatusCreated, "POST", "/v1/domains?wait=propagated&reason=signup",
		`{"tenant":"acme","from":"Send.Customer.Example.","mode":"delegated","pool":"default"}`)
	d := servertest.Decode[api.Domain](h, a)
	if a.Header().Get("Location") != "/v1/domains/"+d.ID || a.Header().Get("ETag") == "" {
		t.Errorf("Location = %q, ETag = %q, want /v1/domains/%s and an ETag",
			a.Header().Get("Location"), a.Header().Get("ETag"), d.ID)
	}
	if d.Name != "send.customer.example" || d.Tenant != "acme" {
		t.Errorf("added domain = %+v, want send.customer.example of acme", d)
	}
	if d.Mode != api.ModeDelegated || d.Pool != "default" {
		t.Errorf("added domain = %+v, want it delegated, in the default pool", d)
	}
	if d.State != api.DomainPending || d.Status != api.StatusNeedsCustomer {
		t.Errorf("added domain = %+v, want it pending, and waiting for the customer", d)
	}
	if d.DeleteAt == nil {
		t.Errorf("added domain = %+v, want an expiry time", d)
	}
	if h.CanSend(d) {
		t.Errorf("added domain = %+v, want it unable to send", d)
	}
	want := []api.Record{
		{
			Name:         "send.customer.example",
			Type:         "NS",
			Value:        d.ID + ".ns1.p-dns.test.",
			TTL:          3600,
			Zone:         "customer.example",
			RelativeName: "send",
			Purpose:      api.PurposeDelegation,
			Status:       api.RecordMissing,
			Fix:          api.FixAdd,
		},
		{
			Name:         "send.customer.example",
			Type:         "NS",
			Value:        d.ID + ".ns2.p-dns.test.",
			TTL:          3600,
			Zone:         "customer.example",
			RelativeName: "send",
			Purpose:      api.PurposeDelegation,
			Status:       api.RecordMissing,
			Fix:          api.FixAdd,
		},
	}
	if len(d.Records) != 2 || d.Records[0] != want[0] || d.Records[1] != want[1] {
		t.Errorf("records = %+v, want %+v", d.Records, want)
	}
	if len(d.Keys) != 0 {
		t.Errorf("keys = %+v, want none before the records are found", d.Keys)
	}
	if n := len(h.WaitedIndexes); n != 1 || a.Header().Get("Authd-Raft-Index") != fmt.Sprint(h.WaitedIndexes[0]) {
		t.Errorf("waited for indexes %v, want only Authd-Raft-Index %s",
			h.WaitedIndexes, a.Header().Get("Authd-Raft-Index"))
	}
	actor := h.ProposalActors[len(h.ProposalActors)-1]
	if actor.ID == "" || actor.ClientAddress != "192.0.2.1" || actor.Reason != "signup" {
		t.Errorf("actor = %+v, want an ID, source 192.0.2.1 and reason signup", actor)
	}
}

func TestCNAMEDomainListsFiveRecords(t *testing.T) {
	h := newFixture(t)
	d := h.AddDomain("acme", "customer.example", api.ModeCNAME)
	var names []string
	for _, r := range d.Records {
		if r.Type != "CNAME" || r.Status != api.RecordFound || !strings.Contains(r.Value, d.ID) {
			t.Errorf("record = %+v, want a found CNAME whose target contains %s", r, d.ID)
		}
		names = append(names, r.Name)
	}
	got := strings.Join(names, " ")
	if got != "k1._domainkey.customer.example k2._domainkey.customer.example k3._domainkey.customer.example k-bounce.customer.example links.customer.example" {
		t.Errorf("record names = %s, want k1 to k3 below _domainkey, k-bounce and links", got)
	}
	if d.State != api.DomainVerified || !h.CanSend(d) {
		t.Errorf("domain = %+v, want it verified and able to send", d)
	}
	if d.Keys[0].Selector != "k1" {
		t.Errorf("domain = %+v, want the selector k1", d)
	}
}

func TestAdminCanOverrideVerificationAndBindTargets(t *testing.T) {
	h := newFixture(t)
	h.MustImport(`{"tenant":"acme","domain":"customer.example","mode":"delegated","allow_apex_delegation":true}`)
	d := h.MustImport(`{"tenant":"acme","domain":"old.example","mode":"cname","cname_targets":
		{"dkim":["a1.live.p-dns.test","a2.live.p-dns.test","a3.live.p-dns.test"],"bounce":"b.live.p-dns.test","tracking":"c.live.p-dns.test"}}`)
	if d.Records[0].Value != "a1.live.p-dns.test." || d.Records[3].Value != "b.live.p-dns.test." {
		t.Errorf("records = %+v, want the bound targets", d.Records)
	}
}

func TestListDomainsPagesAndFilters(t *testing.T) {
	h := newFixture(t)
	for i := range 7 {
		h.AddDomain("acme", fmt.Sprintf("s%d.customer.example", i), api.ModeCNAME)
	}
	h.SetDNSVerification(true)
	h.AddDomain("globex", "send.customer2.example", api.ModeDelegated)
	seen := map[string]bool{}
	path := "/v1/domains?limit=3&tenant=acme"
	pages := 0
	for cursor := ""; ; pages++ {
		list := servertest.Decode[api.DomainList](h, h.MustDo(http.StatusOK, "GET", path+"&cursor="+cursor, ""))
		for _, d := range list.Items {
			if seen[d.ID] || d.Tenant != "acme" {
				t.Errorf("listed %s of tenant %s, want each of acme's domains once", d.ID, d.Tenant)
			}
			seen[d.ID] = true
		}
		cursor = list.NextCursor
		if cursor == "" {
			break
		}
	}
	if len(seen) != 7 || pages != 2 {
		t.Errorf("listed %d domains on %d pages, want 7 on 3", len(seen), pages+1)
	}
	inOrder := []string{}
	for cursor, more := "", true; more; more = cursor != "" {
		list := servertest.Decode[api.DomainList](h,
			h.MustDo(http.StatusOK, "GET", "/v1/domains?limit=3&cursor="+cursor, ""))
		for _, d := range list.Items {
			inOrder = append(inOrder, d.Name)
		}
		cursor = list.NextCursor
	}
	if len(inOrder) != 8 || !slices.IsSorted(inOrder[:7]) || inOrder[7] != "send.customer2.example" {
		t.Errorf("all domains = %q, want 8 sorted by name", inOrder)
	}
	for query, want := range map[string]int{
		"state=pending":  1,
		"state=verified": 7,
		"state=deleting": 0,
		"pool=default":   8,
		"pool=both":      0,
	} {
		list := servertest.Decode[api.DomainList](h, h.MustDo(http.StatusOK, "GET", "/v1/domains?"+query, ""))
		if len(list.Items) != want {
			t.Errorf("GET /v1/domains?%s listed %d domains, want %d", query, len(list.Items), want)
		}
	}
}

func TestOtherListsArePaginated(t *testing.T) {
	h := newFixture(t)
	for _, path := range []string{"/v1/tenants", "/v1/tokens"} {
		type list struct {
			Items []any  `json:"items"`
			Next  string `json:"next"`
		}
		all := servertest.Decode[list](h, h.MustDo(http.StatusOK, "GET", path+"?limit=500&cursor=", ""))
		total, cursor := 0, ""
		for {
			page := servertest.Decode[list](h, h.MustDo(http.StatusOK, "GET", path+"?limit=1&cursor="+cursor, ""))
			total += len(page.Items)
			if len(page.Items) > 1 {
				t.Errorf("GET %s?limit=1 listed %d items, want at most 1", path, len(page.Items))
			}
			cursor = page.Next
			if cursor == "" {
				break
			}
		}
		if total != len(all.Items) || total < 2 || all.Next != "" {
			t.Errorf("%s has %d items page by page and %d on one page, want the same number, at least 2",
				path, total, len(all.Items))
		}
	}
}

func TestPatchDomainChangesOnlyGivenFields(t *testing.T) {
	h := newFixture(t)
	d := h.AddDomain("acme", "send.customer.example", api.ModeDelegated)
	const body = `{"pool":"both","dmarc_policy":"v=DMARC1; p=none","signing_scope":"send.customer.example"}`
	patched := servertest.Decode[api.Domain](h, h.MustDo(http.StatusOK, "PATCH", "/v1/domains/"+d.ID, body))
	if patched.Pool != "both" || patched.DMARCPolicy == "" {
		t.Errorf("patched domain = %+v, want the new pool and policy", patched)
	}
	if got := h.GetDetails(d.ID).SigningScope; got != d.Name {
		t.Errorf("signing scope = %s, want %s", got, d.Name)
	}
	h.MustDo(http.StatusOK, "PATCH", "/v1/domains/"+d.ID, `{"signing_scope":""}`)
	if got := h.GetDetails(d.ID).SigningScope; got != "customer.example" {
		t.Errorf("signing scope after a reset = %s, want customer.example", got)
	}
	kept := servertest.Decode[api.Domain](h, h.MustDo(http.StatusOK, "GET", "/v1/domains/"+d.ID, ""))
	if kept.DMARCPolicy == "" || kept.Pool != "both" {
		t.Errorf("domain = %+v, want the omitted policy and pool unchanged", kept)
	}
}

func TestDeleteAndRestoreDomain(t *testing.T) {
	h := newFixture(t)
	d := h.AddDelegatedDomain("acme", "send.customer.example")
	deleted := servertest.Decode[api.Domain](h, h.MustDo(http.StatusOK, "DELETE", "/v1/domains/"+d.ID, ""))
	if deleted.State != api.DomainDeleting || deleted.DeleteAt == nil {
		t.Errorf("deleted domain = %+v, want it scheduled for deletion", deleted)
	}
	if h.CanSend(deleted) {
		t.Errorf("deleted domain = %+v, want it unable to send", deleted)
	}
	restored := servertest.Decode[api.Domain](h, h.MustDo(http.StatusOK, "POST", "/v1/domains/"+d.ID+"/restore", ""))
	if restored.State != api.DomainVerified || restored.ID != d.ID {
		t.Errorf("restored domain = %+v, want it verified, with the same ID", restored)
	}
	if !h.CanSend(restored) {
		t.Errorf("restored domain = %+v, want it able to send", restored)
	}
	if restored.DeleteAt != nil {
		t.Errorf("restored domain = %+v, want no deletion time", restored)
	}
}

func TestImmediateDeletionCannotBeRestored(t *testing.T) {
	h := newFixture(t)
	d := h.AddDelegatedDomain("acme", "send.customer.example")
	a := h.MustDo(http.StatusNoContent, "POST", "/v1/domains/"+d.ID+"/purge?reason=fraud", "")
	if a.Body.Len() != 0 {
		t.Errorf("response body = %s, want none", a.Body)
	}
	h.MustDo(http.StatusNotFound, "GET", "/v1/domains/"+d.ID, "")
	h.MustDo(http.StatusNotFound, "POST", "/v1/domains/"+d.ID+"/restore", "")
}

func TestVerifyCommitsObservedDelegation(t *testing.T) {
	h := newFixture(t)
	h.SetDNSVerification(true)
	d := h.AddDomain("acme", "send.customer.example", api.ModeDelegated)
	rival := h.AddDomain("globex", "send.customer.example", api.ModeDelegated)
	server := func(id string) dnsdata.Name { return servertest.MustName(id + ".ns1.p-dns.test") }
	verify := func(id string) api.Domain {
		h.AdvanceTime(time.Minute) // for the limit on queries
		return servertest.Decode[api.Domain](h, h.MustDo(http.StatusOK, "POST", "/v1/domains/"+id+"/verify", ""))
	}
	for name, ns := range map[string][]dnsdata.Name{
		"nothing":                  nil,
		"foreign name servers":     {servertest.MustName("ns1.customer.example")},
		"another domain":           {server(rival.ID)},
		"both domains":             {server(d.ID), server(rival.ID)},
		"the ID in a foreign zone": {servertest.MustName(d.ID + ".ns1.evil.example")},
		"an unknown ID":            {server(strings.Repeat("a", 26))},
	} {
		h.DNS.NS = ns
		v := verify(d.ID)
		if v.Status != api.StatusNeedsCustomer || v.State != api.DomainPending {
			t.Errorf("delegation to %s: verify = %+v, want it pending, and waiting for the customer", name, v)
		}
		if v.Problems[0].Remedy == "" {
			t.Errorf("delegation to %s: verify = %+v, want a remedy", name, v)
		}
	}
	h.DNS.NS = []dnsdata.Name{server(d.ID), servertest.MustName(d.ID + ".ns2.p-dns.test")}
	v := verify(d.ID)
	h.RunKeyJobs()
	if v.State != api.DomainVerified || !h.CanSend(v) {
		t.Errorf("verify with the right delegation = %+v, want it verified and able to send", v)
	}
	if v.Records[0].Status != api.RecordFound {
		t.Errorf("verify with the right delegation = %+v, want its record found", v)
	}
	// The customer switches tenants: the delegation now contains only the other domain's ID.
	h.DNS.NS = []dnsdata.Name{server(rival.ID)}
	if v := verify(rival.ID); v.State != api.DomainVerified || v.Tenant != "globex" {
		t.Errorf("verify of the other tenant's domain = %+v, want it verified for globex", v)
	}
	if d := servertest.Decode[api.Domain](h,
		h.MustDo(http.StatusOK, "GET", "/v1/domains/"+d.ID, "")); d.State != api.DomainLost || h.CanSend(d) {
		t.Errorf("previous domain = %+v, want it lost and unable to sign", d)
	}
}

// A busyDNSProvider is a fake DNS provider for which too many queries are already queued.
type busyDNSProvider struct{ *servertest.FakeCustomerDNS }

func (b busyDNSProvider) Trace(ctx context.Context, r dnsprobe.TraceRequest) ([]dnsprobe.Trace, error) {
	dnsprobe.MarkServerBusy(ctx)
	return make([]dnsprobe.Trace, len(r.Questions)), nil
}

// A busy DNS provider is not the customer's fault.
func TestVerifyWithBusyDNSProviderChangesNothing(t *testing.T) {
	h := newFixture(t)
	d := h.AddDomain("acme", "send.customer.example", api.ModeDelegated)
	h.Configure(func(c *apiserver.Config) { c.CustomerDNS = busyDNSProvider{h.DNS} })
	before := h.EncodedState()
	h.MustDo(http.StatusServiceUnavailable, "POST", "/v1/domains/"+d.ID+"/verify", "")
	if string(before) != string(h.EncodedState()) {
		t.Error("the incomplete check changed the state")
	}
}

// The owner of a zone controls how many queries a DNS check sends to resolvers and other parties'
// name servers.
func TestDNSQueriesAreChargedToDomainTenant(t *testing.T) {
	h := newFixture(t)
	d := h.AddDomain("acme", "send.customer.example", api.ModeDelegated)
	other := h.AddDomain("globex", "send.other.example", api.ModeDelegated)
	acme, _ := h.State().Accounts().Tenant("acme")
	h.Handler.RateLimiter().Spend(domains.QueryLimitKeyPrefix+"acme",
		domains.QueriesPerAllowedChange*acme.HourlyChangeLimit(), h.Now)
	h.Handler.RateLimiter().ChargeTenantExtra(domains.QueryLimitKeyPrefix, domains.QueriesPerAllowedChange, acme, 700)
	for range 2 {
		// The limit applies even to requests with the platform's own token.
		a := h.Do("POST", "/v1/domains/"+d.ID+"/verify", "")
		if a.Code != http.StatusTooManyRequests || a.Header().Get("Retry-After") == "" {
			t.Errorf("verify over the tenant's query limit = %d %s, want 429 with Retry-After", a.Code, a.Body)
		}
	}
	h.MustDo(http.StatusOK, "POST", "/v1/domains/"+other.ID+"/verify", "")
	h.SetTime(h.Now.Add(time.Minute))
	h.MustDo(http.StatusOK, "POST", "/v1/domains/"+d.ID+"/verify", "")
}

func TestSetAndDeleteExtraRecords(t *testing.T) {
	h := newFixture(t)
	d := h.AddDelegatedDomain("acme", "send.customer.example")
	base := "/v1/records/send.customer.example"
	h.MustDo(http.StatusOK, "PATCH", base, servertest.RecordPatch("default._bimi/TXT",
		`{"ttl":300,"values":["v=BIMI1; l=https://customer.example/logo.svg"]}`))
	h.MustDo(http.StatusOK, "PATCH", base,
		servertest.RecordPatch("@/CAA", `{"ttl":300,"values":["0 issue \"ca.example\""]}`))
	h.MustDo(http.StatusOK, "PATCH", base,
		servertest.RecordPatch("absolute.send.customer.example./A", `{"ttl":300,"values":["192.0.2.2","192.0.2.1"]}`))
	h.MustDo(http.StatusOK, "PATCH", base,
		servertest.RecordPatch("sub/NS", `{"ttl":300,"values":["ns.example.test."]}`))
	got := map[string]api.RRset{}
	for _, r := range servertest.Decode[api.RecordList](h, h.MustDo(http.StatusOK, "GET", base, "")).Items {
		got[r.Name+" "+r.Type] = r
	}
	if len(got) != 4 {
		t.Fatalf("records = %+v, want the 4 that were added", got)
	}
	if got["@ CAA"].TTL != 300 {
		t.Errorf("records = %+v, want a CAA record with TTL 300", got)
	}
	if len(got["absolute A"].Values) != 2 {
		t.Errorf("records = %+v, want 2 addresses at absolute", got)
	}
	if got["default._bimi TXT"].Values[0] != `"v=BIMI1; l=https://customer.example/logo.svg"` {
		t.Errorf("records = %+v, want the BIMI record in quotation marks", got)
	}
	served := h.MustDo(http.StatusOK, "GET", "/v1/records/"+d.ID+"?include_generated=true", "")
	if !strings.Contains(served.Body.String(), "default._bimi.send.customer.example.") {
		t.Errorf("served records = %s, want them to include default._bimi", served.Body)
	}
	h.MustDo(http.StatusOK, "PATCH", base, servertest.RecordDeletion("sub/NS"))
	h.MustDo(http.StatusOK, "PATCH", base, servertest.RecordDeletion("sub/NS"))
	remaining := servertest.Decode[api.RecordList](h, h.MustDo(http.StatusOK, "GET", base, "")).Items
	if len(remaining) != 3 {
		t.Errorf("records after a deletion = %+v, want 3", remaining)
	}
}

func TestPlatformZoneLifecycle(t *testing.T) {
	h := newFixture(t)
	base := "/v1/zones/p-dns.test"
	h.MustDo(http.StatusOK, "PATCH", "/v1/records/p-dns.test",
		servertest.RecordPatch("mx1/A", `{"ttl":3600,"values":["192.0.2.25"]}`))
	z := servertest.Decode[api.Zone](h, h.MustDo(http.StatusOK, "GET", base, ""))
	if z.Contact != "host.master@p-dns.test" {
		t.Errorf("zone = %+v, want the contact host.master@p-dns.test", z)
	}
	if len(z.NS) != 2 {
		t.Fatalf("zone = %+v, want 2 name servers", z)
	}
	if z.NS[0].Name != "ns1.p-dns.test." || len(z.NS[0].Addresses) != 2 {
		t.Errorf("zone = %+v, want ns1 first, with 2 addresses", z)
	}
	again := servertest.Decode[api.Zone](h, h.MustDo(http.StatusOK, "PATCH", base, "{}"))
	if again.Contact != z.Contact {
		t.Errorf("zone after an empty PATCH = %+v, want the same contact", again)
	}
	served := h.MustDo(http.StatusOK, "GET", "/v1/records/p-dns.test?include_generated=true", "")
	if !strings.Contains(served.Body.String(), `"name":"mx1.p-dns.test."`) {
		t.Errorf("served records = %s, want them to include mx1", served.Body)
	}
	if p := servertest.Decode[api.ParentDelegationCheck](h,
		h.MustDo(http.StatusOK, "GET", base+"/delegation", "")); len(p.Expected.Records) != 4 {
		t.Errorf("parent check = %+v, want 4 required records", p)
	}
	h.MustDo(http.StatusOK, "PATCH", "/v1/records/p-dns.test", servertest.RecordDeletion("mx1/A"))
	h.MustDo(http.StatusOK, "PATCH", "/v1/zones/q-dns.test", `{"contact":"hostmaster.q-dns.test"}`)
	h.MustDo(http.StatusNoContent, "DELETE", "/v1/zones/q-dns.test", "")
	h.MustDo(http.StatusNotFound, "GET", "/v1/zones/q-dns.test", "")
	h.MustDo(http.StatusOK, "PATCH", "/v1/nameservers/ns3", `{"addresses":["203.0.113.53"]}`)
	h.MustDo(http.StatusNoContent, "DELETE", "/v1/nameservers/ns3", "")
}

// Sending the result of GET back as a PATCH must not change a pool.
func TestPoolRoundTrip(t *testing.T) {
	h := newFixture(t)
	h.MustDo(http.StatusOK, "PATCH", "/v1/pools/edge", `{"spf":["ip6:2001:db8::/32"],"mx":["10 mx.example."],"tracking":["edge.example.test"],"dmarc_policy":"v=DMARC1; p=none",
		"algorithms":["ed25519"],"rotation_days":60}`)
	pool := servertest.Decode[map[string]any](h, h.MustDo(http.StatusOK, "GET", "/v1/pools/edge", ""))
	if days := pool["rotation_days"]; days != 60.0 {
		t.Errorf("rotation_days = %v, want 60", days)
	}
	etag := h.MustDo(http.StatusOK, "GET", "/v1/pools/edge", "").Header().Get("ETag")
	delete(pool, "id")
	again := h.MustDo(http.StatusOK, "PATCH", "/v1/pools/edge", servertest.MustJSON(t, pool))
	if got := again.Header().Get("ETag"); got != etag {
		t.Errorf("ETag after the round trip = %s, want %s", got, etag)
	}
	h.MustDo(http.StatusNoContent, "DELETE", "/v1/pools/edge", "")
}

func TestSuspendedTenantCannotSign(t *testing.T) {
	h := newFixture(t)
	d := h.AddDelegatedDomain("acme", "send.customer.example")
	before := h.MustDo(http.StatusOK, "GET", "/v1/records/"+d.ID+"?include_generated=true", "").Body.String()
	s := servertest.Decode[api.Tenant](h, h.MustDo(http.StatusOK, "PATCH", "/v1/tenants/acme", `{"suspended":true}`))
	if !s.Suspended {
		t.Errorf("tenant = %+v, want it suspended", s)
	}
	if got := servertest.Decode[api.Domain](h,
		h.MustDo(http.StatusOK, "GET", "/v1/domains/"+d.ID, "")); h.CanSend(got) {
		t.Errorf("domain of a suspended tenant = %+v, want it unable to sign", got)
	}
	if after := h.MustDo(http.StatusOK, "GET",
		"/v1/records/"+d.ID+"?include_generated=true", "").Body.String(); after != before {
		t.Error("suspending the tenant changed the served records")
	}
	if s := servertest.Decode[api.Tenant](h,
		h.MustDo(http.StatusOK, "PATCH", "/v1/tenants/acme", `{"suspended":false}`)); s.Suspended {
		t.Errorf("tenant = %+v, want it no longer suspended", s)
	}
	h.MustDo(http.StatusNotFound, "PATCH", "/v1/tenants/nobody", `{"suspended":true}`)
}

func TestOwnerNameRoundTrip(t *testing.T) {
	apex := servertest.MustName("send.customer.example")
	for text, want := range map[string]string{
		"@": "send.customer.example.", "a": "a.send.customer.example.", "a.b": "a.b.send.customer.example.",
		"*.a": "*.a.send.customer.example.", "x.send.customer.example.": "x.send.customer.example.",
	} {
		n, err := dnsdata.ParseOwner(text, apex)
		if err != nil || n.String() != want {
			t.Errorf("ParseOwner(%q) = %s, %v, want %s", text, n, err, want)
			continue
		}
		if again, err := dnsdata.ParseOwner(request.RelativeName(n, apex), apex); err != nil || again != n {
			t.Errorf("round trip of %s = %s, %v, want %s", text, again, err, n)
		}
	}
}

// If a domain is deleted between a write and its response, the response must not claim that the
// write failed. Both were committed.
func TestWriteReportsConcurrentDomainDeletion(t *testing.T) {
	h := newFixture(t)
	h.CommandAfterNextProposal = func(id state.ID) state.Command { return state.DeleteDomain{ID: id, Immediate: true} }
	a := h.Do("POST", "/v1/domains", `{"tenant":"acme","from":"a.customer.example","mode":"delegated"}`)
	if a.Code != http.StatusGone || a.Problem.Code != api.CodeGone ||
		!strings.Contains(a.Problem.Detail, "was applied") {
		t.Errorf("POST = %d %s, want 410 stating that the request was carried out", a.Code, a.Body)
	}
	d := h.AddDelegatedDomain("acme", "b.customer.example")
	h.CommandAfterNextProposal = func(id state.ID) state.Command { return state.DeleteDomain{ID: id, Immediate: true} }
	if a := h.Do("PATCH", "/v1/domains/"+d.ID, `{"pool":"both"}`); a.Code != http.StatusGone ||
		!strings.Contains(a.Problem.Detail, d.ID) {
		t.Errorf("PATCH = %d %s, want 410 with the domain's ID", a.Code, a.Body)
	}
	if a := h.Do("GET", "/v1/domains/"+d.ID, ""); a.Code != http.StatusNotFound {
		t.Errorf("GET = %d %s, want 404", a.Code, a.Body)
	}
}

// Deletions that can stop mail count toward the alert. None keeps another tenant from deleting.
func TestOnlyDeletionsThatCanStopMailCount(t *testing.T) {
	addClaim := func(h *fixture, name string) api.Domain { return h.AddDomain("acme", name, api.ModeCNAME) }
	addVerified := func(h *fixture, name string) api.Domain {
		d := addClaim(h, name)
		h.ObserveRecords(d, health.Good)
		return d
	}
	addImport := func(h *fixture, name string) api.Domain {
		return h.MustImport(api.ImportItem{Tenant: "acme", Domain: name})
	}
	for _, tt := range []struct {
		kind      string
		add       func(*fixture, string) api.Domain
		wantCount int
	}{
		{"claim", addClaim, 0},
		{"imported claim", addImport, 102},
		{"verified", addVerified, 102},
	} {
		t.Run(tt.kind, func(t *testing.T) {
			h := newFixture(t)
			h.SetDNSVerification(true)
			for i := range 51 {
				path := "/v1/domains/" + tt.add(h, fmt.Sprintf("n%d.example", i)).ID
				h.MustDo(http.StatusOK, "DELETE", path, "")
				h.MustDo(http.StatusNoContent, "POST", path+"/purge?reason=test", "")
			}
			if want := fmt.Sprint("authd_api_domains_deleted_total ", tt.wantCount); !h.HasMetric(want) {
				t.Errorf("the metrics lack %q", want)
			}
			other := h.AddDomain("globex", "bank.example", api.ModeCNAME)
			h.ObserveRecords(other, health.Good)
			h.MustDo(http.StatusOK, "DELETE", "/v1/domains/"+other.ID, "")
		})
	}
}

// A deletion counts toward the alert unless it is certain that it changed nothing.
func TestFailedDeletionsCountIfTheyMayBeApplied(t *testing.T) {
	for _, tt := range []struct {
		name                       string
		isDeleted                  bool // through another node
		proposeErr, propagationErr error
		wantStatus, wantCount      int
	}{
		{"no leader", false, cluster.ErrNoLeader, nil, http.StatusServiceUnavailable, 0},
		{"outcome unknown", false, cluster.ErrOutcomeUnknown, nil, http.StatusServiceUnavailable, 1},
		{"caller hangs up", false, context.Canceled, nil, http.StatusServiceUnavailable, 1},
		{"caller hangs up after the commit", false, nil, context.Canceled, http.StatusGatewayTimeout, 1},
		{"repeated", true, nil, nil, http.StatusOK, 0},
		{"repeated, outcome unknown", true, cluster.ErrOutcomeUnknown, nil, http.StatusServiceUnavailable, 0},
	} {
		t.Run(tt.name, func(t *testing.T) {
			h := newFixture(t)
			d := h.AddDomain("acme", "shop.example", api.ModeCNAME)
			if tt.isDeleted {
				h.MustApply(state.DeleteDomain{ID: h.StoredDomain(d.ID).ID})
			}
			h.ProposeErr, h.PropagationErr = tt.proposeErr, tt.propagationErr
			h.MustDo(tt.wantStatus, "DELETE", "/v1/domains/"+d.ID+"?wait=propagated", "")
			if want := fmt.Sprint("authd_api_domains_deleted_total ", tt.wantCount); !h.HasMetric(want) {
				t.Errorf("the metrics lack %q", want)
			}
		})
	}
}
