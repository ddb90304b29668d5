package console

import (
	"encoding/json"
	"time"

	"authd/api"
)

// brokenPage answers a question of support staff: whose DNS broke since yesterday? Customers call on the day after.
type dnsFailuresPage struct {
	Rows      []dnsFailureRow
	Truncated bool // there were more changes than the page reads
}

// brokenRow is the latest change for the worse of one domain.
type dnsFailureRow struct {
	eventRow
	Path       string
	RepairedAt *time.Time // nil: the domain's DNS has not been whole since
	Badge      badge      // how the domain is now, as on all other pages
	Message    string
}

// maxBroken is how many parts of the audit the page reads, with a thousand changes each at most.
const maxDNSFailurePages = 10

// broken reads what authd saw in customers' DNS, from the latest change back to the beginning of yesterday.
func (req *request) serveDNSFailures() error {
	const pageSize = 1000
	filter := api.AuditFilter{Type: "domain.*", Actor: "dns-checks", Since: startOfDay(req.now).AddDate(0, 0, -1)}
	var events []api.Event
	var before uint64
	p := dnsFailuresPage{Truncated: true}
	for range maxDNSFailurePages {
		list, err := req.LatestAudit(req.ctx, filter, before, pageSize)
		if err != nil {
			return err
		}
		if events = append(events, list.Items...); list.Next == nil {
			p.Truncated = false
			break
		}
		before = *list.Next
	}
	p.Rows = findDNSFailures(req.now, events)
	if err := req.addCurrentStatus(p.Rows); err != nil {
		return err
	}
	return req.render("/domains", "broken", p)
}

// brokenNow says how the domains are that have not been repaired. An event names only a few records, and others may be gone since.
func (req *request) addCurrentStatus(rows []dnsFailureRow) error {
	list, err := collectUpTo(req.Client.Domains(req.ctx, api.DomainFilter{NeedsAttention: true, IncludeDNSChecks: true}), maxListedDomains)
	if err != nil {
		return err
	}
	byID := map[string]*api.Domain{}
	for i := range list {
		byID[list[i].ID] = &list[i]
	}
	for i := range rows {
		if d := byID[rows[i].ID]; d != nil {
			rows[i].Badge, rows[i].Message = domainBadge(*d), describeDomainProblem(d, req.now)
		} else {
			rows[i].Badge = badge{"off", "Removed"}
		}
	}
	return nil
}

// brokenSince finds the domains whose DNS broke, in changes of which the latest is the first.
func findDNSFailures(now time.Time, events []api.Event) (rows []dnsFailureRow) {
	listed, repaired := map[string]bool{}, map[string]*time.Time{}
	for _, e := range events {
		var d api.DomainEvent
		if json.Unmarshal(e.Data, &d) != nil || listed[e.DomainID] {
			continue
		}
		switch failed := d.Unresolvable || len(d.Missing)+len(d.Wrong) > 0; {
		case d.State == "pending": // the customer is still adding the records
		case failed && e.Type != "domain.verified":
			listed[e.DomainID] = true
			rows = append(rows, dnsFailureRow{eventRow: newEventRow(now, e, nil), Path: "/domains/" + e.DomainID, RepairedAt: repaired[e.DomainID]})
		case !failed:
			repaired[e.DomainID] = &e.Time // the earliest one after the change for the worse
		}
	}
	return rows
}
