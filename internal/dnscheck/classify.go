package dnscheck

import (
	"crypto/ed25519"
	"hash/crc32"
	"slices"
	"strings"

	"blitiri.com.ar/go/spf"

	"authd/cluster/state"
	"authd/internal/dnsprobe"
	"authd/keys"
	"authd/mailauth"
	"authd/zone"
)

// A misconfiguration identifies what is wrong with a record, and so selects the advice.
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
	misconfigTruncatedKey                         // only the beginning of a pasted key
	misconfigMultipleTXT                          // a pasted key next to another TXT record
	misconfigForeignNS                            // the delegation lists other name servers
	misconfigCNAMEForNS                           // a CNAME instead of an NS record
	misconfigUnexpectedDS                         // a DS record for the unsigned delegated zone
	misconfigBogusDNSSEC                          // validating resolvers reject the customer's zone
	misconfigAliasLoop                            // the aliases form a loop
	misconfigInconsistentServers                  // only some name servers have the record
	misconfigMissingSPF                           // the pool's MX records without its SPF include
)

// A recordVerdict is the classification of one server's answer for a record, or of several merged
// answers.
type recordVerdict struct {
	state.ObservedRecord
	misconfig              misconfiguration
	answerText             string      // human-readable form of the answer
	misplacementAdviceCode string      // advice code, if the record was found at a wrong name
	misplacedAt            zone.Name   // that wrong name
	foreignServers         []string    // listed name servers that are not the domain's
	ownServers             []zone.Name // listed name servers that are the domain's
	pointsToDomainID       state.ID
	hasWrongTags           bool // a corrupt key record has the right p= tag
	// fromWildcard is set if the answer was synthesized instead of coming from the name itself.
	fromWildcard bool
}

// agreesWith reports whether two verdicts are equivalent.
func (v recordVerdict) agreesWith(o recordVerdict) bool {
	return v.Status == o.Status && v.ProvesOwnership == o.ProvesOwnership && v.TXTKeyID == o.TXTKeyID && v.TXTKeyChecksum == o.TXTKeyChecksum
}

// classifyRecord determines the status of r from the answers of all servers that were queried.
func (c *checker) classifyRecord(r state.CustomerRecord) Record {
	var all []recordVerdict
	previous, unresolved := c.domain.Observation(r), false
	views := c.traces[questionFor(r)].Views
	if r.Purpose == state.PurposeDelegation { // ignore authd's own servers, which are queried if the customer listed them at the apex
		views = slices.DeleteFunc(slices.Clone(views), func(v dnsprobe.ServerView) bool { return c.isOwnServer(v.Server) })
	}
	for len(views) > 0 {
		// Each server gets one vote, because the owner of a zone later in the alias chain controls
		// how many views it produces.
		var verdicts []recordVerdict
		for server := views[0].Server; len(views) > 0 && views[0].Server == server; views = views[1:] {
			view := views[0]
			if view.Outcome == dnsprobe.OutcomeUnknown {
				unresolved = true
				continue
			}
			v := c.classifyServerView(r, view)
			v.answerText = describeView(view)
			v.CacheTTL = view.TTL
			v.fromWildcard = view.FromWildcardOrDNAME
			if v.misconfig == misconfigSwappedTarget && v.fromWildcard { // the customer's *._domainkey record is answering for a missing selector
				v = recordVerdict{ObservedRecord: state.ObservedRecord{Status: state.StatusMissing, CacheTTL: view.TTL}}
			}
			verdicts = append(verdicts, v)
		}
		if len(verdicts) > 0 {
			all = append(all, mergeVerdicts(verdicts, previous))
		}
	}
	found := mergeVerdicts(all, previous)
	if unresolved && found.Status == state.StatusFound && previous.Status != state.StatusFound { // an unresolved alias may lead elsewhere
		found.ObservedRecord = state.ObservedRecord{}
		found.misconfig = misconfigInconsistentServers
	}
	return Record{CustomerRecord: r, Observed: found.ObservedRecord, Answer: found.answerText, verdict: found}
}

