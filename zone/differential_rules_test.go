package zone

import (
	"slices"
	"strings"

	"github.com/miekg/dns"

	"authd/zone/dnsdata"
)

// A replyDiff holds authd's reply and another server's reply to the same query. Rules edit the
// replies to remove the differences that they explain.
type replyDiff struct {
	zones           *randomZoneSet
	query           differentialQuery
	otherServerName string
	ours, theirs    *replySummary
	// requeryOverTCP repeats the query over TCP, where nothing is truncated, to authd or to the
	// other server.
	requeryOverTCP func(ours bool) *replySummary
}

// A toleratedDifference describes one kind of acceptable difference, in which either both replies
// are correct or the other server's is wrong.
type toleratedDifference struct {
	name      string
	rationale string
	// removeFromReplies removes this kind of difference from the replies, if it is present.
	removeFromReplies func(d *replyDiff)
}

// toleratedDifferences lists all known differences from Knot and NSD. The rules are applied in
// order.
var toleratedDifferences = []toleratedDifference{
	{"a truncated reply may be partial or empty",
		"RFC 2181 section 9: the client ignores it and retries over TCP", func(d *replyDiff) {
			if d.ours.truncated && d.theirs.truncated && len(d.ours.answer) == 0 {
				d.theirs.answer = nil
				d.theirs.authority = nil
				d.theirs.additional = nil
			}
		}},
	{"only one of the replies is truncated", "RFC 1035 section 4.1.4: compression is optional, and chains end in different places (below)", func(d *replyDiff) {
		if d.ours.truncated && !d.theirs.truncated {
			d.ours = d.requeryOverTCP(true)
		}
		if !d.ours.truncated && d.theirs.truncated {
			d.theirs = d.requeryOverTCP(false)
		}
	}},
	{"peers repeat the records of CNAME loops, and Knot those of a host that is named twice",
		"RFC 2181 section 5: an RRset has no record twice", func(d *replyDiff) {
			d.theirs.answer = slices.Compact(slices.Clone(d.theirs.answer))
			d.theirs.additional = slices.Compact(slices.Clone(d.theirs.additional))
		}},
	{"NSD copies CD into BADVERS",
		"RFC 4035 section 3.1.6: only specified for DNSSEC-aware servers", func(d *replyDiff) {
			if d.otherServerName == "nsd" && strings.HasPrefix(d.theirs.header, "BADSIG ") {
				d.theirs.header = strings.Replace(d.theirs.header, "cd true", "cd false", 1)
			}
		}},
	{"Knot stops following a CNAME at the zone boundary",
		"RFC 1034 section 4.3.2 step 3a: continuing is correct", func(d *replyDiff) {
			inside, next, crossed := d.splitChainAtZone()
			if d.otherServerName == "knotd" && crossed && d.zones.zoneOf(next) != nil &&
				slices.Equal(d.theirs.answer, inside) && len(d.theirs.authority) == 0 && d.theirs.hasRcode("NOERROR") {
				d.ours = d.theirs
			}
		}},
	{"Knot follows a CNAME in the parent of the closest zone",
		"RFC 1034 section 4.3.2 step 3a: back to step 1, and so to the nearest zone", func(d *replyDiff) {
			inside, next, crossed := d.splitChainAtZone()
			z := d.zones.zoneOf(next)
			if d.otherServerName == "knotd" && crossed && z != nil &&
				z.apex.In(d.zones.zoneOf(d.query.name).apex) && containsAll(d.theirs.answer, inside) {
				d.ours = d.theirs
			}
		}},
	{"NSD follows CNAMEs into other tenants' zones",
		"RFC 1034 section 4.3.2 step 3a: authd does not, so that no tenant answers for another", func(d *replyDiff) {
			if d.otherServerName == "nsd" && d.crossesTenants() && len(d.ours.authority) == 0 &&
				d.ours.hasRcode("NOERROR") && containsAll(d.theirs.answer, d.ours.answer) {
				d.theirs = d.ours
			}
		}},
	{"ANY is answered with different subsets",
		"RFC 8482 section 4: any subset, or a synthesized HINFO", func(d *replyDiff) {
			synthesized := slices.ContainsFunc(d.ours.answer, func(line string) bool {
				return strings.HasSuffix(line, `hinfo "rfc8482" ""`)
			})
			if d.query.qtype == dnsdata.TypeANY && synthesized &&
				(len(d.theirs.answer) > 0 || d.theirs.truncated) && d.ours.header == d.theirs.header {
				d.ours = d.theirs
			}
		}},
	{"Knot does not follow a CNAME for types that may coexist with it",
		"RFC 4034 sections 3 and 4: that only matters in signed zones", func(d *replyDiff) {
			signed := d.query.qtype == dnsdata.Type(dns.TypeRRSIG) || d.query.qtype == dnsdata.Type(dns.TypeNSEC)
			if d.otherServerName == "knotd" && signed && d.cnameTarget(d.query.name) != "" &&
				d.theirs.hasRcode("NOERROR") && containsAll(d.ours.answer, d.theirs.answer) {
				d.ours = d.theirs
			}
		}},
	{"Knot looks for DS in the child zone after a CNAME",
		"RFC 4035 section 3.1.4.1: DS belongs to the parent zone", func(d *replyDiff) {
			apex := slices.ContainsFunc(d.cnameChain()[1:], func(n dnsdata.Name) bool {
				z := d.zones.zoneOf(n)
				return z != nil && z.apex == n
			})
			if d.otherServerName == "knotd" && d.query.qtype == dnsdata.TypeDS &&
				apex && containsAll(d.ours.answer, d.theirs.answer) {
				d.ours = d.theirs
			}
		}},
	{"authd adds addresses from other zones and for service targets",
		"RFC 1034 section 4.3.2 step 6: useful local data may be added; RFC 9460 section 4.1", func(d *replyDiff) {
			_, last, _ := d.splitChainAtZone()
			d.ours.additional = d.filterLines(d.ours.additional, func(line string, owner dnsdata.Name) bool {
				return !slices.Contains(d.theirs.additional, line) &&
					(d.query.qtype.HasSVCBLayout() || d.zones.zoneOf(owner) != d.zones.zoneOf(last))
			})
		}},
	{"Knot adds addresses synthesized from a wildcard",
		"RFC 1034 section 4.3.2 step 6: authd only adds exact matches", func(d *replyDiff) {
			if d.otherServerName == "knotd" {
				d.theirs.additional = d.filterLines(d.theirs.additional, func(line string, owner dnsdata.Name) bool {
					return !slices.Contains(d.ours.additional, line) && !slices.Contains(d.zones.ownerNames, owner)
				})
			}
		}},
	{"Knot adds addresses that a zone cut or child zone occludes",
		"RFC 2181 section 6.1: they are not authoritative, and only serve as glue", func(d *replyDiff) {
			if d.otherServerName == "knotd" && len(d.ours.authority) == 0 {
				d.theirs.additional = d.filterLines(d.theirs.additional, func(line string, owner dnsdata.Name) bool {
					hidden := slices.ContainsFunc(d.zones.zoneCuts, func(cut dnsdata.Name) bool { return owner.In(cut) }) ||
						d.zones.isShadowedByChildZone(owner) || d.zones.zoneOf(owner) != d.zones.zoneOf(d.query.name)
					return !slices.Contains(d.ours.additional, line) && hidden
				})
			}
		}},
	{"NSD treats names of the parent zone as existing in the child",
		"RFC 1034 section 4.2: zones share no data; RFC 4592 section 3.3.1", func(d *replyDiff) {
			if d.otherServerName == "nsd" && slices.ContainsFunc(d.cnameChain(), d.zones.isShadowedByChildZone) &&
				len(d.theirs.authority) == 1 && strings.Contains(d.theirs.authority[0], " soa ") {
				d.theirs = d.ours
			}
		}},
	{"NSD with minimal responses only adds addresses to referrals",
		"RFC 1034 section 4.3.2 step 6: useful local data may be added", func(d *replyDiff) {
			if d.otherServerName == "nsd" && len(d.ours.authority) == 0 && len(d.theirs.additional) == 0 {
				d.ours.additional = nil
			}
		}},
}

