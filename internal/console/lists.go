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

const listLength = 100

// domainsPage is a part of a list of domains.
type domainsPage struct {
	Title           string
	Rows            []domainRow
	StateFilters    []choiceOf
	NextURL         string // the next page; empty: this is the last
	Tenant          string
	Pool            string
	CanEdit         bool
	CSVURL          string // the URL of the CSV export
	PoolPath        string // the page with the pool's settings; empty: the list is not of a pool, or the token may not see them
	EmptyButHasMore bool   // the list goes on although nothing is on this page
}

type domainRow struct {
	api.Domain
	Path    string
	Added   string
	Badge   badge
	Message string // what is wrong, and when the domain ends
}

// choiceOf is a filter.
type choiceOf struct {
	Path, Name string
	Count      string
	Current    bool
}

func (v *visit) rowsOf(list []api.Domain) (rows []domainRow) {
	for _, d := range list {
		added := d.CreatedAt.In(v.now.Location()).Format("2 Jan 2006")
		trouble := troubleWith(&d, v.now)
		if c := compromiseOf(&d); c != nil {
			trouble = timed(v.now, c.Message) + " " + trouble
		}
		rows = append(rows, domainRow{d, "/domains/" + d.ID, added, stateOf(d), strings.TrimSpace(trouble + " " + removal(&d, v.now))})
	}
	return rows
}

// domainStates are the filters of the list.
var domainStates = []struct {
	state, name, title string
	count              func(api.DomainCounts) int
}{
	{"", "All", "Domains", func(c api.DomainCounts) int { return c.Total }},
	{"troubled", "Need attention", "Domains that need attention", func(c api.DomainCounts) int { return c.NeedsAttention }},
	{"verified", "Verified", "Verified domains", func(c api.DomainCounts) int { return c.Verified }},
	{"pending", "Waiting for the customer", "Domains that wait for the customer", func(c api.DomainCounts) int { return c.Pending }},
	{"mistaken", "With a mistake", "Domains with a mistake in the records", func(c api.DomainCounts) int { return c.Misconfigured }},
	{"waiting", "Waiting for over a week", "Domains that have waited for over a week", func(c api.DomainCounts) int { return c.StalePending }},
	{"incomplete", "Record missing", "Domains with a record missing", func(c api.DomainCounts) int { return c.Incomplete }},
	{"degraded", "DNS broke", "Domains whose DNS broke", func(c api.DomainCounts) int { return c.Degraded }},
	{"lost", "Lost", "Lost domains", func(c api.DomainCounts) int { return c.Lost }},
	{"leaving", "Removed", "Removed domains", func(c api.DomainCounts) int { return c.Deleting }},
}

// wantedDomains reads which domains an address wants.
func (v *visit) wantedDomains() api.DomainFilter {
	query := v.r.URL.Query()
	filter := api.DomainFilter{Tenant: query.Get("tenant"), Pool: query.Get("pool"), IncludeDNSChecks: true}
	switch inState := query.Get("state"); inState {
	case "troubled":
		filter.NeedsAttention = true
	case "incomplete":
		filter.Incomplete = true
	case "mistaken":
		filter.Misconfigured = true
	case "waiting":
		filter.PendingBefore = v.now.Add(-7 * 24 * time.Hour)
	default:
		filter.State = inState
	}
	return filter
}

