package dnscheck_test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"maps"
	"net"
	"net/netip"
	"os"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/miekg/dns"

	"authd/state"
	"authd/test/testnet"
	"authd/zone"
)

// These are the addresses of the servers that all scenarios share.
const (
	rootAddress        = "192.0.2.10"
	tldAddress         = "192.0.2.11" // serves the signed zone "test."
	authdServerAddress = "192.0.2.53" // authd
	resolverAddress    = "192.0.2.100"
)

// labServers holds the name servers and the resolver of the lab's simulated Internet.
type labServers struct {
	lab                                       *testnet.Lab
	tldServer, upToDateServer, outdatedServer *testnet.Knot
	resolver                                  *testnet.Unbound
	// addressesByApex lists the addresses of each zone's servers, by apex.
	addressesByApex map[string][]string

	mu                   sync.Mutex // guards edits of index, and tldRecordsByScenario
	index                *zone.Index
	tldRecordsByScenario map[string]string // records in the zone "test.", by scenario
}

// startServers starts the customers' name servers, those of their parent zones, an authd DNS server
// and a resolver.
func startServers(l *testnet.Lab, all []*scenario) *labServers {
	l.Helper()
	for _, network := range []string{"198.51.100.1/24", "203.0.113.1/24"} {
		l.Run("ip", "addr", "add", network, "dev", "lo")
	}
	s := &labServers{lab: l, tldRecordsByScenario: map[string]string{}, addressesByApex: map[string][]string{}}
	s.startAuthd()

	pools := map[string]*addressPool{
		"current":  {prefix: "198.51.100."},
		"outdated": {prefix: "203.0.113."},
		"lame":     {prefix: "203.0.113.", numUsed: 100},
		"tcp":      {prefix: "192.0.2.", numUsed: 110},
		"silent":   {prefix: "192.0.2.", numUsed: 200},
		"liar":     {prefix: "192.0.2.", numUsed: 220},
	}
	current := map[string]string{}
	outdated := map[string]string{}
	var signed []string
	for _, sc := range all {
		for _, apex := range slices.Sorted(maps.Keys(sc.zoneTextByApex)) {
			if _, dup := current[apex]; dup {
				l.Fatalf("%s: another scenario also uses the zone %s: choose a different name", sc.name, apex)
			}
			current[apex] = "" // filled in once all addresses are known
			for _, kind := range sc.serverBehaviorsOf(apex) {
				if pools[kind] == nil {
					l.Fatalf("%s: a server of %s is %q: want current, outdated, lame, tcp, liar or silent",
						sc.name, apex, kind)
				}
				s.addressesByApex[apex] = append(s.addressesByApex[apex], pools[kind].next())
			}
		}
		for apex := range sc.zoneTextByApex {
			current[apex] = s.zoneFile(sc, apex, sc.zoneTextByApex[apex])
			if slices.Contains(sc.serverKindsByApex[apex], "outdated") {
				outdated[apex] = ""
				if text, ok := sc.outdatedZoneTextByApex[apex]; ok {
					outdated[apex] = s.zoneFile(sc, apex, text)
				}
			}
			if sc.isSigned(apex) {
				signed = append(signed, apex)
			}
		}
	}
	s.upToDateServer = l.StartKnot("current", pools["current"].listenAddresses(), current, signed...)
	if len(pools["outdated"].allocated)+len(pools["lame"].allocated) > 0 {
		s.outdatedServer = l.StartKnot("outdated",
			slices.Concat(pools["outdated"].listenAddresses(), pools["lame"].allocated), outdated)
	}
	parent := ""
	for _, sc := range all {
		parent = s.updateTLDZone(sc)
	}
	root := ". NS a.root.\na.root. A " + rootAddress + "\ntest. NS ns.test.\nns.test. A " + tldAddress +
		"\nletters.example. NS ns1.letters.test.\n"
	l.StartKnot("root", []string{rootAddress}, map[string]string{".": root})
	s.tldServer = l.StartKnot("parent", []string{tldAddress}, map[string]string{"test.": parent}, "test.")
	for _, address := range pools["tcp"].allocated {
		startTCPProxy(l, address, s.upToDateServer.Addresses[0])
	}
	for _, address := range pools["liar"].allocated {
		startZoneCutHidingProxy(l, address, s.upToDateServer.Addresses[0])
	}
	s.resolver = l.StartUnbound(resolverAddress, ". NS a.root.\na.root. A "+rootAddress+"\n",
		queryDNSKEY(l, tldAddress, "test.").String())
	return s
}

