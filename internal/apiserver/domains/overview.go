package domains

import (
	"context"
	"net/http"
	"slices"
	"strings"
	"time"

	"github.com/danielgtaylor/huma/v2"

	"authd/api"
	"authd/cluster/state"
	"authd/internal/apiserver/platform"
	"authd/internal/apiserver/request"
	"authd/zone"
)

// These limits apply to the overview and to searches.
const (
	maxAttentionDomains      = 20
	maxSearchResults         = 20
	maxSearchedNames         = 2_000 // names that a search scans
	maxSearchedTenants       = 50_000
	maxScannedWaitingDomains = 10_000 // longest-waiting domains that an overview scans
	stalePendingDomainAge    = 7 * 24 * time.Hour
	leaderQueryTimeout       = 300 * time.Millisecond // how long to wait for the leader's check results
)

// An overviewHandler serves the overview and search requests, which the staff console uses.
type overviewHandler struct {
	*request.ScanLimiter
	dnsChecker *DNSChecker
	evaluator  *mailEvaluator
	now        func() time.Time
}

func (h *overviewHandler) Register(routes *request.Routes) {
	tags := []string{"Domains"}
	request.Register(routes, huma.Operation{
		OperationID: "get-overview", Method: http.MethodGet, Path: "/v1/overview", Tags: tags,
		Summary: "Get domain counts and the domains that need attention",
	}, request.AccessRead|request.AccessTenantOrApp, h.overview)
	request.Register(routes, huma.Operation{
		OperationID: "search", Method: http.MethodGet, Path: "/v1/search", Tags: tags,
		Summary: "Search for domains and tenants",
		Description: "Matches domains by name prefix (`initech`, `send.initech`), by parent domain, or by ID. For an email address or a URL, the " +
			"domain name in it is used. If no domain has that name, domains at its parent names are returned. Matches tenants by any part " +
			"of their ID or name.",
	}, request.AccessRead|request.AccessTenantOrApp, h.search)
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
	h.evaluator.addMailStatuses(ctx, st, out.NeedsAttention)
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
		if d, ok := st.Domain(w.Domain); ok && wasAwaitingRecordsAt(st, d, cutoff) {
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
		if wasAwaitingRecordsAt(st, d, staleCutoff) {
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

func (h *overviewHandler) search(ctx context.Context, in *struct {
	Text string `query:"q" required:"true" minLength:"1" maxLength:"1024" example:"initech" doc:"The search text."`
}) (*struct{ Body api.SearchResults }, error) {
	out, err := h.findMatches(ctx, in.Text)
	if err == nil {
		h.evaluator.addMailStatuses(ctx, request.FromContext(ctx).State, out.Domains)
	}
	return &struct{ Body api.SearchResults }{out}, err
}

// findMatches returns the domains and tenants that match query, which may be a partial name.
func (h *overviewHandler) findMatches(ctx context.Context, query string) (out api.SearchResults, err error) {
	req := request.FromContext(ctx)
	st := req.State
	release, err := h.Acquire(ctx)
	if err != nil {
		return out, err
	}
	defer release()
	out = api.SearchResults{Domains: []api.Domain{}, Tenants: []api.Tenant{}}
	text := strings.ToLower(strings.Trim(zone.NormalizeHostInput(query), "."))
	domains := searchByID(req, text)
	for name := text; len(domains) == 0 && name != ""; name = parentName(name) {
		if req.Caller.Tenant != "" {
			domains, out.HasMore = searchTenantDomains(st, req.Caller.Tenant, name)
		} else {
			domains, out.HasMore = searchAllDomains(st, name)
		}
	}
	for _, d := range domains {
		out.Domains = append(out.Domains, ViewDomain(st, d))
	}
	query = strings.ToLower(strings.TrimSpace(query))
	if req.Caller.Tenant != "" || query == "" {
		return out, nil
	}
	scanned := 0
	for t := range st.Accounts().Tenants("") {
		scanned++
		if len(out.Tenants) == maxSearchResults || scanned > maxSearchedTenants {
			out.HasMore = true
			break
		}
		if strings.Contains(t.ID, query) || strings.Contains(strings.ToLower(t.Name), query) {
			out.Tenants = append(out.Tenants, platform.ViewTenant(t))
		}
	}
	return out, nil
}

// parentName returns the parent of the name in text. It returns "" if text is not a valid name or
// the parent is outside the registered domain.
func parentName(text string) string {
	n, err := zone.ParseHost(text)
	if err != nil || n.NumLabels() < 2 {
		return ""
	}
	if registrable, isSuffix := request.LookupRegistrableDomain(n); isSuffix || registrable == n {
		return ""
	}
	return n.Parent().Host()
}

// searchByID returns the domain whose ID is one of the labels in text, if the caller may see it.
// Users often paste the names that their records point to.
func searchByID(req *request.Request, text string) []*state.Domain {
	for label := range strings.SplitSeq(text, ".") {
		if id, err := state.ParseID(label); err == nil {
			if d, ok := req.State.Domain(id); ok && req.Caller.CanAccessTenant(d.Tenant) {
				return []*state.Domain{d}
			}
		}
	}
	return nil
}

// searchAllDomains searches the domains of all tenants. It lists verified domains first, because an
// attacker could fill the results by claiming a customer's name in many accounts.
func searchAllDomains(st state.State, text string) (found []*state.Domain, more bool) {
	found, more = st.SearchDomains(text, maxSearchResults, maxSearchedNames, func(d *state.Domain) bool { return d.VerifiedAt != 0 })
	if len(found) < maxSearchResults {
		unproven, moreOthers := st.SearchDomains(text, maxSearchResults-len(found), maxSearchedNames, func(d *state.Domain) bool { return d.VerifiedAt == 0 })
		return append(found, unproven...), more || moreOthers
	}
	return found, more
}

// searchTenantDomains returns the tenant's domains whose names contain text.
func searchTenantDomains(st state.State, tenant, text string) (found []*state.Domain, more bool) {
	scanned := 0
	for d := range st.DomainsOfTenant(tenant, state.ID{}) {
		scanned++
		if len(found) == maxSearchResults || scanned > request.MaxScanPerPage {
			return found, true
		}
		if text != "" && strings.Contains(d.Name.Host(), text) {
			found = append(found, d)
		}
	}
	return found, false
}