// cnameChain returns the names of the CNAME chain in authd's answer, starting with the query name.
func (d *replyDiff) cnameChain() []dnsdata.Name {
	chain := []dnsdata.Name{d.query.name}
	for {
		target := d.cnameTarget(chain[len(chain)-1])
		if target == "" || slices.Contains(chain, target) {
			return chain
		}
		chain = append(chain, target)
	}
}

// cnameTarget returns the target of n's CNAME record in authd's answer, or "" if there is none.
func (d *replyDiff) cnameTarget(n dnsdata.Name) dnsdata.Name {
	for _, line := range d.ours.answer {
		fields := strings.SplitN(line, " ", 5)
		if owner, err := dnsdata.ParseName(fields[0]); err == nil && owner == n && fields[3] == "cname" {
			target, _ := dnsdata.ParseName(fields[4])
			return target
		}
	}
	return ""
}

// filterLines returns a copy of lines without the records for which drop returns true.
func (d *replyDiff) filterLines(lines []string, drop func(line string, owner dnsdata.Name) bool) []string {
	return slices.DeleteFunc(slices.Clone(lines), func(line string) bool {
		owner, err := dnsdata.ParseName(line[:strings.IndexByte(line, ' ')])
		return err == nil && drop(line, owner)
	})
}

// isShadowedByChildZone reports whether n lies in a child zone, at or below a name for which the
// parent zone also has data.
func (zs *randomZoneSet) isShadowedByChildZone(n dnsdata.Name) bool {
	inner := zs.zoneOf(n)
	if inner == nil {
		return false
	}
	for _, z := range zs.zones {
		if z.apex == inner.apex || !inner.apex.In(z.apex) {
			continue
		}
		for _, s := range z.rrsets {
			for cur := s.Owner; cur != inner.apex && cur.In(inner.apex); cur = cur.Parent() {
				if n.In(cur) {
					return true
				}
			}
		}
	}
	return false
}

