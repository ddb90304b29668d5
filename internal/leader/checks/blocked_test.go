package checks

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
	"authd/internal/leader/leadertest"
	"authd/state"
	"authd/state/health"
	"authd/state/platform"
)

// blockProviders makes all providers drop or refuse the leader's queries, but not its resolver's.
// At the end of a key's alias, the resolver finds the texts that resolve returns for the real one.
func blockProviders(in *leadertest.OldInternet, refuses bool, resolve func(key string) []string) {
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
		m, err := in.Exchange(ctx, proto, q, to)
		if to == resolver && q.Question[0].Qtype == dns.TypeTXT && len(m.Answer) > 0 && !q.CheckingDisabled {
			target := parseName(in.T, m.Answer[0].(*dns.CNAME).Target)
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
	must(in.T, err)
	in.Prober = prober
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
				in := leadertest.NewOldInternet(tc.Cluster, 100)
				counts := map[string]int{"ok": 1, "pending": 1}
				if name == "drops" {
					counts["ok"] = minFailuresPerWindow + 5 // a block must not use up the budget of failures
				}
				byKind := in.Age(counts)
				ids, pending := byKind["ok"], byKind["pending"][0]
				tc.AddCustomerRecords(pending)
				var isOutage atomic.Bool
				blockProviders(in, tt.refuses, func(key string) []string {
					if isOutage.Load() {
						return nil
					}
					return tt.resolve(key)
				})
				tc.termConfig.MinRoundInterval = 10 * time.Minute
				tc.startTerm()
				time.Sleep(5 * time.Minute) // between two rounds, so that no check spans a step of the story
				run := func(d time.Duration, mayBlame bool) {
					for range d / (10 * time.Minute) {
						time.Sleep(10 * time.Minute)
						if issues := tc.checker.Issues(); len(issues) > 0 {
							t.Fatalf("issues = %v after the checks %v", issues, tc.checker.Stats().Results)
						}
						for task := range tc.State().Tasks(state.QueueRoutine, state.Task{}, time.Now().Unix()) {
							tc.Apply(state.AdvanceDomain{ID: task.Domain.ID})
						}
						isBlamed := func(id state.ID) bool { return tc.Domain(id).Status() == health.NeedsCustomer }
						if i := slices.IndexFunc(ids, isBlamed); i >= 0 && !mayBlame {
							t.Fatalf("problems = %v, want none for the customer", tc.Domain(ids[i]).Problems())
						}
					}
				}
				run(27*hour, !tt.sends)
				if sends := len(tc.stopped(ids)) == 0; sends != tt.sends || tc.StateOf(pending) != state.DomainPending {
					t.Fatalf("sends = %t, and the pending domain is %s; want %t, pending", sends, tc.StateOf(pending), tt.sends)
				}
				if name != "refuses" {
					return
				}
				markZones := func(isDown bool) {
					for z := range tc.State().PlatformConfig().AllZones() {
						tc.Apply(platform.RecordZoneStatus{Apex: z.Apex, Unresolvable: isDown})
					}
					tc.Apply(state.AdvanceDomain{ID: ids[0]})
				}
				for _, isSuspended := range []bool{false, true} {
					tc.SetSuspended(tc.Domain(ids[0]).Tenant, isSuspended)
					markZones(true)
					isOutage.Store(true)
					run(27*hour, false)
					if !tc.Domain(ids[0]).Health().HasProof() {
						t.Errorf("suspended = %t: the outage cost the domain its share of names", isSuspended)
					}
					isOutage.Store(false)
					tc.SetSuspended(tc.Domain(ids[0]).Tenant, false)
					markZones(false)
					run(2*hour, false)
					if !tc.CanSend(ids[0]) {
						t.Fatalf("problems after the outage = %v, want mail sent", tc.Domain(ids[0]).Problems())
					}
				}
				tc.RemoveCustomerRecords(ids[0]) // for one check
				err := tc.verify(ids[0])
				must(t, err)
				tc.AddCustomerRecords(ids[0])
				run(hour, true)
				run(hour, false)
				tc.RemoveCustomerRecords(ids[0])
				run(26*hour, true)
				if tc.CanSend(ids[0]) {
					t.Error("mail is approved after a day without the key")
				}
				tc.AddCustomerRecords(ids[0])
				run(2*hour, true)
				if !tc.CanSend(ids[0]) {
					t.Errorf("problems = %v, want the silence ended by the resolver", tc.Domain(ids[0]).Problems())
				}
			})
		})
	}
}

// The operator repairs a firewall, and restarts the leader. No domain may go on blaming the firewall,
// although its records are as they were.
func TestFirewallProblemEndsUnderNewLeader(t *testing.T) {
	withTestCluster(t, func(t *testing.T, tc *testCluster) {
		byKind := leadertest.NewOldInternet(tc.Cluster, 1).Age(map[string]int{
			"ok": 1, "nobounce": 1, "left": 1, "expired": 1, "lame": 1, "silent": 1, "pending": 1, "import": 1,
		})
		wantProblem := func(kind string, want bool) {
			t.Helper()
			problems := tc.Domain(byKind[kind][0]).Problems()
			reportsBlindCheck := func(p health.Problem) bool { return p.Code == health.CodeOutboundDNSBlocked }
			if slices.ContainsFunc(problems, reportsBlindCheck) != want {
				t.Errorf("%s: problems = %v, want the firewall among them: %t", kind, problems, want)
			}
		}
		for kind, ids := range byKind {
			tc.Apply(state.NewDNSCheck(tc.Domain(ids[0]), health.Check{Blind: true, CountsAtOnce: true}))
			wantProblem(kind, true)
		}
		tc.termConfig.MinRoundInterval = time.Minute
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
