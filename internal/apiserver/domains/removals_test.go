package domains_test

import (
	"fmt"
	"net/http"
	"strings"
	"testing"

	"authd/api"
	"authd/internal/apiserver/domains"
	"authd/internal/apiserver/servertest"
)

// A faulty program can delete only 100 domains. A caller that confirms the count can continue.
func TestMassDeletionRequiresConfirmation(t *testing.T) {
	h := newFixture(t)
	now, self := h.Now, servertest.Decode[api.Token](h, h.MustDo(http.StatusOK, "GET", "/v1/tokens/self", "")).ID
	for i := range domains.MaxUnconfirmedRemovals {
		if p := h.Handler.Domains().AllowRemoval("t1", fmt.Sprint("tenant", i%3), 0, now); p != nil {
			t.Fatalf("removal %d: %v", i, p)
		}
	}
	d := h.AddDelegatedDomain("acme", "send.customer.example")
	h.Handler.Domains().ShareRemovalCount(self, "t1")
	a := h.Do("DELETE", "/v1/domains/"+d.ID, "")
	if a.Code != http.StatusConflict || a.Problem.Code != api.CodeConfirmCountRequired || !strings.Contains(a.Problem.Detail, "100 domains of 3 tenants") {
		t.Fatalf("%d %s", a.Code, a.Body)
	}
	if d := servertest.Decode[api.Domain](h, h.MustDo(http.StatusOK, "GET", "/v1/domains/"+d.ID, "")); d.DeletionScheduledAt != nil {
		t.Error("the domain was removed all the same")
	}
	deleted := servertest.Decode[api.Domain](h, h.MustDo(http.StatusOK, "DELETE", "/v1/domains/"+d.ID+"?removes=2", ""))
	if deleted.RemovedBy != self || !h.HasMetric("authd_api_domains_removed_total 1") {
		t.Errorf("removed by %q", deleted.RemovedBy)
	}
	if restored := servertest.Decode[api.Domain](h, h.MustDo(http.StatusOK, "POST", "/v1/domains/"+d.ID+"/restore", "")); restored.RemovedBy != "" || restored.DeletionScheduledAt != nil {
		t.Errorf("restored, it is removed by %q", restored.RemovedBy)
	}
	if p := h.Handler.Domains().AllowRemoval("t1", "a", 2, now); p != nil {
		t.Errorf("the second of two: %v", p)
	}
	if p := h.Handler.Domains().AllowRemoval("t1", "a", 2, now); p == nil {
		t.Error("a third one of two is removed")
	}
	if p := h.Handler.Domains().AllowRemoval("t2", "a", 0, now); p != nil {
		t.Errorf("another token: %v", p)
	}
	if p := h.Handler.Domains().AllowRemoval("t1", "a", 0, now.Add(domains.RemovalPeriod)); p != nil {
		t.Errorf("an hour later: %v", p)
	}
}
