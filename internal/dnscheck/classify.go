package dnscheck

import (
	"cmp"
	"crypto/ed25519"
	"slices"
	"strings"

	"blitiri.com.ar/go/spf"

	"authd/internal/dnscheck/dnsprobe"
	"authd/internal/mailauth"
	"authd/keys"
	"authd/state"
	"authd/state/health"
	"authd/zone"
	"authd/zone/dnsdata"
)

// This file decides whether a required record is in the customer's DNS, whose servers may disagree.
// One outdated server should not stop mail, and one hostile server must not outvote the others. So
// the servers vote, in three steps:
//
//  1. [checker.classifyServerView] classifies each view, which is what a receiver gets through one
//     server. A server has several views if its alias leads to a zone whose servers disagree.
//  2. [mergeClassifications] merges the views of each server into one vote. Each address counts as
//     a server. One that does not answer has no view, and so no vote.
//  3. The same function merges the votes into the result.
//
// Suppose that shop.example has three servers, and that we ask for the CNAME of a key. "Unknown"
// means that the server answered with an alias whose target does not answer.
//
//	ns1    ns2      ns3      Status   Finding
//	found  found    found    found    good
//	found  silent   silent   found    good
//	found  found    missing  found    partial
//	found  missing  silent   found    partial: a tie counts as found
//	found  unknown  unknown  found    partial
//	found  missing  missing  missing  bad
//
// A partial record keeps a verified domain sending, but only a good one can verify a domain.
// TestEachServerGetsOneVote tests the vote. testdata/customers tests how answers are classified.
//
// Some customers have a copy of the target's records in place of a CNAME. Either they pasted it, or
// their provider resolves the alias and serves the result. A check cannot tell those apart, so both
// are a copy here. The copy of a key is called a pasted key. A copy can count
// as found, but is marked, because it may not follow authd's changes.

// A misconfiguration identifies what is wrong with a record, for [checker.chooseAdvice].
type misconfiguration uint8

const (
	misconfigNone                misconfiguration = iota
	misconfigUnrelatedOrAbsent                    // an unrelated record, or none at all
	misconfigSwappedTarget                        // points to another target of the same domain
	misconfigOtherDomain                          // points to a target of another domain
	misconfigDeletedDomain                        // points to a target of a deleted domain
	misconfigCopiedKey                            // a copy of a slot's record where an alias is required
	misconfigCorruptKey                           // a pasted key with extra characters or wrong tags
	misconfigEmptySlot                            // a copy of the record that authd serves for a slot without a key
	misconfigTruncatedKey                         // only the beginning of a key
	misconfigMultipleTXT                          // a pasted key next to another TXT record
	misconfigForeignNS                            // the delegation lists other name servers
	misconfigCNAMEForNS                           // a CNAME instead of an NS record
	misconfigUnexpectedDS                         // a DS record for the unsigned delegated zone
	misconfigBogusDNSSEC                          // validating resolvers reject the customer's zone
	misconfigAliasLoop                            // the aliases form a loop
	misconfigInconsistentServers                  // only some name servers have the record
	misconfigMissingSPF                           // the pool's MX records without its SPF include
	misconfigCopiedHost                           // a rejected copy at a bounce or link host
)

// A recordStatus says what a record's name resolves to.
type recordStatus uint8

const (
	statusUnknown recordStatus = iota // no answer, or an alias whose target does not answer
	statusFound                       // the data that authd serves
	statusMissing                     // nothing
	statusWrong                       // other data
)

