package domains

import (
	"context"
	"net/http"
	"time"

	"github.com/danielgtaylor/huma/v2"

	"authd/api"
	"authd/cluster/state"
	"authd/internal/apiserver/request"
)

// These limits apply to the overview.
const (
	maxAttentionDomains      = 20
	maxScannedWaitingDomains = 10_000 // longest-waiting domains that an overview scans
	stalePendingDomainAge    = 7 * 24 * time.Hour
	leaderQueryTimeout       = 300 * time.Millisecond // how long to wait for the leader's check results
)

// An overviewHandler serves the overview, which the staff console uses.
type overviewHandler struct {
	dnsChecker *DNSChecker
	advisor    *mailAdvisor
	now        func() time.Time
}

func (h *overviewHandler) Register(routes *request.Routes) {
	tags := []string{"Domains"}
	request.Register(routes, huma.Operation{
		OperationID: "get-overview", Method: http.MethodGet, Path: "/v1/overview", Tags: tags,
		Summary: "Get domain counts and the domains that need attention",
	}, request.AccessRead|request.AccessApp, h.overview)
}

func (h *overviewHandler) overview(ctx context.Context, _ *struct{}) (*struct{ Body api.Overview }, error) {
	req := request.FromContext(ctx)
	st := req.State
	out := api.Overview{NeedsAttention: []api.Domain{}}
	var attention []*state.Domain
	suspects := h.dnsChecker.fetchDNSSuspectIDs(ctx)
	exposed := st.SummarizeExposures(request.ClusterTime(st, h.now()), maxAttentionDomains)
	out.Compromised = viewCompromises(st, exposed.Domains, h.now())
	out.Domains = countDomains(st)
	out.Domains.StalePending = countStalePending(st, h.now().Add(-stalePendingDomainAge).Unix())
	out.Domains.NeedsAttention = suspects.countNeedingAttention(st)
	for _, d := range suspects.attentionDomains(st, 0, state.ID{}) {
		attention = append(attention, d)
		if len(attention) > maxAttentionDomains {
			break
		}
	}
	out.HasMore = len(attention) > maxAttentionDomains
	if out.HasMore {
		attention = attention[:maxAttentionDomains]
	}
	for _, d := range attention {
		out.NeedsAttention = append(out.NeedsAttention, ViewDomain(st, d))
	}
	h.advisor.addSendingToAll(ctx, st, out.NeedsAttention)
	return &struct{ Body api.Overview }{out}, nil
}

func countDomains(st state.State) api.DomainCounts {
	count := st.DomainCountInGroup
	out := api.DomainCounts{
		Pending: count(state.GroupPending) + count(state.GroupMisconfigured), Misconfigured: count(state.GroupMisconfigured), Degraded: count(state.GroupDegraded), Lost: count(state.GroupLost), Deleting: count(state.GroupDeleting),
		MissingFutureKeyRecord: count(state.GroupMissingKeyRecord),
	}
	out.Verified = count(state.GroupHealthy) + count(state.GroupMissingTXTKey) + out.MissingFutureKeyRecord
	out.Total = out.Pending + out.Verified + out.Degraded + out.Lost + out.Deleting
	return out
}

// countStalePending counts the pending domains that were already waiting for their records at the
// Unix time cutoff.
func countStalePending(st state.State, cutoff int64) (count int) {
	scanned := 0
	for w := range st.DomainsAwaitingRecords(state.DomainAwaitingRecords{}) {
		scanned++
		if w.Since >= cutoff || scanned > maxScannedWaitingDomains {
			break
		}
		if d, ok := st.Domain(w.Domain); ok && wasAwaitingRecordsAt(d, cutoff) {
			count++
		}
	}
	return count
}
