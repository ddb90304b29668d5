package console

import (
	"iter"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"time"

	"authd/api"
	"authd/internal/i18n"
)

const listPageSize = 100

// A domainsPage is the data of one page of the domain list.
type domainsPage struct {
	Title           string
	Rows            []domainRow
	StateFilters    []filterLink
	NextURL         string // empty on the last page
	Tenant          string
	Pool            string
	CSVURL          string
	PoolPath        string // set if the list is filtered by a pool that the token may see
	EmptyButHasMore bool   // no domain matched so far, but the scan continues on the next page
}

type domainRow struct {
	api.Domain
	Path    string
	Added   string
	Badge   badge
	Message string // the domain's problem, and when it will be deleted
}

// A filterLink is a link that applies a filter to a list.
type filterLink struct {
	Path, Name string
	Count      string
	Current    bool
}

func (req *request) domainRows(list []api.Domain) (rows []domainRow) {
	for _, d := range list {
		added := d.CreatedAt.In(req.now.Location()).Format("2 Jan 2006")
		problem := describeDomainProblem(&d, req.now)
		if c := d.Compromised; c != nil {
			problem = localizeTimes(req.now, c.Message) + " " + problem
		}
		rows = append(rows, domainRow{d, "/domains/" + d.ID, added, domainBadge(d), strings.TrimSpace(problem + " " + pendingDeletionNotice(&d, req.now))})
	}
	return rows
}

// domainStateFilters lists the filters of the domain list.
var domainStateFilters = []struct {
	state, name, title string
	count              func(api.DomainCounts) int
}{
	{"", "All", "Domains", func(c api.DomainCounts) int { return c.Total }},
	{"needs_attention", "Needs attention", "Domains that need attention", func(c api.DomainCounts) int { return c.NeedsAttention }},
	{"verified", "Verified", "Verified domains", func(c api.DomainCounts) int { return c.Verified }},
	{"pending", "Pending", "Pending domains", func(c api.DomainCounts) int { return c.Pending }},
	{"misconfigured", "Misconfigured", "Misconfigured domains", func(c api.DomainCounts) int { return c.Misconfigured }},
	{"stale_pending", "Pending for over a week", "Domains pending for over a week", func(c api.DomainCounts) int { return c.StalePending }},
	{"missing_future_key_record", "Record missing", "Domains missing a record for a future key", func(c api.DomainCounts) int { return c.MissingFutureKeyRecord }},
	{"degraded", "Degraded", "Degraded domains", func(c api.DomainCounts) int { return c.Degraded }},
	{"lost", "Records lost", "Domains with lost records", func(c api.DomainCounts) int { return c.Lost }},
	{"deleting", "Deleting", "Domains scheduled for deletion", func(c api.DomainCounts) int { return c.Deleting }},
}

// domainFilter converts the request's query parameters to a filter.
func (req *request) domainFilter() api.DomainFilter {
	query := req.r.URL.Query()
	filter := api.DomainFilter{Tenant: query.Get("tenant"), Pool: query.Get("pool"), IncludeDNSChecks: true}
	switch state := query.Get("state"); state {
	case "needs_attention":
		filter.NeedsAttention = true
	case "missing_future_key_record":
		filter.MissingFutureKeyRecord = true
	case "misconfigured":
		filter.Misconfigured = true
	case "stale_pending":
		filter.PendingBefore = req.now.Add(-7 * 24 * time.Hour)
	default:
		filter.State = api.DomainState(state)
	}
	return filter
}

func (req *request) serveDomains() error {
	query := req.r.URL.Query()
	filter := req.domainFilter()
	state := query.Get("state")
	p := domainsPage{Title: "Domains", Tenant: filter.Tenant, Pool: filter.Pool}
	cursor := query.Get("cursor")
	query.Del("cursor")
	p.CSVURL = urlWithQuery("/domains.csv", query)
	counts := api.Overview{}
	if p.Tenant == "" && p.Pool == "" {
		var err error
		if counts, err = req.Client.GetOverview(req.ctx); err != nil {
			return err
		}
	}
	for _, s := range domainStateFilters {
		if s.state == state {
			p.Title = s.title
		}
		params := url.Values{}
		for name, value := range map[string]string{"state": s.state, "tenant": p.Tenant, "pool": p.Pool} {
			if value != "" {
				params.Set(name, value)
			}
		}
		link := filterLink{Path: urlWithQuery("/domains", params), Name: s.name, Current: s.state == state}
		if p.Tenant == "" && p.Pool == "" {
			link.Count = i18n.FormatNumber(s.count(counts.Domains))
		}
		p.StateFilters = append(p.StateFilters, link)
	}
	list, err := req.ListDomainsPage(req.ctx, filter, cursor, listPageSize)
	if err != nil {
		return err
	}
	if list.NextCursor == "" && cursor == "" && filter.State != api.DomainPending && state != "stale_pending" && state != "needs_attention" {
		// Sort by name only if the list fits on one page and the API's order is not significant.
		slices.SortFunc(list.Items, api.Domain.CompareNames)
	}
	p.Rows = req.domainRows(list.Items)
	if list.NextCursor != "" {
		query.Set("cursor", list.NextCursor)
		p.NextURL = urlWithQuery("/domains", query)
		p.EmptyButHasMore = len(list.Items) == 0
	}
	switch {
	case p.Tenant != "":
		p.Title += " for tenant " + p.Tenant
	case p.Pool != "":
		p.Title += " in pool " + p.Pool
		p.PoolPath = req.poolPath(p.Pool)
	}
	return req.render("/domains", "domains", p)
}

