package dnscheck

import (
	"context"
	"strings"
	"unicode"
	"unicode/utf8"

	"authd/cluster/state"
	"authd/zone"
)

// reach finds the highest name that the domain may sign for. It has to lie in the same DNS zone as the
// records that prove the domain, because only who edits that zone has let the tenant in. And it has to
// belong to the same organisation, by the public suffix list and by the tree walk of RFC 9989.
func (c *checker) findSigningScope(ctx context.Context) {
	c.report.SigningScope = c.d.Name
	top, proof := c.d.RegisteredDomain, c.proofName()
	if proof == "" || top == "" || top == c.d.Name {
		return
	}
	cuts, err := c.prober.ZoneCuts(ctx, c.requester(), proof, top)
	orgDomain := c.organizationalDomain(ctx)
	if err != nil || orgDomain == "" {
		c.report.SigningScope = "" // what was known stays
		return
	}
	for _, cut := range cuts {
		// The delegation itself is a record of the zone above.
		if cut != c.d.Name || c.d.Mode == zone.ModeCNAME {
			top = cut
		}
	}
	if orgDomain.In(top) {
		top = orgDomain
	}
	if c.d.Name.In(top) {
		c.report.SigningScope = top
	}
}

// proof is the name of a record that proves the domain; empty: only wildcards and DNAME records of others do. They
// were not made for this domain, so they give no right above it.
func (c *checker) proofName() zone.Name {
	for _, r := range c.report.Records {
		if r.Observed.Status == state.StatusFound && r.Observed.ProvesOwnership && !r.verdict.wildcard {
			return r.Owner
		}
	}
	return ""
}

// organisation is the domain of the organisation by the tree walk of RFC 9989 section 4.10; empty: nobody
// answered. Where no name has a DMARC record, the public suffix list decides alone.
func (c *checker) organizationalDomain(ctx context.Context) zone.Name {
	names := []zone.Name{c.d.Name}
	for n := c.d.Name; n != c.d.RegisteredDomain; {
		n = n.Parent()
		names = append(names, n)
	}
	if c.d.Mode == zone.ModeDelegated {
		names = names[1:] // authd answers for the name itself
	}
	names = names[max(0, len(names)-maxTreeWalkQueries):]
	var questions []zone.Question
	for _, n := range names {
		questions = append(questions, dmarcQuestion(n))
	}
	if err := c.trace(ctx, 1, questions...); err != nil {
		return ""
	}
	highest, below := c.d.RegisteredDomain, c.d.Name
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

// policyOf is the question for the DMARC record of a name.
func dmarcQuestion(n zone.Name) zone.Question {
	return zone.Question{Name: childName(n, "_dmarc"), Type: zone.TypeTXT}
}

// maxWalk is how many names a tree walk asks for (RFC 9989 section 4.10).
const maxTreeWalkQueries = 8

// maxPolicy is how much of a DMARC record is read, in bytes. Nodes keep what thousands of checks found.
const maxDMARCRecordLen = 1000

// policy is the DMARC record of a name, and how many there are: more than one count for none
// (RFC 9989 section 4.10).
func (c *checker) dmarcRecord(n zone.Name) (dmarcRecord string, count int) {
	for _, v := range c.traces[dmarcQuestion(n)].Views {
		count = 0
		for _, r := range v.Records {
			if text := strings.Join(r.Strings, ""); strings.HasPrefix(text, "v=DMARC1") {
				dmarcRecord = sanitizeText(text[:min(len(text), maxDMARCRecordLen)])
				count++
			}
		}
	}
	return dmarcRecord, count
}

// printable is a text from somebody's DNS without characters that a terminal or a page would obey.
func sanitizeText(text string) string {
	return strings.Map(func(r rune) rune {
		if unicode.IsPrint(r) {
			return r
		}
		return utf8.RuneError
	}, text)
}

// tag is the value of a tag of a record, in lower case.
func tagValue(record, name string) string {
	for part := range strings.SplitSeq(record, ";") {
		if n, value, ok := strings.Cut(part, "="); ok && strings.TrimSpace(n) == name {
			return strings.ToLower(strings.TrimSpace(value))
		}
	}
	return ""
}

func childName(n zone.Name, label string) zone.Name {
	c, err := n.Child(label)
	if err != nil {
		return ""
	}
	return c
}
