package dnscheck

import (
	"context"
	"strings"
	"unicode"
	"unicode/utf8"

	"authd/cluster/state"
	"authd/zone"
)

// findHighestSignableName determines the highest name that the domain may sign for. That name must
// be in the same zone as the records that prove ownership, because only that zone's editor has
// authorized the tenant. It must also have the same Organizational Domain, according to both the
// public suffix list and the DNS Tree Walk of RFC 9989.
func (c *checker) findHighestSignableName(ctx context.Context) {
	c.report.HighestSignableName = c.domain.Name
	top, proof := c.domain.RegisteredDomain, c.ownershipProofName()
	if proof == "" || top == "" || top == c.domain.Name {
		return
	}
	cuts, err := c.prober.ZoneCuts(ctx, c.requester(), proof, top)
	orgDomain := c.organizationalDomain(ctx)
	if err != nil || orgDomain == "" {
		c.report.HighestSignableName = "" // keep the previously known scope
		return
	}
	for _, cut := range cuts {
		// The delegation itself is a record in the parent zone.
		if cut != c.domain.Name || c.domain.Mode == zone.ModeCNAME {
			top = cut
		}
	}
	if orgDomain.In(top) {
		top = orgDomain
	}
	if c.domain.Name.In(top) {
		c.report.HighestSignableName = top
	}
}

// ownershipProofName returns the name of a record that proves ownership, or "" if there is none.
// Answers synthesized from a wildcard or DNAME record do not count: they were not created for this
// domain, so they grant no rights above it.
func (c *checker) ownershipProofName() zone.Name {
	for _, r := range c.report.Records {
		if r.Observed.Status == state.StatusFound && r.Observed.ProvesOwnership && !r.verdict.fromWildcard {
			return r.Owner
		}
	}
	return ""
}

// organizationalDomain returns the Organizational Domain found by the DNS Tree Walk (RFC 9989,
// section 4.10), or "" if a query went unanswered. If no name has a DMARC Policy Record, the public
// suffix list decides.
func (c *checker) organizationalDomain(ctx context.Context) zone.Name {
	names := []zone.Name{c.domain.Name}
	for n := c.domain.Name; n != c.domain.RegisteredDomain; {
		n = n.Parent()
		names = append(names, n)
	}
	if c.domain.Mode == zone.ModeDelegated {
		names = names[1:] // authd is authoritative for the name itself
	}
	names = names[max(0, len(names)-maxTreeWalkQueries):]
	var questions []zone.Question
	for _, n := range names {
		questions = append(questions, dmarcQuestion(n))
	}
	if err := c.trace(ctx, 1, questions...); err != nil {
		return ""
	}
	highest, below := c.domain.RegisteredDomain, c.domain.Name
	for _, n := range names {
		if len(c.traces[dmarcQuestion(n)].Views) == 0 {
			return ""
		}
		if record, count := c.dmarcRecord(n); count == 1 {
			switch tagValue(record, "psd") {
			case "n":
				return n
			case "y":
				return below
			}
			highest = n
		}
		below = n
	}
	return highest
}

// dmarcQuestion returns the question for the DMARC Policy Record of n.
func dmarcQuestion(n zone.Name) zone.Question {
	return zone.Question{Name: childName(n, "_dmarc"), Type: zone.TypeTXT}
}

// maxTreeWalkQueries limits the names that a DNS Tree Walk queries (RFC 9989, section 4.10).
const maxTreeWalkQueries = 8

// maxDMARCRecordLen limits the bytes that are read from a DMARC Policy Record, because nodes cache
// the results of thousands of checks.
const maxDMARCRecordLen = 1000

// dmarcRecord returns the DMARC Policy Record of n and the number of such records. If there is more
// than one, receivers discard them all (RFC 9989, section 4.10).
func (c *checker) dmarcRecord(n zone.Name) (record string, count int) {
	for _, v := range c.traces[dmarcQuestion(n)].Views {
		count = 0
		for _, r := range v.Records {
			if text := strings.Join(r.TXTStrings, ""); strings.HasPrefix(text, "v=DMARC1") {
				record = sanitizeText(text[:min(len(text), maxDMARCRecordLen)])
				count++
			}
		}
	}
	return record, count
}

// sanitizeText replaces non-printable characters in untrusted text, so that it cannot control a
// terminal or page.
func sanitizeText(text string) string {
	return strings.Map(func(r rune) rune {
		if unicode.IsPrint(r) {
			return r
		}
		return utf8.RuneError
	}, text)
}

// tagValue returns the lower-case value of the named tag in a tag-value list, or "" if it is
// absent.
func tagValue(record, name string) string {
	for part := range strings.SplitSeq(record, ";") {
		if n, value, ok := strings.Cut(part, "="); ok && strings.TrimSpace(n) == name {
			return strings.ToLower(strings.TrimSpace(value))
		}
	}
	return ""
}

// childName returns the name label.n, or "" if that is not a valid name.
func childName(n zone.Name, label string) zone.Name {
	c, err := n.Child(label)
	if err != nil {
		return ""
	}
	return c
}