func (v *visit) domains() error {
	query := v.r.URL.Query()
	filter, inState := v.wantedDomains(), query.Get("state")
	p := domainsPage{Title: "Domains", Tenant: filter.Tenant, Pool: filter.Pool, CanEdit: v.changes()}
	query.Del("cursor")
	p.CSVURL = address("/domains.csv", query)
	counts := api.Overview{}
	if p.Tenant == "" && p.Pool == "" {
		var err error
		if counts, err = v.Client.Overview(v.ctx); err != nil {
			return err
		}
	}
	for _, s := range domainStates {
		if s.state == inState {
			p.Title = s.title
		}
		at := url.Values{}
		for name, value := range map[string]string{"state": s.state, "tenant": p.Tenant, "pool": p.Pool} {
			if value != "" {
				at.Set(name, value)
			}
		}
		one := choiceOf{Path: address("/domains", at), Name: s.name, Current: s.state == inState}
		if p.Tenant == "" && p.Pool == "" {
			one.Count = i18n.FormatNumber(s.count(counts.Domains))
		}
		p.StateFilters = append(p.StateFilters, one)
	}
	list, err := v.DomainPage(v.ctx, filter, query.Get("cursor"), listLength)
	if err != nil {
		return err
	}
	if list.Next == "" && query.Get("cursor") == "" && inState != "pending" && inState != "waiting" && inState != "troubled" { // long lists have an order of their own
		slices.SortFunc(list.Items, api.Domain.CompareNames)
	}
	if p.Rows = v.rowsOf(list.Items); list.Next != "" {
		query.Set("cursor", list.Next)
		p.NextURL, p.EmptyButHasMore = address("/domains", query), len(list.Items) == 0
	}
	switch {
	case p.Tenant != "":
		p.Title += " of " + p.Tenant
	case p.Pool != "":
		p.Title += " in pool " + p.Pool
		p.PoolPath = v.poolPath(p.Pool)
	}
	return v.show("/domains", "domains", p)
}

func address(path string, query url.Values) string {
	if len(query) == 0 {
		return path
	}
	return path + "?" + query.Encode()
}

// searchPage is what was found.
type searchPage struct {
	Text         string
	Rows         []domainRow
	Tenants      []api.Tenant
	HasMore      bool
	CanEdit      bool
	CanViewAudit bool // the token may see the audit
}

func (v *visit) search() error {
	text := strings.TrimSpace(v.r.FormValue("q"))
	if text == "" {
		return v.goTo("/domains", "")
	}
	if strings.Contains(text, "@") {
		http.Redirect(v.w, v.r, explainPath(text, ""), http.StatusSeeOther)
		return nil
	}
	v.frame.SearchQuery = text
	found, err := v.Client.Search(v.ctx, text)
	if err != nil {
		return err
	}
	if len(found.Domains) == 1 && len(found.Tenants) == 0 {
		return v.goTo("/domains/"+found.Domains[0].ID, "")
	}
	return v.show("/domains", "search", searchPage{text, v.rowsOf(found.Domains), found.Tenants, found.HasMore, v.changes(), v.helps()})
}

type tenantsPage struct {
	Rows    []api.Tenant
	NextURL string
	IsAdmin bool
}

func (v *visit) tenants() error {
	list, err := v.TenantPage(v.ctx, v.r.FormValue("cursor"), listLength)
	if err != nil {
		return err
	}
	p := tenantsPage{Rows: list.Items, IsAdmin: v.admin()}
	if list.Next != "" {
		p.NextURL = address("/tenants", url.Values{"cursor": {list.Next}})
	}
	return v.show("/tenants", "tenants", p)
}

type tenantPage struct {
	api.Tenant
	Domains     []domainRow
	HasMore     bool
	IsAdmin     bool
	CanEdit     bool
	DangerLinks []choice
}

func (v *visit) tenant() error {
	t, err := v.Client.Tenant(v.ctx, v.r.PathValue("tenant"))
	if err != nil {
		return err
	}
	list, err := v.DomainPage(v.ctx, api.DomainFilter{Tenant: t.ID, IncludeDNSChecks: true}, "", 50)
	if err != nil {
		return err
	}
	slices.SortFunc(list.Items, api.Domain.CompareNames)
	p := tenantPage{Tenant: t, Domains: v.rowsOf(list.Items), HasMore: list.Next != "", IsAdmin: v.admin(), CanEdit: v.changes()}
	if p.IsAdmin && !t.Suspended {
		p.DangerLinks = []choice{{"/tenants/" + t.ID + "/suspend", "Suspend " + t.Name + "…"}}
	}
	return v.show("/tenants", "tenant", p)
}

// first takes so many items of a list.
func first[T any](list iter.Seq2[T, error], most int) (items []T, err error) {
	for item, err := range list {
		if err != nil || len(items) == most {
			return items, err
		}
		items = append(items, item)
	}
	return items, nil
}

// badQuery is a part of an address that nobody gets from our own pages.
func badQuery(name, text string) error {
	return &api.Problem{Status: http.StatusBadRequest, Code: api.CodeInvalid, Detail: "the address of this page has a wrong " + name + ": " + short(text)}
}

func short(text string) string {
	if len(text) > 60 {
		return text[:60] + "…"
	}
	return text
}
