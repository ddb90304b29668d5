package domains_test

import (
	"bytes"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	"authd/api"
	"authd/internal/apiserver/servertest"
)

const lostID = "snhw5kq2dj3zt6mfx4cpeb7rua"

func itemWithID(tenant, domain, id string) api.ImportItem {
	return api.ImportItem{Tenant: tenant, Domain: domain, Mode: api.ModeCNAME, ID: id}
}

// A new cluster must ask for the records that the customer has copied from the lost one. It must
// not sign while a resolver may still have the lost cluster's key under the same selector.
func TestImportByIDKeepsRecordsAndWaitsForCaches(t *testing.T) {
	for _, mode := range []api.DomainMode{api.ModeCNAME, api.ModeDelegated} {
		lost := newFixture(t)
		lost.NumGeneratedIDs += 1000
		body := servertest.MustJSON(t, api.NewDomain{Tenant: "acme", FromAddress: "customer.example", Mode: mode})
		old := servertest.Decode[api.Domain](t, lost.MustDo(http.StatusCreated, "POST", "/v1/domains", body))

		h := newFixture(t)
		h.SetDNSVerification(true)
		d := h.MustImport(api.ImportItem{Tenant: "acme", Domain: old.Name, Mode: mode, ID: old.ID})
		if got, want := requiredRecords(d), requiredRecords(old); !slices.Equal(got, want) {
			t.Errorf("%s: records = %q, want %q", mode, got, want)
		}
		h.ObserveAllRecords(d.Name, "acme")
		h.runFor(59 * time.Minute)
		h.wantStages(d.ID, "standby")
		h.runFor(10 * time.Minute)
		if d := h.GetDomainAs("admin", d.ID); !h.CanSend(d) {
			t.Errorf("%s: the domain cannot send after the caches have expired: %+v", mode, d.Problems)
		}
	}
}

func TestImportRefusesID(t *testing.T) {
	h := newFixture(t)
	live := h.AddDomain("acme", "live.example", api.ModeCNAME)
	deleted := h.AddDomain("acme", "deleted.example", api.ModeCNAME)
	purged := h.AddDomain("acme", "purged.example", api.ModeCNAME)
	h.MustDo(http.StatusOK, "DELETE", "/v1/domains/"+deleted.ID, "")
	h.MustDo(http.StatusNoContent, "POST", "/v1/domains/"+purged.ID+"/purge?reason=gone", "")
	before := h.EncodedState()
	for _, tt := range []struct{ tenant, domain, id, want string }{
		{"globex", "live.example", live.ID, "already in use"},
		{"acme", "other.example", live.ID, "already in use"},
		{"acme", "deleted.example", deleted.ID, "already in use"},
		{"globex", "deleted.example", deleted.ID, "already in use"},
		{"acme", "purged.example", purged.ID, "cannot be reused"},
		{"newcomer", "purged.example", purged.ID, "cannot be reused"},
		{"acme", "live.example", lostID, "exists with the ID " + live.ID},
		{"acme", "new.example", strings.Repeat("a", len(lostID)), "not zero"},
		{"acme", "new.example", lostID[1:], "26 characters"},
		{"acme", "new.example", strings.ToUpper(lostID), "26 characters"},
		{"acme", "new.example", strings.Repeat(lostID, 10_000), "26 characters"},
		{"acme", "new.example", lostID[:25] + "b", "last character"},
	} {
		r := h.Import(itemWithID(tt.tenant, tt.domain, tt.id))
		if p := r.Problem; p == nil || p.Field != "id" || !strings.Contains(p.Detail, tt.want) || len(p.Detail) > 500 {
			t.Errorf("import of %s for %s with the ID %.30s = %s, %.500v, want a short rejection of id with %q",
				tt.domain, tt.tenant, tt.id, r.Status, p, tt.want)
		}
	}
	if r := h.Import(itemWithID("acme", "live.example", live.ID)); r.Status != "exists" {
		t.Errorf("import of a domain with its own ID = %s, %v, want exists", r.Status, r.Problem)
	}
	if !bytes.Equal(h.EncodedState(), before) {
		t.Error("the imports changed the state")
	}
}

func TestImportGivesIDToOneItem(t *testing.T) {
	for _, dryRun := range []bool{true, false} {
		h := newFixture(t)
		body := servertest.MustJSON(t, api.ImportRequest{DryRun: dryRun, Items: []api.ImportItem{
			itemWithID("acme", "a.example", lostID),
			itemWithID("globex", "a.example", lostID),
		}})
		out := servertest.Decode[api.ImportBatchResult](t, h.MustDo(http.StatusOK, "POST", "/v1/import", body))
		if out.Results[0].Status != "added" || out.Results[1].Status != "rejected" {
			t.Errorf("dry run %t: results = %+v, want only the first added", dryRun, out.Results)
		}
	}
}

// An application that could choose an ID would let a tenant take over the records of a lost domain.
func TestOnlyAdminSuppliesID(t *testing.T) {
	h := newFixture(t)
	body := servertest.MustJSON(t, api.ImportRequest{Items: []api.ImportItem{itemWithID("acme", "a.example", lostID)}})
	if resp := h.DoAs("app", "POST", "/v1/import", body); resp.Code != http.StatusForbidden {
		t.Errorf("import by the application = %d %s, want 403", resp.Code, resp.Body)
	}
	resp := h.DoAs("app", "POST", "/v1/domains", `{"tenant":"acme","from":"a.example","id":"`+lostID+`"}`)
	if resp.Code != http.StatusUnprocessableEntity {
		t.Errorf("adding a domain with an ID = %d %s, want 422", resp.Code, resp.Body)
	}
	h.MustDo(http.StatusNotFound, "GET", "/v1/domains/"+lostID, "")
}

// A tenant can add one name in both modes, so it must be able to get both back.
func TestImportByIDRecoversBothModes(t *testing.T) {
	cname := itemWithID("acme", "send.a.example", lostID)
	delegated := itemWithID("acme", "send.a.example", "b6yt3xw7gq2lhd5ufr4kmz2jce")
	delegated.Mode = api.ModeDelegated
	orders := [][][]api.ImportItem{{{cname, delegated}}, {{cname}, {delegated}}, {{delegated}, {cname}}}
	for _, requests := range orders {
		h := newFixture(t)
		for _, want := range []string{"added", "exists"} {
			for _, items := range requests {
				body := servertest.MustJSON(t, api.ImportRequest{Items: items})
				resp := h.MustDo(http.StatusOK, "POST", "/v1/import", body)
				for i, r := range servertest.Decode[api.ImportBatchResult](t, resp).Results {
					if string(r.Status) != want || r.DomainID != items[i].ID {
						t.Errorf("import of %+v = %+v, want %s with that ID", items[i], r, want)
					}
				}
			}
		}
	}
}