// A classification describes one server's answer for a record, or several merged answers.
type classification struct {
	status                 recordStatus
	misconfig              misconfiguration
	copyOf                 health.KeyHash // the key that a TXT record holds in place of the CNAME
	ttl                    uint32         // of an incorrect answer or a copy, in seconds
	observed               []dnsprobe.RR  // the aliases and records in the answer
	answer                 string         // human-readable form of the answer
	misplacementAdviceCode string         // advice code, if the record was found at a wrong name
	misplacedAt            dnsdata.Name   // that wrong name
	foreignServers         []string       // listed name servers that are not assigned to the domain
	assignedServers        []dnsdata.Name // listed name servers that are assigned to it
	pointsToDomainID       state.ID
	hasWrongTags           bool // a corrupt key record has the right p= tag
	isCopiedHost           bool // an accepted copy at a bounce or link host, which gets a tip
	isInconclusive         bool // the status is unknown through no fault of the customer
	leadsToAuthd           bool // resolvers can follow this NS record, even if the delegation is wrong
	// fromWildcard is set if the answer was synthesized instead of coming from the name itself.
	fromWildcard bool
}

// works reports whether receivers reach authd through the record, according to at least half of the
// customer's name servers whose answer is known.
func (c classification) works() bool { return c.status == statusFound || c.leadsToAuthd }

// isGood reports whether all servers that answer have the record.
func (c classification) isGood() bool { return c.status == statusFound && c.misconfig == misconfigNone }

func (c classification) beginsWith(types ...dnsdata.Type) bool {
	return len(c.observed) > 0 && slices.Contains(types, c.observed[0].Type)
}

func (c *checker) classifyRecord(r state.CustomerRecord) record {
	var votes []classification
	var lacking []string
	for views := c.traces[questionFor(r)].Views; len(views) > 0; {
		// Each server gets one vote, because the owner of a zone later in the alias chain controls
		// how many views it produces.
		var answers []classification
		server := views[0].Server
		for ; len(views) > 0 && views[0].Server == server; views = views[1:] {
			answers = append(answers, c.classifyServerView(r, views[0]))
		}
		if c.isAssignedServer(server) {
			continue // the customer listed authd's servers at the apex
		}
		vote := mergeClassifications(answers)
		votes = append(votes, vote)
		if !vote.isGood() {
			lacking = append(lacking, serverHost(server))
		}
	}
	merged := mergeClassifications(votes)
	if merged.misconfig == misconfigInconsistentServers {
		merged.observed, merged.answer = nil, describeHosts(lacking)
	}
	return record{CustomerRecord: r, classification: merged}
}

// mergeClassifications combines several verdicts on one record into one. They are those for one
// server's answers, or those of all servers. The record counts as found if at least half of the
// verdicts say so, not counting unknown ones. It is good only if all are. The first verdict on the
// winning side supplies the details. Without any verdicts, the status is unknown.
//
// If the record is found in some answers, but not good in all, misconfig becomes
// misconfigInconsistentServers, whichever side wins. The advice is then about that disagreement.
func mergeClassifications(all []classification) (merged classification) {
	var found, incorrect []classification
	numLeading := 0
	for _, v := range all {
		if v.leadsToAuthd {
			numLeading++
		}
		switch {
		case v.status == statusFound:
			found = append(found, v)
		case v.status != statusUnknown:
			incorrect = append(incorrect, v)
		}
	}
	switch {
	case len(incorrect) > len(found):
		merged = incorrect[0]
	case len(found) > 0:
		merged = found[0]
	case len(all) > 0:
		merged = all[0]
	}
	// This is a separate vote, because a delegation with an extra NS record is wrong, but works.
	merged.leadsToAuthd = numLeading > 0 && 2*numLeading >= len(found)+len(incorrect)
	for _, v := range all {
		// A receiver may ask any server, so outvoted answers count for these four fields. If
		// servers have different pasted keys, we keep the winner's, or the first if the winner
		// has none. Any pasted key is enough to warn if the slot's key is stolen, and to keep fresh
		// keys out of it.
		merged.ttl = max(merged.ttl, v.ttl)
		merged.copyOf = cmp.Or(merged.copyOf, v.copyOf)
		merged.isCopiedHost = merged.isCopiedHost || v.isCopiedHost
		merged.fromWildcard = merged.fromWildcard || v.fromWildcard
		if v.pointsToDomainID != merged.pointsToDomainID {
			// Records that point to another tenant end ownership without the usual three days'
			// wait. One server must not cause that, so all must name the same domain.
			merged.pointsToDomainID = state.ID{}
		}
		if len(found) > 0 && !v.isGood() {
			merged.misconfig = misconfigInconsistentServers
		}
	}
	return merged
}

