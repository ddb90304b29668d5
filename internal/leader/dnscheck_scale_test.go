package leader

import (
	"cmp"
	"context"
	"encoding/base64"
	"encoding/binary"
	"flag"
	"fmt"
	"maps"
	"net/netip"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/miekg/dns"

	"authd/internal/dnscheck"
	"authd/internal/dnscheck/dnsprobe"
	"authd/internal/testenv"
	"authd/keys"
	"authd/state"
	"authd/state/accounts"
	"authd/state/health"
	"authd/zone"
	"authd/zone/dnsdata"
)

// An oldInternet serves the zones KIND-N.test. The kinds are ok, nobounce, left (the records are
// gone), expired, lame (the provider refuses the zone), silent, claim, and import (a claim that an
// admin imported). The top-level domain has 13 addresses, and each provider has two.
type oldInternet struct {
	*testCluster
	numProviders          int
	toResolver, toServers atomic.Int64
}

func newOldInternet(tc *testCluster, numProviders int) *oldInternet {
	in := &oldInternet{testCluster: tc, numProviders: numProviders}
	prober, err := dnsprobe.New(dnsprobe.Config{
		Resolvers:       []netip.AddrPort{netip.MustParseAddrPort("10.0.0.1:53")},
		Exchange:        in.exchange,
		AllowedNetworks: []netip.Prefix{netip.MustParsePrefix("10.0.0.0/8")},
	})
	must(tc.t, err)
	tc.leader.cfg.Prober = prober
	return in
}

func (in *oldInternet) exchange(_ context.Context, _ string, question *dns.Msg, to netip.AddrPort) (*dns.Msg, error) {
	const resolver, tld, provider, silent = 0, 1, 2, 3
	role := int(to.Addr().As4()[1])
	if role == resolver {
		in.toResolver.Add(1)
	} else {
		in.toServers.Add(1)
	}
	q := question.Question[0]
	name, _ := dnsdata.ParseName(q.Name)
	apex := registrableDomainOf(name)
	kind, number, _ := strings.Cut(apex.FirstLabel(), "-")
	if role == silent || role == resolver && kind == "silent" {
		time.Sleep(2 * time.Second)
		return nil, os.ErrDeadlineExceeded
	}
	time.Sleep(20 * time.Millisecond)
	header := func(owner dnsdata.Name, t uint16) dns.RR_Header {
		return dns.RR_Header{Name: owner.String(), Rrtype: t, Class: dns.ClassINET, Ttl: 3600}
	}
	servers := func() (ns []dns.RR) {
		n, _ := strconv.Atoi(number)
		first, count := provider<<16+n%in.numProviders*2, 2
		switch kind {
		case "test":
			first, count = tld<<16, 13
		case "silent":
			first = silent<<16 + n%30_000*2
		}
		for i := range count {
			ns = append(ns, &dns.NS{Hdr: header(apex, dns.TypeNS), Ns: fmt.Sprintf("ns%d.host.test.", first+i)})
		}
		return ns
	}
	var target dnsdata.Name
	in.customerDNS.locked(func() {
		if !in.customerDNS.zonesWithRecordsRemoved[apex] {
			target = in.customerDNS.cnameTargetByName[name]
		}
	})
	m := new(dns.Msg).SetReply(question)
	m.Authoritative = role != resolver
	switch {
	case kind == "expired" || name.FirstLabel() == "_dmarc" && name == apex:
		m.Rcode = dns.RcodeNameError
		m.Ns = []dns.RR{&dns.SOA{Hdr: header(apex.Parent(), dns.TypeSOA), Minttl: 900}}
	case role == tld && kind != "test":
		m.Authoritative, m.Ns = false, servers()
	case kind == "lame" && role == resolver:
		m.Rcode = dns.RcodeServerFailure
	case kind == "lame":
		m.Authoritative, m.Rcode = false, dns.RcodeRefused
	case q.Qtype == dns.TypeNS && name == apex:
		m.Answer = servers()
	case q.Qtype == dns.TypeA && kind == "host":
		n, _ := strconv.Atoi(name.FirstLabel()[2:])
		m.Answer = []dns.RR{&dns.A{Hdr: header(name, dns.TypeA), A: []byte{10, byte(n >> 16), byte(n >> 8), byte(n)}}}
	case target != "" && (kind != "nobounce" || strings.Contains(q.Name, "_domainkey")):
		m.Answer = []dns.RR{&dns.CNAME{Hdr: header(name, dns.TypeCNAME), Target: target.String()}}
	default:
		m.Ns = []dns.RR{&dns.SOA{Hdr: header(apex, dns.TypeSOA), Minttl: 300}}
		if name != apex && name.FirstLabel() != "_domainkey" {
			m.Rcode = dns.RcodeNameError
		}
	}
	return m, nil
}

