package leader

import (
	"context"
	"net/netip"
	"os"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/miekg/dns"

	"authd/internal/dnscheck/dnsprobe"
	"authd/internal/testenv"
	"authd/keys"
	"authd/state"
	"authd/state/health"
	"authd/state/platform"
)

// blockProviders makes all providers drop or refuse the leader's queries, but not its resolver's.
// At the end of a key's alias, the resolver finds the texts that resolve returns for the real one.
func (in *oldInternet) blockProviders(refuses bool, resolve func(key string) []string) {
	resolver := netip.MustParseAddrPort("10.0.0.1:53")
	exchange := func(ctx context.Context, proto string, q *dns.Msg, to netip.AddrPort) (*dns.Msg, error) {
		switch isProvider := to.Addr().As4()[1] > 1; {
		case ctx.Err() != nil:
			return nil, ctx.Err()
		case isProvider && refuses:
			return new(dns.Msg).SetRcode(q, dns.RcodeRefused), nil
		case isProvider:
			time.Sleep(10 * time.Second) // the longest timeout, which uses up the check's budget
			return nil, os.ErrDeadlineExceeded
		}
		m, err := in.exchange(ctx, proto, q, to)
		if to == resolver && q.Question[0].Qtype == dns.TypeTXT && len(m.Answer) > 0 && !q.CheckingDisabled {
			target := parseName(in.t, m.Answer[0].(*dns.CNAME).Target)
			d, _ := in.State().DomainOfTarget(target)
			key, _ := d.Answers.LookupTXT(target)
			for _, text := range resolve(key) {
				header := dns.RR_Header{Name: target.String(), Rrtype: dns.TypeTXT, Class: dns.ClassINET}
				m.Answer = append(m.Answer, &dns.TXT{Hdr: header, Txt: []string{text}})
			}
		}
		return m, err
	}
	prober, err := dnsprobe.New(dnsprobe.Config{
		Resolvers:       []netip.AddrPort{resolver},
		Exchange:        exchange,
		AllowedNetworks: []netip.Prefix{netip.MustParsePrefix("10.0.0.0/8")},
	})
	must(in.t, err)
	in.leader.cfg.Prober = prober
}