// classifyServerView classifies the result that a receiver gets through one server.
//
// The verdict starts as "wrong, because of an unrelated record", and each case or helper changes
// only what differs. A TXT record in place of the DMARC CNAME is unrelated, and so stays wrong.
//
// The last case accepts a bounce or link host that has the pool's MX or address records in place of
// the CNAME, so a new reason to reject such a host goes before it. Only hosts get there: keys and
// NS records are handled earlier, and DMARC has no addresses.
func (c *checker) classifyServerView(r state.CustomerRecord, view dnsprobe.ServerView) classification {
	v := classification{
		status:       statusWrong,
		misconfig:    misconfigUnrelatedOrAbsent,
		ttl:          view.TTL,
		observed:     recordsOfView(view),
		answer:       describeView(view),
		fromWildcard: view.FromWildcardOrDNAME,
	}
	switch {
	case view.Outcome == dnsprobe.OutcomeUnknown:
		v.status = statusUnknown
	case r.Purpose == state.PurposeDelegation &&
		(view.Outcome == dnsprobe.OutcomeUnqueriedZone || slices.ContainsFunc(view.Aliases, c.isPlatformName)):
		v.misconfig = misconfigCNAMEForNS
	case r.Purpose == state.PurposeDelegation && len(view.Aliases) > 0:
		// The name is already in use for an unrelated CNAME.
	case view.Outcome == dnsprobe.OutcomeAliasLoop:
		v.misconfig = misconfigAliasLoop
	case view.Outcome == dnsprobe.OutcomeUnqueriedZone:
		// This is the normal case for a CNAME: the aliases lead into a platform zone. The prober
		// stops there, and the state says what the target is.
		end := view.FinalName(r.Owner)
		if slices.Contains(view.Aliases, r.Target) { // the target may itself be an alias to a shared DMARC policy
			end = r.Target
		}
		// Many customers may point to an operator's TXT record, so it counts only as a pasted key.
		if texts := c.operatorTXTRecords(end); r.Purpose == state.PurposeDKIM && len(texts) > 0 {
			c.classifyKeyCopy(&v, r, texts)
		} else {
			c.classifyPlatformAlias(&v, r, end)
		}
	case view.Outcome != dnsprobe.OutcomeRecords:
		// The answer is NXDOMAIN or NODATA. An alias that leads to nothing stays wrong.
		if len(view.Aliases) == 0 {
			v.status = statusMissing
		}
	case r.Purpose == state.PurposeDelegation:
		c.classifyDelegation(&v, r, view.Records)
	case r.Purpose == state.PurposeDKIM:
		c.classifyKeyCopy(&v, r, view.Records)
	case !c.matchesAliasTarget(r, view.Records):
		// The records are unrelated.
	case c.domain.RequiresCNAME(r.Subject):
		// From here on, a bounce or link host has a copy of the pool's MX or address records. That
		// does not count for a host that the tenant has renamed.
		v.misconfig = misconfigCopiedHost
	case c.hasCopyOfNeutralSPF(r):
		// While a domain is pending, authd serves a neutral SPF record for its bounce host. A copy
		// is right for as long as that lasts. Afterwards, we report the copy, and not a missing SPF
		// record: if the provider made the copy, adding one would repair nothing.
		v.misconfig = misconfigCopiedHost
		if served, _ := c.domain.Answers.LookupTXT(r.Target); served == zone.NeutralSPF {
			v.status = statusFound
			v.misconfig = misconfigNone
		}
	case r.Purpose == state.PurposeBounce && c.bounceSPF != spf.Pass:
		v.misconfig = misconfigMissingSPF
		if c.bounceSPF == spf.TempError { // perhaps at a third party
			v.isInconclusive = true
			v.status = statusUnknown
		}
	default:
		v.status = statusFound
		v.misconfig = misconfigNone
	}
	// All domains of a pool have the same MX and address records, so a copy does not name its
	// owner. It does not count if its name, or an alias on the way, belongs to another domain.
	isHost := r.Purpose == state.PurposeBounce || r.Purpose == state.PurposeTracking
	if isHost && v.status == statusFound && view.Outcome == dnsprobe.OutcomeRecords {
		for _, n := range append([]dnsdata.Name{r.Owner}, view.Aliases...) {
			if rival := c.st.RivalAtHost(c.domain, n); rival != nil {
				v.status = statusWrong
				v.misconfig = misconfigOtherDomain
				v.pointsToDomainID = rival.ID
			}
		}
		v.isCopiedHost = v.status == statusFound
	}
	if v.misconfig == misconfigSwappedTarget && v.fromWildcard {
		// The customer's *._domainkey record answers for a missing selector.
		return classification{status: statusMissing, ttl: view.TTL}
	}
	if v.status == statusFound && v.copyOf == 0 {
		v.ttl = 0
	}
	return v
}

