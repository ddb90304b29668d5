package console

import (
	"encoding/json"
	"time"

	"authd/api"
)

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
	filter := api.AuditFilter{Type: "domain.*", Actor: "dns-checks", Since: startOfDay(req.now).AddDate(0, 0, -1)}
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
	if err := req.addCurrentStatus(p.Rows); err != nil {
		return err
	}
	return req.render("/domains", "dns-failures", p)
}

// addCurrentStatus fills in the current status of each row's domain. An event names only a few
// records, and others may have disappeared since.
func (req *request) addCurrentStatus(rows []dnsFailureRow) error {
	list, err := collectUpTo(req.Client.ListDomains(req.ctx, api.DomainFilter{NeedsAttention: true, IncludeDNSChecks: true}), maxDomainsReadAtOnce)
	if err != nil {
		return err
	}
	byID := map[string]*api.Domain{}
	for i := range list {
		byID[list[i].ID] = &list[i]
	}
	for i := range rows {
		if d := byID[rows[i].ID]; d != nil {
			rows[i].Badge = domainBadge(*d)
			rows[i].Message = describeDomainProblem(d, req.now)
		} else {
			rows[i].Badge = badge{"off", "Deleted"}
		}
	}
	return nil
}

// findDNSFailures returns the latest DNS failure of each domain in events, which must be sorted
// newest first.
func findDNSFailures(now time.Time, events []api.Event) (rows []dnsFailureRow) {
	listed := map[string]bool{}
	repaired := map[string]*time.Time{}
	for _, e := range events {
		var d api.DomainEvent
		if json.Unmarshal(e.Data, &d) != nil || listed[e.DomainID] {
			continue
		}
		switch failed := d.Unresolvable || len(d.MissingRecordNames)+len(d.IncorrectRecordNames) > 0; {
		case d.State == api.DomainPending: // the customer is still adding the records
		case failed && e.Type != "domain.verified":
			listed[e.DomainID] = true
			rows = append(rows, dnsFailureRow{eventRow: newEventRow(now, e, nil), Path: "/domains/" + e.DomainID, RepairedAt: repaired[e.DomainID]})
		case !failed:
			repaired[e.DomainID] = &e.Time // ends as the earliest recovery after the failure
		}
	}
	return rows
}
