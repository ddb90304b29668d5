package dnsprobe

import (
	"cmp"
	"context"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"github.com/miekg/dns"
	"golang.org/x/sync/errgroup"

	"authd/zone"
)

// maxRegistry is how many servers of a top-level domain are asked from outside. They have the same data, and many
// people ask them.
const maxRegistry = 4

// maxHosts bounds the addresses that are asked because a parent gives them.
const maxHosts = 32

// Parent asks every server of the zone above apex what it delegates apex to, with which
// glue, and whether it has a DS record; and then what answers at those addresses. It fails
// only where the parent or its servers cannot be found.
func (p *Prober) CheckDelegation(ctx context.Context, apex zone.Name) (zone.ParentView, error) {
	ctx, _, end := effortOf(ctx)
	defer end()
	view, err := p.LookupDelegation(ctx, apex)
	if err != nil {
		return view, err
	}
	var addresses []netip.Addr
	for _, s := range view.Servers {
		for _, g := range s.Glue {
			if !slices.Contains(addresses, g.Address) && len(addresses) < maxHosts {
				addresses = append(addresses, g.Address)
			}
		}
	}
	view.Hosts = ParallelMap(addresses, func(a netip.Addr) zone.ParentHost { return p.QueryZoneHost(ctx, a, apex) })
	return view, nil
}

// Delegation is Parent without Hosts.
func (p *Prober) LookupDelegation(ctx context.Context, apex zone.Name) (zone.ParentView, error) {
	q := zone.Question{Name: apex, Type: zone.TypeNS}
	if err := senseless(q); err != nil {
		return zone.ParentView{}, fmt.Errorf("asking the parent: %w", err)
	}
	ctx, _, end := effortOf(ctx)
	defer end()
	var view zone.ParentView
	for range 2 {
		parent, err := p.find(ctx, q)
		if err != nil {
			return zone.ParentView{}, fmt.Errorf("finding the zone above %s: %w", apex, err)
		}
		view.Parent = parent.apex
		servers := parent.servers
		if len(p.config.Roots) > 0 && parent.apex.NumLabels() < 2 {
			servers = p.some(servers, maxRegistry)
		}
		view.Servers = ParallelMap(servers, func(s server) zone.ParentServer { return p.delegates(ctx, s, parent.apex, apex) })
		if !parent.remembered || slices.ContainsFunc(view.Servers, func(s zone.ParentServer) bool { return s.QueryProblem == "" }) {
			break
		}
		p.forget(parent) // its servers may be others now
	}
	return view, nil
}

// Each asks some at a time, and gives what they said in order.
func ParallelMap[T, R any](whom []T, ask func(T) R) []R {
	results := make([]R, len(whom))
	var group errgroup.Group
	group.SetLimit(parallel)
	for i, one := range whom {
		group.Go(func() error {
			results[i] = ask(one)
			return nil
		})
	}
	_ = group.Wait() // none fails
	return results
}

// delegates is what one of the parent's servers says of apex.
func (p *Prober) delegates(ctx context.Context, s server, parent, apex zone.Name) zone.ParentServer {
	found := zone.ParentServer{Server: s.String(), Name: s.name, Address: s.address}
	ask := func(t zone.Type) (*dns.Msg, answer) {
		q := zone.Question{Name: apex, Type: t}
		m, err := p.askFor(ctx, s, Requester{}, q)
		if err != nil {
			return nil, answer{err: err}
		}
		a := reading{Question: q, apex: parent, prober: p}.read(m)
		if a.next != nil {
			a.err = fmt.Errorf("refers to %s instead of answering for %s", a.next.zone, parent)
		}
		return m, a
	}
	m, a := ask(zone.TypeNS)
	if !a.counts() {
		found.QueryProblem = a.err.Error()
		return found
	}
	ns := targets(slices.Concat(m.Answer, m.Ns), apex)
	if m.Authoritative && len(ns) > 0 {
		found.ServesChildZone = true
		return found
	}
	// The parent's side has the DS record (RFC 4035 section 3.1.4.1).
	above, ds := ask(zone.TypeDS)
	if !ds.counts() {
		found.QueryProblem = "asked for DS: " + ds.err.Error()
		return found
	}
	slices.Sort(ns)
	ns = slices.Compact(ns)
	found.NS, found.Glue = ns, glue(m.Extra, ns)
	for _, rr := range above.Answer {
		if one, ok := rr.(*dns.DS); ok && ds.view.Outcome == OutcomeRecords {
			found.DS = append(found.DS, dataOf(one))
		}
	}
	slices.Sort(found.DS)
	return found
}

