package dnsprobe

import (
	"cmp"
	"crypto/rand"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"github.com/miekg/dns"

	"authd/zone"
)

// RR is a record's data.
type RR struct {
	Type zone.Type
	// Value is as a zone file has it, names in lower case, at most 300 octets. It is empty for
	// an address that is not public: nobody is told which one it is.
	Value string
	// Strings are those of a TXT record, each as it came: a key's cut shows there. What is
	// beyond the first 32 is left out: no key or policy is so long.
	Strings []string
	// Name is where NS, CNAME and MX records lead.
	Name zone.Name
	// Address is the public one of an A or AAAA record.
	Address netip.Addr
}

const (
	maxRecordsPerAnswer = 16 // records of one answer
	maxValueSize        = 300
	maxTXTStrings       = 32 // of 255 octets
)

func (r RR) equal(other RR) bool {
	return r.Type == other.Type && r.Value == other.Value && r.Name == other.Name && slices.Equal(r.Strings, other.Strings)
}

func (r RR) String() string {
	if r.Value == "" {
		return r.Type.String() + " (not a public address)"
	}
	return r.Type.String() + " " + r.Value
}

// answer is what one server says, or why that does not count.
type answer struct {
	server        server
	err           error
	view          ServerView
	enclosingZone zone.Name // the zone of the name itself, if the server says which; or else empty
	next          *nextHop  // where to go on; nil: view is whole
	// message is the whole answer; nil: nobody needs it.
	message *dns.Msg
}

func (a answer) isUsable() bool { return a.err == nil }

// public says whether the server can be asked. Where another one can, nobody is told of one that cannot: only the
// nodes' own resolvers may know its name.
func (a answer) hasPublicServer() bool { return !errors.Is(a.err, errNotPublic) }

// silent is why an answer does not count.
func (a answer) failureReason() string {
	if !a.hasPublicServer() {
		return errNotPublic.Error()
	}
	return a.server.String() + ": " + a.err.Error()
}

// shows says whether something stands at the name.
func (a answer) hasRecords() bool {
	return len(a.view.Aliases) > 0 || a.view.Outcome == OutcomeRecords
}

// reading is what a message is read for.
type responseParser struct {
	zone.Question
	apex     zone.Name
	visited  []zone.Name // names that led here
	ownZones []zone.Name
	prober   *Prober
}

// read follows the records of a message as far as its server is an authority for them.
func (p responseParser) parse(m *dns.Msg) (a answer) {
	if m.Rcode != dns.RcodeSuccess && m.Rcode != dns.RcodeNameError {
		return answer{err: fmt.Errorf("answers %s", rcodeName(m.Rcode))}
	}
	if !m.Authoritative {
		return p.parseReferral(m)
	}
	name := p.Name
	for {
		if found, ttl := p.matchingRecords(m.Answer, name); len(found) > 0 {
			a.view.Outcome, a.view.Records = OutcomeRecords, found
			a.setNameTTL(ttl)
			a.view.Synthesized = a.view.Synthesized || p.Type == zone.TypeCNAME && hasCoveringDNAME(m.Answer, name)
			return a
		}
		target, ttl, synthesized := aliasTarget(m.Answer, name)
		if target == "" {
			break
		}
		if len(a.view.Aliases) == 0 {
			a.view.TTL, a.view.Synthesized = ttl, synthesized
		}
		if isParentSideType(p.Type) { // what stands there is no delegation, wherever it leads
			a.view.Aliases, a.view.Outcome = []zone.Name{target}, OutcomeNoData
			return a
		}
		isLoop := target == p.Name || slices.Contains(p.visited, target) || slices.Contains(a.view.Aliases, target)
		if isLoop || len(p.visited)+len(a.view.Aliases) == maxAliases {
			a.view.Outcome = OutcomeAliasLoop
			return a
		}
		a.view.Aliases = append(a.view.Aliases, target)
		name = target
		if slices.ContainsFunc(p.ownZones, target.In) {
			a.view.Outcome = OutcomeOwnZone
			return a
		}
		if !target.In(p.apex) { // what this server says of other zones does not count
			a.next = &nextHop{name: target}
			return a
		}
	}
	if hasCoveringDNAME(m.Answer, name) {
		return answer{err: errors.New("gives a DNAME record without the CNAME record that follows from it")}
	}
	return p.parseNegative(m, name, a)
}

// settle notes how long what stands at the name itself is kept.
func (a *answer) setNameTTL(ttl uint32) {
	if len(a.view.Aliases) == 0 {
		a.view.TTL = ttl
	}
}

// negative reads an answer without a record at the end of the aliases that are in it.
func (p responseParser) parseNegative(m *dns.Msg, name zone.Name, a answer) answer {
	for _, rr := range m.Ns {
		soa, ok := rr.(*dns.SOA)
		if !ok {
			continue
		}
		if apex, err := zone.ParseName(soa.Hdr.Name); err == nil && name.In(apex) {
			if !apex.In(p.apex) {
				return answer{err: fmt.Errorf("answers for %s instead of %s", apex, p.apex)}
			}
			a.view.Outcome = OutcomeNoData
			if m.Rcode == dns.RcodeNameError {
				a.view.Outcome = OutcomeNXDomain
			}
			a.setNameTTL(min(soa.Hdr.Ttl, soa.Minttl))
			if name == p.Name && !isParentSideType(p.Type) {
				a.enclosingZone = apex
			}
			return a
		}
	}
	if name != p.Name {
		a.next = &nextHop{name: name} // the server leaves it to us
		return a
	}
	if h := p.childReferral(m); h != nil {
		a.next = h
		return a
	}
	a.view.Outcome = OutcomeNoData // without a SOA record nobody keeps it (RFC 2308 section 5)
	if m.Rcode == dns.RcodeNameError {
		a.view.Outcome = OutcomeNXDomain
	}
	return a
}

