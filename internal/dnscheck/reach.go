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
func (c *checker) reach(ctx context.Context) {
	c.report.SigningScope = c.d.Name
	top, proof := c.d.RegisteredDomain, c.proof()
	if proof == "" || top == "" || top == c.d.Name {
		return
	}
	cuts, err := c.ask.ZoneCuts(ctx, c.party(), proof, top)
	organisation := c.organisation(ctx)
	if err != nil || organisation == "" {
		c.report.SigningScope = "" // what was known stays
		return
	}
	for _, cut := range cuts {
		// The delegation itself is a record of the zone above.
		if cut != c.d.Name || c.d.Mode == zone.ModeCNAME {
			top = cut
		}
	}
	if organisation.In(top) {
		top = organisation
	}
	if c.d.Name.In(top) {
		c.report.SigningScope = top
	}
}

// proof is the name of a record that proves the domain; empty: only wildcards and DNAME records of others do. They
// were not made for this domain, so they give no right above it.
func (c *checker) proof() zone.Name {
	for _, r := range c.report.Records {
		if r.Observed.Status == state.StatusFound && r.Observed.ProvesOwnership && !r.found.wildcard {
			return r.Owner
		}
	}
	return ""
}

// organisation is the domain of the organisation by the tree walk of RFC 9989 section 4.10; empty: nobody
// answered. Where no name has a DMARC record, the public suffix list decides alone.
func (c *checker) organisation(ctx context.Context) zone.Name {
	names := []zone.Name{c.d.Name}
	for n := c.d.Name; n != c.d.RegisteredDomain; {
		n = n.Parent()
		names = append(names, n)
	}
	if c.d.Mode == zone.ModeDelegated {
		names = names[1:] // authd answers for the name itself
	}
	names = names[max(0, len(names)-maxWalk):]
	var questions []zone.Question
	for _, n := range names {
		questions = append(questions, policyOf(n))
	}
	if err := c.trace(ctx, 1, questions...); err != nil {
		return ""
	}
	highest, below := c.d.RegisteredDomain, c.d.Name
	for _, n := range names {
		if len(c.traces[policyOf(n)].Views) == 0 {
			return ""
		}
		if policy, count := c.policy(n); count == 1 {
			switch tag(policy, "psd") {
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
func policyOf(n zone.Name) zone.Question {
	return zone.Question{Name: child(n, "_dmarc"), Type: zone.TypeTXT}
}

// maxWalk is how many names a tree walk asks for (RFC 9989 section 4.10).
const maxWalk = 8

// maxPolicy is how much of a DMARC record is read, in bytes. Nodes keep what thousands of checks found.
const maxPolicy = 1000

// policy is the DMARC record of a name, and how many there are: more than one count for none
// (RFC 9989 section 4.10).
func (c *checker) policy(n zone.Name) (policy string, count int) {
	for _, v := range c.traces[policyOf(n)].Views {
		count = 0
		for _, r := range v.Records {
			if text := strings.Join(r.Strings, ""); strings.HasPrefix(text, "v=DMARC1") {
				policy = printable(text[:min(len(text), maxPolicy)])
				count++
			}
		}
	}
	return policy, count
}

// printable is a text from somebody's DNS without characters that a terminal or a page would obey.
func printable(text string) string {
	return strings.Map(func(r rune) rune {
		if unicode.IsPrint(r) {
			return r
		}
		return utf8.RuneError
	}, text)
}

// tag is the value of a tag of a record, in lower case.
func tag(record, name string) string {
	for part := range strings.SplitSeq(record, ";") {
		if n, value, ok := strings.Cut(part, "="); ok && strings.TrimSpace(n) == name {
			return strings.ToLower(strings.TrimSpace(value))
		}
	}
	return ""
}

func child(n zone.Name, label string) zone.Name {
	c, err := n.Child(label)
	if err != nil {
		return ""
	}
	return c
}
