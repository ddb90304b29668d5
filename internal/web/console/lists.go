package console

import (
	"bytes"
	"cmp"
	"encoding/csv"
	"fmt"
	"maps"
	"net/http"
	"net/url"
	"slices"
	"strings"

	"authd/api"
	"authd/api/english"
	"authd/internal/fields"
	"authd/internal/web/webui"
	"authd/zone/dnsdata"
)

const listPageSize = 100

// A domainsPage is the data of one page of the domain list.
type domainsPage struct {
	Rows            []domainRow
	StateFilters    []filterLink
	Applied         []filterLink // the filters in effect, as links that remove them
	NextURL         string       // empty on the last page
	Pool            string
	CSVURL          string
	EmptyButHasMore bool // no domain matched so far, but the scan continues on the next page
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
		message := strings.TrimSpace(d.WorstProblem() + " " + deletionNotice(&d, req.now))
		rows = append(rows, domainRow{d, "/domains/" + d.ID, added, domainBadge(&d), message})
	}
	return rows
}

// A filterParam is a query parameter that filters a list.
type filterParam struct {
	name, label string
	isFlag      bool // any value turns it on
}

// filterQuery returns a copy of query with only the filters, which excludes the position in the list.
func filterQuery(query url.Values, params []filterParam) url.Values {
	out := url.Values{}
	for _, p := range params {
		if text := query.Get(p.name); text != "" {
			out.Set(p.name, text)
		}
	}
	return out
}

// urlWithParam returns the URL of a list with one parameter changed, or removed if value is empty.
func urlWithParam(path string, query url.Values, name, value string) string {
	changed := url.Values{}
	maps.Copy(changed, query)
	changed.Set(name, value)
	return urlWithQuery(path, changed)
}

// appliedFilters returns, for each filter in query, a link that names it and removes it. display has
// the text for those values that are not to be shown as they are, by parameter.
func appliedFilters(
	path string, query url.Values, params []filterParam, display map[string]string,
) (links []filterLink) {
	for _, p := range params {
		if !query.Has(p.name) {
			continue
		}
		link := filterLink{Path: urlWithParam(path, query, p.name, ""), Name: p.label}
		if !p.isFlag {
			link.Name += ": " + cmp.Or(display[p.name], query.Get(p.name))
		}
		links = append(links, link)
	}
	return links
}

// domainFilterParams lists the parameters that [request.domainFilter] reads.
var domainFilterParams = []filterParam{
	{name: "tenant", label: "Tenant"},
	{name: "pool", label: "Pool"},
	{name: "rotation", label: "Waiting for rotation"},
	{name: "rotation_due", label: "Key is due", isFlag: true},
	{name: "problem", label: "Problem"},
	{name: "status", label: "Status"},
	{name: "state", label: "State"},
}

// domainFilterChoices lists the statuses and states that the domain list offers.
var domainFilterChoices = []struct{ param, value, name string }{
	{"status", string(api.StatusReady), "Ready"},
	{"status", string(api.StatusWaiting), "Waiting"},
	{"status", string(api.StatusNeedsCustomer), "Needs customer"},
	{"status", string(api.StatusNeedsOperator), "Needs operator"},
	{"state", string(api.DomainPending), "Pending"},
	{"state", string(api.DomainLost), "Records lost"},
	{"state", string(api.DomainDeleting), "Deleting"},
}

// domainFilterLinks returns a link that removes the status and the state from query, and one for
// each of [domainFilterChoices]. All keep the other filters. counts may be nil. Only the links for
// statuses show a count, because the domains in a state are already counted under their status.
func domainFilterLinks(query url.Values, counts *api.DomainCounts) []filterLink {
	others := maps.Clone(query)
	others.Del("status")
	others.Del("state")
	all := filterLink{Path: urlWithQuery("/domains", others), Name: "All", Current: len(others) == len(query)}
	if counts != nil {
		all.Count = english.Number(counts.Total)
	}
	links := []filterLink{all}
	for _, c := range domainFilterChoices {
		link := filterLink{
			Path:    urlWithParam("/domains", query, c.param, c.value),
			Name:    c.name,
			Current: query.Get(c.param) == c.value,
		}
		if counts != nil && c.param == "status" {
			link.Count = english.Number(counts.ByStatus[api.DomainStatus(c.value)])
		}
		links = append(links, link)
	}
	return links
}