// referral reads what a server says that is no authority for the name.
func (p responseParser) parseReferral(m *dns.Msg) (a answer) {
	if h := p.childReferral(m); h != nil {
		a.next = h
		return a
	}
	if isParentSideType(p.Type) && len(nsTargets(m.Ns, p.Name)) > 0 {
		// The delegation itself. It comes with the DS records, if any, in an answer of its own.
		found, ttl := p.matchingRecords(m.Ns, p.Name)
		if a.view.Outcome, a.view.Records, a.view.TTL = OutcomeRecords, found, ttl; len(found) == 0 {
			a.view.Outcome = OutcomeNoData
		}
		return a
	}
	for _, rr := range m.Ns {
		if rr.Header().Rrtype == dns.TypeNS {
			return answer{err: fmt.Errorf("refers to %s instead of answering for %s", strings.ToLower(rr.Header().Name), p.apex)}
		}
	}
	return answer{err: fmt.Errorf("is no authority for %s", p.apex)}
}

// lower gives the zone below that a server refers to for the name.
func (p responseParser) childReferral(m *dns.Msg) *nextHop {
	for _, rr := range m.Ns {
		owner, err := zone.ParseName(rr.Header().Name)
		if rr.Header().Rrtype != dns.TypeNS || err != nil || owner == p.apex || !owner.In(p.apex) || !p.Name.In(owner) {
			continue
		}
		if owner == p.Name && isParentSideType(p.Type) {
			continue
		}
		ns := nsTargets(m.Ns, owner)
		slices.Sort(ns)
		ns = slices.Compact(ns)
		return &nextHop{name: p.Name, zone: owner, ns: ns, glue: extractGlue(m.Extra, ns)}
	}
	return nil
}

// records are those of the type at a name, sorted.
func (p responseParser) matchingRecords(section []dns.RR, name zone.Name) (found []RR, ttl uint32) {
	for _, rr := range section {
		h := rr.Header()
		if zone.Type(h.Rrtype) != p.Type {
			continue
		}
		if owner, err := zone.ParseName(h.Name); err != nil || owner != name {
			continue
		}
		if len(found) == 0 || h.Ttl < ttl {
			ttl = h.Ttl
		}
		found = append(found, p.convertRR(rr))
	}
	slices.SortFunc(found, func(a, b RR) int {
		return cmp.Or(strings.Compare(a.Value, b.Value), slices.Compare(a.Strings, b.Strings))
	})
	found = slices.CompactFunc(found, RR.equal)
	return found[:min(len(found), maxRecordsPerAnswer)], ttl // the same ones, in whatever order they came
}

func (p responseParser) convertRR(rr dns.RR) RR {
	d := RR{Type: p.Type, Value: strings.TrimPrefix(rr.String(), rr.Header().String())}
	target := ""
	switch rr := rr.(type) {
	case *dns.A, *dns.AAAA:
		if a := addressOf(rr); !p.prober.isForbiddenAddr(a) {
			d.Address = a
		} else {
			d.Value = ""
		}
	case *dns.TXT:
		for _, s := range rr.Txt[:min(len(rr.Txt), maxTXTStrings)] {
			d.Strings = append(d.Strings, unescapeTXT(s))
		}
	case *dns.NS:
		target = rr.Ns
	case *dns.CNAME:
		target = rr.Target
	case *dns.MX:
		target = rr.Mx
	}
	if target != "" {
		d.Name, _ = zone.ParseName(target) // the message had it in wire form
		d.Value = strings.ToLower(d.Value)
	}
	d.Value = d.Value[:min(len(d.Value), maxValueSize)]
	return d
}

// alias gives where a CNAME record at a name, or a DNAME record above it, leads.
func aliasTarget(records []dns.RR, name zone.Name) (target zone.Name, ttl uint32, synthesized bool) {
	for _, rr := range records {
		owner, err := zone.ParseName(rr.Header().Name)
		if err != nil {
			continue
		}
		switch rr := rr.(type) {
		case *dns.CNAME:
			if owner == name && target == "" {
				if target, err = zone.ParseName(rr.Target); err == nil {
					ttl = max(ttl, rr.Hdr.Ttl)
				}
			}
		case *dns.DNAME:
			// The CNAME record beside it may have a TTL of 0 (RFC 6672 section 3.1).
			if owner != name && name.In(owner) {
				ttl, synthesized = max(ttl, rr.Hdr.Ttl), true
			}
		}
	}
	return target, ttl, synthesized && target != ""
}

// covered says whether a DNAME record above a name is among the records.
func hasCoveringDNAME(records []dns.RR, name zone.Name) bool {
	return slices.ContainsFunc(records, func(rr dns.RR) bool {
		owner, err := zone.ParseName(rr.Header().Name)
		return err == nil && rr.Header().Rrtype == dns.TypeDNAME && owner != name && name.In(owner)
	})
}

// sibling gives a name that nobody has, beside another.
func randomSibling(name zone.Name) (zone.Name, error) {
	return name.Parent().Child("x" + strings.ToLower(rand.Text()[:16]))
}

// unescape gives the octets of a TXT string as miekg/dns shows it: \" and \\ and \DDD.
func unescapeTXT(text string) string {
	if !strings.Contains(text, `\`) {
		return text
	}
	raw := make([]byte, 0, len(text))
	for i := 0; i < len(text); i++ {
		c := text[i]
		if c == '\\' && i+1 < len(text) {
			i++
			c = text[i]
			if c >= '0' && c <= '9' && i+2 < len(text) {
				c = (c-'0')*100 + (text[i+1]-'0')*10 + text[i+2] - '0'
				i += 2
			}
		}
		raw = append(raw, c)
	}
	return string(raw)
}
