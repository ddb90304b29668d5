package events_test

import (
	"context"
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"authd/api"
	"authd/cluster"
	"authd/cluster/state"
	"authd/cluster/state/accounts"
	"authd/cluster/state/audit"
	"authd/internal/apiserver/servertest"
)

func TestAuditSaysWhoChangedWhat(t *testing.T) {
	h := newHouse(t)
	last := servertest.Decode[api.AuditPage](h, h.MustDo(200, "GET", "/v1/audit?limit=1000", "")).Last
	h.MustDo(200, "PATCH", "/v1/tenants/acme?reason=late+payment", `{"suspended":true}`)
	page := servertest.Decode[api.AuditPage](h, h.MustDo(200, "GET", fmt.Sprintf("/v1/audit?after=%d", last), ""))
	if len(page.Items) != 1 || page.Next != nil {
		t.Fatalf("%+v", page)
	}
	e := page.Items[0]
	if e.Seq != last+1 || e.Type != "tenant.suspended" || e.Tenant != "acme" || e.Reason != "late payment" || e.Source != "192.0.2.1" || e.Actor == "" || e.Hash != page.HeadHash {
		t.Errorf("%+v", e)
	}
}

func TestAuditPagesMakeOneChain(t *testing.T) {
	h := newHouse(t)
	page := servertest.Decode[api.AuditPage](h, h.MustDo(200, "GET", "/v1/audit?limit=3", ""))
	hash, err := audit.ParseHash(page.BaseHash)
	if err != nil {
		t.Fatal(err)
	}
	count := uint64(0)
	for {
		if len(page.Items) > 3 {
			t.Errorf("%d on a page of 3", len(page.Items))
		}
		for _, e := range page.Items {
			entry := audit.Event(e)
			if hash = entry.ChainHash(hash); hash.String() != e.Hash {
				t.Fatalf("change %d does not follow", e.Seq)
			}
			count++
		}
		if page.Next == nil {
			break
		}
		page = servertest.Decode[api.AuditPage](h, h.MustDo(200, "GET", fmt.Sprintf("/v1/audit?limit=3&after=%d", *page.Next), ""))
	}
	if count != page.Last || hash.String() != page.HeadHash {
		t.Errorf("%d of %d changes", count, page.Last)
	}
}

func TestTenantSeesItsOwnChangesWithoutOthersAddresses(t *testing.T) {
	h := newHouse(t)
	h.AddDelegatedDomain("acme", "send.customer.example")
	h.AddDelegatedDomain("globex", "send.customer2.example")
	d := servertest.Decode[api.Domain](h, h.MustDo(200, "GET", "/v1/domains/send.customer.example", ""))
	if a := h.As("tenant:acme", "PATCH", "/v1/domains/"+d.ID, `{"labels":{"a":"b"}}`); a.Code != 200 {
		t.Fatal(a.Body)
	}
	page := servertest.Decode[api.AuditPage](h, h.As("tenant:acme", "GET", "/v1/audit?limit=1000", ""))
	own := 0
	for _, e := range page.Items {
		if e.Tenant != "acme" {
			t.Errorf("sees %+v", e)
		}
		if e.Source != "" {
			own++
		}
	}
	if len(page.Items) < 4 || own != 1 {
		t.Errorf("%d changes, %d with an address", len(page.Items), own)
	}
}

// overflow makes more changes than are remembered.
func (h *house) overflow() {
	h.Helper()
	for n := 0; n < audit.MaxEvents+1000; n += state.MaxBatchCommands {
		commands := make([]state.Command, state.MaxBatchCommands)
		for i := range commands {
			commands[i] = accounts.PatchTenant{ID: "acme", Suspended: new(i%2 == 0)}
		}
		if _, _, err := h.Propose(context.Background(), cluster.Actor{ID: "test"}, commands...); err != nil {
			h.Fatal(err)
		}
	}
}

func TestChangesThatAreForgottenAreGone(t *testing.T) {
	h := newHouse(t)
	h.overflow()
	for _, path := range []string{"/v1/audit?after=3", "/v1/events?after=3"} {
		if a := h.Do("GET", path, ""); a.Code != http.StatusGone || a.Problem.Code != api.CodeGone || !strings.Contains(a.Problem.Detail, "from 4 to") {
			t.Errorf("%s: %d %s", path, a.Code, a.Body)
		}
	}
	r := servertest.NewRequest("GET", "/v1/events", "")
	r.Header.Set("Authorization", "Bearer "+h.Tokens["admin"])
	if _, on := h.alone(1).Follow(httptest.NewRecorder(), r, 3); on {
		t.Error("a stream that fell behind goes on as if it had missed nothing")
	}
	page := servertest.Decode[api.AuditPage](h, h.MustDo(200, "GET", "/v1/audit?limit=1", ""))
	if page.First != page.Items[0].Seq || page.Last-page.First+1 != audit.MaxEvents {
		t.Errorf("%+v", page)
	}
}
