package dnscheck

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"

	"authd/api/english"
	"authd/internal/dnscheck/dnsprobe"
	"authd/zone"
	"authd/zone/dnsdata"
)

// A wildcard answers only for names that do not exist, and a name exists as soon as there is a
// record at or below it (RFC 4592, section 2.2.2). Adding records below shop.brand.test therefore
// takes the records of *.brand.test away from that name and all names below it.

// inheritedRRTypes lists the types that are looked for in a wildcard.
var inheritedRRTypes = [...]dnsdata.Type{
	dnsdata.TypeMX, dnsdata.TypeA, dnsdata.TypeAAAA, dnsdata.TypeTXT, dnsdata.TypeCAA, dnsdata.TypeSRV, dnsdata.TypeHTTPS,
}

// maxInheritingNames limits the ancestors of a domain that are tested for a wildcard match.
const maxInheritingNames = 8

// noteInheritedRecords adds tips if a wildcard in the customer's zone now answers for the domain's
// name or an ancestor. A wildcard matches only names that do not exist, so adding authd's records
// would end those answers. The tips say which records the customer should add to keep them.
func (c *checker) noteInheritedRecords(ctx context.Context) error {
	d, apex := c.domain, c.zone
	isAlreadyDelegated := d.Mode == zone.ModeDelegated && c.isDelegated(d.Name)
	if apex == "" || isAlreadyDelegated {
		return nil
	}
	var highest dnsdata.Name
	var copies []string
	for _, n := range firstSuffixesBelow(d.Name, apex, maxInheritingNames) {
		// Only a wildcard above n matches a name below *.n. Unlike a random name, this one tells
		// whether the customer has already made the copies.
		records, err := c.wildcardRecords(ctx, parseNameOrEmpty("x.*."+n.Host()))
		if err != nil {
			return err
		}
		if len(records) == 0 {
			break
		}
		if n == d.Name && d.Mode == zone.ModeDelegated { // the delegation would hide any copies
			c.addTip("preflight-wildcard-hidden", "name", n.Host(), "others", strings.Join(records, ", "))
			continue
		}
		highest = n
		copies = append(copies, c.describeCopies(n, records))
	}
	if highest != "" {
		text := strings.Join(copies, "; ")
		c.addTip("preflight-wildcard-stops", "name", highest.Host(), "value", text)
		if strings.Contains(text, "…") {
			c.addTip("preflight-wildcard-incomplete")
		}
	}
	return nil
}

// maxLostWildcardNames limits the names at which a DNS check tests whether the customer has kept
// the records that a wildcard used to supply. Each name takes two queries per type.
const maxLostWildcardNames = 3

// noteLostWildcard adds a tip if the domain's name or an ancestor lacks records that a wildcard
// above it has. A wildcard matches only names that do not exist, so the name probably lost those
// answers when the customer added authd's records below it. The tip lists the records to add.
func (c *checker) noteLostWildcard(ctx context.Context) {
	apex := c.zone
	if c.domain.Mode != zone.ModeCNAME || apex == "" || !c.hasOwnershipProof() {
		return
	}
	names := firstSuffixesBelow(c.domain.Name, apex, maxLostWildcardNames)
	var highest dnsdata.Name
	var inherited, lines []string
	for _, n := range slices.Backward(names) {
		if len(inherited) == 0 {
			inherited = c.siblingWildcardRecords(ctx, n)
		}
		for _, owner := range []dnsdata.Name{n, childName(n, "*")} {
			if len(inherited) == 0 || owner == "" {
				break
			}
			existing, err := c.wildcardRecords(ctx, owner)
			if err != nil {
				return
			}
			missing, isIndependent := missingCopies(inherited, existing)
			if isIndependent {
				inherited = nil
			}
			for _, r := range missing {
				highest = cmp.Or(highest, n)
				lines = append(lines, c.relativeToCustomerZone(owner)+" "+r)
			}
		}
	}
	if text := joinCopies(lines); text != "" {
		c.addTip("wildcard-stopped", "name", highest.Host(), "value", text)
		if strings.Contains(text, "…") {
			c.addTip("preflight-wildcard-incomplete")
		}
	}
}

