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

// Bounds of an overview and of a search.
const (
	maxTroubled = 20
	maxFound    = 20
	maxSearched = 2_000 // names that a search goes through
	maxTenants  = 50_000
	maxWaiting  = 10_000 // domains that wait longest, among which an overview counts
	longWait    = 7 * 24 * time.Hour
	adviceTime  = 300 * time.Millisecond // until the leader has said what is wrong
)

// console is what the staff's console shows of many domains at once.
type console struct {
	*request.ScanLimiter
	dnsChecks *DNSChecker
	judge     *mailJudge
	now       func() time.Time
}

func (h *console) Register(to *request.Routes) {
	tags := []string{"Domains"}
	request.Register(to, huma.Operation{
		OperationID: "overview", Method: http.MethodGet, Path: "/v1/overview", Tags: tags,
		Summary: "How many domains there are, and which ones need attention",
	}, request.AccessRead|request.AccessTenantOrApp, h.overview)
	request.Register(to, huma.Operation{
		OperationID: "search", Method: http.MethodGet, Path: "/v1/search", Tags: tags,
		Summary:     "Find domains and tenants",
		Description: "Finds domains by the beginning of a name (initech, send.initech), by a name above them, or by their ID. A mail address and the address of a web page count as the name in them. If there is no domain with that name, those with a name above it are found. Finds tenants by a part of their id or name.",
	}, request.AccessRead|request.AccessTenantOrApp, h.search)
}

func (h *console) overview(ctx context.Context, _ *struct{}) (*struct{ Body api.Overview }, error) {
	req := request.FromContext(ctx)
	m := req.State
	out := api.Overview{NeedsAttention: []api.Domain{}}
	var troubled []*state.Domain
	doubted := h.dnsChecks.doubted(ctx)
	if req.Caller.Tenant != "" {
		done, err := h.Acquire(ctx)
		if err != nil {
			return nil, err
		}
		out.Domains, troubled = ofTenant(m, req.Caller.Tenant, h.now().Add(-longWait).Unix(), doubted)
		out.Compromised = viewCompromises(req, m.DomainsOfTenant(req.Caller.Tenant, state.ID{}), h.now())
		done()
	} else {
		exposed := m.SummarizeExposures(request.ClusterTime(m, h.now()), maxTroubled)
		out.Compromised = viewCompromises(req, slices.Values(exposed.Domains), h.now())
		out.Domains = countDomains(m.GroupCount)
		out.Domains.StalePending, out.Domains.NeedsAttention = waitLong(m, h.now().Add(-longWait).Unix()), doubted.count(m)
		for _, d := range doubted.all(m, 0, state.ID{}) {
			if troubled = append(troubled, d); len(troubled) > maxTroubled {
				break
			}
		}
	}
	if out.HasMore = len(troubled) > maxTroubled; out.HasMore {
		troubled = troubled[:maxTroubled]
	}
	for _, d := range troubled {
		out.NeedsAttention = append(out.NeedsAttention, ViewDomain(m, d))
	}
	h.judge.judgeAll(ctx, m, out.NeedsAttention)
	return &struct{ Body api.Overview }{out}, nil
}

func countDomains(count func(state.DomainGroup) int) api.DomainCounts {
	out := api.DomainCounts{
		Pending: count(state.GroupPending) + count(state.GroupMisconfigured), Misconfigured: count(state.GroupMisconfigured), Degraded: count(state.GroupDegraded), Lost: count(state.GroupLost), Deleting: count(state.GroupDeleting),
		Incomplete: count(state.GroupIncomplete),
	}
	out.Verified = count(state.GroupHealthy) + count(state.GroupTXTKeys) + out.Incomplete
	out.Total = out.Pending + out.Verified + out.Degraded + out.Lost + out.Deleting
	return out
}

// waitLong counts the domains that already waited for their customers at a time.
func waitLong(m state.State, at int64) (count int) {
	walked := 0
	for w := range m.WaitingDomains(state.WaitingDomain{}) {
		if walked++; w.Since >= at || walked > maxWaiting {
			break
		}
		if d, ok := m.Domain(w.Domain); ok && waitsAt(m, d, at) {
			count++
		}
	}
	return count
}

