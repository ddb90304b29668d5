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
type mistake uint8

const (
	mistakeNone    mistake = iota
	mistakeOther           // something else is there, or nothing
	mistakeMixed           // it points to another name of the same domain
	mistakeTenant          // it points to another domain here
	mistakeOld             // it points to a domain that ended
	mistakeSpoilt          // a key of the domain is there, with something added
	mistakeCut             // the first part of a key of the domain is there
	mistakeDouble          // a key of the domain is there, and another text too
	mistakeServers         // name servers of others, beside ours or alone
	mistakeAlias           // our name server in an alias, where a delegation should be
	mistakeSecure          // a DS record for a zone that is not signed
	mistakeBogus           // receivers that validate reject the customer's zone
	mistakeEndless         // aliases in a circle
	mistakeSome            // not all name servers have it
	mistakeNoSPF           // our mail hosts are there, and no SPF record that includes ours
)

// verdict is what one server's answer means.
type verdict struct {
	state.ObservedRecord
	mistake mistake
	answer  string      // for people
	slip    string      // code of the advice, if the customer's record stands at another name
	at      zone.Name   // that name
	others  []string    // name servers of others
	ours    []zone.Name // the domain's own name servers that are there
	other   state.ID
	// wildcard: the answer says nothing of that very name.
	wildcard bool
}

// same says whether two servers' answers mean the same.
func (v verdict) same(o verdict) bool {
	return v.Status == o.Status && v.ProvesOwnership == o.ProvesOwnership && v.TXTKeyID == o.TXTKeyID && v.TXTKeyChecksum == o.TXTKeyChecksum
}

// judge says what stands in place of a record.
func (c *checker) judge(r state.CustomerRecord) Record {
	var all []verdict
	was, open := c.d.Observation(r), false
	views := c.traces[questionFor(r)].Views
	if r.Purpose == state.PurposeDelegation { // ours are asked if the customer has them for the whole zone, too
		views = slices.DeleteFunc(slices.Clone(views), func(v dnsprobe.ServerView) bool { return c.isServer(v.Server) })
	}
	for len(views) > 0 {
		// A server has one vote. Whoever has a zone further along decides on how many ways it leads there.
		var verdicts []verdict
		for server := views[0].Server; len(views) > 0 && views[0].Server == server; views = views[1:] {
			view := views[0]
			if view.Outcome == dnsprobe.OutcomeUnknown {
				open = true
				continue
			}
			v := c.verdict(r, view)
			v.answer, v.CacheTTL, v.wildcard = describe(view), view.TTL, view.Synthesized
			if v.mistake == mistakeMixed && v.wildcard && r.Purpose != state.PurposeWildcard { // the customer's own *._domainkey answers for a selector that is not there
				v = verdict{ObservedRecord: state.ObservedRecord{Status: state.StatusMissing, CacheTTL: view.TTL}}
			}
			verdicts = append(verdicts, v)
		}
		if len(verdicts) > 0 {
			all = append(all, agreed(verdicts, was))
		}
	}
	found := agreed(all, was)
	if open && found.Status == state.StatusFound && was.Status != state.StatusFound { // perhaps a server leads elsewhere
		found.ObservedRecord, found.mistake = state.ObservedRecord{}, mistakeSome
	}
	return Record{CustomerRecord: r, Observed: found.ObservedRecord, Answer: found.answer, found: found}
}

// agreed is what the servers of a zone say together. A record counts as found only if all of them show
// it, because receivers ask any of them. Once it was found, most of them decide, and a tie changes
// nothing: one outdated server must not end a customer's signing.
func agreed(all []verdict, was state.ObservedRecord) verdict {
	var best verdict
	most, shown := 0, false
	for _, v := range all {
		count := 0
		for _, o := range all {
			if o.same(v) {
				count++
				v.Partial, v.wildcard = v.Partial || o.Partial, v.wildcard || o.wildcard
			}
		}
		if count > most {
			best, most = v, count
		}
		shown = shown || v.Status == state.StatusFound || v.mistake == mistakeSome
	}
	if most == len(all) {
		return best
	}
	tie := 2*most <= len(all)
	switch {
	case was.Status == state.StatusFound && tie:
		best.ObservedRecord, best.Partial = was, true
	case was.Status == state.StatusFound:
		best.Partial = best.Status == state.StatusFound
	case tie || shown:
		best.ObservedRecord = state.ObservedRecord{}
	}
	if shown {
		best.mistake = mistakeSome
	}
	return best
}

