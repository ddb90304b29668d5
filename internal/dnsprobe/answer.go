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
	maxFound     = 16 // records of one answer
	maxValueSize = 300
	maxStrings   = 32 // of 255 octets
)

func (r RR) equal(to RR) bool {
	return r.Type == to.Type && r.Value == to.Value && r.Name == to.Name && slices.Equal(r.Strings, to.Strings)
}

func (r RR) String() string {
	if r.Value == "" {
		return r.Type.String() + " (not a public address)"
	}
	return r.Type.String() + " " + r.Value
}

// answer is what one server says, or why that does not count.
type answer struct {
	server server
	err    error
	view   ServerView
	in     zone.Name // the zone of the name itself, if the server says which; or else empty
	next   *hop      // where to go on; nil: view is whole
	// message is the whole answer; nil: nobody needs it.
	message *dns.Msg
}

func (a answer) counts() bool { return a.err == nil }

// public says whether the server can be asked. Where another one can, nobody is told of one that cannot: only the
// nodes' own resolvers may know its name.
func (a answer) public() bool { return !errors.Is(a.err, errNotPublic) }

// silent is why an answer does not count.
func (a answer) silent() string {
	if !a.public() {
		return errNotPublic.Error()
	}
	return a.server.String() + ": " + a.err.Error()
}

// shows says whether something stands at the name.
func (a answer) shows() bool {
	return len(a.view.Aliases) > 0 || a.view.Outcome == OutcomeRecords
}

// reading is what a message is read for.
type reading struct {
	zone.Question
	apex   zone.Name
	passed []zone.Name // names that led here
	ours   []zone.Name
	prober *Prober
}

// read follows the records of a message as far as its server is an authority for them.
func (r reading) read(m *dns.Msg) (a answer) {
	if m.Rcode != dns.RcodeSuccess && m.Rcode != dns.RcodeNameError {
		return answer{err: fmt.Errorf("answers %s", rcodeText(m.Rcode))}
	}
	if !m.Authoritative {
		return r.referral(m)
	}
	at := r.Name
	for {
		if found, ttl := r.records(m.Answer, at); len(found) > 0 {
			a.view.Outcome, a.view.Records = OutcomeRecords, found
			a.settle(ttl)
			a.view.Synthesized = a.view.Synthesized || r.Type == zone.TypeCNAME && covered(m.Answer, at)
			return a
		}
		target, ttl, synthesized := alias(m.Answer, at)
		if target == "" {
			break
		}
		if len(a.view.Aliases) == 0 {
			a.view.TTL, a.view.Synthesized = ttl, synthesized
		}
		if delegates(r.Type) { // what stands there is no delegation, wherever it leads
			a.view.Aliases, a.view.Outcome = []zone.Name{target}, OutcomeNoData
			return a
		}
		circle := target == r.Name || slices.Contains(r.passed, target) || slices.Contains(a.view.Aliases, target)
		if circle || len(r.passed)+len(a.view.Aliases) == maxAliases {
			a.view.Outcome = OutcomeAliasLoop
			return a
		}
		a.view.Aliases = append(a.view.Aliases, target)
		at = target
		if slices.ContainsFunc(r.ours, target.In) {
			a.view.Outcome = OutcomeOwnZone
			return a
		}
		if !target.In(r.apex) { // what this server says of other zones does not count
			a.next = &hop{name: target}
			return a
		}
	}
	if covered(m.Answer, at) {
		return answer{err: errors.New("gives a DNAME record without the CNAME record that follows from it")}
	}
	return r.negative(m, at, a)
}

// settle notes how long what stands at the name itself is kept.
func (a *answer) settle(ttl uint32) {
	if len(a.view.Aliases) == 0 {
		a.view.TTL = ttl
	}
}

