package domains_test

import (
	"context"
	"fmt"
	"net/http"
	"strings"
	"testing"

	"authd/api"
	"authd/cluster"
	"authd/cluster/state"
	"authd/cluster/state/health"
	"authd/internal/apiserver/domains"
	"authd/internal/apiserver/servertest"
)

// A faulty program can delete only 100 domains. A caller that confirms the count can continue.
func TestMassDeletionRequiresConfirmation(t *testing.T) {
	h := newFixture(t)
	now := h.Now
	self := servertest.Decode[api.Token](h, h.MustDo(http.StatusOK, "GET", "/v1/tokens/self", "")).ID
	for i := range domains.MaxUnconfirmedRemovals {
		if p := h.Handler.Domains().AllowRemoval("t1", fmt.Sprint("tenant", i%3), 0, now); p != nil {
			t.Fatalf("deletion %d = %v, want it allowed", i, p)
		}
	}
	d := h.AddDelegatedDomain("acme", "send.customer.example")
	h.Handler.Domains().ShareRemovalCount(self, "t1")
	a := h.Do("DELETE", "/v1/domains/"+d.ID, "")
	if a.Code != http.StatusConflict || a.Problem.Code != api.CodeConfirmationRequired ||
		!strings.Contains(a.Problem.Detail, "100 domains of 3 tenants") {
		t.Fatalf("deletion 101 = %d %s, want 409 asking for confirmation", a.Code, a.Body)
	}
	if d := servertest.Decode[api.Domain](h,
		h.MustDo(http.StatusOK, "GET", "/v1/domains/"+d.ID, "")); d.DeleteAt != nil {
		t.Error("the domain was scheduled for deletion although the request was rejected")
	}
	deleted := servertest.Decode[api.Domain](h,
		h.MustDo(http.StatusOK, "DELETE", "/v1/domains/"+d.ID+"?confirm_count=2", ""))
	if by := h.GetDetails(deleted.ID).DeletedBy; by != self || !h.HasMetric("authd_api_domains_deleted_total 1") {
		t.Errorf("DeletedBy = %q, want %q and a metric of 1", by, self)
	}
	if p := h.Handler.Domains().AllowRemoval("t1", "a", 2, now); p != nil {
		t.Errorf("second of two confirmed deletions = %v, want it allowed", p)
	}
	if p := h.Handler.Domains().AllowRemoval("t1", "a", 2, now); p == nil {
		t.Error("third of two confirmed deletions was allowed, want an error")
	}
	if p := h.Handler.Domains().AllowRemoval("t1", "a", 1, now); p != nil {
		t.Errorf("deletion with a new, smaller count = %v, want it allowed", p)
	}
	if p := h.Handler.Domains().AllowRemoval("t2", "a", 0, now); p != nil {
		t.Errorf("deletion by another token = %v, want it allowed", p)
	}
	if p := h.Handler.Domains().AllowRemoval("t1", "a", 0, now.Add(domains.RemovalLimitPeriod)); p != nil {
		t.Errorf("deletion an hour later = %v, want it allowed", p)
	}
}

func TestRestoredDomainCountsOnce(t *testing.T) {
	h := newFixture(t)
	path := "/v1/domains/" + h.AddDomain("acme", "shop.example", api.ModeCNAME).ID
	for range domains.MaxUnconfirmedRemovals {
		h.MustDo(http.StatusOK, "DELETE", path, "")
		h.MustDo(http.StatusOK, "POST", path+"/restore", "")
	}
	h.MustDo(http.StatusOK, "DELETE", "/v1/domains/"+h.AddDomain("globex", "bank.example", api.ModeCNAME).ID, "")
	if want := "authd_api_domains_deleted_total 2"; !h.HasMetric(want) {
		t.Errorf("the metrics lack %q", want)
	}
}

// Deletions that can stop mail count toward the limit and the alert. Others neither count nor wait.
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
		kind                  string
		add                   func(*fixture, string) api.Domain
		wantCount, wantStatus int
	}{
		{"claim", addClaim, 0, http.StatusOK},
		{"imported claim", addImport, 100, http.StatusConflict},
		{"verified", addVerified, 100, http.StatusConflict},
	} {
		t.Run(tt.kind, func(t *testing.T) {
			h := newFixture(t)
			h.SetDNSVerification(true)
			for i := range 50 {
				path := "/v1/domains/" + tt.add(h, fmt.Sprintf("n%d.example", i)).ID
				h.MustDo(http.StatusOK, "DELETE", path, "")
				h.MustDo(http.StatusNoContent, "POST", path+"/purge?reason=test", "")
			}
			if want := fmt.Sprint("authd_api_domains_deleted_total ", tt.wantCount); !h.HasMetric(want) {
				t.Errorf("the metrics lack %q", want)
			}
			h.MustDo(tt.wantStatus, "DELETE", "/v1/domains/"+addVerified(h, "bank.example").ID, "")
			h.MustDo(http.StatusOK, "DELETE", "/v1/domains/"+addClaim(h, "typo.example").ID, "")
		})
	}
}

// Requests that fail reach the limiter like concurrent ones: before any of them has taken effect.
func TestRepeatedDeletionCountsOnce(t *testing.T) {
	h := newFixture(t)
	path := "/v1/domains/" + h.AddDomain("acme", "shop.example", api.ModeCNAME).ID
	h.ProposeErr = cluster.ErrNoLeader
	for range domains.MaxUnconfirmedRemovals {
		h.MustDo(http.StatusServiceUnavailable, "DELETE", path, "")
	}
	h.ProposeErr = nil
	h.MustDo(http.StatusOK, "DELETE", "/v1/domains/"+h.AddDomain("globex", "bank.example", api.ModeCNAME).ID, "")
}

func TestAbandonedDeletionCountsTowardAlert(t *testing.T) {
	h := newFixture(t)
	d := h.AddDomain("acme", "shop.example", api.ModeCNAME)
	h.PropagationErr = context.Canceled
	h.MustDo(http.StatusGatewayTimeout, "DELETE", "/v1/domains/"+d.ID+"?wait=propagated", "")
	if h.GetDetails(d.ID).DeletedBy == "" {
		t.Fatal("the domain was not deleted")
	}
	if want := "authd_api_domains_deleted_total 1"; !h.HasMetric(want) {
		t.Errorf("the metrics lack %q", want)
	}
}

// The domain was deleted through another node, so this one has no count for the token.
func TestFailedDeletionOfDeletedDomainDoesNotCount(t *testing.T) {
	h := newFixture(t)
	d := h.AddDomain("acme", "shop.example", api.ModeCNAME)
	id, err := state.ParseID(d.ID)
	if err != nil {
		t.Fatal(err)
	}
	h.MustApply(state.DeleteDomain{ID: id})
	h.ProposeErr = cluster.ErrNoLeader
	for range 3 {
		h.MustDo(http.StatusServiceUnavailable, "DELETE", "/v1/domains/"+d.ID, "")
	}
	if want := "authd_api_domains_deleted_total 0"; !h.HasMetric(want) {
		t.Errorf("the metrics lack %q", want)
	}
}
