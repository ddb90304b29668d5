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
	"authd/zone/dnsdata"
)

// An RR holds the type and data of a resource record.
type RR struct {
	Type dnsdata.Type
	// Value is the RDATA in presentation format, with names in lower case, truncated to 300 bytes.
	// It is empty for a non-public address, which must not be disclosed.
	Value string
	// TXTStrings holds the character-strings of a TXT record as received, which shows where a key
	// was split. Only the first 32 are kept; no key or policy needs more.
	TXTStrings []string
	// TargetName is the target of an NS, CNAME or MX record, or the MNAME of an SOA record.
	TargetName dnsdata.Name
	// Address is the address of an A or AAAA record, if that address is public.
	Address netip.Addr
}

const (
	maxRecordsPerAnswer = 16
	maxRDATATextLen     = 300
	maxTXTStrings       = 32 // each has up to 255 bytes
)

func (r RR) equal(other RR) bool {
	return r.Type == other.Type && r.Value == other.Value && r.TargetName == other.TargetName &&
		slices.Equal(r.TXTStrings, other.TXTStrings)
}

// MayBeTruncated reports whether Value has reached its length limit.
func (r RR) MayBeTruncated() bool { return len(r.Value) == maxRDATATextLen }

// MayBeTruncated reports whether Records has reached its length limit.
func (v ServerView) MayBeTruncated() bool { return len(v.Records) == maxRecordsPerAnswer }

func (r RR) String() string {
	if r.Value == "" {
		return r.Type.String() + " (not a public address)"
	}
	return r.Type.String() + " " + r.Value
}

// An answer is the parsed response of one server, or the reason why the response is unusable.
type answer struct {
	server        server
	err           error
	view          ServerView
	enclosingZone dnsdata.Name // zone that contains the query name, if the response identifies it
	nextHop       *nextHop     // where resolution continues, or nil if view is complete
}

func (a answer) isUsable() bool { return a.err == nil }

// hasPublicServer reports whether the server that was to give the answer a has an address that
// authd may query. If other servers do, callers must not name this one to customers, because its
// name may be known only to the nodes' own resolvers.
func (a answer) hasPublicServer() bool { return !errors.Is(a.err, errNotPublic) }

// failureReason describes why the answer is unusable.
func (a answer) failureReason() string {
	if !a.hasPublicServer() {
		return errNotPublic.Error()
	}
	return a.server.String() + ": " + a.err.Error()
}

// hasRecords reports whether the query name has an alias or records of the requested type.
func (a answer) hasRecords() bool {
	return len(a.view.Aliases) > 0 || a.view.Outcome == OutcomeRecords
}

// A responseParser interprets the responses to one question from the servers of the zone at apex.
type responseParser struct {
	zone.Question
	apex           dnsdata.Name
	visitedAliases []dnsdata.Name // earlier names in the alias chain
	unqueriedZones []dnsdata.Name
	prober         *Prober
}

// parse follows the alias chain in m as far as the responding server is authoritative for it.
func (p responseParser) parse(m *dns.Msg) (a answer) {
	if err := checkRcode(m); err != nil {
		return answer{err: err}
	}
	if !m.Authoritative {
		return p.parseReferral(m)
	}
	name := p.Name
	for {
		if found, ttl := p.matchingRecords(m.Answer, name); len(found) > 0 {
			a.view.Outcome = OutcomeRecords
			a.view.Records = found
			a.view.Authoritative = true
			a.setNameTTL(ttl)
			a.view.FromWildcardOrDNAME = a.view.FromWildcardOrDNAME ||
				(p.Type == dnsdata.TypeCNAME && hasCoveringDNAME(m.Answer, name))
			return a
		}
		target, ttl, synthesized := aliasTarget(m.Answer, name)
		if target == "" {
			break
		}
		if len(a.view.Aliases) == 0 {
			a.view.TTL, a.view.FromWildcardOrDNAME = ttl, synthesized
		}
		if isParentSideType(p.Type) { // an alias is not a delegation, whatever its target
			a.view.Aliases = []dnsdata.Name{target}
			a.view.Outcome = OutcomeNoData
			return a
		}
		isLoop := target == p.Name || slices.Contains(p.visitedAliases, target) ||
			slices.Contains(a.view.Aliases, target)
		if isLoop || len(p.visitedAliases)+len(a.view.Aliases) == maxAliases {
			a.view.Outcome = OutcomeAliasLoop
			return a
		}
		a.view.Aliases = append(a.view.Aliases, target)
		name = target
		if slices.ContainsFunc(p.unqueriedZones, target.In) {
			a.view.Outcome = OutcomeUnqueriedZone
			return a
		}
		if !target.In(p.apex) { // ignore this server's data for other zones
			a.nextHop = &nextHop{name: target}
			return a
		}
	}
	if hasCoveringDNAME(m.Answer, name) {
		return answer{err: errors.New("returned a DNAME record without the synthesized CNAME record")}
	}
	return p.parseNegative(m, name, a)
}