// mergeVerdicts combines the verdicts of a zone's servers. A new record counts as found only if all
// servers have it, because receivers may query any of them. Once it has been found, the majority
// decides and a tie changes nothing, so that one outdated server cannot stop a customer's signing.
func mergeVerdicts(all []recordVerdict, previous state.ObservedRecord) recordVerdict {
	var best recordVerdict
	bestCount, anyFound := 0, false
	for _, v := range all {
		count := 0
		for _, o := range all {
			if o.agreesWith(v) {
				count++
				v.Partial = v.Partial || o.Partial
				v.fromWildcard = v.fromWildcard || o.fromWildcard
			}
		}
		if count > bestCount {
			best, bestCount = v, count
		}
		anyFound = anyFound || v.Status == state.StatusFound || v.misconfig == misconfigInconsistentServers
	}
	if bestCount == len(all) {
		return best
	}
	tie := 2*bestCount <= len(all)
	switch {
	case previous.Status == state.StatusFound && tie:
		best.ObservedRecord, best.Partial = previous, true
	case previous.Status == state.StatusFound:
		best.Partial = best.Status == state.StatusFound
	case tie || anyFound:
		best.ObservedRecord = state.ObservedRecord{}
	}
	if anyFound {
		best.misconfig = misconfigInconsistentServers
	}
	return best
}

// classifyServerView classifies the result that a receiver gets through one server.
func (c *checker) classifyServerView(r state.CustomerRecord, view dnsprobe.ServerView) recordVerdict {
	v := recordVerdict{ObservedRecord: state.ObservedRecord{Status: state.StatusWrong}, misconfig: misconfigUnrelatedOrAbsent}
	switch {
	case r.Purpose == state.PurposeDelegation && (view.Outcome == dnsprobe.OutcomeOwnZone || slices.ContainsFunc(view.Aliases, c.isPlatformName)):
		v.misconfig = misconfigCNAMEForNS
	case r.Purpose == state.PurposeDelegation && len(view.Aliases) > 0: // the name is already in use
	case view.Outcome == dnsprobe.OutcomeAliasLoop:
		v.misconfig = misconfigAliasLoop
	case view.Outcome == dnsprobe.OutcomeOwnZone:
		end := view.FinalName(r.Owner)
		if slices.Contains(view.Aliases, r.Target) { // the target may itself be an alias to a shared DMARC policy
			end = r.Target
		}
		if texts := c.operatorTXTRecords(end); r.Purpose == state.PurposeDKIM && len(texts) > 0 {
			c.classifyPastedKey(&v, r, texts)
		} else {
			c.classifyPlatformAlias(&v, r, end)
		}
	case view.Outcome != dnsprobe.OutcomeRecords:
		if len(view.Aliases) == 0 {
			v.Status = state.StatusMissing
		}
	case r.Purpose == state.PurposeDelegation:
		c.classifyDelegation(&v, r, view.Records)
	case r.Purpose == state.PurposeDKIM:
		c.classifyPastedKey(&v, r, view.Records)
	case c.matchesAliasTarget(r, view.Records) && r.Purpose == state.PurposeBounce && c.bounceSPF != spf.Pass:
		v.misconfig = misconfigMissingSPF
		if c.bounceSPF == spf.TempError {
			v.Status = state.StatusUnknown
		}
	case c.matchesAliasTarget(r, view.Records):
		v.Status = state.StatusFound
		v.misconfig = misconfigNone
	}
	return v
}

// operatorTXTRecords returns the TXT records that an operator has set at n in a platform zone. Many
// customers' CNAME records may point to one such name.
func (c *checker) operatorTXTRecords(n zone.Name) (texts []dnsprobe.RR) {
	p := c.st.PlatformConfig().EnclosingZone(n)
	if p == nil {
		return nil
	}
	return txtRecordsAt(p.Records, n)
}

// txtRecordsAt returns the TXT records in sets whose owner is n.
func txtRecordsAt(sets []zone.RRset, n zone.Name) (texts []dnsprobe.RR) {
	for _, set := range sets {
		if set.Owner != n || set.Type != zone.TypeTXT {
			continue
		}
		for _, data := range set.Data {
			var text dnsprobe.RR
			for len(data) > 0 {
				end := 1 + int(data[0])
				text.TXTStrings = append(text.TXTStrings, string(data[1:end]))
				data = data[end:]
			}
			texts = append(texts, text)
		}
	}
	return texts
}