// hasCopyOfNeutralSPF reports whether r is the record for the bounce host, and its name has the
// neutral SPF record that authd serves while a domain is pending.
func (c *checker) hasCopyOfNeutralSPF(r state.CustomerRecord) bool {
	v, _ := c.firstServerAnswer(r.Owner, dnsdata.TypeTXT)
	return r.Purpose == state.PurposeBounce && isNeutralSPF(v.Records)
}

func isNeutralSPF(records []dnsprobe.RR) bool {
	return slices.Equal(joinTXTRecords(records), []string{zone.NeutralSPF})
}

// operatorTXTRecords returns the TXT records that an operator has set at n in a platform zone. Many
// customers' CNAME records may point to one such name.
func (c *checker) operatorTXTRecords(n dnsdata.Name) (texts []dnsprobe.RR) {
	p := c.st.PlatformConfig().EnclosingZone(n)
	if p == nil {
		return nil
	}
	return txtRecordsAt(p.Records, n)
}

func txtRecordsAt(sets []dnsdata.RRset, n dnsdata.Name) (texts []dnsprobe.RR) {
	for _, set := range sets {
		if set.Owner != n || set.Type != dnsdata.TypeTXT {
			continue
		}
		for _, data := range set.Data {
			texts = append(texts, dnsprobe.RR{TXTStrings: []string{dnsdata.JoinTXTStrings(string(data))}})
		}
	}
	return texts
}

// classifyPlatformAlias classifies an alias chain that ends at a name in a platform zone.
func (c *checker) classifyPlatformAlias(v *classification, r state.CustomerRecord, end dnsdata.Name) {
	if end == r.Target {
		// The target is unique to this domain: it contains the domain's ID or is bound to the
		// domain.
		v.status = statusFound
		v.misconfig = misconfigNone
		return
	}
	switch other, ok := c.st.DomainOfTarget(end); {
	case !ok:
		v.misconfig = misconfigDeletedDomain
	case other.ID == c.domain.ID:
		v.misconfig = misconfigSwappedTarget
	default:
		v.misconfig = misconfigOtherDomain
		v.pointsToDomainID = other.ID
	}
}

