package testnet

import (
	"slices"
	"strings"

	"github.com/miekg/dns"
)

// AuthoritativeHandler returns a function that answers queries from the given records, following
// RFC 1034, section 4.3.2. It is authoritative for each zone whose SOA record is among them. It
// panics if a record cannot be parsed.
func AuthoritativeHandler(records ...string) func(m *dns.Msg, q dns.Question, tcp bool) {
	var all []dns.RR
	for _, text := range records {
		record, err := dns.NewRR(text)
		if err != nil {
			panic(err)
		}
		all = append(all, record)
	}
	lookup := func(name string, types ...uint16) (found []dns.RR) {
		for _, r := range all {
			if strings.EqualFold(r.Header().Name, name) &&
				(len(types) == 0 || slices.Contains(types, r.Header().Rrtype)) {
				found = append(found, r)
			}
		}
		return found
	}
	parent := func(name string) string {
		if next, end := dns.NextLabel(name, 0); !end {
			return name[next:]
		}
		return "."
	}
	exists := func(name string) bool {
		return slices.ContainsFunc(all, func(r dns.RR) bool {
			return dns.IsSubDomain(name, strings.ToLower(r.Header().Name))
		})
	}
	return func(m *dns.Msg, q dns.Question, tcp bool) {
		name := strings.ToLower(q.Name)
		for range 10 {
			apex := name
			if q.Qtype == dns.TypeDS && name != "." {
				apex = parent(name)
			}
			for len(lookup(apex, dns.TypeSOA)) == 0 {
				if apex == "." {
					if len(m.Answer) == 0 {
						m.Rcode = dns.RcodeRefused
					}
					return
				}
				apex = parent(apex)
			}
			m.Authoritative = true
			for cut := name; cut != apex; cut = parent(cut) {
				if ns := lookup(cut, dns.TypeNS); len(ns) > 0 && !(cut == name && q.Qtype == dns.TypeDS) {
					m.Ns, m.Authoritative = ns, len(m.Answer) > 0
					for _, rr := range ns {
						if host := strings.ToLower(rr.(*dns.NS).Ns); dns.IsSubDomain(apex, host) {
							m.Extra = append(m.Extra, lookup(host, dns.TypeA, dns.TypeAAAA)...)
						}
					}
					return
				}
				if d := lookup(cut, dns.TypeDNAME); len(d) > 0 && cut != name {
					target := strings.TrimSuffix(name, cut) + d[0].(*dns.DNAME).Target
					m.Answer = append(m.Answer, d[0], &dns.CNAME{
						Hdr:    dns.RR_Header{Name: name, Rrtype: dns.TypeCNAME, Class: dns.ClassINET},
						Target: target,
					})
					name = target
				}
			}
			if !dns.IsSubDomain(apex, name) {
				continue
			}
			owner := name
			if !exists(name) {
				for owner = parent(name); !exists(owner); owner = parent(owner) {
				}
				owner = "*." + owner
			}
			found := lookup(owner, q.Qtype)
			isAlias := len(found) == 0
			if isAlias {
				found = lookup(owner, dns.TypeCNAME)
			}
			for _, r := range found {
				r = dns.Copy(r)
				r.Header().Name = name
				m.Answer = append(m.Answer, r)
			}
			if len(found) == 0 {
				m.Ns = lookup(apex, dns.TypeSOA)
				if !exists(owner) {
					m.Rcode = dns.RcodeNameError
				}
				return
			}
			if !isAlias {
				return
			}
			name = strings.ToLower(found[0].(*dns.CNAME).Target)
		}
	}
}