// classifyPlatformAlias classifies an alias chain that ends at a name in a platform zone.
func (c *checker) classifyPlatformAlias(v *recordVerdict, r state.CustomerRecord, end zone.Name) {
	if end == r.Target {
		// The target is unique to this domain: it contains the domain's ID or is bound to the
		// domain.
		v.Status = state.StatusFound
		v.misconfig = misconfigNone
		v.ProvesOwnership = r.Purpose == state.PurposeDKIM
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

// classifyDelegation classifies the NS records that the parent zone has for the domain.
func (c *checker) classifyDelegation(v *recordVerdict, r state.CustomerRecord, records []dnsprobe.RR) {
	var names []zone.Name
	var others []string
	for _, rr := range records {
		names = append(names, rr.TargetName)
		if !slices.ContainsFunc(c.domain.Servers, func(s zone.ServerName) bool { return s.Name == rr.TargetName }) {
			others = append(others, rr.TargetName.String())
		} else {
			v.ownServers = append(v.ownServers, rr.TargetName)
		}
	}
	if len(others) > 0 && !(len(v.ownServers) == len(c.domain.Servers) && c.areDeletedDomainServers(others)) {
		v.misconfig = misconfigForeignNS
		v.foreignServers = others
		for _, id := range c.st.DomainIDsInNSNames(names) {
			if _, exists := c.st.Domain(id); exists && id != c.domain.ID {
				v.misconfig = misconfigOtherDomain
				v.pointsToDomainID = id
			}
		}
		return
	}
	for _, view := range c.traces[zone.Question{Name: c.domain.Name, Type: zone.TypeDS}].Views {
		if view.Outcome == dnsprobe.OutcomeRecords {
			v.misconfig = misconfigUnexpectedDS
			return
		}
	}
	v.Status = state.StatusMissing
	if slices.Contains(names, r.Target) {
		v.Status = state.StatusFound
		v.misconfig = misconfigNone
		v.ProvesOwnership = true
	}
}

// areDeletedDomainServers reports whether all servers are authd's name server names for deleted
// domains. Those names no longer exist, so resolvers use the remaining servers.
func (c *checker) areDeletedDomainServers(servers []string) bool {
	return !slices.ContainsFunc(servers, func(server string) bool {
		n := parseNameOrEmpty(strings.TrimSuffix(server, "."))
		if n == "" || !slices.ContainsFunc(c.domain.Servers, func(s zone.ServerName) bool { return s.Name.Parent() == n.Parent() }) {
			return true
		}
		_, exists := c.st.DomainOfTarget(n)
		return exists
	})
}

// classifyPastedKey classifies TXT records found in place of an alias to a key. The customer may
// have pasted the key itself, or the DNS provider may flatten the alias.
func (c *checker) classifyPastedKey(v *recordVerdict, r state.CustomerRecord, records []dnsprobe.RR) {
	for _, rr := range records {
		text := strings.Join(rr.TXTStrings, "")
		p := publicKeyTag(text)
		pasted, _ := mailauth.DKIMKeyTag(text)
		if len(records) == 1 && (text == keys.RevokedPayload(keys.RSA2048) || text == keys.RevokedPayload(keys.Ed25519)) {
			v.misconfig = misconfigEmptySlot
		}
		isInUse := false
		for _, k := range c.keysInSlot(r) {
			want := publicKeyTag(k.Payload)
			switch {
			case want == "":
			case p == want && len(records) == 1 && c.domain.VerifiedAt == 0:
				v.misconfig = misconfigCopiedKey
			case p == want && len(records) == 1: // the result for multiple records is undefined (RFC 6376, section 3.6.2.2)
				v.Status = state.StatusFound
				v.misconfig = misconfigNone
				v.TXTKeyID = k.ID
				v.TXTKeyChecksum = keyChecksum(p)
				// A copy keeps ownership but never establishes it, because domains may share a key.
				v.ProvesOwnership = c.domain.State == state.DomainVerified || c.domain.State == state.DomainDegraded
				return
			case p == want:
				isInUse = !k.Compromised
				v.misconfig = misconfigMultipleTXT
			case pasted != want && !strings.Contains(text, want[:min(minTruncatedKeyLen, len(want))]):
			case len(records) > 1: // perhaps the key was split across records
				v.misconfig = misconfigMultipleTXT
			case strings.HasPrefix(want, pasted) && pasted != "" && pasted != want:
				v.misconfig = misconfigTruncatedKey
			default:
				v.misconfig = misconfigCorruptKey
				v.hasWrongTags = pasted == want && !strings.ContainsAny(text, `"\`)
			}
		}
		if previous := c.domain.Observation(r); p != "" && !isInUse && previous.TXTKeyID != 0 && previous.TXTKeyChecksum == keyChecksum(p) { // a revoked key that is still published
			v.Status = state.StatusFound
			v.misconfig = misconfigNone
			v.TXTKeyID = previous.TXTKeyID
			v.TXTKeyChecksum = previous.TXTKeyChecksum
		}
	}
}

// noteTestingKeys adds a note for each pasted key with t=y. Such a key counts as found, because its
// signatures verify, but receivers may treat the mail as unsigned (RFC 6376, section 3.6.1).
func (c *checker) noteTestingKeys() {
	for _, r := range c.report.Records {
		if r.Observed.Status != state.StatusFound || r.Observed.TXTKeyChecksum == 0 {
			continue
		}
		v, _ := c.firstServerAnswer(r.Owner, zone.TypeTXT)
		if slices.ContainsFunc(joinTXTRecords(v.Records), isTestingKey) {
			c.addNote("key-testing", "name", v.FinalName(r.Owner).Host())
		}
	}
}

func isTestingKey(record string) bool {
	r, err := mailauth.ParseDKIM(record)
	return err == nil && r.Testing
}

// markFlattenedEmptySlots recognizes empty key records as copies of authd's if the customer's DNS
// also has a copy of a key. A provider that flattens aliases serves both.
func (c *checker) markFlattenedEmptySlots() {
	hasCopy := slices.ContainsFunc(c.report.Records, func(r Record) bool {
		return r.Observed.TXTKeyID != 0 || r.verdict.misconfig == misconfigCopiedKey
	})
	for i := range c.report.Records {
		r := &c.report.Records[i]
		if hasCopy && r.verdict.misconfig == misconfigEmptySlot {
			r.verdict.misconfig = misconfigCopiedKey
		}
	}
}

// minTruncatedKeyLen is how much of a key a TXT record must contain to count as a damaged copy of
// it. All RSA keys of one size begin with the same 44 characters.
const minTruncatedKeyLen = 60

// keysInSlot returns the keys in the slot that r points to.
func (c *checker) keysInSlot(r state.CustomerRecord) []keys.Key {
	slot := c.domain.SlotLabel(r)
	return slices.DeleteFunc(slices.Clone(c.domain.Ring().Keys), func(k keys.Key) bool { return k.Selector != slot })
}

func keyChecksum(p string) uint32 { return crc32.ChecksumIEEE([]byte(p)) }

// publicKeyTag returns the p= tag of a DKIM key record without white space (RFC 6376, section
// 3.6.1). It returns "" if receivers would not accept the text as a key record.
func publicKeyTag(record string) (p string) {
	if r, err := mailauth.ParseDKIM(record); err == nil && r.CheckUsable() == nil && (r.KeyType == "ed25519") == (len(r.Key) == ed25519.PublicKeySize) {
		p, _ = mailauth.DKIMKeyTag(record)
	}
	return p
}

// matchesAliasTarget reports whether records are those at the target of the required alias r. Some
// DNS providers flatten aliases, and at others that lack aliases, customers copy the target's
// records.
func (c *checker) matchesAliasTarget(r state.CustomerRecord, records []dnsprobe.RR) bool {
	pool, ok := c.st.PlatformConfig().Pool(c.domain.Pool)
	if !ok {
		return false
	}
	addresses := slices.Clone(pool.TrackingAddresses)
	for _, view := range c.traces[zone.Question{Name: pool.TrackingCNAME, Type: zone.TypeA}].Views {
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

// pointsToOtherTenant reports whether all records that could prove ownership point to a domain of
// another tenant.
func (c *checker) pointsToOtherTenant() bool {
	found := false
	for _, r := range c.report.Records {
		if r.Purpose != state.PurposeDelegation && r.Purpose != state.PurposeDKIM {
			continue
		}
		other, ok := c.st.Domain(r.verdict.pointsToDomainID)
		if !ok || other.Tenant == c.domain.Tenant || r.verdict.fromWildcard {
			return false
		}
		found = true
	}
	return found
}

// describeView returns the aliases and records of v in human-readable form, truncated to
// maxAnswerTextLen.
func describeView(v dnsprobe.ServerView) string {
	var parts []string
	for _, n := range v.Aliases {
		parts = append(parts, "CNAME "+n.String())
	}
	for _, r := range v.Records {
		parts = append(parts, r.String())
	}
	text := decodeUTF8Escapes(strings.Join(parts, ", "))
	if len(text) > maxAnswerTextLen {
		text = strings.ToValidUTF8(text[:maxAnswerTextLen], "") + "…"
	}
	return text
}

const maxAnswerTextLen = 200 // in bytes
