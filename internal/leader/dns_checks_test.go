package leader

import (
	"context"
	"net/netip"
	"os"
	"testing"
	"time"

	"github.com/fxamacker/cbor/v2"
	"github.com/miekg/dns"

	"authd/internal/dnscheck/dnsprobe"
	"authd/internal/leader/leadertest"
	"authd/internal/testenv"
	"authd/keys"
	"authd/state"
)

// A firewall blocks the leader from 26 hours before a pending domain expires. Meanwhile the customer adds the
// records, and opens the setup page. The pending domain must get its last check if the firewall is repaired
// before the expiry or in the day after it, and must expire otherwise.
func TestPendingDomainWaitsForLastCheckAfterFirewall(t *testing.T) {
	for _, tt := range []struct {
		name         string
		repairAfter  time.Duration // counted from the expiry
		wantVerified bool
	}{
		{"repaired before the expiry", -22 * hour, true},
		{"repaired at the end of the wait", 23 * hour, true},
		{"repaired too late", 25 * hour, false},
	} {
		t.Run(tt.name, func(t *testing.T) {
			withSimulation(t, 0, func(t *testing.T, sim *simulation, _ []*state.Domain) {
				d := sim.addDomain()
				// The link extends the pending domain, until it is so old that it is checked only once a day.
				sim.mustApply(state.AddSetupLink{Domain: d.ID})
				d, _ = sim.State().Domain(d.ID)
				expiry := time.Unix(d.DeleteAt, 0)

				time.Sleep(time.Until(expiry.Add(-26 * hour)))
				sim.changeNodesDNSView(func() { sim.isFirewalled = true })
				sim.leader.CheckDNSSoon(t.Context(), d.ID)
				time.Sleep(3 * hour)
				sim.setCustomerRecords(d, includeAllRecords)
				sim.leader.CheckDNSSoon(t.Context(), d.ID)
				time.Sleep(time.Until(expiry.Add(tt.repairAfter)))
				sim.changeNodesDNSView(func() { sim.isFirewalled = false })
				time.Sleep(time.Until(expiry.Add(26 * hour)))

				d, exists := sim.State().Domain(d.ID)
				if exists != tt.wantVerified {
					t.Errorf("the domain exists = %t, want %t", exists, tt.wantVerified)
				}
				if exists && d.State != state.DomainVerified {
					t.Errorf("the domain is %s, want verified or expired", d.State)
				}
			})
		})
	}
}

// The cluster is down when a pending domain expires, and comes back two days later behind a firewall. The
// operator still gets a day to repair that.
func TestPendingDomainWaitsForLastCheckAfterOutage(t *testing.T) {
	withTestCluster(t, func(t *testing.T, tc *testCluster) {
		id := tc.AddDomains("acme", 1, false)[0]
		time.Sleep(time.Until(time.Unix(tc.Domain(id).DeleteAt, 0)) + 2*day)
		tc.CustomerDNS.IsFirewalled = true
		tc.startTerm()
		tm := tc.leader.term.Load()
		tm.Repeat(tm.keyJob.takeSteps)
		time.Sleep(23 * hour)
		if _, exists := tc.State().Domain(id); !exists {
			t.Error("the pending domain is gone after 23 hours behind the firewall, want it kept for a day")
		}
		time.Sleep(2 * hour)
		if _, exists := tc.State().Domain(id); exists {
			t.Error("the pending domain exists after 25 hours behind the firewall, want it expired")
		}
	})
}

// A check finds nothing shortly before a pending domain expires, and then the customer adds the records.
func TestPendingDomainGetsLastCheckDespiteRecentOne(t *testing.T) {
	withTestCluster(t, func(t *testing.T, tc *testCluster) {
		id := tc.AddDomains("acme", 1, false)[0]
		expiry := time.Unix(tc.Domain(id).DeleteAt, 0)
		time.Sleep(time.Until(expiry.Add(-2 * time.Minute)))
		tc.startTerm()
		tm := tc.leader.term.Load()
		tm.Repeat(tm.keyJob.takeSteps)
		if _, err := tc.leader.VerifyDomain(t.Context(), id); err != nil {
			t.Fatal(err)
		}
		time.Sleep(time.Until(expiry.Add(-time.Second)))
		tc.AddCustomerRecords(id)
		time.Sleep(5 * time.Minute)

		d, exists := tc.State().Domain(id)
		if !exists {
			t.Fatal("the pending domain has expired, want it verified")
		}
		if d.State != state.DomainVerified {
			t.Errorf("the pending domain is %s, want verified", d.State)
		}
	})
}

// The customer removes the records just before a rotation, and adds those of a pending domain just before it
// expires. The last scheduled checks have seen neither.
func TestSwitchAndExpiryWaitForDNSCheck(t *testing.T) {
	withTestCluster(t, func(t *testing.T, tc *testCluster) {
		rotating := tc.AddDomains("acme", 1, true)[0]
		pending := tc.AddDomains("new", 1, false)[0]
		tc.Apply(state.AdvanceDomain{ID: rotating, Keys: []keys.Key{fakeKey()}})
		time.Sleep(time.Second)
		tc.Apply(state.RecordWatermarks{Servers: keys.Never})
		time.Sleep(time.Until(time.Unix(tc.Domain(pending).DeleteAt, 0)))
		tc.Apply(state.RequestRotation{Domain: rotating})
		tc.RemoveCustomerRecords(rotating)
		tc.AddCustomerRecords(pending)
		before := tc.Domain(rotating).SigningKeys()[0].Selector
		tc.startTerm()
		tm := tc.leader.term.Load()
		tm.Repeat(tm.keyJob.takeSteps)
		time.Sleep(time.Minute)
		if after := tc.Domain(rotating).SigningKeys()[0].Selector; after != before {
			t.Errorf("the domain has switched to %s, whose record is missing", after)
		}
		if d, ok := tc.State().Domain(pending); !ok || d.State != state.DomainVerified {
			t.Errorf("pending domain exists = %t, want it verified", ok)
		}
		tc.AddCustomerRecords(rotating)
		hasSwitched := func() bool { return tc.Domain(rotating).SigningKeys()[0].Selector != before }
		tc.WaitFor(3*time.Hour, "the switch", hasSwitched)
	})
}