// verdict judges what a receiver gets that asks one server.
func (c *checker) verdict(r state.CustomerRecord, view dnsprobe.ServerView) verdict {
	v := verdict{ObservedRecord: state.ObservedRecord{Status: state.StatusWrong}, mistake: mistakeOther}
	switch {
	case r.Purpose == state.PurposeDelegation && (view.Outcome == dnsprobe.OutcomeOwnZone || slices.ContainsFunc(view.Aliases, c.isOurs)):
		v.mistake = mistakeAlias
	case r.Purpose == state.PurposeDelegation && len(view.Aliases) > 0: // somebody uses the name
	case view.Outcome == dnsprobe.OutcomeAliasLoop:
		v.mistake = mistakeEndless
	case view.Outcome == dnsprobe.OutcomeOwnZone:
		end := view.FinalName(r.Owner)
		if slices.Contains(view.Aliases, r.Target) { // a DMARC policy that domains share lies behind it
			end = r.Target
		}
		if texts := c.ownTexts(end); r.Purpose == state.PurposeDKIM && len(texts) > 0 {
			c.pasted(&v, r, texts)
		} else {
			c.leadsHere(&v, r, end)
		}
	case view.Outcome != dnsprobe.OutcomeRecords:
		if len(view.Aliases) == 0 {
			v.Status = state.StatusMissing
		}
	case r.Purpose == state.PurposeDelegation:
		c.delegation(&v, r, view.Records)
	case r.Purpose == state.PurposeDKIM:
		c.pasted(&v, r, view.Records)
	case c.copied(r, view.Records) && r.Purpose == state.PurposeBounce && !c.includesOurs(r.Owner):
		v.mistake = mistakeNoSPF
	case c.copied(r, view.Records):
		v.Status, v.mistake = state.StatusFound, mistakeNone
	}
	return v
}