// add adds count tenants with one domain each.
func (in *oldInternet) add(kind string, count int) (ids []state.ID) {
	isClaim := kind == "claim" || kind == "import"
	if settings := in.State().Settings(); !isClaim {
		defer in.apply(state.SetSettings{Settings: settings})
		settings.VerificationDisabled = true
		in.apply(state.SetSettings{Settings: settings})
	}
	for range count {
		n := in.State().DomainCount() + 1
		tenant := fmt.Sprint(kind, "-", n)
		name := parseName(in.t, tenant+".test.")
		c := state.AddDomain{Name: name, Mode: zone.ModeCNAME, Tenant: tenant, Pool: "default",
			RegisteredDomain: name, PurchasedDomain: name, Imported: kind == "import"}
		binary.BigEndian.PutUint64(c.ID[:8], uint64(n)*0x9e3779b97f4a7c15)
		record := "v=DKIM1; k=rsa; p=" + base64.StdEncoding.EncodeToString(c.ID[:])
		c.Keys = []keys.Key{{Payload: record, SealedPrivateKey: []byte("sealed")}}
		in.apply(accounts.AddTenant{ID: tenant, Name: tenant}, c)
		if !isClaim && kind != "left" {
			in.addCustomerRecords(c.ID)
		}
		ids = append(ids, c.ID)
	}
	return ids
}

// record stores the result of one real check in all of ids, which are of one kind.
func (in *oldInternet) record(ids []state.ID) {
	if len(ids) == 0 {
		return
	}
	ctx, budget := dnsprobe.WithQueryBudget(context.Background(), dnsprobe.PriorityProven)
	defer budget.Release()
	seen, err := dnscheck.Check(ctx, in.leader.cfg.Prober, in.State(), in.domain(ids[0]), state.ID{})
	must(in.t, err)
	seen.CountsAtOnce = true
	for _, id := range ids {
		in.apply(state.NewDNSCheck(in.domain(id), seen))
	}
}

// age adds the given number of customers of each kind. Their DNS last changed 200 days ago, or 10
// days for claims.
func (in *oldInternet) age(counts map[string]int) map[string][]state.ID {
	byKind := map[string][]state.ID{}
	for _, kind := range slices.Sorted(maps.Keys(counts)) {
		if kind != "claim" {
			byKind[kind] = in.add(kind, counts[kind])
			in.record(byKind[kind])
		}
	}
	time.Sleep(4 * day)
	for _, kind := range []string{"left", "expired"} {
		in.record(byKind[kind])
	}
	for _, id := range slices.Concat(byKind["lame"], byKind["silent"]) {
		in.apply(state.AdvanceDomain{ID: id}) // its mail stops
	}
	time.Sleep(186 * day)
	byKind["claim"] = in.add("claim", counts["claim"])
	in.record(byKind["claim"])
	// A check asks the servers in random order, so its duration varies. The state has whole seconds,
	// and the fraction left here must not decide in which of them a later check ends.
	time.Sleep(time.Until(time.Now().Add(10 * day).Truncate(time.Second)))
	in.takeCounts()
	return byKind
}

// takeCounts returns the queries to the resolver and to name servers since the last call.
func (in *oldInternet) takeCounts() (resolver, servers int) {
	return int(in.toResolver.Swap(0)), int(in.toServers.Swap(0))
}

// A customer who is gone costs less than one who sends mail, and is still checked every day.
func TestCostOfEachKindOfCustomer(t *testing.T) {
	const days = 2
	measure := func(kind string) (queries, checks int) {
		withTestCluster(t, func(t *testing.T, tc *testCluster) {
			in := newOldInternet(tc, 1)
			in.age(map[string]int{kind: 1})
			tc.leader.cfg.MinRoundInterval = 20 * time.Second
			tc.startTerm()
			time.Sleep(days * day)
			_, queries = in.takeCounts()
			checks = tc.numChecks("unchanged") + tc.numChecks("changed")
		})
		t.Logf("%s: %d queries in %d checks", kind, queries, checks)
		return queries, checks
	}
	okQueries, okChecks := measure("ok")
	if queries, checks := measure("nobounce"); queries > okQueries*11/10 || checks != okChecks {
		t.Errorf("nobounce: %d queries in %d checks, want about %d in %d", queries, checks, okQueries, okChecks)
	}
	for _, kind := range []string{"left", "expired", "lame", "silent", "claim", "import"} {
		if queries, checks := measure(kind); queries > okQueries/4 || checks < days {
			t.Errorf("%s: %d queries in %d checks, want at most %d in at least %d",
				kind, queries, checks, okQueries/4, days)
		}
	}
}

var million = flag.Bool("million", false, "run TestOldCustomerBase at full size, for two simulated hours")

