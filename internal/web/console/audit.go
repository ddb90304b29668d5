package console

import (
	"cmp"
	"maps"
	"net/url"
	"strconv"
	"time"

	"authd/api"
	"authd/internal/web/webui"
)

// An auditPage is the data of the audit log page.
type auditPage struct {
	TypeFilters    []filterLink
	Applied        []filterLink // the filters in effect, as links that remove them
	ManualFilter   filterLink   // hides changes that authd made automatically
	From, To       string       // dates that bound the list, or ""
	OtherParams    url.Values   // the other filters, as hidden fields of the date form
	Events         []eventRow
	NextURL        string
	HasOlderInLogs bool // the list ends here, and older events are only in the nodes' logs
}

// auditTypeFilters lists the event type pattern and the label of each filter on the audit page.
var auditTypeFilters = [][2]string{
	{"", "All"}, {"domain.*", "Domains"}, {"key.*", "Keys"}, {"rotation.*", "Rotations"},
	{"tenant.*", "Tenants"}, {"token.*", "Tokens"}, {"pool.*", "Pools"}, {"settings.*", "Settings"},
	{"cluster.*", "Cluster"},
}

// maxSkippedEmptyAuditPages limits how many further API pages are read to find an event that
// matches the filter.
const maxSkippedEmptyAuditPages = 5

// auditFilterParams lists the parameters that [parseAuditFilter] reads.
var auditFilterParams = []filterParam{
	{name: "domain", label: "Domain"},
	{name: "actor", label: "Actor"},
	{name: "type", label: "Type"},
	{name: "manual", label: "Manual changes", isFlag: true},
	{name: "since", label: "Since"},
	{name: "until", label: "Until"},
}

// parseAuditFilter converts query parameters to a filter. The dates are inclusive, and are
// interpreted in loc.
func parseAuditFilter(query url.Values, loc *time.Location) (f api.AuditFilter, err error) {
	f = api.AuditFilter{Type: query.Get("type"), Actor: query.Get("actor"), Domain: query.Get("domain")}
	f.ManualOnly = query.Get("manual") != ""
	if text := query.Get("since"); text != "" {
		if f.Since, err = time.ParseInLocation(time.DateOnly, text, loc); err != nil {
			return f, badParamError("date", text)
		}
	}
	if text := query.Get("until"); text != "" {
		if f.Until, err = time.ParseInLocation(time.DateOnly, text, loc); err != nil {
			return f, badParamError("date", text)
		}
		f.Until = f.Until.AddDate(0, 0, 1)
	}
	return f, nil
}

func (req *request) serveAudit() error {
	before, err := parseSeq(req.r.FormValue("before"))
	if err != nil {
		return err
	}
	query := filterQuery(req.r.URL.Query(), auditFilterParams)
	filter, err := parseAuditFilter(query, req.now.Location())
	if err != nil {
		return err
	}
	list, err := req.ListLatestAuditEvents(req.ctx, filter, before, listPageSize)
	for range maxSkippedEmptyAuditPages {
		if err != nil || len(list.Items) > 0 || list.NextCursor == nil {
			break
		}
		list, err = req.ListLatestAuditEvents(req.ctx, filter, *list.NextCursor, listPageSize)
	}
	if err != nil {
		return err
	}
	urlWith := func(name, value string) string { return urlWithParam("/audit", query, name, value) }
	p := auditPage{
		ManualFilter:   filterLink{Path: urlWith("manual", "1"), Name: "Manual changes", Current: filter.ManualOnly},
		From:           query.Get("since"),
		To:             query.Get("until"),
		OtherParams:    maps.Clone(query),
		HasOlderInLogs: list.NextCursor == nil && list.OldestSeq > 1,
	}
	if filter.ManualOnly {
		p.ManualFilter.Path = urlWith("manual", "")
	}
	p.OtherParams.Del("since")
	p.OtherParams.Del("until")
	display := map[string]string{
		"actor":  actorName(filter.Actor, list.TokenNotes[filter.Actor]),
		"domain": webui.DisplayNames(filter.Domain),
	}
	for _, kind := range auditTypeFilters {
		if kind[0] == filter.Type {
			display["type"] = kind[1]
		}
		p.TypeFilters = append(p.TypeFilters, filterLink{
			Path:    urlWith("type", kind[0]),
			Name:    kind[1],
			Current: kind[0] == filter.Type,
		})
	}
	p.Applied = appliedFilters("/audit", query, auditFilterParams, display)
	for _, e := range list.Items {
		row := newEventRow(req.now, e, list.TokenNotes)
		row.ActorURL = urlWith("actor", e.Actor)
		p.Events = append(p.Events, row)
	}
	if list.NextCursor != nil {
		p.NextURL = urlWith("before", strconv.FormatUint(*list.NextCursor, 10))
	}
	return req.render("/audit", "audit", p)
}