// classifyDelegation classifies r, which is one required NS record, by all the NS records that a
// server has for the domain. [checker.confirmDelegation] later tests that they are the customer's.
//
// A delegation can be wrong, but work. If r is listed beside a server that is not assigned to the
// domain, resolvers can still reach authd. For a verified domain, the finding is then only partly
// bad. For any other domain it is bad, because that domain has yet to prove ownership.
func (c *checker) classifyDelegation(v *classification, r state.CustomerRecord, records []dnsprobe.RR) {
	var names []dnsdata.Name
	var others []string
	for _, rr := range records {
		names = append(names, rr.TargetName)
		if !c.isAssignedNS(rr) {
			others = append(others, rr.TargetName.String())
		} else {
			v.assignedServers = append(v.assignedServers, rr.TargetName)
		}
	}
	v.leadsToAuthd = c.domain.State == state.DomainVerified && slices.Contains(names, r.Target)
	// Other servers are harmless only if all of this domain's are listed, and the rest are
	// leftovers of purged domains.
	if len(others) > 0 && !(len(v.assignedServers) == len(c.domain.Servers) && c.areDeletedDomainServers(others)) {
		v.misconfig = misconfigForeignNS
		v.foreignServers = others
		for _, id := range c.st.DomainIDsInNSNames(names) {
			if _, exists := c.st.Domain(id); exists && id != c.domain.ID && len(v.assignedServers) == 0 {
				v.misconfig = misconfigOtherDomain
				v.pointsToDomainID = id
			}
		}
		return
	}
	if c.hasOutcome(zone.Question{Name: c.domain.Name, Type: dnsdata.TypeDS}, dnsprobe.OutcomeRecords) {
		// authd's zone is unsigned, so a DS record makes validating resolvers reject it. If a
		// resolver confirms that, checkDNSSEC clears leadsToAuthd, and partial becomes bad.
		v.misconfig = misconfigUnexpectedDS
		return
	}
	v.status = statusMissing
	if slices.Contains(names, r.Target) {
		v.status = statusFound
		v.misconfig = misconfigNone
	}
}

// isAssignedNS reports whether rr names one of the servers that authd has assigned to the domain.
func (c *checker) isAssignedNS(rr dnsprobe.RR) bool {
	return slices.ContainsFunc(c.domain.Servers, func(s zone.ServerName) bool { return s.Name == rr.TargetName })
}

// areDeletedDomainServers reports whether all servers are authd's name server names for domains
// that were deleted and purged. Those names no longer exist, so resolvers use the remaining
// servers.
func (c *checker) areDeletedDomainServers(servers []string) bool {
	return !slices.ContainsFunc(servers, func(server string) bool {
		n := parseNameOrEmpty(strings.TrimSuffix(server, "."))
		isSibling := func(s zone.ServerName) bool { return s.Name.Parent() == n.Parent() }
		if n == "" || !slices.ContainsFunc(c.domain.Servers, isSibling) {
			return true
		}
		_, exists := c.st.DomainOfTarget(n)
		return exists
	})
}

