package domains_test

import (
	"net/http"
	"strings"
	"testing"
	"time"

	"authd/api"
	"authd/internal/apiserver/servertest"
	"authd/keys/keystest"
)

// All customers of a help desk have the same CNAME from hd1._domainkey to
// hd1._domainkey.helpdesk.test, and the help desk moves that zone to authd. The shared key keeps
// signing for each customer until they add their own CNAMEs.
func TestImportDomainsWithSharedCNAMETarget(t *testing.T) {
	const name = "hd1._domainkey.helpdesk.test"
	h := newFixture(t)
	h.SetDNSVerification(true)
	h.MustDo(http.StatusOK, "PATCH", "/v1/zones/helpdesk.test",
		`{"contact":"host.master@helpdesk.test","used_for_new_domains":false}`)
	h.MustDo(http.StatusOK, "PATCH", "/v1/records/helpdesk.test",
		servertest.RecordPatch("hd1._domainkey/TXT", `{"values":["`+keystest.Pair(61).Payload()+`"]}`))
	var items []api.ImportItem
	for _, tenant := range []string{"acme", "globex"} {
		items = append(items, api.ImportItem{
			Tenant:        tenant,
			Domain:        tenant + ".example",
			Mode:          api.ModeCNAME,
			DKIMSelectors: []string{"hd1", "hd2"},
			ExistingKeys: []api.ExistingPrivateKey{
				{Selector: "hd1", PrivateKey: api.SecretString(keystest.Pair(61).PKCS8())},
			},
		})
	}
	out := servertest.Decode[api.ImportBatchResult](h,
		h.MustDo(http.StatusOK, "POST", "/v1/import", servertest.MustJSON(t, api.ImportRequest{Items: items})))
	if out.AddedCount != 2 {
		t.Fatalf("import = %+v, want 2 domains added", out)
	}
	cnames := map[string]string{
		"hd1._domainkey.acme.example":   name,
		"hd1._domainkey.globex.example": name,
		"hd1._domainkey.victim.example": name,
	}
	h.DNS.CNAMEs = cnames
	stateAndSlot := func(domain string) string {
		t.Helper()
		h.mustVerify(domain)
		d := h.DomainByName(domain)
		return d.State.String() + " " + strings.Join(h.SelectorsByStage(domain)[api.KeyActive], " ")
	}
	for _, domain := range []string{"acme.example", "globex.example"} {
		if got := stateAndSlot(domain); got != "verified hd1" {
			t.Errorf("state and active slot of %s = %q, want \"verified hd1\"", domain, got)
		}
	}

	// An attacker claims another customer's domain with the shared selector, which proves nothing.
	h.AddDomainWithSelectors(api.NewDomain{Tenant: "globex", FromAddress: "victim.example"}, "hd1", "hd2")
	if got := stateAndSlot("victim.example"); got != "pending " {
		t.Errorf("state and active slot of the attacker's claim = %q, want pending without a key", got)
	}

	// Now acme adds its own CNAME. The next key signs as soon as receivers can see it.
	for _, r := range h.GetDomainAs("admin", "acme.example").Records {
		if r.Name == "hd2._domainkey.acme.example" {
			cnames[r.Name] = r.Value
		}
	}
	h.mustVerify("acme.example")
	h.runFor(2 * time.Hour)
	h.runFor(2 * time.Hour)
	h.wantStages("acme.example", "retired active")
	h.wantStages("globex.example", "active")
}
