package domains

import (
	"context"
	"net/http"
	"slices"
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
	*request.ScanLimiter
	dnsChecker *DNSChecker
	advisor    *mailAdvisor
	now        func() time.Time
}

func (h *overviewHandler) Register(routes *request.Routes) {
	tags := []string{"Domains"}
	request.Register(routes, huma.Operation{
		OperationID: "get-overview", Method: http.MethodGet, Path: "/v1/overview", Tags: tags,
		Summary: "Get domain counts and the domains that need attention",
	}, request.AccessRead|request.AccessTenantOrApp, h.overview)
}

func (h *overviewHandler) overview(ctx context.Context, _ *struct{}) (*struct{ Body api.Overview }, error) {
	req := request.FromContext(ctx)
	st := req.State
	out := api.Overview{NeedsAttention: []api.Domain{}}
	var attention []*state.Domain
	suspects := h.dnsChecker.fetchDNSSuspectIDs(ctx)
	if req.Caller.Tenant != "" {
		release, err := h.Acquire(ctx)
		if err != nil {
			return nil, err
		}
		out.Domains, attention = tenantOverview(st, req.Caller.Tenant, h.now().Add(-stalePendingDomainAge).Unix(), suspects)
		out.Compromised = viewCompromises(req, st.DomainsOfTenant(req.Caller.Tenant, state.ID{}), h.now())
		release()
	} else {
		exposed := st.SummarizeExposures(request.ClusterTime(st, h.now()), maxAttentionDomains)
		out.Compromised = viewCompromises(req, slices.Values(exposed.Domains), h.now())
		out.Domains = countDomains(st.DomainCountInGroup)
		out.Domains.StalePending = countStalePending(st, h.now().Add(-stalePendingDomainAge).Unix())
		out.Domains.NeedsAttention = suspects.countNeedingAttention(st)
		for _, d := range suspects.attentionDomains(st, 0, state.ID{}) {
			attention = append(attention, d)
			if len(attention) > maxAttentionDomains {
				break
			}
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

func countDomains(count func(state.DomainHealthGroup) int) api.DomainCounts {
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

// tenantOverview counts a tenant's domains and returns some that need attention, worst first. It
// scans at most [request.MaxScanPerPage] domains.
func tenantOverview(st state.State, tenant string, staleCutoff int64, suspects dnsSuspectIDs) (api.DomainCounts, []*state.Domain) {
	counts := map[state.DomainHealthGroup]int{}
	byGroup := map[state.DomainHealthGroup][]*state.Domain{}
	scanned := 0
	numStale := 0
	numAttention := 0
	for d := range st.DomainsOfTenant(tenant, state.ID{}) {
		scanned++
		if scanned > request.MaxScanPerPage {
			break
		}
		g := d.HealthGroup()
		counts[g]++
		if wasAwaitingRecordsAt(d, staleCutoff) {
			numStale++
		}
		if suspects.needsAttention(st, d) {
			numAttention++
			if len(byGroup[g]) <= maxAttentionDomains {
				byGroup[g] = append(byGroup[g], d)
			}
		}
	}
	var attention []*state.Domain
	for _, g := range attentionGroupOrder {
		attention = append(attention, byGroup[g]...)
	}
	totals := countDomains(func(g state.DomainHealthGroup) int { return counts[g] })
	totals.StalePending = numStale
	totals.NeedsAttention = numAttention
	return totals, attention
}
