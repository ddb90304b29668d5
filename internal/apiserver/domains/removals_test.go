package domains_test

import (
	"context"
	"fmt"
	"net/http"
	"testing"

	"authd/api"
	"authd/cluster"
	"authd/state"
	"authd/state/health"
)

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
