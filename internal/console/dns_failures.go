package console

import (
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
		case api.HasCode(err, api.CodeNotFound), api.HasCode(err, api.CodeGone):
			row.Badge = badge{"off", "Deleted"}
		case err != nil:
			return err
		default:
			row.Badge, row.Message = statusBadges[d.Status], d.WorstProblem()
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