// hasRcode reports whether the reply has the given RCODE.
func (s *replySummary) hasRcode(rcode string) bool { return strings.HasPrefix(s.header, rcode+" ") }

// containsAll reports whether list contains every line of part.
func containsAll(list, part []string) bool {
	for _, line := range part {
		if !slices.Contains(list, line) {
			return false
		}
	}
	return true
}

// splitChainAtZone follows the CNAME chain in authd's answer. It returns the records that belong to
// the query name's zone and the last name reached, and reports whether that name is outside the
// zone.
func (d *replyDiff) splitChainAtZone() (inside []string, next dnsdata.Name, crossed bool) {
	cur := d.query.name
	first := d.zones.zoneOf(cur)
	for range 2 * maxCNAMEHops {
		if d.zones.zoneOf(cur) != first {
			return inside, cur, true
		}
		target := dnsdata.Name("")
		for _, line := range d.ours.answer {
			fields := strings.SplitN(line, " ", 5)
			owner, err := dnsdata.ParseName(fields[0])
			if err != nil || slices.Contains(inside, line) {
				continue
			}
			if owner == cur {
				inside = append(inside, line)
			}
			if owner == cur && fields[3] == "cname" {
				target, _ = dnsdata.ParseName(fields[4])
			}
		}
		slices.Sort(inside)
		if target == "" {
			return inside, cur, false
		}
		cur = target
	}
	return inside, cur, false
}

// crossesTenants reports whether the CNAME chain in authd's answer leads from one tenant's zone
// into another's.
func (d *replyDiff) crossesTenants() bool {
	cur, tenant := d.query.name, uint32(0)
	for range 2 * maxCNAMEHops {
		z := d.zones.zoneOf(cur)
		switch {
		case z == nil:
			return false
		case z.tenant != 0 && tenant == 0:
			tenant = z.tenant
		case z.tenant != 0 && z.tenant != tenant:
			return true
		}
		target := d.cnameTarget(cur)
		if target == "" {
			return false
		}
		cur = target
	}
	return false
}

// zoneOf returns the closest zone that contains n, or nil if there is none.
func (zs *randomZoneSet) zoneOf(n dnsdata.Name) *generatedZone {
	var best *generatedZone
	for i := range zs.zones {
		if z := &zs.zones[i]; n.In(z.apex) && (best == nil || len(z.apex) > len(best.apex)) {
			best = z
		}
	}
	return best
}

// removeToleratedDifferences applies the rules until the replies are equal. It returns the part in
// which they still differ, or "". It increments used[i] if rule i changed a reply.
func removeToleratedDifferences(d *replyDiff, used []int) string {
	remaining := firstDifference(d.ours, d.theirs)
	for i, rule := range toleratedDifferences {
		if remaining == "" {
			break
		}
		before := [2]string{d.ours.String(), d.theirs.String()}
		rule.removeFromReplies(d)
		if before != [2]string{d.ours.String(), d.theirs.String()} {
			used[i]++
		}
		remaining = firstDifference(d.ours, d.theirs)
	}
	return remaining
}