// setNameTTL sets the TTL of the view, unless an alias at the query name has already determined it.
func (a *answer) setNameTTL(ttl uint32) {
	if len(a.view.Aliases) == 0 {
		a.view.TTL = ttl
	}
}

// parseNegative completes a for a response that has no records at name, the end of its alias chain.
func (p responseParser) parseNegative(m *dns.Msg, name dnsdata.Name, a answer) answer {
	outcome := OutcomeNoData
	if m.Rcode == dns.RcodeNameError {
		outcome = OutcomeNXDomain
	}
	for _, rr := range m.Ns {
		soa, ok := rr.(*dns.SOA)
		if !ok {
			continue
		}
		if apex := ownerOf(soa); name.In(apex) {
			if !apex.In(p.apex) {
				return answer{err: fmt.Errorf("answers for %s instead of %s", apex, p.apex)}
			}
			a.view.Outcome = outcome
			a.view.Apex = apex
			a.view.Primary = wireName(soa.Ns)
			a.setNameTTL(min(soa.Hdr.Ttl, soa.Minttl))
			if name == p.Name && !isParentSideType(p.Type) {
				a.enclosingZone = apex
			}
			return a
		}
	}
	if name != p.Name {
		a.nextHop = &nextHop{name: name} // the server did not follow the alias
		return a
	}
	if h := p.childReferral(m); h != nil {
		a.nextHop = h
		return a
	}
	a.view.Outcome = outcome // not cached without an SOA record (RFC 2308, section 5)
	return a
}

// parseReferral interprets a response that is not authoritative for the query name.
func (p responseParser) parseReferral(m *dns.Msg) (a answer) {
	if h := p.childReferral(m); h != nil {
		a.nextHop = h
		return a
	}
	if isParentSideType(p.Type) && len(nsTargets(m.Ns, p.Name)) > 0 {
		// This is the delegation that was queried. Its DS records, if any, come in a separate
		// response.
		found, ttl := p.matchingRecords(m.Ns, p.Name)
		a.view.Outcome = OutcomeRecords
		a.view.Records = found
		a.view.TTL = ttl
		if len(found) == 0 {
			a.view.Outcome = OutcomeNoData
		}
		return a
	}
	for _, rr := range m.Ns {
		if rr.Header().Rrtype == dns.TypeNS {
			return answer{
				err: fmt.Errorf("refers to %s instead of answering for %s", strings.ToLower(rr.Header().Name), p.apex),
			}
		}
	}
	return answer{err: fmt.Errorf("is not authoritative for %s", p.apex)}
}

// childReferral returns the referral in m to a child zone that contains the query name, or nil if
// there is none.
func (p responseParser) childReferral(m *dns.Msg) *nextHop {
	for _, rr := range m.Ns {
		owner := ownerOf(rr)
		if rr.Header().Rrtype != dns.TypeNS || owner == p.apex || !owner.In(p.apex) || !p.Name.In(owner) {
			continue
		}
		if owner == p.Name && isParentSideType(p.Type) {
			continue
		}
		ns := sortedSet(nsTargets(m.Ns, owner))
		return &nextHop{name: p.Name, childZone: owner, childServerNames: ns, glue: extractGlue(m.Extra, ns)}
	}
	return nil
}

