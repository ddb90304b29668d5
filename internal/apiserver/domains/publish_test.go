package domains_test

import (
	"net/http"
	"testing"

	"github.com/miekg/dns"

	"authd/api"
	"authd/internal/apiserver/servertest"
	"authd/keys/keystest"
	"authd/zone"
)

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