func urlWithQuery(path string, query url.Values) string {
	if len(query) == 0 {
		return path
	}
	return path + "?" + query.Encode()
}

// A searchPage is the data of the search results page.
type searchPage struct {
	Text         string
	Rows         []domainRow
	Tenants      []api.Tenant
	HasMore      bool
	CanViewAudit bool
}

// maxSearchResults limits the domains and the tenants that a search shows.
const maxSearchResults = 20

func (req *request) serveSearch() error {
	text := strings.TrimSpace(req.r.FormValue("q"))
	if text == "" {
		return req.redirect("/domains")
	}
	if strings.Contains(text, "@") {
		http.Redirect(req.w, req.r, mailCheckURL(text, ""), http.StatusSeeOther)
		return nil
	}
	req.frame.SearchQuery = text
	domains, err := req.ListDomainsPage(req.ctx, api.DomainFilter{Query: text, IncludeDNSChecks: true}, "", maxSearchResults)
	if err != nil {
		return err
	}
	tenants, err := req.SearchTenants(req.ctx, text, maxSearchResults)
	if err != nil {
		return err
	}
	if len(domains.Items) == 1 && len(tenants.Items) == 0 {
		return req.redirect("/domains/" + domains.Items[0].ID)
	}
	hasMore := domains.Truncated || tenants.NextCursor != ""
	return req.render("/domains", "search", searchPage{text, req.domainRows(domains.Items), tenants.Items, hasMore, req.canDoSupportTasks()})
}

type tenantsPage struct {
	Rows    []api.Tenant
	NextURL string
}

func (req *request) serveTenants() error {
	list, err := req.ListTenantsPage(req.ctx, req.r.FormValue("cursor"), listPageSize)
	if err != nil {
		return err
	}
	p := tenantsPage{Rows: list.Items}
	if list.NextCursor != "" {
		p.NextURL = urlWithQuery("/tenants", url.Values{"cursor": {list.NextCursor}})
	}
	return req.render("/tenants", "tenants", p)
}

type tenantPage struct {
	api.Tenant
	Domains  []domainRow
	HasMore  bool
	Commands []command
}

func (req *request) serveTenant() error {
	t, err := req.Client.GetTenant(req.ctx, req.r.PathValue("tenant"))
	if err != nil {
		return err
	}
	list, err := req.ListDomainsPage(req.ctx, api.DomainFilter{Tenant: t.ID, IncludeDNSChecks: true}, "", 50)
	if err != nil {
		return err
	}
	slices.SortFunc(list.Items, api.Domain.CompareNames)
	p := tenantPage{Tenant: t, Domains: req.domainRows(list.Items), HasMore: list.NextCursor != "", Commands: tenantCommands(t)}
	return req.render("/tenants", "tenant", p)
}

// collectUpTo returns at most limit items of seq, and stops at the first error.
func collectUpTo[T any](seq iter.Seq2[T, error], limit int) (items []T, err error) {
	for item, err := range seq {
		if err != nil || len(items) == limit {
			return items, err
		}
		items = append(items, item)
	}
	return items, nil
}

// badParamError returns the error for an invalid URL parameter, which the console's own links never
// contain.
func badParamError(name, text string) error {
	return &api.Problem{Status: http.StatusBadRequest, Code: api.CodeInvalid, Detail: "invalid " + name + " in the URL: " + truncate(text)}
}

// truncate shortens text to 60 bytes and an ellipsis, without splitting a character.
func truncate(text string) string {
	if len(text) > 60 {
		return strings.ToValidUTF8(text[:60], "") + "…"
	}
	return text
}
