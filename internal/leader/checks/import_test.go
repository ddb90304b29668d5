package checks

import (
	"context"
	"fmt"
	"net/netip"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/miekg/dns"

	"authd/cluster"
	"authd/internal/dnscheck/dnsprobe"
	"authd/internal/leader/leadertest"
	"authd/internal/testenv"
	"authd/keys"
	"authd/state"
	"authd/state/accounts"
	"authd/state/health"
	"authd/zone"
	"authd/zone/dnsdata"
)

// These are the numbers of the name servers in useProviders. Server n is called nsN.host.test.
const (
	resolverServer = 1
	tldServer      = 2  // and the next
	crowdedServer  = 4  // and the next
	otherServers   = 10 // and the next 99
	silentServers  = 110
)

// useProviders gives the leader a real prober, and returns the number of queries to the crowded pair
// of servers. That pair has all zones, except those whose names start with "elsewhere" or "silent".
// It refuses those that start with "lame".
func (tc *testCluster) useProviders() *atomic.Int64 {
	var numCrowded atomic.Int64
	exchange := func(_ context.Context, _ string, question *dns.Msg, to netip.AddrPort) (*dns.Msg, error) {
		server := int(to.Addr().As4()[3])
		if server >= silentServers {
			time.Sleep(2 * time.Second)
			return nil, os.ErrDeadlineExceeded
		}
		time.Sleep(20 * time.Millisecond)
		if server/2 == crowdedServer/2 {
			numCrowded.Add(1)
		}
		return tc.respond(question, server), nil
	}
	prober, err := dnsprobe.New(dnsprobe.Config{
		Resolvers:       []netip.AddrPort{netip.MustParseAddrPort("192.0.2.1:53")},
		Exchange:        exchange,
		AllowedNetworks: []netip.Prefix{netip.MustParsePrefix("192.0.2.0/24")},
	})
	must(tc.T, err)
	tc.Prober = prober
	return &numCrowded
}

const importedKeyRecord = "v=DKIM1; k=rsa; p=aW1wb3J0ZWQ="

// respond returns the response of a server in useProviders.
func (tc *testCluster) respond(question *dns.Msg, server int) *dns.Msg {
	m := new(dns.Msg).SetReply(question)
	q := question.Question[0]
	name := parseName(tc.T, q.Name)
	apex := leadertest.RegistrableDomainOf(name)
	header := func(owner dnsdata.Name, t uint16) dns.RR_Header {
		return dns.RR_Header{Name: owner.String(), Rrtype: t, Class: dns.ClassINET, Ttl: 3600}
	}
	first := crowdedServer
	switch label := apex.FirstLabel(); {
	case label == "test":
		first = tldServer
	case strings.HasPrefix(label, "elsewhere"):
		first = otherServers + leadertest.FirstProviderServerNumber(apex)
	case strings.HasPrefix(label, "silent"):
		first = silentServers + leadertest.FirstProviderServerNumber(apex)
	}
	var ns []dns.RR
	for n := range 2 {
		ns = append(ns, &dns.NS{Hdr: header(apex, dns.TypeNS), Ns: fmt.Sprintf("ns%d.host.test.", first+n)})
	}
	var target dnsdata.Name
	tc.CustomerDNS.Locked(func() { target = tc.CustomerDNS.CnameTargetByName[name] })
	m.Authoritative = server >= crowdedServer
	switch h := header(name, q.Qtype); {
	case server != resolverServer && !m.Authoritative:
		m.Ns = ns
	case m.Authoritative && strings.HasPrefix(apex.FirstLabel(), "lame"):
		m.Rcode = dns.RcodeRefused
	case q.Qtype == dns.TypeNS && name == apex:
		m.Answer = ns
	case q.Qtype == dns.TypeA && apex.FirstLabel() == "host":
		n, _ := strconv.Atoi(name.FirstLabel()[2:])
		m.Answer = []dns.RR{&dns.A{Hdr: h, A: []byte{192, 0, 2, byte(n)}}}
	case q.Qtype == dns.TypeTXT && name.FirstLabel() == "_dmarc" && name.Parent() == apex:
		m.Answer = []dns.RR{&dns.TXT{Hdr: h, Txt: []string{"v=DMARC1; p=none"}}}
	case q.Qtype == dns.TypeTXT && name.FirstLabel() == "old":
		m.Answer = []dns.RR{&dns.TXT{Hdr: h, Txt: []string{importedKeyRecord}}}
	case target != "":
		m.Answer = []dns.RR{&dns.CNAME{Hdr: header(name, dns.TypeCNAME), Target: target.String()}}
	default:
		m.Ns = []dns.RR{&dns.SOA{Hdr: header(apex, dns.TypeSOA), Minttl: 300}}
		if name != apex && name.FirstLabel() != "send" && name.FirstLabel() != "_domainkey" {
			m.Rcode = dns.RcodeNameError
		}
	}
	return m
}