// domainFilter converts the request's query parameters to a filter.
func (req *request) domainFilter() api.DomainFilter {
	query := req.r.URL.Query()
	return api.DomainFilter{
		Tenant:     query.Get("tenant"),
		AllTenants: query.Get("tenant") == "",
		Pool:       query.Get("pool"),
		State:      api.DomainState(query.Get("state")),
		Status:     api.DomainStatus(query.Get("status")),
		Problem:    query.Get("problem"),
		Rotation:   query.Get("rotation"),

		RotationDue: query.Get("rotation_due") != "",
	}
}

func (req *request) serveDomains() error {
	query := filterQuery(req.r.URL.Query(), domainFilterParams)
	filter := req.domainFilter()
	cursor := req.r.FormValue("cursor")
	p := domainsPage{Pool: filter.Pool, CSVURL: urlWithQuery("/domains.csv", query)}
	var counts *api.DomainCounts
	if filter == (api.DomainFilter{AllTenants: true, Status: filter.Status}) { // the counts know no other filter
		status, err := req.GetStatus(req.ctx)
		if err != nil {
			return err
		}
		counts = &status.Domains
	}
	p.StateFilters = domainFilterLinks(query, counts)
	display := map[string]string{}
	for _, c := range domainFilterChoices {
		if query.Get(c.param) == c.value {
			display[c.param] = c.name
		}
	}
	p.Applied = appliedFilters("/domains", query, domainFilterParams, display)
	list, err := req.ListDomainsPage(req.ctx, filter, cursor, listPageSize)
	if err != nil {
		return err
	}
	if list.NextCursor == "" && cursor == "" {
		// Sort by name only if the list fits on one page.
		slices.SortFunc(list.Items, api.Domain.CompareNames)
	}
	p.Rows = req.domainRows(list.Items)
	if list.NextCursor != "" {
		p.NextURL = urlWithParam("/domains", query, "cursor", list.NextCursor)
		p.EmptyButHasMore = len(list.Items) == 0
	}
	return req.render("/domains", "domains", p)
}

// urlWithQuery returns path with those parameters of query that are not empty.
func urlWithQuery(path string, query url.Values) string {
	query = maps.Clone(query)
	maps.DeleteFunc(query, func(_ string, values []string) bool { return values[0] == "" })
	if len(query) == 0 {
		return path
	}
	return path + "?" + query.Encode()
}

// A searchPage is the data of the search results page.
type searchPage struct {
	Text    string
	Rows    []domainRow
	Tenants []api.Tenant
	HasMore bool
}

// maxSearchResults limits the domains and the tenants that a search shows.
const maxSearchResults = 20

func (req *request) serveSearch() error {
	text := strings.TrimSpace(req.r.FormValue("q"))
	if text == "" {
		return req.redirect("/domains")
	}
	if strings.Contains(text, "@") {
		return req.redirect(urlWithQuery("/mail-check", url.Values{"from": {text}}))
	}
	req.frame.SearchQuery = text
	domains, err := req.ListDomainsPage(req.ctx, api.DomainFilter{AllTenants: true, Query: text}, "", maxSearchResults)
	if err != nil {
		return err
	}
	tenants, err := req.ListTenantsPage(req.ctx, text, "", maxSearchResults)
	if err != nil {
		return err
	}
	if tenants.NextCursor != "" {
		// The ID "7" is part of many others, and no longer text would find it.
		if exact, err := req.GetTenant(req.ctx, text); err == nil && exact.ID == text {
			others := slices.DeleteFunc(tenants.Items, func(t api.Tenant) bool { return t.ID == text })
			tenants.Items = append([]api.Tenant{exact}, others...)
		}
	}
	if len(domains.Items) == 1 && len(tenants.Items) == 0 && isNamedBy(domains.Items[0], text) {
		return req.redirect("/domains/" + domains.Items[0].ID)
	}
	hasMore := domains.Truncated || tenants.NextCursor != ""
	return req.render("/domains", "search", searchPage{text, req.domainRows(domains.Items), tenants.Items, hasMore})
}

