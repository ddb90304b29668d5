package dnscheck_test

import (
	"fmt"
	"io"
	"log/slog"
	"maps"
	"net"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/miekg/dns"

	"authd/cluster/state"
	"authd/zone"
	"authd/zone/zonetest"
)

// Addresses of the servers that all situations share.
const (
	rootAddress     = "192.0.2.10"
	testAddress     = "192.0.2.11" // the zone "test.", which is signed
	platformAddress = "192.0.2.53" // authd
	resolver        = "192.0.2.100"
)

// servers are the name servers of the Internet in the lab.
type servers struct {
	lab                       *zonetest.Lab
	parent, current, outdated *zonetest.Knot
	resolver                  *zonetest.Unbound
	// addresses are those of a zone's servers, by apex.
	addresses map[string][]string

	mu       sync.Mutex // guards changes of the tree, and what follows
	tree     *zone.Index
	registry map[string]string // records in the zone "test.", by situation
}

// startServers starts the customers' servers, their parents, authd's answers and a resolver.
func startServers(l *zonetest.Lab, all []*situation) *servers {
	l.Helper()
	for _, network := range []string{"198.51.100.1/24", "203.0.113.1/24"} {
		l.Run("ip", "addr", "add", network, "dev", "lo")
	}
	s := &servers{lab: l, registry: map[string]string{}, addresses: map[string][]string{}}
	s.tree = foundation().BuildIndex()
	server, err := zone.Listen(zone.ServerConfig{
		Listen: []netip.AddrPort{netip.MustParseAddrPort(platformAddress + ":53")}, Workers: 1, Index: s.tree,
		RateLimit: zone.RateLimit{Off: true}, Logger: slog.New(slog.DiscardHandler),
	})
	if err != nil {
		l.Fatal(err)
	}
	l.Cleanup(func() { server.Close(l.Context()) })

	pools := map[string]*pool{
		"current": {prefix: "198.51.100."}, "outdated": {prefix: "203.0.113."}, "lame": {prefix: "203.0.113.", used: 100},
		"tcp": {prefix: "192.0.2.", used: 110}, "silent": {prefix: "192.0.2.", used: 200}, "liar": {prefix: "192.0.2.", used: 220},
	}
	current, outdated := map[string]string{}, map[string]string{}
	var signed []string
	for _, one := range all {
		for _, apex := range slices.Sorted(maps.Keys(one.zones)) {
			if _, there := current[apex]; there {
				l.Fatalf("%s: another situation has the zone %s too: choose another name", one.name, apex)
			}
			current[apex] = "" // until the addresses of all are known
			for _, kind := range one.serversOf(apex) {
				if pools[kind] == nil {
					l.Fatalf("%s: a server of %s is %q: want current, outdated, lame, tcp, liar or silent", one.name, apex, kind)
				}
				s.addresses[apex] = append(s.addresses[apex], pools[kind].next())
			}
		}
		for apex := range one.zones {
			current[apex] = s.text(one, apex, one.zones[apex])
			if slices.Contains(one.kinds[apex], "outdated") {
				outdated[apex] = ""
				if text, ok := one.outdated[apex]; ok {
					outdated[apex] = s.text(one, apex, text)
				}
			}
			if one.signed(apex) {
				signed = append(signed, apex)
			}
		}
	}
	s.current = l.StartKnot("current", pools["current"].all(), current, signed...)
	if len(pools["outdated"].given)+len(pools["lame"].given) > 0 {
		s.outdated = l.StartKnot("outdated", slices.Concat(pools["outdated"].all(), pools["lame"].given), outdated)
	}
	parent := ""
	for _, one := range all {
		parent = s.register(one)
	}
	root := ". NS a.root.\na.root. A " + rootAddress + "\ntest. NS ns.test.\nns.test. A " + testAddress +
		"\nletters.example. NS ns1.letters.test.\n"
	l.StartKnot("root", []string{rootAddress}, map[string]string{".": root})
	s.parent = l.StartKnot("parent", []string{testAddress}, map[string]string{"test.": parent}, "test.")
	for _, address := range pools["tcp"].given {
		overTCP(l, address, s.current.Addresses[0])
	}
	for _, address := range pools["liar"].given {
		lying(l, address, s.current.Addresses[0])
	}
	s.resolver = l.StartUnbound(resolver, ". NS a.root.\na.root. A "+rootAddress+"\n", keyOf(l, testAddress, "test.").String())
	return s
}

// register notes what the zone "test." has for a situation, and gives the whole zone.
func (s *servers) register(one *situation) string {
	s.registry[one.name] = one.parent
	for apex := range one.zones {
		if above(one, apex) == "" {
			s.registry[one.name] += s.delegation(apex)
		}
		if one.signed(apex) {
			s.registry[one.name] += keyOf(s.lab, s.addresses[apex][0], apex).ToDS(dns.SHA256).String() + "\n"
		}
	}
	return "@ NS ns.test.\nns A " + testAddress + "\nletters NS ns1.letters\nns1.letters A " + platformAddress + "\n" +
		strings.Join(slices.Collect(maps.Values(s.registry)), "")
}