// addCustomers adds count tenants with one pending domain each. They have added their records.
func (tc *testCluster) addCustomers(prefix string, count int) (ids []state.ID) {
	for n := range count {
		ids = append(ids, tc.AddDomains(fmt.Sprint(prefix, n, "x"), 1, false)...)
		tc.AddCustomerRecords(ids[n])
	}
	return ids
}

// importCustomers imports count tenants with one domain each. They have only a copy of their key.
func (tc *testCluster) importCustomers(count int) (ids []state.ID) {
	for n := range count {
		tenant := fmt.Sprint("imported", n)
		name := parseName(tc.T, "send."+tenant+".test.")
		id := state.ID{0: byte(n), 1: byte(n >> 8), 4: byte(n), 15: 0xff}
		key := keys.Key{Payload: importedKeyRecord, SealedPrivateKey: []byte("sealed")}
		tc.Apply(accounts.AddTenant{ID: tenant, Name: tenant}, state.AddDomain{
			ID: id, Name: name, Mode: zone.ModeCNAME, Tenant: tenant, Pool: "default",
			RegisteredDomain: name, PurchasedDomain: name,
			ImportedKeys: []state.ImportedKey{{Selector: "old", Key: key}},
		})
		ids = append(ids, id)
	}
	return ids
}

// importSize returns the number of domains to import, and the time in which they must be checked:
// 20 minutes for 5,000.
func importSize(t *testing.T) (domains int, goal time.Duration) {
	testenv.MarkSlow(t)
	domains = testenv.Size(400, 5000)
	return domains, 3*time.Minute + 17*time.Minute*time.Duration(domains)/5000
}

// waitForChecks fails the test unless all domains are checked and verified within goal.
func (tc *testCluster) waitForChecks(ids []state.ID, goal time.Duration) time.Duration {
	tc.T.Helper()
	return tc.WaitFor(goal, "the checks of the import", func() bool {
		for ; len(ids) > 0; ids = ids[1:] {
			d := tc.Domain(ids[0])
			if p, isSilent := d.Problems().About(health.Servers); isSilent {
				tc.T.Fatalf("%s has the problem %v", d.Name, p)
			}
			if d.State != state.DomainVerified || d.Health().AwaitsCheck() {
				return false
			}
		}
		return true
	})
}

// A platform imports domains that all have the same pair of name servers.
func TestImportAtOneProvider(t *testing.T) {
	domains, goal := importSize(t)
	for name, add := range map[string]func(tc *testCluster) []state.ID{
		"with keys":             func(tc *testCluster) []state.ID { return tc.importCustomers(domains) },
		"one tenant per domain": func(tc *testCluster) []state.ID { return tc.addCustomers("tenant", domains) },
		"one tenant": func(tc *testCluster) []state.ID {
			ids := tc.AddDomains("acme", domains, false)
			for _, id := range ids {
				tc.AddCustomerRecords(id)
			}
			return ids
		},
	} {
		t.Run(name, func(t *testing.T) {
			withTestCluster(t, func(t *testing.T, tc *testCluster) {
				queries := tc.useProviders()
				ids := add(tc)
				tc.startTerm()
				took := tc.waitForChecks(ids, goal)
				t.Logf("%d domains checked after %s and %d queries", domains, took, queries.Load())
				tc.wantIssues("")
			})
		})
	}
}

// checkNow presses "Check now" as a client does, which retries after five seconds. It returns the
// time until the domain is verified.
func (tc *testCluster) checkNow(id state.ID) time.Duration {
	start := time.Now()
	for {
		err := tc.verify(id)
		if err == nil && tc.StateOf(id) == state.DomainVerified {
			return time.Since(start)
		}
		if time.Since(start) > 30*time.Second {
			tc.T.Errorf("VerifyDomain(%s) = %v after 30s of retries", tc.Domain(id).Name, err)
			return time.Since(start)
		}
		time.Sleep(5 * time.Second)
	}
}