// parseSeq parses the sequence number of an event. It returns 0 for an empty string.
func parseSeq(text string) (uint64, error) {
	n, err := strconv.ParseUint(cmp.Or(text, "0"), 10, 62)
	if err != nil {
		return 0, badParamError("sequence number", text)
	}
	return n, nil
}

// serveWebhooks shows the webhooks, with the recent attempts of those that fail.
func (req *request) serveWebhooks() error {
	hooks, err := req.ListWebhooks(req.ctx)
	if err != nil {
		return err
	}
	for i, hook := range hooks {
		if hook.State == "ok" {
			continue
		}
		if hooks[i], err = req.GetWebhook(req.ctx, hook.ID); err != nil {
			return err
		}
	}
	return req.render("/audit", "webhooks", hooks)
}

// A dnsFailuresPage lists the domains whose DNS has broken since the start of yesterday. Support
// staff need that period, because customers often call a day later.
type dnsFailuresPage struct {
	Rows      []dnsFailureRow
	Truncated bool // there were more events than the page reads
}

// A dnsFailureRow is the latest DNS failure of one domain.
type dnsFailureRow struct {
	eventRow
	Path       string
	RepairedAt *time.Time // nil if the failure persists
	Badge      badge      // the domain's current status
	Message    string
}

// maxDNSFailureEventPages limits the API pages, of up to 1000 events each, that are read for the
// list of DNS failures.
const maxDNSFailureEventPages = 10

// serveDNSFailures shows the failures that DNS checks have recorded since the start of yesterday.
func (req *request) serveDNSFailures() error {
	const pageSize = 1000
	year, month, day := req.now.Date()
	yesterday := time.Date(year, month, day-1, 0, 0, 0, 0, req.now.Location())
	filter := api.AuditFilter{Type: api.EventDomainProblemsChanged, Since: yesterday}
	var events []api.Event
	var before uint64
	p := dnsFailuresPage{Truncated: true}
	for range maxDNSFailureEventPages {
		list, err := req.ListLatestAuditEvents(req.ctx, filter, before, pageSize)
		if err != nil {
			return err
		}
		events = append(events, list.Items...)
		if list.NextCursor == nil {
			p.Truncated = false
			break
		}
		before = *list.NextCursor
	}
	p.Rows = findDNSFailures(req.now, events)
	if len(p.Rows) > listPageSize {
		p.Rows, p.Truncated = p.Rows[:listPageSize], true
	}
	for i := range p.Rows {
		row := &p.Rows[i]
		switch d, err := req.GetDomain(req.ctx, row.ID); {
		// A node without a leader does not deny a domain, but this one is from its own audit log.
		case api.HasCode(err, api.CodeNotFound), api.HasCode(err, api.CodeGone), api.HasCode(err, api.CodeNoLeader):
			row.Badge = badge{"off", "Deleted"}
		case err != nil:
			return err
		default:
			row.Badge, row.Message = domainBadge(&d), d.WorstProblem()
		}
	}
	return req.render("/domains", "dns-failures", p)
}

// findDNSFailures returns the latest DNS failure of each domain in events, which must be sorted
// newest first.
func findDNSFailures(now time.Time, events []api.Event) (rows []dnsFailureRow) {
	listed := map[string]bool{}
	repaired := map[string]*time.Time{}
	for _, e := range events {
		health := e.Decode().After
		verifiedAt, _ := time.Parse(time.RFC3339, health["verified_at"])
		switch status := api.DomainStatus(health["status"]); {
		case listed[e.DomainID]:
		case verifiedAt.IsZero(), verifiedAt.Equal(e.Time): // the customer is still adding the records
		case status == api.StatusNeedsCustomer:
			listed[e.DomainID] = true
			rows = append(rows, dnsFailureRow{
				eventRow:   newEventRow(now, e, nil),
				Path:       "/domains/" + e.DomainID,
				RepairedAt: repaired[e.DomainID],
			})
		case status != api.StatusNeedsOperator:
			repaired[e.DomainID] = &e.Time // ends as the earliest recovery after the failure
		}
	}
	return rows
}