func TestSuspendedPendingDomainsAreCheckedBeforeExpiry(t *testing.T) {
	withTestCluster(t, func(t *testing.T, tc *testCluster) {
		ids := tc.AddDomains("late", 2, false)
		tc.SetSuspended("late", true)
		tc.AddCustomerRecords(ids[0])
		time.Sleep(time.Until(time.Unix(tc.Domain(ids[0]).DeleteAt, 0)) - hour)
		tc.startTerm()
		tm := tc.leader.term.Load()
		tm.Repeat(tm.keyJob.takeSteps)
		time.Sleep(hour + 5*time.Minute)
		if got := tc.StateOf(ids[0]); got != state.DomainVerified {
			t.Errorf("the pending domain with records is %v, want verified", got)
		}
		if _, exists := tc.State().Domain(ids[1]); exists {
			t.Error("the pending domain without records has not expired")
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
				in := leadertest.NewOldInternet(tc.Cluster, 1)
				id := in.Add("ok", 1)[0]
				in.Record([]state.ID{id})
				nextKey := keys.Key{Payload: "v=DKIM1; k=rsa; p=aW1wb3J0ZWQ=", SealedPrivateKey: []byte("sealed")}
				tc.Apply(state.AdvanceDomain{ID: id, Keys: []keys.Key{nextKey}})
				time.Sleep(time.Second)
				tc.Apply(state.RecordWatermarks{Servers: keys.Never})
				time.Sleep(2 * hour)
				if tt.isDeleted {
					name := tc.Domain(id).CustomerRecords()[1].Owner
					tc.CustomerDNS.Locked(func() { delete(tc.CustomerDNS.CnameTargetByName, name) })
				}
				blockFrom(in, tt.blockedFrom, func() bool { return tt.isSilent || tt.isFlaky && time.Now().Hour()%5 == 0 })
				before := tc.Domain(id).SigningKeys()[0].Selector
				tc.Apply(state.RequestRotation{Domain: id})
				tc.leader.cfg.MinRoundInterval = 5 * time.Minute
				tc.leader.cfg.MaxRoundInterval = 5 * time.Minute
				tc.startTerm()
				tm := tc.leader.term.Load()
				tm.Repeat(tm.keyJob.takeSteps)
				time.Sleep(2 * day)
				if switches := tc.Domain(id).SigningKeys()[0].Selector != before; switches != tt.switches {
					t.Errorf("switched = %t, want %t", switches, tt.switches)
				}
				if n := tc.leader.DNSCheckStats().Results["blocked"]; n > 60 && !tt.isFlaky && tt.blockedFrom == provider {
					t.Errorf("%d blocked checks in two days, want about one an hour", n)
				}
			})
		})
	}
}

// blockFrom makes the servers from the given role up drop the leader's queries. While isDown
// reports true, its resolver finds no key either.
func blockFrom(in *leadertest.OldInternet, role byte, isDown func() bool) {
	exchange := func(ctx context.Context, proto string, q *dns.Msg, to netip.AddrPort) (*dns.Msg, error) {
		if to.Addr().As4()[1] >= role {
			time.Sleep(2 * time.Second)
			return nil, os.ErrDeadlineExceeded
		}
		m, err := in.Exchange(ctx, proto, q, to)
		if err == nil && q.RecursionDesired && q.Question[0].Qtype == dns.TypeTXT && len(m.Answer) > 0 {
			if isDown() {
				return new(dns.Msg).SetRcode(q, dns.RcodeServerFailure), nil
			}
			target := parseName(in.T, m.Answer[0].(*dns.CNAME).Target)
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
	must(in.T, err)
	in.Prober = prober
}

// A followerNode forwards calls to the leader, and records the index that it was asked to wait for.
type followerNode struct {
	*testCluster
	awaitedIndex uint64
}

func (n *followerNode) CallLeader(ctx context.Context, req, reply any) bool {
	body, _ := cbor.Marshal(req)
	resp, err := n.leader.HandleLeaderCall(ctx, body)
	body, _ = cbor.Marshal(resp)
	return err == nil && cbor.Unmarshal(body, reply) == nil
}

func (n *followerNode) WaitApplied(_ context.Context, index uint64) error {
	n.awaitedIndex = index
	return nil
}

func TestVerifyFromFollowerCountsAtOnce(t *testing.T) {
	withTestCluster(t, func(t *testing.T, tc *testCluster) {
		id := tc.AddDomains("slow", 1, true)[0]
		node := &followerNode{testCluster: tc}
		follower := &Leader{cfg: Config{Node: node}}
		if _, err := follower.VerifyDomain(t.Context(), id); err == nil {
			t.Error("VerifyDomain() without a leader succeeded")
		}
		tc.startTerm()
		time.Sleep(time.Second) // a scheduled check is running, and would take too long
		tc.RemoveCustomerRecords(id)
		_, err := follower.VerifyDomain(t.Context(), id)
		if err != nil || tc.CanSend(id) || node.awaitedIndex != tc.State().Index() {
			t.Errorf("VerifyDomain() = %v at index %d with %v", err, node.awaitedIndex, tc.Domain(id).Problems())
		}
	})
}