// startAuthd starts authd's DNS server with the answers of baseState.
func (s *labServers) startAuthd() {
	l := s.lab
	s.index = baseState().BuildDNSIndex()
	server, err := zone.Listen(zone.ServerConfig{
		Listen: []netip.AddrPort{netip.MustParseAddrPort(authdServerAddress + ":53")}, Workers: 1, Index: s.index,
		RateLimit: zone.RateLimit{Off: true}, Logger: slog.New(slog.DiscardHandler),
	})
	if err != nil {
		l.Fatal(err)
	}
	l.Cleanup(func() { server.Close(l.Context()) })
}

// updateTLDZone stores the scenario's records for the zone "test." and returns the text of that
// whole zone.
func (s *labServers) updateTLDZone(sc *scenario) string {
	s.tldRecordsByScenario[sc.name] = sc.tldRecords
	for apex := range sc.zoneTextByApex {
		if parentZone(sc, apex) == "" {
			s.tldRecordsByScenario[sc.name] += s.delegationRecords(apex)
		}
		if sc.isSigned(apex) {
			s.tldRecordsByScenario[sc.name] += queryDNSKEY(s.lab,
				s.addressesByApex[apex][0], apex).ToDS(dns.SHA256).String() + "\n"
		}
	}
	return "@ NS ns.test.\nns A " + tldAddress +
		"\nletters NS ns1.letters\nns1.letters A " + authdServerAddress + "\n" +
		strings.Join(slices.Collect(maps.Values(s.tldRecordsByScenario)), "")
}

// queryDNSKEY returns the first DNSKEY record of the zone at apex.
func queryDNSKEY(l *testnet.Lab, address, apex string) *dns.DNSKEY {
	l.Helper()
	r, err := testnet.Query(address+":53", apex, dns.TypeDNSKEY)
	if err != nil || len(r.Answer) == 0 {
		l.Fatalf("query DNSKEY of %s = %v, %v, want a record", apex, r, err)
	}
	return r.Answer[0].(*dns.DNSKEY)
}

// An addressPool allocates IP addresses for one kind of server.
type addressPool struct {
	prefix    string
	numUsed   int
	allocated []string
}

func (p *addressPool) next() string {
	p.numUsed++
	address := fmt.Sprint(p.prefix, p.numUsed)
	if p.numUsed > 253 { // only the "current" pool grows this large
		address = fmt.Sprint("203.0.113.", p.numUsed-100)
	}
	p.allocated = append(p.allocated, address)
	return p.allocated[len(p.allocated)-1]
}

func (p *addressPool) listenAddresses() []string {
	return append(slices.Clone(p.allocated), p.prefix+"254")
}

// parentZone returns the scenario's zone that delegates apex, or "" if "test." delegates it.
func parentZone(s *scenario, apex string) string {
	for {
		_, rest, ok := strings.Cut(apex, ".")
		if !ok || rest == "" {
			return ""
		}
		if _, ok := s.zoneTextByApex[rest]; ok {
			return rest
		}
		apex = rest
	}
}

// delegationRecords returns the NS records of a zone and the addresses of its servers.
func (s *labServers) delegationRecords(apex string) string {
	var b strings.Builder
	for i, a := range s.addressesByApex[apex] {
		fmt.Fprintf(&b, "%s NS ns%d.%s\nns%d.%s A %s\n", apex, i+1, apex, i+1, apex, a)
	}
	return b.String()
}