func TestProviderBlocksChecks(t *testing.T) {
	theKey := func(key string) []string { return []string{key} }
	for name, tt := range map[string]struct {
		refuses, sends bool
		resolve        func(key string) []string
	}{
		"drops":       {false, true, theKey},
		"refuses":     {true, true, theKey},
		"no key":      {true, false, func(string) []string { return nil }},
		"another key": {true, false, func(string) []string { return []string{importedKeyRecord} }},
		"two keys":    {true, false, func(key string) []string { return []string{key, importedKeyRecord} }},
	} {
		t.Run(name, func(t *testing.T) {
			withTestCluster(t, func(t *testing.T, tc *testCluster) {
				in := newOldInternet(tc, 100)
				counts := map[string]int{"ok": 1, "claim": 1}
				if name == "drops" {
					counts["ok"] = minFailuresPerWindow + 5 // a block must not use up the budget of failures
				}
				byKind := in.age(counts)
				ids, claim := byKind["ok"], byKind["claim"][0]
				tc.addCustomerRecords(claim)
				var isOutage atomic.Bool
				in.blockProviders(tt.refuses, func(key string) []string {
					if isOutage.Load() {
						return nil
					}
					return tt.resolve(key)
				})
				tc.leader.cfg.MinRoundInterval = 10 * time.Minute
				tc.startTerm()
				time.Sleep(5 * time.Minute) // between two rounds, so that no check spans a step of the story
				run := func(d time.Duration, mayBlame bool) {
					for range d / (10 * time.Minute) {
						time.Sleep(10 * time.Minute)
						if issues := tc.checker().issues(); len(issues) > 0 {
							t.Fatalf("issues = %v after the checks %v", issues, tc.leader.DNSCheckStats().Results)
						}
						for task := range tc.State().Tasks(state.QueueRoutine, state.Task{}, time.Now().Unix()) {
							tc.apply(state.AdvanceDomain{ID: task.Domain.ID})
						}
						isBlamed := func(id state.ID) bool { return tc.domain(id).Status() == health.NeedsCustomer }
						if i := slices.IndexFunc(ids, isBlamed); i >= 0 && !mayBlame {
							t.Fatalf("problems = %v, want none for the customer", tc.domain(ids[i]).Problems())
						}
					}
				}
				run(27*hour, !tt.sends)
				if sends := len(tc.stopped(ids)) == 0; sends != tt.sends || tc.stateOf(claim) != state.DomainPending {
					t.Fatalf("sends = %t, and the claim is %s; want %t, pending", sends, tc.stateOf(claim), tt.sends)
				}
				if name != "refuses" {
					return
				}
				markZones := func(isDown bool) {
					for z := range tc.State().PlatformConfig().AllZones() {
						tc.apply(platform.RecordZoneStatus{Apex: z.Apex, Unresolvable: isDown})
					}
					tc.apply(state.AdvanceDomain{ID: ids[0]})
				}
				for _, isSuspended := range []bool{false, true} {
					tc.setSuspended(tc.domain(ids[0]).Tenant, isSuspended)
					markZones(true)
					isOutage.Store(true)
					run(27*hour, false)
					if !tc.domain(ids[0]).Health().HasProof() {
						t.Errorf("suspended = %t: the outage cost the domain its share of names", isSuspended)
					}
					isOutage.Store(false)
					tc.setSuspended(tc.domain(ids[0]).Tenant, false)
					markZones(false)
					run(2*hour, false)
					if !tc.canSend(ids[0]) {
						t.Fatalf("problems after the outage = %v, want mail sent", tc.domain(ids[0]).Problems())
					}
				}
				tc.removeCustomerRecords(ids[0]) // for one check
				_, err := tc.leader.VerifyDomain(t.Context(), ids[0])
				must(t, err)
				tc.addCustomerRecords(ids[0])
				run(hour, true)
				run(hour, false)
				tc.removeCustomerRecords(ids[0])
				run(26*hour, true)
				if tc.canSend(ids[0]) {
					t.Error("mail is approved after a day without the key")
				}
				tc.addCustomerRecords(ids[0])
				run(2*hour, true)
				if !tc.canSend(ids[0]) {
					t.Errorf("problems = %v, want the silence ended by the resolver", tc.domain(ids[0]).Problems())
				}
			})
		})
	}
}

// The operator repairs a firewall, and restarts the leader. No domain may go on blaming the firewall,
// although its records are as they were.
func TestFirewallProblemEndsUnderNewLeader(t *testing.T) {
	withTestCluster(t, func(t *testing.T, tc *testCluster) {
		byKind := newOldInternet(tc, 1).age(map[string]int{
			"ok": 1, "nobounce": 1, "left": 1, "expired": 1, "lame": 1, "silent": 1, "claim": 1, "import": 1,
		})
		wantProblem := func(kind string, want bool) {
			t.Helper()
			problems := tc.domain(byKind[kind][0]).Problems()
			reportsBlindCheck := func(p health.Problem) bool { return p.Code == health.CodeOutboundDNSBlocked }
			if slices.ContainsFunc(problems, reportsBlindCheck) != want {
				t.Errorf("%s: problems = %v, want the firewall among them: %t", kind, problems, want)
			}
		}
		for kind, ids := range byKind {
			tc.apply(state.NewDNSCheck(tc.domain(ids[0]), health.Check{Blind: true, CountsAtOnce: true}))
			wantProblem(kind, true)
		}
		tc.leader.cfg.MinRoundInterval = time.Minute
		tc.startTerm()
		time.Sleep(2 * hour)
		wantProblem("ok", false)
		wantProblem("nobounce", false)
		time.Sleep(day)
		for kind := range byKind {
			wantProblem(kind, false)
		}
	})
}