// During an import, 300 customers press "Check now" at the same moment, 50 of them at the
// crowded provider. So do 200 free accounts, again and again. Old and new customers of that provider
// must not notice.
func TestCheckNowInACrowd(t *testing.T) {
	domains, goal := importSize(t)
	for name, pending := range map[string]string{
		"names of others":           "send.imported%d.test.",
		"silent name servers":       "silent%d.test.",
		"zones that the pair lacks": "lame%d.test.",
	} {
		t.Run(name, func(t *testing.T) {
			withTestCluster(t, func(t *testing.T, tc *testCluster) {
				tc.useProviders()
				imported := tc.importCustomers(domains)
				live := tc.AddDomains("live", 1, true)[0]
				newcomers := tc.addCustomers("new", 100)
				signUps := append(tc.addCustomers("signup", 50), tc.addCustomers("elsewhere", 250)...)
				var hostile []state.ID
				for n := range 200 {
					nameOf := func(int) string { return fmt.Sprintf(pending, n) }
					hostile = append(hostile, tc.AddNamedDomains(fmt.Sprint("free", n), 1, false, nameOf)...)
				}
				tc.startTerm()
				ctx, stop := context.WithCancel(t.Context())
				var crowd, bystanders sync.WaitGroup
				defer crowd.Wait()
				defer stop()
				for _, id := range hostile {
					crowd.Go(func() {
						for ctx.Err() == nil {
							tc.verify(id)
							time.Sleep(5 * time.Second)
						}
					})
				}
				signUpWaits := make([]time.Duration, len(signUps))
				for i, id := range signUps {
					time.Sleep(time.Microsecond)
					bystanders.Go(func() { signUpWaits[i] = tc.checkNow(id) })
				}
				waits := make([]time.Duration, 2*len(newcomers))
				for i, id := range newcomers {
					bystanders.Go(func() {
						time.Sleep(time.Duration(i+1) * 2 * time.Second)
						waits[2*i] = tc.checkNow(id)
						waits[2*i+1] = tc.checkNow(live)
					})
				}
				took := tc.waitForChecks(imported, goal)
				bystanders.Wait()
				slices.Sort(waits)
				p99 := waits[len(waits)*99/100-1]
				t.Logf("import %s; bystanders wait %s (median), %s (99%%), %s (maximum); sign-ups at most %s",
					took, waits[len(waits)/2], p99, slices.Max(waits), slices.Max(signUpWaits))
				if p99 > 5*time.Second || slices.Max(signUpWaits) > 30*time.Second {
					t.Error("want at most 5s for 99% of the bystanders, and 30s for every sign-up")
				}
			})
		})
	}
}

// Repeated checks are quick ones, but those do not count for a key switch or an expiry.
func TestKeyStepsNeedFullCheck(t *testing.T) {
	for _, verified := range []bool{false, true} {
		withTestCluster(t, func(t *testing.T, tc *testCluster) {
			queries := tc.useProviders()
			id := tc.AddDomains("acme", 1, verified)[0]
			time.Sleep(time.Until(time.Unix(tc.Domain(id).DeleteAt, 0)))
			tc.startTerm()
			err := tc.verify(id)
			must(t, err)
			time.Sleep(30 * time.Minute)
			// nextCheck returns the number of queries of the next check.
			nextCheck := func() int64 {
				checks, before := tc.numChecks("unchanged"), queries.Load()
				tc.WaitFor(5*hour, "a check", func() bool { return tc.numChecks("unchanged") > checks })
				return queries.Load() - before
			}
			quick := nextCheck()
			if tc.checker.CheckedRecently(tc.Domain(id)) {
				t.Errorf("verified = %t: CheckedRecently() = true after a quick check", verified)
			}
			full := nextCheck()
			if quick > 10 || full < 25 || !tc.checker.CheckedRecently(tc.Domain(id)) {
				t.Errorf("verified = %t: checks sent %d and %d queries, want a quick one, then a full one that counts",
					verified, quick, full)
			}
		})
	}
}

func TestLateRoutineChecksRaiseIssue(t *testing.T) {
	withTestCluster(t, func(t *testing.T, tc *testCluster) {
		tc.AddDomains("acme", 1, true)
		time.Sleep(day)
		prober := &busyProber{CustomerDNS: tc.CustomerDNS}
		prober.isBusy.Store(true)
		tc.Prober = prober
		tc.startTerm()
		tc.WaitFor(hour, "an attempt", func() bool { return tc.numChecks("postponed") > 0 })
		time.Sleep(19 * time.Minute)
		tc.wantIssues("")
		time.Sleep(3 * time.Minute)
		tc.wantIssues("dns_checks_failing")
		tc.wantCause(cluster.CauseChecksDelayed)
		prober.isBusy.Store(false)
		time.Sleep(7 * time.Minute)
		tc.wantIssues("")
	})
}

// A busyProber fails while isBusy is set, as if too many queries were waiting.
type busyProber struct {
	*leadertest.CustomerDNS
	isBusy atomic.Bool
}

func (p *busyProber) Trace(ctx context.Context, r dnsprobe.TraceRequest) ([]dnsprobe.Trace, error) {
	if p.isBusy.Load() {
		dnsprobe.MarkServerBusy(ctx)
	}
	return p.CustomerDNS.Trace(ctx, r)
}