// zoneFile returns text completed with the zone's NS records and the delegations of its children. A
// registrable domain also gets an MX record and a DMARC Policy Record, unless text begins with ";
// nothing else".
func (s *labServers) zoneFile(sc *scenario, apex, text string) string {
	all := s.delegationRecords(apex) + text
	for child := range sc.zoneTextByApex {
		if parentZone(sc, child) == apex {
			all += s.delegationRecords(child)
		}
	}
	if strings.Count(apex, ".") == 2 && !strings.HasPrefix(text, "; nothing else") {
		all += "@ MX 10 mail\nmail A 192.0.2.25\n_dmarc TXT \"v=DMARC1; p=none\"\n"
	}
	return all
}

// updateZone loads the scenario's current text for apex into its servers and flushes the resolver's
// cache.
func (s *labServers) updateZone(sc *scenario, apex string) error {
	if apex == sectionTLDRecords+"." {
		s.mu.Lock()
		defer s.mu.Unlock()
		if err := s.tldServer.UpdateZone(apex, s.updateTLDZone(sc)); err != nil {
			return err
		}
		for apex := range sc.zoneTextByApex {
			if err := s.resolver.FlushZone(apex); err != nil {
				return err
			}
		}
		return nil
	}
	if err := s.upToDateServer.UpdateZone(apex, s.zoneFile(sc, apex, sc.zoneTextByApex[apex])); err != nil {
		return err
	}
	if text, ok := sc.outdatedZoneTextByApex[apex]; ok {
		if err := s.outdatedServer.UpdateZone(apex, s.zoneFile(sc, apex, text)); err != nil {
			return err
		}
	}
	return s.resolver.FlushZone(apex)
}

// updateAuthdAnswers updates authd's DNS answers from the state old to st.
func (s *labServers) updateAuthdAnswers(old, st state.State, changed state.AnswersDelta) {
	s.mu.Lock()
	defer s.mu.Unlock()
	e := s.index.Edit()
	st.PublishChangesToIndex(e, old, changed)
	e.Commit()
}

// exchangeInLab sends a prober's query with its default timeout, which some scenarios rely on. A
// stall of the machine can cause a timeout too, so exchangeInLab reports one only once the servers
// are running. The prober's second attempt then succeeds.
func exchangeInLab(ctx context.Context, proto string, q *dns.Msg, to netip.AddrPort) (*dns.Msg, error) {
	client := dns.Client{Net: proto, Timeout: 2 * time.Second}
	m, _, err := client.ExchangeContext(ctx, q, to.String())
	if errors.Is(err, os.ErrDeadlineExceeded) {
		for _, address := range []string{
			rootAddress, tldAddress, authdServerAddress, "198.51.100.254", "203.0.113.254", resolverAddress,
		} {
			_, _ = testnet.Query(address+":53", "test.", dns.TypeSOA) // any reply will do
		}
	}
	return m, err
}

// startTCPProxy forwards TCP connections from address to another server. It does not serve UDP.
func startTCPProxy(l *testnet.Lab, address, to string) {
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
				out, err := net.Dial("tcp", to+":53")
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

// startZoneCutHidingProxy forwards queries from address to another server and strips the SOA and NS
// records from the responses, so that the zone appears to be part of its parent.
func startZoneCutHidingProxy(l *testnet.Lab, address, to string) {
	l.Helper()
	in, err := net.ListenPacket("udp", address+":53")
	if err != nil {
		l.Fatal(err)
	}
	server := &dns.Server{PacketConn: in, Handler: dns.HandlerFunc(func(w dns.ResponseWriter, m *dns.Msg) {
		client := dns.Client{Timeout: time.Minute}
		r, _, err := client.Exchange(m, to+":53")
		if err != nil {
			return
		}
		revealsCut := func(rr dns.RR) bool {
			return rr.Header().Rrtype == dns.TypeSOA ||
				rr.Header().Rrtype == dns.TypeNS
		}
		if t := m.Question[0].Qtype; t == dns.TypeSOA || t == dns.TypeNS && r.Authoritative {
			r.Answer = slices.DeleteFunc(r.Answer, revealsCut)
		}
		if r.Authoritative {
			r.Ns = slices.DeleteFunc(r.Ns, revealsCut)
		}
		w.WriteMsg(r)
	})}
	l.Cleanup(func() { server.Shutdown() })
	go server.ActivateAndServe()
}