// classifyKeyCopy classifies the TXT records that stand where the CNAME to a key should be, and
// stores the verdict in v. A correct pasted key counts as found if it is the only record. Beside
// other records it counts as wrong, but v.copyOf still records which key it is.
func (c *checker) classifyKeyCopy(v *classification, r state.CustomerRecord, records []dnsprobe.RR) {
	want := publicKeyTag(c.keyInSlot(r))
	isAlone := len(records) == 1 // the result for several is undefined (RFC 6376, section 3.6.2.2)
	for _, text := range joinTXTRecords(records) {
		got, _ := mailauth.DKIMKeyTag(text)
		// A pasted key is a usable record with the slot's key, or with a former key that was seen
		// here before. Either counts as found if it is the only record. Package health compares
		// copyOf with the current key. HashKey hashes only the p= tag, without white space.
		isCopy := publicKeyTag(text) != "" && c.domain.IsKeyCopy(r, health.HashKey(text))
		containsKey := got == want || strings.Contains(text, want[:min(minTruncatedKeyLen, len(want))])
		isEmptySlot := text == keys.RevokedPayload(keys.RSA) || text == keys.RevokedPayload(keys.Ed25519)
		switch {
		case isCopy && isAlone:
			v.status = statusFound
			v.misconfig = misconfigNone
			v.copyOf = health.HashKey(text)
		case isCopy:
			v.misconfig = misconfigMultipleTXT
			if v.copyOf == 0 || got != want { // an earlier key matters more, because it may be stolen
				v.copyOf = health.HashKey(text)
			}
		case isEmptySlot && isAlone:
			v.misconfig = misconfigEmptySlot
		case want == "" || !containsKey:
			// The slot has no key, or the text is unrelated to it. The verdict stays as it is.
		case !isAlone: // perhaps the key was split across records
			v.misconfig = misconfigMultipleTXT
		case strings.HasPrefix(want, got) && got != "" && got != want:
			v.misconfig = misconfigTruncatedKey
		default:
			v.misconfig = misconfigCorruptKey
			v.hasWrongTags = got == want && !strings.ContainsAny(text, `"\`)
		}
	}
}

// keyInSlot returns the record of the key in the slot that r points to, or "" if there is none.
func (c *checker) keyInSlot(r state.CustomerRecord) string {
	slot, _ := c.domain.SlotOf(r)
	return slot.Key.Payload
}

// markCopiedEmptySlots decides whether a key record without a key, which stands in place of a
// CNAME, was copied from the one that authd serves for an empty slot. A DNS provider that resolves
// aliases itself makes such copies, and copies the real keys too. So the record is marked as copied
// if the customer's DNS also has a pasted key, or if the domain was never verified, and so has no
// key yet.
func (c *checker) markCopiedEmptySlots() {
	hasCopy := slices.ContainsFunc(c.records, func(r record) bool { return r.copyOf != 0 })
	for i := range c.records {
		r := &c.records[i]
		if (hasCopy || c.domain.WasNeverVerified()) && r.misconfig == misconfigEmptySlot {
			r.misconfig = misconfigCopiedKey
		}
	}
}

// minTruncatedKeyLen is how much of a key a TXT record must contain to count as a damaged pasted
// key. All RSA keys of one size begin with the same 44 characters.
const minTruncatedKeyLen = 60

// publicKeyTag returns the p= tag of a DKIM key record without white space (RFC 6376, section
// 3.6.1). It returns "" if receivers would not accept the text as a key record.
func publicKeyTag(record string) (p string) {
	r, err := mailauth.ParseDKIM(record)
	if err == nil && r.CheckUsable() == nil && (r.KeyType == "ed25519") == (len(r.Key) == ed25519.PublicKeySize) {
		p, _ = mailauth.DKIMKeyTag(record)
	}
	return p
}

// matchesAliasTarget reports whether all of records are the pool's. It compares them with the MX
// hosts if r is the bounce host, and otherwise with the tracking addresses. A subset is enough. It
// sends no query.
func (c *checker) matchesAliasTarget(r state.CustomerRecord, records []dnsprobe.RR) bool {
	pool, ok := c.pool()
	if !ok {
		return false
	}
	addresses := slices.Clone(pool.TrackingAddresses)
	for _, view := range c.views(pool.TrackingCNAME, dnsdata.TypeA) {
		for _, rr := range view.Records {
			addresses = append(addresses, rr.Address)
		}
	}
	return !slices.ContainsFunc(records, func(rr dnsprobe.RR) bool {
		if r.Purpose == state.PurposeBounce {
			return !slices.ContainsFunc(pool.MX, func(m zone.MX) bool { return m.Host == rr.TargetName })
		}
		return !slices.Contains(addresses, rr.Address)
	})
}

// pointsTo reports whether each of the customer's key and NS records points to another domain, for
// which matches returns true. It returns false if there are no such records, or if one comes from a
// wildcard.
func (c *checker) pointsTo(matches func(*state.Domain) bool) bool {
	found := false
	for _, r := range c.records {
		if !r.Subject.IsKeyOrNSRecord() || r.Target == "" {
			continue
		}
		other, ok := c.st.Domain(r.pointsToDomainID)
		if !ok || !matches(other) || r.fromWildcard {
			return false
		}
		found = true
	}
	return found
}

// recordsOfView returns the aliases of v as CNAME records, followed by its records.
func recordsOfView(v dnsprobe.ServerView) (list []dnsprobe.RR) {
	for _, n := range v.Aliases {
		list = append(list, dnsprobe.RR{Type: dnsdata.TypeCNAME, Value: n.String(), TargetName: n})
	}
	return append(list, v.Records...)
}
