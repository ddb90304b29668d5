package dnscheck

import (
	"hash/crc32"
	"slices"
	"strings"

	"authd/cluster/state"
	"authd/internal/dnsprobe"
	"authd/keys"
	"authd/zone"
)

// mistake is what is wrong with a record, for the advice.
type misconfiguration uint8

const (
	misconfigNone                misconfiguration = iota
	misconfigOther                                // something else is there, or nothing
	misconfigSwappedTarget                        // it points to another name of the same domain
	misconfigOtherDomain                          // it points to another domain here
	misconfigDeletedDomain                        // it points to a domain that ended
	misconfigCorruptKey                           // a key of the domain is there, with something added
	misconfigTruncatedKey                         // the first part of a key of the domain is there
	misconfigMultipleTXT                          // a key of the domain is there, and another text too
	misconfigForeignNS                            // name servers of others, beside ours or alone
	misconfigCNAMEForNS                           // our name server in an alias, where a delegation should be
	misconfigUnexpectedDS                         // a DS record for a zone that is not signed
	misconfigBogusDNSSEC                          // receivers that validate reject the customer's zone
	misconfigAliasLoop                            // aliases in a circle
	misconfigInconsistentServers                  // not all name servers have it
	misconfigMissingSPF                           // our mail hosts are there, and no SPF record that includes ours
)

// verdict is what one server's answer means.
type verdict struct {
	state.ObservedRecord
	misconfig        misconfiguration
	answer           string      // for people
	misplacementCode string      // code of the advice, if the customer's record stands at another name
	misplacedAt      zone.Name   // that name
	foreignServers   []string    // name servers of others
	ownServers       []zone.Name // the domain's own name servers that are there
	otherDomain      state.ID
	// wildcard: the answer says nothing of that very name.
	wildcard bool
}

// same says whether two servers' answers mean the same.
func (v verdict) agreesWith(o verdict) bool {
	return v.Status == o.Status && v.ProvesOwnership == o.ProvesOwnership && v.TXTKeyID == o.TXTKeyID && v.TXTKeyChecksum == o.TXTKeyChecksum
}

// judge says what stands in place of a record.
func (c *checker) classifyRecord(r state.CustomerRecord) Record {
	var all []verdict
	previous, unresolved := c.d.Observation(r), false
	views := c.traces[questionFor(r)].Views
	if r.Purpose == state.PurposeDelegation { // ours are asked if the customer has them for the whole zone, too
		views = slices.DeleteFunc(slices.Clone(views), func(v dnsprobe.ServerView) bool { return c.isOwnServer(v.Server) })
	}
	for len(views) > 0 {
		// A server has one vote. Whoever has a zone further along decides on how many ways it leads there.
		var verdicts []verdict
		for server := views[0].Server; len(views) > 0 && views[0].Server == server; views = views[1:] {
			view := views[0]
			if view.Outcome == dnsprobe.OutcomeUnknown {
				unresolved = true
				continue
			}
			v := c.classifyView(r, view)
			v.answer, v.CacheTTL, v.wildcard = describeView(view), view.TTL, view.Synthesized
			if v.misconfig == misconfigSwappedTarget && v.wildcard && r.Purpose != state.PurposeWildcard { // the customer's own *._domainkey answers for a selector that is not there
				v = verdict{ObservedRecord: state.ObservedRecord{Status: state.StatusMissing, CacheTTL: view.TTL}}
			}
			verdicts = append(verdicts, v)
		}
		if len(verdicts) > 0 {
			all = append(all, mergeVerdicts(verdicts, previous))
		}
	}
	found := mergeVerdicts(all, previous)
	if unresolved && found.Status == state.StatusFound && previous.Status != state.StatusFound { // perhaps a server leads elsewhere
		found.ObservedRecord, found.misconfig = state.ObservedRecord{}, misconfigInconsistentServers
	}
	return Record{CustomerRecord: r, Observed: found.ObservedRecord, Answer: found.answer, verdict: found}
}