// ofTenant is an overview of one tenant's domains, as far as a list goes.
func ofTenant(m state.State, tenant string, long int64, doubted doubts) (api.DomainCounts, []*state.Domain) {
	counts := map[state.DomainGroup]int{}
	by := map[state.DomainGroup][]*state.Domain{}
	walked, waiting, needing := 0, 0, 0
	for d := range m.DomainsOfTenant(tenant, state.ID{}) {
		if walked++; walked > request.MaxScanPerPage {
			break
		}
		g := d.Group()
		counts[g]++
		if waitsAt(m, d, long) {
			waiting++
		}
		if doubted.needs(m, d) {
			if needing++; len(by[g]) <= maxTroubled {
				by[g] = append(by[g], d)
			}
		}
	}
	var troubled []*state.Domain
	for _, g := range troubles {
		troubled = append(troubled, by[g]...)
	}
	all := countDomains(func(g state.DomainGroup) int { return counts[g] })
	all.StalePending, all.NeedsAttention = waiting, needing
	return all, troubled
}

func (h *console) search(ctx context.Context, in *struct {
	Text string `query:"q" required:"true" minLength:"1" maxLength:"1024" example:"initech" doc:"What to look for."`
}) (*struct{ Body api.SearchResults }, error) {
	out, err := h.find(ctx, in.Text)
	if err == nil {
		h.judge.judgeAll(ctx, request.FromContext(ctx).State, out.Domains)
	}
	return &struct{ Body api.SearchResults }{out}, err
}

// find looks for a name, or a part of one.
func (h *console) find(ctx context.Context, typed string) (out api.SearchResults, err error) {
	req := request.FromContext(ctx)
	m := req.State
	done, err := h.Acquire(ctx)
	if err != nil {
		return out, err
	}
	defer done()
	out = api.SearchResults{Domains: []api.Domain{}, Tenants: []api.Tenant{}}
	text := strings.ToLower(strings.Trim(zone.NormalizeHostInput(typed), "."))
	domains := byID(req, text)
	for part := text; len(domains) == 0 && part != ""; part = nameAbove(part) {
		if req.Caller.Tenant != "" {
			domains, out.HasMore = searchOwn(m, req.Caller.Tenant, part)
		} else {
			domains, out.HasMore = searchAll(m, part)
		}
	}
	for _, d := range domains {
		out.Domains = append(out.Domains, ViewDomain(m, d))
	}
	typed = strings.ToLower(strings.TrimSpace(typed))
	if req.Caller.Tenant != "" || typed == "" {
		return out, nil
	}
	walked := 0
	for t := range m.Accounts().Tenants("") {
		if walked++; len(out.Tenants) == maxFound || walked > maxTenants {
			out.HasMore = true
			break
		}
		if strings.Contains(t.ID, typed) || strings.Contains(strings.ToLower(t.Name), typed) {
			out.Tenants = append(out.Tenants, platform.ViewTenant(t))
		}
	}
	return out, nil
}

// nameAbove is the name above one; empty: that is not the customer's.
func nameAbove(text string) string {
	n, err := zone.ParseHost(text)
	if err != nil || n.NumLabels() < 2 {
		return ""
	}
	if of, suffix := request.LookupRegistrableDomain(n); suffix || of == n {
		return ""
	}
	return n.Parent().Host()
}

// byID finds the domain whose ID is a label of a text: people paste names that their DNS points to.
func byID(req *request.Request, text string) []*state.Domain {
	for label := range strings.SplitSeq(text, ".") {
		if id, err := state.ParseID(label); err == nil {
			if d, ok := req.State.Domain(id); ok && req.Caller.CanAccessTenant(d.Tenant) {
				return []*state.Domain{d}
			}
		}
	}
	return nil
}

// searchAll finds verified domains first. Strangers can claim a customer's name in more accounts than a list has rows.
func searchAll(m state.State, text string) (found []*state.Domain, more bool) {
	found, more = m.SearchDomains(text, maxFound, maxSearched, func(d *state.Domain) bool { return d.VerifiedAt != 0 })
	if len(found) < maxFound {
		others, rest := m.SearchDomains(text, maxFound-len(found), maxSearched, func(d *state.Domain) bool { return d.VerifiedAt == 0 })
		return append(found, others...), more || rest
	}
	return found, more
}

// searchOwn looks through one tenant's domains for a part of a name.
func searchOwn(m state.State, tenant, text string) (found []*state.Domain, more bool) {
	walked := 0
	for d := range m.DomainsOfTenant(tenant, state.ID{}) {
		if walked++; len(found) == maxFound || walked > request.MaxScanPerPage {
			return found, true
		}
		if text != "" && strings.Contains(d.Name.Host(), text) {
			found = append(found, d)
		}
	}
	return found, false
}