// keyOf is the key that signs a zone.
func keyOf(l *zonetest.Lab, address, apex string) *dns.DNSKEY {
	l.Helper()
	r, err := zonetest.Query(address+":53", apex, dns.TypeDNSKEY)
	if err != nil || len(r.Answer) == 0 {
		l.Fatalf("asking for the key of %s: %v, %v", apex, r, err)
	}
	return r.Answer[0].(*dns.DNSKEY)
}

// pool gives addresses away.
type pool struct {
	prefix string
	used   int
	given  []string
}

func (p *pool) next() string {
	p.used++
	address := fmt.Sprint(p.prefix, p.used)
	if p.used > 253 { // only the current ones are so many
		address = fmt.Sprint("203.0.113.", p.used-100)
	}
	p.given = append(p.given, address)
	return p.given[len(p.given)-1]
}

func (p *pool) all() []string { return append(slices.Clone(p.given), p.prefix+"254") }

// above is the zone of a situation that delegates another; empty: "test." does.
func above(s *situation, apex string) string {
	for {
		_, rest, ok := strings.Cut(apex, ".")
		if !ok || rest == "" {
			return ""
		}
		if _, has := s.zones[rest]; has {
			return rest
		}
		apex = rest
	}
}

// delegation has the NS records of a zone, and the addresses of its servers.
func (s *servers) delegation(apex string) string {
	var b strings.Builder
	for i, a := range s.addresses[apex] {
		fmt.Fprintf(&b, "%s NS ns%d.%s\nns%d.%s A %s\n", apex, i+1, apex, i+1, apex, a)
	}
	return b.String()
}

// text is a zone's master file. What each zone has anyway is added: its servers, those of the zones
// below, and in a registered domain mailboxes and a DMARC record, unless the text begins with "; nothing
// else".
func (s *servers) text(one *situation, apex, text string) string {
	all := s.delegation(apex) + text
	for lower := range one.zones {
		if above(one, lower) == apex {
			all += s.delegation(lower)
		}
	}
	if strings.Count(apex, ".") == 2 && !strings.HasPrefix(text, "; nothing else") {
		all += "@ MX 10 mail\nmail A 192.0.2.25\n_dmarc TXT \"v=DMARC1; p=none\"\n"
	}
	return all
}

// change gives the servers of a zone its new text.
func (s *servers) change(one *situation, apex string) error {
	if apex == sectionParent+"." {
		s.mu.Lock()
		defer s.mu.Unlock()
		if err := s.parent.UpdateZone(apex, s.register(one)); err != nil {
			return err
		}
		for apex := range one.zones {
			if err := s.resolver.FlushZone(apex); err != nil {
				return err
			}
		}
		return nil
	}
	if err := s.current.UpdateZone(apex, s.text(one, apex, one.zones[apex])); err != nil {
		return err
	}
	if text, ok := one.outdated[apex]; ok {
		if err := s.outdated.UpdateZone(apex, s.text(one, apex, text)); err != nil {
			return err
		}
	}
	return s.resolver.FlushZone(apex)
}

// publish answers with what a situation's machine has.
func (s *servers) publish(old, m state.State, changed state.Delta) {
	s.mu.Lock()
	defer s.mu.Unlock()
	e := s.tree.Edit()
	m.Publish(e, old, changed)
	e.Commit()
}

// overTCP passes TCP connections on to a server. Over UDP nobody answers.
func overTCP(l *zonetest.Lab, address, to string) {
	l.Helper()
	listener, err := net.Listen("tcp", address+":53")
	if err != nil {
		l.Fatal(err)
	}
	l.Cleanup(func() { listener.Close() })
	go func() {
		for {
			in, err := listener.Accept()
			if err != nil {
				return
			}
			go func() {
				defer in.Close()
				out, err := net.DialTimeout("tcp", to+":53", time.Second)
				if err != nil {
					return
				}
				defer out.Close()
				go io.Copy(out, in)
				io.Copy(in, out)
			}()
		}
	}()
}

// lying passes questions on to a server, and keeps quiet about SOA and NS records. So it looks as if the
// zone were part of the one above.
func lying(l *zonetest.Lab, address, to string) {
	l.Helper()
	in, err := net.ListenPacket("udp", address+":53")
	if err != nil {
		l.Fatal(err)
	}
	server := &dns.Server{PacketConn: in, Handler: dns.HandlerFunc(func(w dns.ResponseWriter, m *dns.Msg) {
		r, err := dns.Exchange(m, to+":53")
		if err != nil {
			return
		}
		secret := func(rr dns.RR) bool { return rr.Header().Rrtype == dns.TypeSOA || rr.Header().Rrtype == dns.TypeNS }
		if t := m.Question[0].Qtype; t == dns.TypeSOA || t == dns.TypeNS && r.Authoritative {
			r.Answer = slices.DeleteFunc(r.Answer, secret)
		}
		if r.Authoritative {
			r.Ns = slices.DeleteFunc(r.Ns, secret)
		}
		w.WriteMsg(r)
	})}
	l.Cleanup(func() { server.Shutdown() })
	go server.ActivateAndServe()
}