// Without a direct check, a planned switch waits, even if a resolver finds the next key. The
// exception is a domain that has been silent for a day, whose mail is no longer approved.
func TestSwitchWithoutDirectCheck(t *testing.T) {
	testenv.MarkSlow(t)
	const provider, tld, resolver = 2, 1, 0 // a block affects the servers from this role up
	for name, tt := range map[string]struct {
		blockedFrom        byte
		isDeleted, isFlaky bool
		isSilent, switches bool
	}{
		"provider":                   {blockedFrom: provider},
		"provider, flaky":            {blockedFrom: provider, isFlaky: true},
		"provider, deleted":          {blockedFrom: provider, isDeleted: true},
		"provider, deleted, flaky":   {blockedFrom: provider, isDeleted: true, isFlaky: true},
		"firewall":                   {blockedFrom: tld},
		"firewall, deleted":          {blockedFrom: tld, isDeleted: true},
		"firewall, also of resolver": {blockedFrom: resolver, isDeleted: true},
		"silent for everyone":        {blockedFrom: provider, isSilent: true, switches: true},
	} {
		t.Run(name, func(t *testing.T) {
			withTestCluster(t, func(t *testing.T, tc *testCluster) {
				in := newOldInternet(tc, 1)
				id := in.add("ok", 1)[0]
				in.record([]state.ID{id})
				standby := keys.Key{Payload: importedKeyRecord, SealedPrivateKey: []byte("sealed")}
				tc.apply(state.AdvanceDomain{ID: id, Keys: []keys.Key{standby}})
				time.Sleep(time.Second)
				tc.apply(state.RecordWatermarks{Servers: keys.Never})
				time.Sleep(2 * hour)
				if tt.isDeleted {
					name := tc.domain(id).CustomerRecords()[1].Owner
					tc.customerDNS.locked(func() { delete(tc.customerDNS.cnameTargetByName, name) })
				}
				in.blockFrom(tt.blockedFrom, func() bool { return tt.isSilent || tt.isFlaky && time.Now().Hour()%5 == 0 })
				before := tc.domain(id).SigningKeys()[0].Selector
				tc.apply(state.RequestRotation{Domain: id})
				tc.leader.cfg.MinRoundInterval = 5 * time.Minute
				tc.leader.cfg.MaxRoundInterval = 5 * time.Minute
				tc.startTerm()
				tm := tc.leader.term.Load()
				tm.repeat(tm.keyJob.takeSteps)
				time.Sleep(2 * day)
				if switches := tc.domain(id).SigningKeys()[0].Selector != before; switches != tt.switches {
					t.Errorf("switched = %t, want %t", switches, tt.switches)
				}
				if n := tc.numChecks("blocked"); n > 60 && !tt.isFlaky && tt.blockedFrom == provider {
					t.Errorf("%d blocked checks in two days, want about one an hour", n)
				}
			})
		})
	}
}

// blockFrom makes the servers from the given role up drop the leader's queries. While isDown
// reports true, its resolver finds no key either.
func (in *oldInternet) blockFrom(role byte, isDown func() bool) {
	exchange := func(ctx context.Context, proto string, q *dns.Msg, to netip.AddrPort) (*dns.Msg, error) {
		if to.Addr().As4()[1] >= role {
			time.Sleep(2 * time.Second)
			return nil, os.ErrDeadlineExceeded
		}
		m, err := in.exchange(ctx, proto, q, to)
		if err == nil && q.RecursionDesired && q.Question[0].Qtype == dns.TypeTXT && len(m.Answer) > 0 {
			if isDown() {
				return new(dns.Msg).SetRcode(q, dns.RcodeServerFailure), nil
			}
			target := parseName(in.t, m.Answer[0].(*dns.CNAME).Target)
			d, _ := in.State().DomainOfTarget(target)
			key, _ := d.Answers.LookupTXT(target)
			header := dns.RR_Header{Name: target.String(), Rrtype: dns.TypeTXT, Class: dns.ClassINET}
			m.Answer = append(m.Answer, &dns.TXT{Hdr: header, Txt: []string{key}})
		}
		return m, err
	}
	prober, err := dnsprobe.New(dnsprobe.Config{
		Resolvers:       []netip.AddrPort{netip.MustParseAddrPort("10.0.0.1:53")},
		Exchange:        exchange,
		AllowedNetworks: []netip.Prefix{netip.MustParsePrefix("10.0.0.0/8")},
	})
	must(in.t, err)
	in.leader.cfg.Prober = prober
}
