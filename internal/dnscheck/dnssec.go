package dnscheck

import (
	"context"
	"time"

	"authd/internal/dnscheck/dnsprobe"
	"authd/state"
	"authd/zone"
	"authd/zone/dnsdata"
)

// This file finds the two ways in which DNSSEC hides a record that the customer's servers do have.
// Validating resolvers may reject the record as bogus. Or they may deny a new record without asking
// for it, because they have cached an NSEC record that covers its name (RFC 8198).

// findNSECDenialTTL returns for how long resolvers may still deny that a new key record or
// delegation exists, because they have cached the zone's NSEC records. A working record may be new
// if it had a problem before this check, or if the domain is not verified. Only the first such
// record is tested. If there is none, the result is 0.
func (c *checker) findNSECDenialTTL(ctx context.Context) (time.Duration, error) {
	for _, r := range c.records {
		_, hadProblem := c.domain.Problems().About(r.Subject)
		mayBeNew := hadProblem || c.domain.State != state.DomainVerified
		if mayBeNew && r.Subject.IsKeyOrNSRecord() && r.works() {
			return c.prober.NSECDenialTTL(ctx, c.requester(), c.traces[r.question()].Zone, r.Owner)
		}
	}
	return 0, nil
}

// checkDNSSEC validates the found records at a resolver, and marks those that are bogus as wrong.
// An outdated DS record affects the whole zone, but one signature or a wildcard can also fail
// alone.
func (c *checker) checkDNSSEC(ctx context.Context) {
	// A resolver that cannot reach a server keeps us waiting. The check's remaining queries would then
	// run out of time, and look unanswered.
	ctx, release := dnsprobe.WithOptionalQueries(ctx)
	defer release()
	results := map[zone.Question]bool{}
	for i := range c.records {
		r := &c.records[i]
		if !r.works() {
			continue
		}
		for _, q := range c.questionsToValidate(r) {
			bogus, done := results[q]
			if !done {
				var err error
				bogus, err = c.prober.IsBogus(ctx, q)
				if err != nil {
					return // the leader reports failing resolvers separately
				}
				results[q] = bogus
			}
			r.leadsToAuthd = r.leadsToAuthd && !bogus
			if bogus && r.status == statusFound {
				r.status = statusWrong
				r.misconfig = misconfigBogusDNSSEC
				r.ttl = c.traces[r.question()].Views[0].TTL
				break
			}
		}
	}
}

// questionsToValidate returns a question for each RRset outside the platform zones that a receiver
// needs in order to resolve r.
func (c *checker) questionsToValidate(r *record) []zone.Question {
	if r.Purpose == state.PurposeDelegation {
		questions := []zone.Question{{Name: r.Owner, Type: dnsdata.TypeDS}}
		// A valid denial of DS can also deny the delegation, if its NSEC record omits NS (RFC 6840,
		// section 4.4). Only an answer from inside the zone then fails.
		if c.isZoneOnAllServers() {
			questions = append(questions, zone.Question{Name: childName(r.Owner, "_domainkey"), Type: dnsdata.TypeSOA})
		}
		return questions
	}
	questions := c.questionsAlongAliases(r.question())
	if n := len(questions); n > 0 && questions[n-1].Type == dnsdata.TypeMX { // a bounce host also has SPF
		questions = append(questions, zone.Question{Name: questions[n-1].Name, Type: dnsdata.TypeTXT})
	}
	return questions
}

// isZoneOnAllServers reports whether all of the platform's name servers serve the delegated domain,
// which they begin to do when it is first verified. A resolver that asked sooner might cache a failure.
func (c *checker) isZoneOnAllServers() bool {
	verifiedAt := c.domain.VerifiedAt
	return verifiedAt != 0 && c.st.KeyTimeAt(verifiedAt) < c.st.Watermarks().Servers.UpTo()
}

// questionsAlongAliases returns a question for each RRset outside the platform zones that an earlier
// query for q visited.
func (c *checker) questionsAlongAliases(q zone.Question) (questions []zone.Question) {
	v, _ := c.firstServerAnswer(q.Name, q.Type)
	for _, target := range v.Aliases {
		questions = append(questions, zone.Question{Name: q.Name, Type: dnsdata.TypeCNAME})
		q.Name = target
	}
	if v.Outcome == dnsprobe.OutcomeUnqueriedZone {
		return questions
	}
	return append(questions, q)
}