// siblingWildcardRecords returns the records of the wildcard that has the same parent as n, such as
// *.shop.example for send.shop.example. It returns nil unless that wildcard is known to answer MX
// or A queries.
func (c *checker) siblingWildcardRecords(ctx context.Context, n dnsdata.Name) []string {
	// Some providers never answer NXDOMAIN, so try two types before querying all of them.
	wildcard := childName(n.Parent(), "*")
	questions := []zone.Question{{Name: wildcard, Type: dnsdata.TypeMX}, {Name: wildcard, Type: dnsdata.TypeA}}
	if c.trace(ctx, 1, questions...) != nil || !c.hasRecords(wildcard) {
		return nil
	}
	records, _ := c.wildcardRecords(ctx, wildcard) // there is nothing to note without an answer
	return records
}

// missingCopies compares inherited, the records of a wildcard, with existing, those of a name that
// the wildcard no longer matches. It returns the wildcard's records that the name lacks, except
// those of a type for which the name has different ones. isIndependent is true, and nothing is
// missing, if the name is evidently not meant to follow the wildcard: it leads to other hosts, or
// has records beside which the wildcard's CNAME cannot stand.
func missingCopies(inherited, existing []string) (missing []string, isIndependent bool) {
	missing = slices.Clone(inherited)
	for _, r := range existing {
		rrType, _, _ := strings.Cut(r, " ")
		isDistinct := !slices.Contains(inherited, r)
		if isDistinct && (slices.Contains([]string{"MX", "A", "AAAA", "CNAME"}, rrType) ||
			strings.HasPrefix(inherited[0], "CNAME ")) {
			return nil, true
		}
		missing = slices.DeleteFunc(missing, func(m string) bool {
			isOverridden := isDistinct && strings.HasPrefix(m, rrType+" ")
			return m == r || isOverridden
		})
	}
	return missing, false
}

// wildcardRecords returns the type and value of each record that the customer's DNS gives for n, so
// that the caller can compare a wildcard with the names below it. It does not follow aliases. An
// ellipsis marks each place where a record or a part of it may be missing.
func (c *checker) wildcardRecords(ctx context.Context, n dnsdata.Name) (records []string, err error) {
	if n == "" {
		return nil, nil
	}
	for _, t := range inheritedRRTypes {
		r := dnsprobe.TraceRequest{Questions: []zone.Question{{Name: n, Type: t}}, ServersPerZone: 1, ZoneHint: c.zone}
		if err := c.traceUnresolvedQuestions(ctx, r); err != nil {
			return nil, err
		}
		v, ok := c.firstServerAnswer(n, t)
		switch {
		case !ok && (t == dnsdata.TypeMX || t == dnsdata.TypeA),
			!ok && len(records) == 0 && slices.Contains(conflictingRRTypes[:], t):
			return nil, fmt.Errorf("%w: query for wildcard records", errNoResponse)
		case !ok && len(records) > 0: // some servers drop queries for rarer types
			records = append(records, t.String()+" …")
		case v.FromWildcardOrDNAME: // a DNAME record, because wildcard detection is off
			return nil, nil
		case len(v.Aliases) > 0:
			return []string{"CNAME " + v.Aliases[0].String()}, nil
		case v.Outcome == dnsprobe.OutcomeNXDomain:
			return records, nil
		}
		for _, rr := range v.Records {
			text := rr.String()
			if rr.MayBeTruncated() {
				text += "…"
			}
			records = append(records, text)
		}
		if v.MayBeTruncated() {
			records = append(records, t.String()+" …")
		}
	}
	return records, nil
}

// maxCopiesTextLen limits the bytes that a tip lists for one name, because tips are stored.
const maxCopiesTextLen = 800

// describeCopies returns the text that tells the customer which records to add, so that n and the
// names below it keep the answers that they now get from a wildcard. It lists each of the
// wildcard's records once for n, and once for *.n.
func (c *checker) describeCopies(n dnsdata.Name, records []string) string {
	var lines []string
	for _, prefix := range []string{"", "*."} {
		for _, r := range records {
			lines = append(lines, prefix+c.relativeToCustomerZone(n)+" "+r)
		}
	}
	return joinCopies(lines)
}

// joinCopies joins the records to copy, and truncates the list to maxCopiesTextLen.
func joinCopies(lines []string) string {
	return english.Truncate(strings.Join(lines, "; "), maxCopiesTextLen)
}

// firstSuffixesBelow returns n and its closest ancestors below apex, at most limit names in all.
func firstSuffixesBelow(n, apex dnsdata.Name, limit int) []dnsdata.Name {
	names := slices.Collect(n.SuffixesBelow(apex))
	return names[:min(len(names), limit)]
}