// isNamedBy reports whether text has the ID of d, or is its name or one of its From names. A search
// for wines.example also finds lunar-wines.example, whose page says nothing about the former.
func isNamedBy(d api.Domain, text string) bool {
	text = strings.Trim(strings.ToLower(dnsdata.NormalizeHostInput(text)), ".")
	return strings.Contains(text, d.ID) || text == d.Name || slices.Contains(d.FromDomains, text)
}

type tenantsPage struct {
	Rows    []api.Tenant
	NextURL string
}

func (req *request) serveTenants() error {
	list, err := req.ListTenantsPage(req.ctx, "", req.r.FormValue("cursor"), listPageSize)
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
	t, err := req.GetTenant(req.ctx, req.r.PathValue("tenant"))
	if err != nil {
		return err
	}
	list, err := req.ListDomainsPage(req.ctx, api.DomainFilter{Tenant: t.ID}, "", 50)
	if err != nil {
		return err
	}
	slices.SortFunc(list.Items, api.Domain.CompareNames)
	p := tenantPage{
		Tenant:   t,
		Domains:  req.domainRows(list.Items),
		HasMore:  list.NextCursor != "",
		Commands: tenantCommands(t),
	}
	return req.render("/tenants", "tenant", p)
}

// badParamError returns the error for an invalid URL parameter, which the console's own links never
// contain.
func badParamError(name, text string) error {
	detail := fmt.Sprintf("invalid %s in the URL: %.60s", name, text)
	return &api.Problem{Status: http.StatusBadRequest, Code: api.CodeInvalid, Detail: detail}
}

const maxExportedDomains = 20_000

// serveDomainsCSV sends all domains that match the request's filter as a CSV file.
func (req *request) serveDomainsCSV() error {
	var out bytes.Buffer
	w := csv.NewWriter(&out)
	// authd domain import skips the columns whose names start with "#".
	_ = w.Write([]string{"domain", "tenant", "pool", "mode", "#state", "#status", "#created_at", "#id", "#problem"})
	count := 0
	for d, err := range req.ListDomains(req.ctx, req.domainFilter()) {
		if err != nil {
			return err
		}
		count++
		if count > maxExportedDomains {
			detail := "this list has more than " + english.Count(maxExportedDomains, "domain") +
				": filter it, for example by tenant, or use the API"
			return &api.Problem{Status: http.StatusUnprocessableEntity, Code: api.CodeInvalid, Detail: detail}
		}
		_ = w.Write([]string{d.Name, d.Tenant, d.Pool, string(d.Mode), string(d.State), string(d.Status),
			webui.ISOTime(d.CreatedAt), d.ID, d.WorstProblem()})
	}
	w.Flush() // writing to a bytes.Buffer cannot fail
	req.w.Header().Set("Content-Type", "text/csv; charset=utf-8")
	req.w.Header().Set("Content-Disposition", `attachment; filename="domains.csv"`)
	_, _ = req.w.Write(out.Bytes()) // an error means that the browser has disconnected
	return nil
}

// A poolPage is the data of the page that shows a pool's settings, like "authd pool show".
type poolPage struct {
	api.Pool
	Settings   []fields.Field
	DomainsURL string     // the list of the pool's domains
	Senders    []pageLink // the checks of the platform's own domains that the pool needs
}

func (req *request) servePool() error {
	pool, err := req.GetPool(req.ctx, req.r.PathValue("pool"))
	if err != nil {
		return err
	}
	domainsURL := urlWithQuery("/domains", url.Values{"pool": {pool.ID}})
	p := poolPage{Pool: pool, Settings: fields.Of(pool.PoolSettings), DomainsURL: domainsURL}
	addSender := func(text string, from *string) {
		if from != nil && *from != "" {
			query := url.Values{"from": {dnsdata.NormalizeHostInput(*from)}}
			p.Senders = append(p.Senders, pageLink{urlWithQuery("/mail-check", query), text})
		}
	}
	addSender("Check the fallback address", pool.FallbackAddress)
	addSender("Check the cosigning domain", pool.CosigningDomain)
	return req.render("/domains", "pool", p)
}