// ownTexts are the TXT records that an operator has set at a name in a platform zone. Many customers' CNAMEs may point to one such name.
func (c *checker) ownTexts(n zone.Name) (texts []dnsprobe.RR) {
	p := c.m.PlatformConfig().EnclosingZone(n)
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
func (c *checker) leadsHere(v *verdict, r state.CustomerRecord, end zone.Name) {
	if end == r.Target {
		// Nobody else has the target: it contains the domain's ID, or is bound to the domain.
		v.Status, v.mistake, v.ProvesOwnership = state.StatusFound, mistakeNone, r.Purpose == state.PurposeDKIM
		return
	}
	switch other, ok := c.m.DomainOfTarget(end); {
	case !ok:
		v.mistake = mistakeOld
	case other.ID == c.d.ID:
		v.mistake = mistakeMixed
	default:
		v.mistake, v.other = mistakeTenant, other.ID
	}
}

// delegation judges the name servers to which the zone above delegates the domain.
func (c *checker) delegation(v *verdict, r state.CustomerRecord, records []dnsprobe.RR) {
	var names []zone.Name
	var others []string
	for _, one := range records {
		names = append(names, one.Name)
		if !slices.ContainsFunc(c.d.Servers, func(s zone.ServerName) bool { return s.Name == one.Name }) {
			others = append(others, one.Name.String())
		} else {
			v.ours = append(v.ours, one.Name)
		}
	}
	if len(others) > 0 && !(len(v.ours) == len(c.d.Servers) && c.ended(others)) {
		v.mistake, v.others = mistakeServers, others
		for _, id := range c.m.IDsInNSRecords(names) {
			if _, exists := c.m.Domain(id); exists && id != c.d.ID {
				v.mistake, v.other = mistakeTenant, id
			}
		}
		return
	}
	for _, view := range c.traces[zone.Question{Name: c.d.Name, Type: zone.TypeDS}].Views {
		if view.Outcome == dnsprobe.OutcomeRecords {
			v.mistake = mistakeSecure
			return
		}
	}
	if v.Status = state.StatusMissing; slices.Contains(names, r.Target) {
		v.Status, v.mistake, v.ProvesOwnership = state.StatusFound, mistakeNone, true
	}
}

// ended says whether name servers are names of ours for domains that ended. These names no longer exist, so resolvers ask the others.
func (c *checker) ended(servers []string) bool {
	return !slices.ContainsFunc(servers, func(server string) bool {
		n := parsed(strings.TrimSuffix(server, "."))
		if n == "" || !slices.ContainsFunc(c.d.Servers, func(s zone.ServerName) bool { return s.Name.Parent() == n.Parent() }) {
			return true
		}
		_, exists := c.m.DomainOfTarget(n)
		return exists
	})
}

// pasted judges texts where an alias to a key should be: the customer may have pasted the key.
func (c *checker) pasted(v *verdict, r state.CustomerRecord, records []dnsprobe.RR) {
	for _, one := range records {
		text := strings.Join(one.Strings, "")
		p := publicKey(text)
		for _, k := range c.keysFor(r) {
			ours := publicKey(k.Payload)
			switch {
			case ours == "":
			case p == ours && len(records) == 1: // receivers take none of several (RFC 6376 section 3.6.2.2)
				v.Status, v.mistake, v.TXTKeyID, v.TXTKeyChecksum = state.StatusFound, mistakeNone, k.ID, sum(p)
				// Whoever knows a public key can name it: only the private key shows whose it is. No tenant can bring a private
				// key that another one has. Only an operator can, who moves in with one key for many customers.
				v.ProvesOwnership = !k.PublicOnly
				return
			case p == ours:
				v.mistake = mistakeDouble
			case !strings.Contains(text, ours[:min(minCut, len(ours))]):
			case len(records) > 1: // perhaps the key's parts
				v.mistake = mistakeDouble
			case strings.HasPrefix(ours, p) && p != "":
				v.mistake = mistakeCut
			default:
				v.mistake = mistakeSpoilt
			}
		}
		if was := c.d.Observation(r); p != "" && was.TXTKeyID != 0 && was.TXTKeyChecksum == sum(p) { // a key that ended, and still stands there
			v.Status, v.mistake, v.TXTKeyID, v.TXTKeyChecksum = state.StatusFound, mistakeNone, was.TXTKeyID, was.TXTKeyChecksum
		}
	}
}

// minCut is how much of a key must be there so that it counts as that key, cut short. All RSA keys of one
// length begin with the same 44 characters.
const minCut = 60

// keysFor are the keys in the slot to which a record leads.
func (c *checker) keysFor(r state.CustomerRecord) []keys.Key {
	slot := c.d.SlotLabel(r)
	return slices.DeleteFunc(slices.Clone(c.d.Ring().Keys), func(k keys.Key) bool { return k.Selector != slot })
}

func sum(p string) uint32 { return crc32.ChecksumIEEE([]byte(p)) }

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
func (c *checker) copied(r state.CustomerRecord, records []dnsprobe.RR) bool {
	pool, ok := c.m.PlatformConfig().Pool(c.d.Pool)
	if !ok {
		return false
	}
	addresses := slices.Clone(pool.TrackingAddresses)
	for _, view := range c.traces[zone.Question{Name: pool.TrackingCNAME, Type: zone.TypeA}].Views {
		for _, one := range view.Records {
			addresses = append(addresses, one.Address)
		}
	}
	return !slices.ContainsFunc(records, func(one dnsprobe.RR) bool {
		if r.Purpose == state.PurposeBounce {
			return !slices.ContainsFunc(pool.MX, func(m zone.MX) bool { return m.Host == one.Name })
		}
		return !slices.Contains(addresses, one.Address)
	})
}

// elsewhere says whether all records that can prove the domain point to another tenant's.
func (c *checker) elsewhere() bool {
	found := false
	for _, r := range c.report.Records {
		if r.Purpose != state.PurposeDelegation && r.Purpose != state.PurposeDKIM {
			continue
		}
		other, ok := c.m.Domain(r.found.other)
		if !ok || other.Tenant == c.d.Tenant || r.found.wildcard {
			return false
		}
		found = true
	}
	return found
}

// describe says what a view has, for people.
func describe(v dnsprobe.ServerView) string {
	var parts []string
	for _, n := range v.Aliases {
		parts = append(parts, "CNAME "+n.String())
	}
	for _, r := range v.Records {
		parts = append(parts, r.String())
	}
	text := legible(strings.Join(parts, ", "))
	if len(text) > maxAnswer {
		text = strings.ToValidUTF8(text[:maxAnswer], "") + "…"
	}
	return text
}

const maxAnswer = 200 // bytes