// dataOf is the data of a DS record as people enter it.
func dataOf(ds *dns.DS) string {
	return fmt.Sprintf("%d %d %d %s", ds.KeyTag, ds.Algorithm, ds.DigestType, strings.ToUpper(ds.Digest))
}

// Fitting asks the server that signs a zone for its keys. It gives the data of each DS record that fits one of them, and
// which one the server wants now; empty: it does not say. Those with SHA-256 come first, because registrars want these.
func (p *Prober) ValidDSRecords(ctx context.Context, at netip.Addr, apex zone.Name) (list []string, wanted string, err error) {
	m, err := p.askFor(ctx, server{name: apex, address: at}, Requester{}, zone.Question{Name: apex, Type: zone.Type(dns.TypeDNSKEY)})
	if err != nil {
		return nil, "", err
	}
	wants, err := p.askFor(ctx, server{name: apex, address: at}, Requester{}, zone.Question{Name: apex, Type: zone.Type(dns.TypeCDS)})
	if err != nil {
		return nil, "", err
	}
	for _, digest := range []uint8{dns.SHA256, dns.SHA384, dns.SHA1} {
		for _, rr := range m.Answer {
			if key, ok := rr.(*dns.DNSKEY); ok && key.Flags&dns.SEP != 0 {
				if ds := key.ToDS(digest); ds != nil {
					list = append(list, dataOf(ds))
				}
			}
		}
	}
	if len(list) == 0 {
		return nil, "", fmt.Errorf("%s does not sign %s: it has no DNSKEY record", at, apex.Host())
	}
	for _, rr := range wants.Answer {
		if cds, ok := rr.(*dns.CDS); ok && slices.Contains(list, dataOf(&cds.DS)) {
			wanted = dataOf(&cds.DS)
		}
	}
	return list, wanted, nil
}

// glue are the addresses of name servers beside a referral.
func glue(records []dns.RR, of []zone.Name) []zone.Glue {
	var all []zone.Glue
	for _, rr := range records {
		name, err := zone.ParseName(rr.Header().Name)
		if err != nil || !slices.Contains(of, name) || len(all) == maxHosts {
			continue
		}
		if a := addressOf(rr); a.IsValid() {
			all = append(all, zone.Glue{Name: name, Address: a})
		}
	}
	slices.SortFunc(all, func(a, b zone.Glue) int {
		return cmp.Or(strings.Compare(string(a.Name), string(b.Name)), a.Address.Compare(b.Address))
	})
	return slices.Compact(all)
}

// addressOf is the address in an A or AAAA record; none in another.
func addressOf(rr dns.RR) (address netip.Addr) {
	switch rr := rr.(type) {
	case *dns.A:
		address, _ = netip.AddrFromSlice(rr.A.To4())
	case *dns.AAAA:
		address, _ = netip.AddrFromSlice(rr.AAAA.To16())
	}
	return address
}

// Serves asks what answers at an address for the zone's SOA record, and whether that is signed.
func (p *Prober) QueryZoneHost(ctx context.Context, at netip.Addr, apex zone.Name) zone.ParentHost {
	host := zone.ParentHost{Address: at}
	if p.refuses(at) {
		host.QueryProblem = errNotPublic.Error()
		return host
	}
	m, err := p.exchange(ctx, call{to: netip.AddrPortFrom(at, p.config.ServerPort), name: apex, kind: dns.TypeSOA, signed: true})
	switch {
	case err != nil:
		host.QueryProblem = err.Error()
	case m.Rcode == dns.RcodeServerFailure:
		host.QueryProblem = "answers SERVFAIL"
	default:
		host.Primary, _, host.Answer = startOf(m)
		for _, rr := range m.Answer {
			if s, ok := rr.(*dns.RRSIG); ok && s.TypeCovered == dns.TypeSOA {
				host.SignedUntil = max(host.SignedUntil, int64(s.Expiration))
			}
		}
	}
	return host
}

// startOf reads the SOA record with which a zone starts; otherwise it says what a server answers instead.
func startOf(m *dns.Msg) (primary zone.Name, serial uint32, instead string) {
	switch {
	case m.Rcode != dns.RcodeSuccess:
		return "", 0, rcodeText(m.Rcode)
	case !m.Authoritative:
		return "", 0, "no authority"
	}
	for _, rr := range m.Answer {
		if soa, ok := rr.(*dns.SOA); ok {
			if name, err := zone.ParseName(soa.Ns); err == nil {
				return name, soa.Serial, ""
			}
		}
	}
	return "", 0, "no SOA record"
}