// agreed is what the servers of a zone say together. A record counts as found only if all of them show
// it, because receivers ask any of them. Once it was found, most of them decide, and a tie changes
// nothing: one outdated server must not end a customer's signing.
func mergeVerdicts(all []verdict, previous state.ObservedRecord) verdict {
	var best verdict
	bestCount, anyFound := 0, false
	for _, v := range all {
		count := 0
		for _, o := range all {
			if o.agreesWith(v) {
				count++
				v.Partial, v.wildcard = v.Partial || o.Partial, v.wildcard || o.wildcard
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

// verdict judges what a receiver gets that asks one server.
func (c *checker) classifyView(r state.CustomerRecord, view dnsprobe.ServerView) verdict {
	v := verdict{ObservedRecord: state.ObservedRecord{Status: state.StatusWrong}, misconfig: misconfigOther}
	switch {
	case r.Purpose == state.PurposeDelegation && (view.Outcome == dnsprobe.OutcomeOwnZone || slices.ContainsFunc(view.Aliases, c.isPlatformName)):
		v.misconfig = misconfigCNAMEForNS
	case r.Purpose == state.PurposeDelegation && len(view.Aliases) > 0: // somebody uses the name
	case view.Outcome == dnsprobe.OutcomeAliasLoop:
		v.misconfig = misconfigAliasLoop
	case view.Outcome == dnsprobe.OutcomeOwnZone:
		end := view.FinalName(r.Owner)
		if slices.Contains(view.Aliases, r.Target) { // a DMARC policy that domains share lies behind it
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
	case c.matchesAliasTarget(r, view.Records) && r.Purpose == state.PurposeBounce && !c.includesPoolSPF(r.Owner):
		v.misconfig = misconfigMissingSPF
	case c.matchesAliasTarget(r, view.Records):
		v.Status, v.misconfig = state.StatusFound, misconfigNone
	}
	return v
}

// ownTexts are the TXT records that an operator has set at a name in a platform zone. Many customers' CNAMEs may point to one such name.
func (c *checker) operatorTXTRecords(n zone.Name) (texts []dnsprobe.RR) {
	p := c.st.PlatformConfig().EnclosingZone(n)
	if p == nil {
		return nil
	}
	for _, set := range p.Records {
		if set.Owner != n || set.Type != zone.TypeTXT {
			continue
		}
		for _, data := range set.Data {
			var text dnsprobe.RR
			for len(data) > 0 {
				end := 1 + int(data[0])
				text.Strings, data = append(text.Strings, string(data[1:end])), data[end:]
			}
			texts = append(texts, text)
		}
	}
	return texts
}

// leadsHere judges an alias into a platform zone.
func (c *checker) classifyPlatformAlias(v *verdict, r state.CustomerRecord, end zone.Name) {
	if end == r.Target {
		// Nobody else has the target: it contains the domain's ID, or is bound to the domain.
		v.Status, v.misconfig, v.ProvesOwnership = state.StatusFound, misconfigNone, r.Purpose == state.PurposeDKIM
		return
	}
	switch other, ok := c.st.DomainOfTarget(end); {
	case !ok:
		v.misconfig = misconfigDeletedDomain
	case other.ID == c.d.ID:
		v.misconfig = misconfigSwappedTarget
	default:
		v.misconfig, v.otherDomain = misconfigOtherDomain, other.ID
	}
}

// delegation judges the name servers to which the zone above delegates the domain.
func (c *checker) classifyDelegation(v *verdict, r state.CustomerRecord, records []dnsprobe.RR) {
	var names []zone.Name
	var others []string
	for _, rr := range records {
		names = append(names, rr.Name)
		if !slices.ContainsFunc(c.d.Servers, func(s zone.ServerName) bool { return s.Name == rr.Name }) {
			others = append(others, rr.Name.String())
		} else {
			v.ownServers = append(v.ownServers, rr.Name)
		}
	}
	if len(others) > 0 && !(len(v.ownServers) == len(c.d.Servers) && c.areDeletedDomainServers(others)) {
		v.misconfig, v.foreignServers = misconfigForeignNS, others
		for _, id := range c.st.IDsInNSRecords(names) {
			if _, exists := c.st.Domain(id); exists && id != c.d.ID {
				v.misconfig, v.otherDomain = misconfigOtherDomain, id
			}
		}
		return
	}
	for _, view := range c.traces[zone.Question{Name: c.d.Name, Type: zone.TypeDS}].Views {
		if view.Outcome == dnsprobe.OutcomeRecords {
			v.misconfig = misconfigUnexpectedDS
			return
		}
	}
	if v.Status = state.StatusMissing; slices.Contains(names, r.Target) {
		v.Status, v.misconfig, v.ProvesOwnership = state.StatusFound, misconfigNone, true
	}
}

// ended says whether name servers are names of ours for domains that ended. These names no longer exist, so resolvers ask the others.
func (c *checker) areDeletedDomainServers(servers []string) bool {
	return !slices.ContainsFunc(servers, func(server string) bool {
		n := parseNameOrEmpty(strings.TrimSuffix(server, "."))
		if n == "" || !slices.ContainsFunc(c.d.Servers, func(s zone.ServerName) bool { return s.Name.Parent() == n.Parent() }) {
			return true
		}
		_, exists := c.st.DomainOfTarget(n)
		return exists
	})
}

// pasted judges texts where an alias to a key should be: the customer may have pasted the key.
func (c *checker) classifyPastedKey(v *verdict, r state.CustomerRecord, records []dnsprobe.RR) {
	for _, rr := range records {
		text := strings.Join(rr.Strings, "")
		p := publicKey(text)
		for _, k := range c.keysInSlot(r) {
			want := publicKey(k.Payload)
			switch {
			case want == "":
			case p == want && len(records) == 1: // receivers take none of several (RFC 6376 section 3.6.2.2)
				v.Status, v.misconfig, v.TXTKeyID, v.TXTKeyChecksum = state.StatusFound, misconfigNone, k.ID, keyChecksum(p)
				// Whoever knows a public key can name it: only the private key shows whose it is. No tenant can bring a private
				// key that another one has. Only an operator can, who moves in with one key for many customers.
				v.ProvesOwnership = !k.PublicOnly
				return
			case p == want:
				v.misconfig = misconfigMultipleTXT
			case !strings.Contains(text, want[:min(minKeyPrefixLen, len(want))]):
			case len(records) > 1: // perhaps the key's parts
				v.misconfig = misconfigMultipleTXT
			case strings.HasPrefix(want, p) && p != "":
				v.misconfig = misconfigTruncatedKey
			default:
				v.misconfig = misconfigCorruptKey
			}
		}
		if previous := c.d.Observation(r); p != "" && previous.TXTKeyID != 0 && previous.TXTKeyChecksum == keyChecksum(p) { // a key that ended, and still stands there
			v.Status, v.misconfig, v.TXTKeyID, v.TXTKeyChecksum = state.StatusFound, misconfigNone, previous.TXTKeyID, previous.TXTKeyChecksum
		}
	}
}

// minCut is how much of a key must be there so that it counts as that key, cut short. All RSA keys of one
// length begin with the same 44 characters.
const minKeyPrefixLen = 60

// keysFor are the keys in the slot to which a record leads.
func (c *checker) keysInSlot(r state.CustomerRecord) []keys.Key {
	slot := c.d.SlotLabel(r)
	return slices.DeleteFunc(slices.Clone(c.d.Ring().Keys), func(k keys.Key) bool { return k.Selector != slot })
}

func keyChecksum(p string) uint32 { return crc32.ChecksumIEEE([]byte(p)) }

// publicKey is the p= of a DKIM record, without white space (RFC 6376 section 3.6.1); empty: receivers take
// the text for no such record.
func publicKey(record string) (p string) {
	for part := range strings.SplitSeq(record, ";") {
		name, value, ok := strings.Cut(part, "=")
		switch name = strings.TrimSpace(name); {
		case !ok && name != "", name == "v" && strings.TrimSpace(value) != "DKIM1":
			return ""
		case name == "p":
			p = strings.Join(strings.Fields(value), "")
		}
	}
	return p
}

// copied says whether records are those to which an alias should lead. Some DNS hosts replace an alias by
// what it points to, and some have no aliases, so that customers copy the records.
func (c *checker) matchesAliasTarget(r state.CustomerRecord, records []dnsprobe.RR) bool {
	pool, ok := c.st.PlatformConfig().Pool(c.d.Pool)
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
			return !slices.ContainsFunc(pool.MX, func(m zone.MX) bool { return m.Host == rr.Name })
		}
		return !slices.Contains(addresses, rr.Address)
	})
}

// elsewhere says whether all records that can prove the domain point to another tenant's.
func (c *checker) pointsToOtherTenant() bool {
	found := false
	for _, r := range c.report.Records {
		if r.Purpose != state.PurposeDelegation && r.Purpose != state.PurposeDKIM {
			continue
		}
		other, ok := c.st.Domain(r.verdict.otherDomain)
		if !ok || other.Tenant == c.d.Tenant || r.verdict.wildcard {
			return false
		}
		found = true
	}
	return found
}

// describe says what a view has, for people.
func describeView(v dnsprobe.ServerView) string {
	var parts []string
	for _, n := range v.Aliases {
		parts = append(parts, "CNAME "+n.String())
	}
	for _, r := range v.Records {
		parts = append(parts, r.String())
	}
	text := decodeUTF8Escapes(strings.Join(parts, ", "))
	if len(text) > maxAnswerLen {
		text = strings.ToValidUTF8(text[:maxAnswerLen], "") + "…"
	}
	return text
}

const maxAnswerLen = 200 // bytes