// A platform has a million domains, 30% of which cannot send. In the long size, each domain stands
// for 50. Some customers remove their records, and every ten minutes one signs up, and adds the
// records five minutes later. None of them asks for a check.
func TestOldCustomerBase(t *testing.T) {
	testenv.MarkSlow(t)
	domains, scale, hours := testenv.Size(200, 20_000), 50, 8
	if *million {
		domains, scale, hours = 1_000_000, 1, 2
	}
	withTestCluster(t, func(t *testing.T, tc *testCluster) {
		tc.leader.cfg.checkScale = scale
		in := newOldInternet(tc, 500/scale)
		mix := map[string]int{"ok": 60, "nobounce": 10, "left": 12, "expired": 6, "lame": 4, "silent": 3, "claim": 5}
		for kind := range mix {
			mix[kind] *= domains / 100
		}
		byKind := in.age(mix)
		t.Logf("%d domains, %d of them verified", tc.State().DomainCount(),
			tc.State().Lists().DomainCountInState(state.DomainVerified))
		unnoticed := slices.Concat(byKind["ok"][:20], byKind["nobounce"][:10])
		for _, id := range unnoticed {
			tc.removeCustomerRecords(id)
		}
		tc.startTerm()
		start := time.Now()
		var signUp state.ID
		var slowestSignUp, slowestNotice, lag, slowLag time.Duration
		var toResolver, toServers, peak int
		for minute := 1; minute <= hours*60; minute++ {
			time.Sleep(time.Until(start.Add(time.Duration(minute) * time.Minute)))
			if issues := tc.checker().issues(); len(issues) > 0 {
				t.Fatalf("minute %d: issues = %v, want none", minute, issues)
			}
			stats := tc.leader.DNSCheckStats()
			lag, slowLag = max(lag, stats.Lag), max(slowLag, stats.SlowLag)
			unnoticed = slices.DeleteFunc(unnoticed, func(id state.ID) bool {
				_, isNoticed := tc.domain(id).Problems().About(health.KeyRecord(0))
				if isNoticed {
					slowestNotice = time.Since(start)
					tc.addCustomerRecords(id) // to keep the mix
				}
				return isNoticed
			})
			resolver, servers := in.takeCounts()
			toResolver += resolver * scale
			toServers += servers * scale
			peak = max(peak, servers*scale)
			switch minute % 10 {
			case 1:
				signUp = in.add("claim", 1)[0]
			case 6:
				tc.addCustomerRecords(signUp)
				isVerified := func() bool { return tc.stateOf(signUp) == state.DomainVerified }
				slowestSignUp = max(slowestSignUp, tc.waitFor(2*time.Minute, "a sign-up", isVerified))
			}
			if minute%60 == 0 {
				t.Logf("hour %d: queries a second: %d to name servers (busiest minute %d), %d to the resolver; %v",
					minute/60, toServers/3600, peak/60, toResolver/3600, stats.Results)
				if toServers > 300*3600 {
					t.Error("want at most 300 queries a second to name servers")
				}
				toResolver, toServers, peak = 0, 0, 0
			}
		}
		t.Logf("at most: sign-up verified after %s, removal noticed after %s (%d not yet), lag %s, slow lag %s",
			slowestSignUp, slowestNotice, len(unnoticed), lag, slowLag)
		if hours >= 8 && len(unnoticed) > 0 {
			t.Errorf("%d removals were not noticed within eight hours", len(unnoticed))
		}
	})
}

// The slow lane is more than a day behind. That is no issue, and delays no check that is awaited.
func TestSlowLaneDelaysNobody(t *testing.T) {
	withTestCluster(t, func(t *testing.T, tc *testCluster) {
		const round = 10 * time.Minute // each lane starts one check per round
		tc.leader.cfg.checkScale = maxChecksPerSecond
		tc.leader.cfg.MinRoundInterval = round
		in := newOldInternet(tc, 1)
		byKind := in.age(map[string]int{"import": 150, "left": 150, "lame": 150})
		tc.startTerm()
		time.Sleep(2*day + round/2)
		c := tc.checker()
		for _, kind := range []string{"import", "left", "lame"} {
			c.mu.Lock()
			ids := slices.DeleteFunc(byKind[kind], func(id state.ID) bool {
				e := c.entries[id]
				return !e.isQueued || time.Since(time.Unix(e.dueAt, 0)) < day
			})
			slices.SortFunc(ids, func(a, b state.ID) int {
				return cmp.Compare(c.entries[b].dueAt, c.entries[a].dueAt)
			})
			c.mu.Unlock()
			if len(ids) < 2 {
				t.Fatalf("%s: %d checks are a day late, want at least 2", kind, len(ids))
			}
			if c.checkedRecently(tc.domain(ids[0])) {
				t.Errorf("%s: a key step does not wait for a check", kind)
			}
			time.Sleep(round)
			if !c.checkedRecently(tc.domain(ids[0])) {
				t.Errorf("%s: the check for a key step did not go first", kind)
			}
			tc.leader.CheckDNSSoon(t.Context(), ids[1])
			time.Sleep(round)
			if !c.checkedRecently(tc.domain(ids[1])) {
				t.Errorf("%s: the check for the setup page did not go first", kind)
			}
			tc.wantIssues("")
		}
		if stats := tc.leader.DNSCheckStats(); stats.SlowLag < day || stats.Lag != 0 {
			t.Errorf("DNSCheckStats() = %+v, want a day of lag, and only in the slow lane", stats)
		}
	})
}
