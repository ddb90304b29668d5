package dnscheck

import (
	"context"
	"strings"
	"unicode"
	"unicode/utf8"

	"authd/zone"
)

// findHighestSignableName determines the highest name that the domain may sign for. That name must
// be in the same zone as the records that prove ownership, because only that zone's editor has
// authorized the tenant. It must also have the same Organizational Domain, according to both the
// public suffix list and the DNS Tree Walk of RFC 9989.
func (c *checker) findHighestSignableName(ctx context.Context) {
	c.signingScope = c.domain.Name
	top, proof := c.domain.RegisteredDomain, c.ownershipProofName()
	if proof == "" || top == "" || top == c.domain.Name {
		return
	}
	cuts, err := c.prober.ZoneCuts(ctx, c.requester(), proof, top)
	orgDomain := c.organizationalDomain(ctx)
	if err != nil || orgDomain == "" {
		c.signingScope = "" // keep the previously known scope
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
		c.signingScope = top
	}
}

// ownershipProofName returns the name of a record that proves ownership, or "" if there is none.
// Answers synthesized from a wildcard or DNAME record do not count: they were not created for this
// domain, so they grant no rights above it.
func (c *checker) ownershipProofName() zone.Name {
	for _, r := range c.records {
		if c.showsOwnership(r) && !r.fromWildcard {
			return r.Owner
		}
	}
	return ""
}

// organizationalDomain returns the Organizational Domain found by the DNS Tree Walk (RFC 9989,
// section 4.10), or "" if a query went unanswered. If no name has a DMARC Policy Record, the public
// suffix list decides.
func (c *checker) organizationalDomain(ctx context.Context) zone.Name {
	policy, err := c.discoverCustomerDMARC(ctx)
	switch {
	case err != nil:
		return ""
	case policy.Domain == "":
		return c.domain.RegisteredDomain
	}
	return parseNameOrEmpty(policy.OrgDomain)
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

// childName returns the name label.n, or "" if that is not a valid name.
func childName(n zone.Name, label string) zone.Name {
	c, err := n.Child(label)
	if err != nil {
		return ""
	}
	return c
}
