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
		key(0, "shop.example"): "k1." + otherID + ".dkim.p-dns.test", key(1, "shop.example"): "k2." + ownID + ".dkim.p-dns.test",
		key(0, "old.example"): "s1.u42.p-dns.test", key(0, "far.example"): "k1." + ownID + ".dkim.gone.example",
	}
	h.DNS.NS = []zone.Name{servertest.MustName(ownID + ".ns9.p-dns.test")}
	item := `{"tenant":"acme","domain":%q,"mode":%q,"pool":"default"%s}`
	find := func(domain, mode string) api.RecoveredID {
		t.Helper()
		before := h.Snapshot()
		out := servertest.Decode[api.RecoveredIDList](h, h.MustDo(http.StatusOK, "POST", "/v1/import/ids", `{"items":[`+fmt.Sprintf(item, domain, mode, "")+`]}`))
		if string(h.Snapshot()) != string(before) || len(out.Results) != 1 {
			t.Errorf("%s: something changed, or %+v", domain, out)
		}
		return out.Results[0]
	}
	found := find("shop.example", "cname")
	copied := []string{"k2." + ownID + ".dkim.p-dns.test"}
	if found.Status != "found" || found.ID != ownID || found.Proves != "tenant" || !slices.Equal(found.CopiedNames, copied) || len(found.Missing) > 0 {
		t.Errorf("%+v", found)
	}
	if f := find("far.example", "cname"); !slices.Equal(f.Missing, []string{"zone gone.example"}) {
		t.Errorf("%+v", f)
	}
	if f := find("send.far.example", "delegated"); !slices.Equal(f.Missing, []string{"nameserver ns9"}) {
		t.Errorf("%+v", f)
	}
	if f := find("old.example", "cname"); f.Status != "none" || !strings.Contains(f.Detail, "s1.u42.p-dns.test") {
		t.Errorf("%+v", f)
	}
	if f := find("new.example", "cname"); f.Status != "none" || f.Detail != "" {
		t.Errorf("%+v", f)
	}
	if f := find("*.example", "cname"); f.Status != "refused" || f.Detail == "" {
		t.Errorf("%+v", f)
	}

	body := fmt.Sprintf(`{"items":[`+item+`]}`, "shop.example", "cname", fmt.Sprintf(`,"id":%q,"copied":[%q]`, ownID, copied[0]))
	if out := servertest.Decode[api.ImportResponse](h, h.MustDo(http.StatusOK, "POST", "/v1/import", body)); out.Added != 1 || out.Results[0].ID != ownID {
		t.Fatalf("%+v", out)
	}
	if d := servertest.Decode[api.Domain](h, h.MustDo(http.StatusOK, "GET", "/v1/domains/"+ownID, "")); d.Records[1].Value != copied[0]+"." {
		t.Errorf("the customer's records are %+v", d.Records)
	}
	if f := find("shop.example", "cname"); f.Status != "exists" || f.ID != ownID {
		t.Errorf("%+v", f)
	}
	h.DNS.Err = errors.New("ns1.far.example does not answer")
	if f := find("far.example", "cname"); f.Status != "silent" || !strings.Contains(f.Detail, "does not answer") {
		t.Errorf("%+v", f)
	}
}