// negative reads an answer without a record at the end of the aliases that are in it.
func (r reading) negative(m *dns.Msg, at zone.Name, a answer) answer {
	for _, rr := range m.Ns {
		soa, ok := rr.(*dns.SOA)
		if !ok {
			continue
		}
		if apex, err := zone.ParseName(soa.Hdr.Name); err == nil && at.In(apex) {
			if !apex.In(r.apex) {
				return answer{err: fmt.Errorf("answers for %s instead of %s", apex, r.apex)}
			}
			a.view.Outcome = OutcomeNoData
			if m.Rcode == dns.RcodeNameError {
				a.view.Outcome = OutcomeNXDomain
			}
			a.settle(min(soa.Hdr.Ttl, soa.Minttl))
			if at == r.Name && !delegates(r.Type) {
				a.in = apex
			}
			return a
		}
	}
	if at != r.Name {
		a.next = &hop{name: at} // the server leaves it to us
		return a
	}
	if h := r.lower(m); h != nil {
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
func (r reading) referral(m *dns.Msg) (a answer) {
	if h := r.lower(m); h != nil {
		a.next = h
		return a
	}
	if delegates(r.Type) && len(targets(m.Ns, r.Name)) > 0 {
		// The delegation itself. It comes with the DS records, if any, in an answer of its own.
		found, ttl := r.records(m.Ns, r.Name)
		if a.view.Outcome, a.view.Records, a.view.TTL = OutcomeRecords, found, ttl; len(found) == 0 {
			a.view.Outcome = OutcomeNoData
		}
		return a
	}
	for _, rr := range m.Ns {
		if rr.Header().Rrtype == dns.TypeNS {
			return answer{err: fmt.Errorf("refers to %s instead of answering for %s", strings.ToLower(rr.Header().Name), r.apex)}
		}
	}
	return answer{err: fmt.Errorf("is no authority for %s", r.apex)}
}

// lower gives the zone below that a server refers to for the name.
func (r reading) lower(m *dns.Msg) *hop {
	for _, rr := range m.Ns {
		owner, err := zone.ParseName(rr.Header().Name)
		if rr.Header().Rrtype != dns.TypeNS || err != nil || owner == r.apex || !owner.In(r.apex) || !r.Name.In(owner) {
			continue
		}
		if owner == r.Name && delegates(r.Type) {
			continue
		}
		ns := targets(m.Ns, owner)
		slices.Sort(ns)
		ns = slices.Compact(ns)
		return &hop{name: r.Name, zone: owner, ns: ns, glue: glue(m.Extra, ns)}
	}
	return nil
}

// records are those of the type at a name, sorted.
func (r reading) records(from []dns.RR, at zone.Name) (found []RR, ttl uint32) {
	for _, rr := range from {
		h := rr.Header()
		if zone.Type(h.Rrtype) != r.Type {
			continue
		}
		if owner, err := zone.ParseName(h.Name); err != nil || owner != at {
			continue
		}
		if len(found) == 0 || h.Ttl < ttl {
			ttl = h.Ttl
		}
		found = append(found, r.data(rr))
	}
	slices.SortFunc(found, func(a, b RR) int {
		return cmp.Or(strings.Compare(a.Value, b.Value), slices.Compare(a.Strings, b.Strings))
	})
	found = slices.CompactFunc(found, RR.equal)
	return found[:min(len(found), maxFound)], ttl // the same ones, in whatever order they came
}

func (r reading) data(rr dns.RR) RR {
	d := RR{Type: r.Type, Value: strings.TrimPrefix(rr.String(), rr.Header().String())}
	name := ""
	switch rr := rr.(type) {
	case *dns.A, *dns.AAAA:
		if a := addressOf(rr); !r.prober.refuses(a) {
			d.Address = a
		} else {
			d.Value = ""
		}
	case *dns.TXT:
		for _, s := range rr.Txt[:min(len(rr.Txt), maxStrings)] {
			d.Strings = append(d.Strings, unescape(s))
		}
	case *dns.NS:
		name = rr.Ns
	case *dns.CNAME:
		name = rr.Target
	case *dns.MX:
		name = rr.Mx
	}
	if name != "" {
		d.Name, _ = zone.ParseName(name) // the message had it in wire form
		d.Value = strings.ToLower(d.Value)
	}
	d.Value = d.Value[:min(len(d.Value), maxValueSize)]
	return d
}

// alias gives where a CNAME record at a name, or a DNAME record above it, leads.
func alias(records []dns.RR, at zone.Name) (target zone.Name, ttl uint32, synthesized bool) {
	for _, rr := range records {
		owner, err := zone.ParseName(rr.Header().Name)
		if err != nil {
			continue
		}
		switch rr := rr.(type) {
		case *dns.CNAME:
			if owner == at && target == "" {
				if target, err = zone.ParseName(rr.Target); err == nil {
					ttl = max(ttl, rr.Hdr.Ttl)
				}
			}
		case *dns.DNAME:
			// The CNAME record beside it may have a TTL of 0 (RFC 6672 section 3.1).
			if owner != at && at.In(owner) {
				ttl, synthesized = max(ttl, rr.Hdr.Ttl), true
			}
		}
	}
	return target, ttl, synthesized && target != ""
}

// covered says whether a DNAME record above a name is among the records.
func covered(records []dns.RR, name zone.Name) bool {
	return slices.ContainsFunc(records, func(rr dns.RR) bool {
		owner, err := zone.ParseName(rr.Header().Name)
		return err == nil && rr.Header().Rrtype == dns.TypeDNAME && owner != name && name.In(owner)
	})
}

// sibling gives a name that nobody has, beside another.
func sibling(of zone.Name) (zone.Name, error) {
	return of.Parent().Child("x" + strings.ToLower(rand.Text()[:16]))
}

// unescape gives the octets of a TXT string as miekg/dns shows it: \" and \\ and \DDD.
func unescape(text string) string {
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