// matchingRecords returns the records of the query type that name owns, sorted, and their lowest
// TTL.
func (p responseParser) matchingRecords(section []dns.RR, name dnsdata.Name) (found []RR, ttl uint32) {
	for _, rr := range section {
		h := rr.Header()
		if dnsdata.Type(h.Rrtype) != p.Type || ownerOf(rr) != name {
			continue
		}
		if len(found) == 0 || h.Ttl < ttl {
			ttl = h.Ttl
		}
		found = append(found, p.convertRR(rr))
	}
	slices.SortFunc(found, func(a, b RR) int {
		return cmp.Or(strings.Compare(a.Value, b.Value), slices.Compare(a.TXTStrings, b.TXTStrings))
	})
	found = slices.CompactFunc(found, RR.equal)
	if len(found) > maxRecordsPerAnswer {
		// Many domains have dozens of verification records, which must not displace their SPF record.
		isSPF := func(r RR) bool { return dnsdata.IsSPF(strings.Join(r.TXTStrings, "")) }
		others := slices.DeleteFunc(slices.Clone(found), isSPF)
		found = append(slices.DeleteFunc(found, func(r RR) bool { return !isSPF(r) }), others...)
	}
	return found[:min(len(found), maxRecordsPerAnswer)], ttl // sorted first, so the subset is deterministic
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
			d.TXTStrings = append(d.TXTStrings, unescapeTXT(s))
		}
	case *dns.NS:
		target = rr.Ns
	case *dns.CNAME:
		target = rr.Target
	case *dns.MX:
		target = rr.Mx
	case *dns.SOA:
		target = rr.Ns
	}
	if target != "" {
		d.TargetName = wireName(target)
		d.Value = strings.ToLower(d.Value)
	}
	d.Value = d.Value[:min(len(d.Value), maxRDATATextLen)]
	return d
}

// wireName converts a name in a response. Such a name came from wire format, and so is valid. An
// invalid one would become "", which is in no zone and contains no name.
func wireName(text string) dnsdata.Name {
	n, _ := dnsdata.ParseName(text)
	return n
}

func ownerOf(rr dns.RR) dnsdata.Name { return wireName(rr.Header().Name) }

// sortedSet sorts names in place, and returns them without duplicates.
func sortedSet(names []dnsdata.Name) []dnsdata.Name {
	slices.Sort(names)
	return slices.Compact(names)
}

// aliasTarget returns the target of the CNAME record at name, or "" if there is none. The
// synthesized result reports whether a DNAME record above name produced it.
func aliasTarget(records []dns.RR, name dnsdata.Name) (target dnsdata.Name, ttl uint32, synthesized bool) {
	for _, rr := range records {
		owner := ownerOf(rr)
		switch rr := rr.(type) {
		case *dns.CNAME:
			if owner == name && target == "" {
				if target = wireName(rr.Target); target != "" {
					ttl = max(ttl, rr.Hdr.Ttl)
				}
			}
		case *dns.DNAME:
			// The synthesized CNAME record may have a TTL of 0 (RFC 6672, section 3.1).
			if owner != name && name.In(owner) {
				ttl, synthesized = max(ttl, rr.Hdr.Ttl), true
			}
		}
	}
	return target, ttl, synthesized && target != ""
}

// hasCoveringDNAME reports whether records contains a DNAME record at an ancestor of name.
func hasCoveringDNAME(records []dns.RR, name dnsdata.Name) bool {
	return slices.ContainsFunc(records, func(rr dns.RR) bool {
		owner := ownerOf(rr)
		return rr.Header().Rrtype == dns.TypeDNAME && owner != name && name.In(owner)
	})
}

// randomSibling returns a random, nonexistent name with the same parent as name.
func randomSibling(name dnsdata.Name) (dnsdata.Name, error) {
	return name.Parent().Child("x" + strings.ToLower(rand.Text()[:16]))
}

// unescapeTXT decodes the escapes \", \\ and \DDD that miekg/dns uses in TXT strings.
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
