package console

import (
	"encoding/json"
	"time"

	"authd/api"
)

// brokenPage answers a question of support staff: whose DNS broke since yesterday? Customers call on the day after.
type brokenPage struct {
	Rows      []brokenRow
	Truncated bool // there were more changes than the page reads
}

// brokenRow is the latest change for the worse of one domain.
type brokenRow struct {
	change
	Path       string
	RepairedAt *time.Time // nil: the domain's DNS has not been whole since
	Badge      badge      // how the domain is now, as on all other pages
	Message    string
}

// maxBroken is how many parts of the audit the page reads, with a thousand changes each at most.
const maxBroken = 10

// broken reads what authd saw in customers' DNS, from the latest change back to the beginning of yesterday.
func (v *visit) broken() error {
	const part = 1000
	filter := api.AuditFilter{Type: "domain.*", Actor: "dns-checks", Since: midnight(v.now).AddDate(0, 0, -1)}
	var seen []api.Event
	var before uint64
	p := brokenPage{Truncated: true}
	for range maxBroken {
		list, err := v.LatestAudit(v.ctx, filter, before, part)
		if err != nil {
			return err
		}
		if seen = append(seen, list.Items...); list.Next == nil {
			p.Truncated = false
			break
		}
		before = *list.Next
	}
	p.Rows = brokenSince(v.now, seen)
	if err := v.brokenNow(p.Rows); err != nil {
		return err
	}
	return v.show("/domains", "broken", p)
}

// brokenNow says how the domains are that have not been repaired. An event names only a few records, and others may be gone since.
func (v *visit) brokenNow(rows []brokenRow) error {
	list, err := first(v.Client.Domains(v.ctx, api.DomainFilter{NeedsAttention: true, IncludeDNSChecks: true}), maxListedDomains)
	if err != nil {
		return err
	}
	now := map[string]*api.Domain{}
	for i := range list {
		now[list[i].ID] = &list[i]
	}
	for i := range rows {
		if d := now[rows[i].ID]; d != nil {
			rows[i].Badge, rows[i].Message = stateOf(*d), troubleWith(d, v.now)
		} else {
			rows[i].Badge = badge{"off", "Removed"}
		}
	}
	return nil
}

// brokenSince finds the domains whose DNS broke, in changes of which the latest is the first.
func brokenSince(now time.Time, seen []api.Event) (rows []brokenRow) {
	listed, repaired := map[string]bool{}, map[string]*time.Time{}
	for _, e := range seen {
		var d api.DomainEvent
		if json.Unmarshal(e.Data, &d) != nil || listed[e.DomainID] {
			continue
		}
		switch broke := d.Unresolvable || len(d.Missing)+len(d.Wrong) > 0; {
		case d.State == "pending": // the customer is still adding the records
		case broke && e.Type != "domain.verified":
			listed[e.DomainID] = true
			rows = append(rows, brokenRow{change: changeOf(now, e, nil), Path: "/domains/" + e.DomainID, RepairedAt: repaired[e.DomainID]})
		case !broke:
			repaired[e.DomainID] = &e.Time // the earliest one after the change for the worse
		}
	}
	return rows
}
