package domains_test

import (
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"testing"

	"authd/api"
	"authd/cluster/state"
	"authd/internal/apiserver/servertest"
	"authd/zone"
)

// After a loss of all data, a domain gets back the ID and the targets that are still in its
// customer's DNS.
func TestImportRecoversIDsFromCustomerDNS(t *testing.T) {
	h := newFixture(t)
	ownID, otherID := state.ID{2, 7}.String(), state.ID{3, 7}.String()                                  // in the fake's VerifyDomainID, the first byte sets the strength of the proof
	suffixes := map[string]string{"shop.example": "7jxu", "old.example": "6x2d", "far.example": "lkcv"} // authd derives the same names each time
	key := func(i int, domain string) string {
		return fmt.Sprintf("k%d-%s._domainkey.%s", i+1, suffixes[domain], domain)
	}
	h.DNS.CNAMEs = map[string]string{
		key(0, "shop.example"): "k1." + otherID + ".dkim.p-dns.test",
		key(1, "shop.example"): "k2." + ownID + ".dkim.p-dns.test",
		"go.own.example":       ownID + ".click.p-dns.test",
		key(0, "old.example"):  "s1.u42.p-dns.test",
		key(0, "far.example"):  "k1." + ownID + ".dkim.gone.example",
	}
	h.DNS.NS = []zone.Name{servertest.MustName(ownID + ".ns9.p-dns.test")}
	item := `{"tenant":"acme","domain":%q,"mode":%q,"pool":"default"%s}`
	find := func(domain, mode string) api.RecoveredDomainID {
		t.Helper()
		before := h.EncodedState()
		out := servertest.Decode[api.RecoveredDomainIDList](h, h.MustDo(http.StatusOK, "POST",
			"/v1/import/recover-ids", `{"items":[`+fmt.Sprintf(item, domain, mode, "")+`]}`))
		if string(h.EncodedState()) != string(before) || len(out.Results) != 1 {
			t.Errorf("finding the ID of %s = %+v, want one result and no change to the state", domain, out)
		}
		return out.Results[0]
	}
	found := find("shop.example", "cname")
	copied := []string{"k2." + ownID + ".dkim.p-dns.test"}
	if found.Status != "found" || found.ID != ownID {
		t.Errorf("result for shop.example = %+v, want the ID %s found", found, ownID)
	}
	if found.VerifiedMatch != "tenant_and_domain" {
		t.Errorf("result for shop.example = %+v, want a match of tenant and domain", found)
	}
	if !slices.Equal(found.ExistingTargetNames, copied) {
		t.Errorf("result for shop.example = %+v, want the targets %q", found, copied)
	}
	if len(found.MissingZonesAndNameservers) > 0 {
		t.Errorf("result for shop.example = %+v, want nothing missing", found)
	}
	if f := find("far.example", "cname"); !slices.Equal(f.MissingZonesAndNameservers, []string{"zone gone.example"}) {
		t.Errorf("result for far.example = %+v, want zone gone.example missing", f)
	}
	f := find("send.far.example", "delegated")
	if !slices.Equal(f.MissingZonesAndNameservers, []string{"nameserver ns9"}) {
		t.Errorf("result for send.far.example = %+v, want name server ns9 missing", f)
	}
	if f := find("old.example", "cname"); f.Status != "not_found" || !strings.Contains(f.Detail, "s1.u42.p-dns.test") {
		t.Errorf("result for old.example = %+v, want status none with the existing target", f)
	}
	if f := find("new.example", "cname"); f.Status != "not_found" || f.Detail != "" {
		t.Errorf("result for new.example = %+v, want status none without detail", f)
	}
	if f := find("*.example", "cname"); f.Status != "rejected" || f.Detail == "" {
		t.Errorf("result for *.example = %+v, want status refused with detail", f)
	}

	chosen := fmt.Sprintf(`{"items":[`+item+`]}`, "own.example", "cname", `,"tracking_domain":"go.own.example"`)
	answer := h.MustDo(http.StatusOK, "POST", "/v1/import/recover-ids", chosen)
	if f := servertest.Decode[api.RecoveredDomainIDList](h, answer).Results[0]; f.ID != ownID {
		t.Errorf("result for own.example = %+v, want the ID %s from its chosen tracking host", f, ownID)
	}

	body := fmt.Sprintf(`{"items":[`+item+`]}`, "shop.example", "cname",
		fmt.Sprintf(`,"recovered_id":%q,"existing_target_names":[%q]`, ownID, copied[0]))
	if out := servertest.Decode[api.ImportBatchResult](h,
		h.MustDo(http.StatusOK, "POST", "/v1/import", body)); out.AddedCount != 1 || out.Results[0].DomainID != ownID {
		t.Fatalf("import = %+v, want one domain added with ID %s", out, ownID)
	}
	if d := servertest.Decode[api.Domain](h,
		h.MustDo(http.StatusOK, "GET", "/v1/domains/"+ownID, "")); d.Records[1].Value != copied[0]+"." {
		t.Errorf("records = %+v, want the second to point to %s", d.Records, copied[0])
	}
	if f := find("shop.example", "cname"); f.Status != "exists" || f.ID != ownID {
		t.Errorf("result after the import = %+v, want status exists with ID %s", f, ownID)
	}
	h.DNS.Err = errors.New("ns1.far.example does not answer")
	if f := find("far.example", "cname"); f.Status != "unreachable" || !strings.Contains(f.Detail, "does not answer") {
		t.Errorf("result without DNS answers = %+v, want status silent with the error", f)
	}
}
