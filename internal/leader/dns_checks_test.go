package leader

import (
	"encoding/binary"
	"fmt"
	"math/rand/v2"
	"os"
	"slices"
	"strconv"
	"testing"
	"testing/synctest"
	"time"

	"authd/cluster/state"
	"authd/internal/dnscheck"
)

// inTerm runs a test in virtual time, with two nodes that help the leader and see what it sees.
func inTerm(t *testing.T, test func(t *testing.T, p *testCluster)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		dns := newCustomers(1)
		p := newPlatform(t, dns, []dnscheck.Prober{dns, dns})
		defer func() {
			if p.end != nil {
				p.fall()
			}
		}()
		test(t, p)
	})
}

// A month in which one check in twenty gets no answer and one server in ten does not work: no domain is
// taken for degraded, and every real removal is found. Unless AUTHD_CHECKED sets the number of
// domains, the test simulates only ten days.
func TestAMonthOfChecksFindsEveryRemovalAndNothingElse(t *testing.T) {
	if testing.Short() {
		t.Skip("skipping slow test in short mode")
	}
	domains, whole := 500, 10*day
	if n, err := strconv.Atoi(os.Getenv("AUTHD_CHECKED")); err == nil {
		domains, whole = n, 30*day
	}
	active, removals := domains/5, domains/4
	inTerm(t, func(t *testing.T, p *testCluster) {
		p.dns.timeouts = 5
		p.dns.lame = func(server int) lameness {
			switch server % 20 {
			case 3:
				return refusing
			case 12:
				return outdated
			}
			return working
		}
		ids := p.add("acme", domains, true)
		p.active = ids[:active]
		entries := p.entryCount()
		p.lead()
		random := rand.New(rand.NewPCG(7, 7))
		removed, found := map[state.ID]time.Time{}, map[state.ID]time.Duration{}
		order := random.Perm(domains)[:removals]
		began := time.Now()
		for elapsed := time.Duration(0); elapsed < whole+48*time.Hour; elapsed += time.Minute {
			// The last removal is in time to be found.
			if len(removed) < removals && elapsed >= whole/time.Duration(removals)*time.Duration(len(removed)) {
				id := ids[order[len(removed)]]
				p.unpoint(id)
				removed[id] = time.Now()
			}
			time.Sleep(time.Minute)
			if m := p.State(); m.StateCount(state.DomainVerified)+len(found) != domains {
				for _, id := range ids {
					if s := p.stateOf(id); s == state.DomainVerified || found[id] != 0 {
						continue
					}
					if removed[id].IsZero() {
						t.Fatalf("%s: domain %s has all records and is %s", time.Since(began), id, p.stateOf(id))
					}
					found[id] = time.Since(removed[id])
				}
			}
		}
		var hourly, daily []time.Duration
		for id := range removed {
			if found[id] == 0 {
				t.Errorf("the removal at %s was not found", id)
			} else if slices.Contains(p.active, id) {
				hourly = append(hourly, found[id])
			} else {
				daily = append(daily, found[id])
			}
		}
		slices.Sort(hourly)
		slices.Sort(daily)
		if most := hourly[len(hourly)-1]; most > 90*time.Minute {
			t.Errorf("a removal at an active domain was found after %s", most)
		}
		if most := daily[len(daily)-1]; most > 26*time.Hour {
			t.Errorf("a removal at a quiet domain was found after %s", most)
		}
		t.Logf("%d removals found: %d of active domains after %s, at most %s; %d of others after %s, at most %s; %+v; %d log entries",
			len(found), len(hourly), hourly[len(hourly)/2], hourly[len(hourly)-1], len(daily), daily[len(daily)/2], daily[len(daily)-1],
			p.leader.DNSCheckCounts(), p.entryCount()-entries)
	})
}

func TestNewDomainIsVerifiedSoonAfterItsRecordsAppear(t *testing.T) {
	inTerm(t, func(t *testing.T, p *testCluster) {
		id := p.add("acme", 1, false)[0]
		p.lead()
		time.Sleep(3 * time.Hour)
		s, ok := p.leader.LastDNSCheck(t.Context(), id)
		if !ok || s.CheckedAt == 0 || s.NextCheckAt <= time.Now().Unix() || len(s.Records) != 5 || s.Records[0].Advice.Code != "record-add" {
			t.Errorf("the leader tells %+v", s)
		}
		// Of each pause a twentieth more: 44 checks in three hours, and one entry that says that nothing is there.
		if c := p.leader.DNSCheckCounts(); c.Unchanged < 38 || c.Unchanged > 50 || p.entryCount() != 1 {
			t.Errorf("%+v, %d log entries", c, p.entryCount())
		}
		// Another node has checked since, because somebody pressed the button on the set-up page.
		p.point(id)
		m := p.State()
		d, _ := m.Domain(id)
		report, err := dnscheck.CheckFull(t.Context(), p.dns, m, d)
		if err != nil {
			t.Fatal(err)
		}
		for _, at := range []int64{s.CheckedAt - 1, s.CheckedAt + 1} { // the first one came late
			p.leader.ShareDNSCheck(t.Context(), report, at)
			if told, _ := p.leader.LastDNSCheck(t.Context(), id); (len(told.Records) != 0) != (at < s.CheckedAt) {
				t.Errorf("a check %d s after the leader's found all records, and the leader tells %+v", at-s.CheckedAt, told)
			}
		}
		p.leader.CheckDNSSoon(t.Context(), id)
		time.Sleep(5 * time.Second)
		if s := p.stateOf(id); s != state.DomainVerified {
			t.Errorf("a moment after the page was opened it is %s", s)
		}
		notes := func() int { s, _ := p.leader.LastDNSCheck(t.Context(), id); return len(s.Notes) }
		if notes() == 0 {
			t.Error("all records are there, and whoever has the page open no longer reads that the domain has no DMARC record")
		}
		time.Sleep(25 * time.Hour)
		if notes() != 0 {
			t.Error("nobody has the page open, and the leader still keeps the notes")
		}
	})
}

// Whoever adds a domain is told when authd checks it, although the leader's next round is still to come.
func TestFirstCheckIsPlannedWhenADomainIsAdded(t *testing.T) {
	inTerm(t, func(t *testing.T, p *testCluster) {
		p.lead()
		time.Sleep(10*time.Second + 500*time.Millisecond)
		id, now := p.add("acme", 1, false)[0], time.Now().Unix()
		told, ok := p.leader.LastDNSCheck(t.Context(), id)
		if wait := told.NextCheckAt - now; !ok || wait < 1 || wait > int64(waitFirst/time.Second) {
			t.Errorf("the first check comes in %d s", wait)
		}
		time.Sleep(5 * time.Second)
		if later, _ := p.leader.LastDNSCheck(t.Context(), id); later.NextCheckAt != told.NextCheckAt {
			t.Errorf("the first check was planned for %d, and then for %d", told.NextCheckAt, later.NextCheckAt)
		}
	})
}

func TestCustomerIsAskedInTimeForTheRecordOfTheNextKey(t *testing.T) {
	inTerm(t, func(t *testing.T, p *testCluster) {
		id := p.add("acme", 1, false)[0]
		p.point(id)
		d, _ := p.State().Domain(id)
		for _, r := range d.CustomerRecords()[1:] {
			delete(p.dns.leads, r.Owner)
		}
		p.lead()
		asked := func() bool {
			p.leader.CheckDNSSoon(t.Context(), id)
			time.Sleep(2 * time.Minute)
			d, _ := p.State().Domain(id)
			return d.State == state.DomainVerified && d.RecordRequestedAt != 0
		}
		if asked() || p.stateOf(id) != state.DomainVerified {
			t.Errorf("the first of its records is there, and the domain is %s", p.stateOf(id))
		}
		p.fall()
		time.Sleep(70 * 24 * time.Hour)
		p.lead()
		if !asked() {
			t.Error("the next key is due in less than a month, and nobody was told that its record is missing")
		}
	})
}

// Somebody has the set-up pages of hundreds of domains open, in many accounts. Nobody is charged for the checks that this causes,
// so there must be few. A customer whose domain was verified once is checked every minute all the same.
func TestOpenPagesOfManyAccountsCauseFewChecks(t *testing.T) {
	inTerm(t, func(t *testing.T, p *testCluster) {
		ids := p.add("acme", 1, true)
		for n := range 2 * openAtOnce / openTenant {
			ids = append(ids, p.add(fmt.Sprint("free", n), openTenant+1, false)...)
		}
		p.lead()
		time.Sleep(time.Second)
		for _, id := range slices.Backward(ids) {
			p.leader.CheckDNSSoon(t.Context(), id)
		}
		l := p.leader.term.Load().dnsChecks
		l.mu.Lock()
		defer l.mu.Unlock()
		open := map[string]int{}
		for _, w := range l.known {
			if w.open != 0 {
				open[w.tenant]++
				open["all"]++
			}
		}
		if open["acme"] != 1 || open["all"] != openAtOnce+1 || open["free49"] != openTenant {
			t.Errorf("checked every minute: %v", open)
		}
	})
}

func TestDomainIsLostAfterThreeDaysAndVerifiedAgain(t *testing.T) {
	if testing.Short() {
		t.Skip("skipping slow test in short mode")
	}
	inTerm(t, func(t *testing.T, p *testCluster) {
		id := p.add("acme", 1, true)[0]
		p.lead()
		p.unpoint(id)
		time.Sleep(25 * time.Hour)
		if s := p.stateOf(id); s != state.DomainDegraded {
			t.Fatalf("after a day without records it is %s", s)
		}
		time.Sleep(47 * time.Hour)
		if s := p.stateOf(id); s == state.DomainLost {
			t.Error("it is lost before 72 hours")
		}
		time.Sleep(26 * time.Hour)
		if s := p.stateOf(id); s != state.DomainLost {
			t.Errorf("after four days without records it is %s", s)
		}
		p.point(id)
		time.Sleep(4*time.Hour + time.Minute)
		if s := p.stateOf(id); s != state.DomainVerified {
			t.Errorf("four hours after its records came back it is %s", s)
		}
	})
}

func TestOneNodeAloneCannotTakeADomainsState(t *testing.T) {
	if testing.Short() {
		t.Skip("skipping slow test in short mode")
	}
	for name, who := range map[string]string{"the leader is blind": "leader", "a helper does not see it": "helper"} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				dns, blind := newCustomers(1), newCustomers(2)
				blind.blind = true
				if who == "leader" {
					p := newPlatform(t, blind, []dnscheck.Prober{dns, dns})
					ids := p.add("acme", 10, true)
					dns.leads = blind.leads
					p.active = ids
					p.lead()
					time.Sleep(48 * time.Hour)
					if n := p.State().StateCount(state.DomainVerified); n != len(ids) {
						t.Errorf("%d of %d domains are verified still", n, len(ids))
					}
					if c := p.leader.DNSCheckCounts(); c.Refuted < 10 || c.Regressed > 0 {
						t.Errorf("%+v", c)
					}
					p.fall()
					return
				}
				old := newCustomers(3) // it always finds all records
				p := newPlatform(t, dns, []dnscheck.Prober{old, dns})
				id := p.add("acme", 1, true)[0]
				old.leads = dns.leads
				p.active = []state.ID{id}
				p.lead()
				p.unpoint(id)
				time.Sleep(3 * time.Hour)
				if s := p.stateOf(id); s != state.DomainDegraded {
					t.Errorf("one of two helpers sees the removal, and it is %s", s)
				}
				p.fall()
			})
		})
	}
}

func TestSelfPreservationHoldsBadNewsOfManyDomains(t *testing.T) {
	inTerm(t, func(t *testing.T, p *testCluster) {
		ids := slices.Concat(p.add("acme", 60, true), p.add("globex", 60, true))
		p.active = ids
		p.lead()
		time.Sleep(time.Hour)
		p.dns.set(func() { p.dns.blind = true })
		time.Sleep(2 * time.Hour)
		bad := func() int { return len(ids) - p.State().StateCount(state.DomainVerified) }
		early := bad()
		if preserved := p.leader.DNSCheckCounts().preserved; early > 20 || preserved < 100-early {
			t.Errorf("%d domains lost their state, %d are preserved", early, preserved)
		}
		if customers, _ := p.leader.term.Load().dnsChecks.problems(); customers == "" {
			t.Error("nobody is told")
		}
		p.dns.set(func() { p.dns.blind = false })
		time.Sleep(90 * time.Minute)
		if c := p.leader.DNSCheckCounts(); bad() > 0 || c.preserved > 0 {
			t.Errorf("the records are back, %d domains are not verified, %+v", bad(), c)
		}
		p.dns.set(func() { p.dns.blind = true })
		time.Sleep(2 * time.Hour)
		if n, ok := p.leader.ConfirmMissingRecords(t.Context()); !ok || n < 80 {
			t.Errorf("%d domains are confirmed", n)
		}
		time.Sleep(5 * time.Minute)
		if bad() < 100 {
			t.Errorf("%d domains are bad after an operator confirmed it", bad())
		}
	})
}

func TestBadNewsPassesAfterSixHours(t *testing.T) {
	inTerm(t, func(t *testing.T, p *testCluster) {
		p.active = p.add("acme", 60, true)
		p.lead()
		p.dns.set(func() { p.dns.blind = true })
		time.Sleep(5 * time.Hour)
		before := p.State().StateCount(state.DomainVerified)
		time.Sleep(4 * time.Hour)
		if after := p.State().StateCount(state.DomainVerified); before < 40 || after > 0 {
			t.Errorf("%d domains are verified after five hours, %d after nine", before, after)
		}
	})
}

// A tenant that removes the records of all its domains holds up no news, as long as others' records are found.
func TestOneTenantAloneHoldsUpNoNews(t *testing.T) {
	inTerm(t, func(t *testing.T, p *testCluster) {
		flood, other := p.add("flood", 200, true), p.add("acme", 20, true)
		p.active = slices.Concat(flood, other)
		p.lead()
		for _, id := range flood {
			p.unpoint(id)
		}
		time.Sleep(2 * time.Hour)
		p.unpoint(other[0])
		time.Sleep(90 * time.Minute)
		if s := p.stateOf(other[0]); s != state.DomainDegraded {
			t.Errorf("the other tenant's domain is %s", s)
		}
		if preserved, bad := p.leader.DNSCheckCounts().preserved, p.State().StateCount(state.DomainDegraded); preserved != 0 || bad != len(flood)+1 {
			t.Errorf("%d domains are preserved, %d are degraded", preserved, bad)
		}
	})
}

// Strangers have several accounts, with many names below a few registered domains, and remove all of their records.
func TestNamesBelowOneRegisteredDomainHoldUpNoNews(t *testing.T) {
	inTerm(t, func(t *testing.T, p *testCluster) {
		others := p.add("acme", 20, true)
		p.active = slices.Clone(others)
		for i := range 4 {
			tenant := fmt.Sprint("stranger", i)
			names := p.addNamed(tenant, 40, true, func(n int) string { return fmt.Sprintf("n%d.%s.stranger%d.test.", n, tenant, i%2) })
			p.active = append(p.active, names...)
		}
		p.lead()
		p.dns.set(func() {
			p.dns.gone[parseName(t, "stranger0.test.")], p.dns.gone[parseName(t, "stranger1.test.")] = true, true
		})
		time.Sleep(2 * time.Hour)
		p.unpoint(others[0])
		time.Sleep(90 * time.Minute)
		if s := p.stateOf(others[0]); s != state.DomainDegraded {
			t.Errorf("the other tenant's domain is %s", s)
		}
		if preserved := p.leader.DNSCheckCounts().preserved; preserved != 0 {
			t.Errorf("%d domains are preserved", preserved)
		}
	})
}

// One tenant's many domains take half of the checks while another's wait, and all otherwise.
func TestTenantsTakeTurns(t *testing.T) {
	if testing.Short() {
		t.Skip("skipping slow test in short mode")
	}
	inTerm(t, func(t *testing.T, p *testCluster) {
		flood := p.add("flood", 3000, false)
		p.lead()
		time.Sleep(30 * time.Second)
		few := p.add("acme", 20, false)
		for _, id := range few {
			p.point(id)
		}
		time.Sleep(62 * time.Second)
		for _, id := range few {
			if s := p.stateOf(id); s != state.DomainVerified {
				t.Errorf("a domain of the small tenant is %s", s)
			}
		}
		time.Sleep(3 * time.Minute)
		if c := p.leader.DNSCheckCounts(); c.Unchanged < uint64(len(flood)) {
			t.Errorf("%+v: some of the %d domains had no check", c, len(flood))
		}
	})
}

// A tenant has many domains, and each check of one of them takes as long as it may.
func TestSlowServersOfOneTenantHoldUpNobodyElse(t *testing.T) {
	inTerm(t, func(t *testing.T, p *testCluster) {
		p.dns.slow = "flood"
		p.add("flood", 3000, false)
		p.lead()
		time.Sleep(90 * time.Second)
		few := p.add("acme", 20, false)
		for _, id := range few {
			p.point(id)
		}
		time.Sleep(70 * time.Second)
		for _, id := range few {
			if s := p.stateOf(id); s != state.DomainVerified {
				t.Fatalf("a domain of the small tenant is %s", s)
			}
		}
	})
}

// Somebody has many accounts, each with many claims. A customer who comes later waits for a turn, not for all of them.
func TestUnprovenDomainsOfManyAccountsHoldUpNobodyElse(t *testing.T) {
	if testing.Short() {
		t.Skip("skipping slow test in short mode")
	}
	inTerm(t, func(t *testing.T, p *testCluster) {
		for i := range 100 {
			p.add(fmt.Sprint("free", i), 100, false)
		}
		p.lead()
		time.Sleep(30 * time.Second)
		id := p.add("acme", 1, false)[0]
		p.point(id)
		time.Sleep(70 * time.Second)
		if s := p.stateOf(id); s != state.DomainVerified {
			t.Errorf("70 seconds after a customer came with all records, the domain is %s", s)
		}
	})
}

// The queue is full of claims in two hundred accounts. There is a place for each new customer of others.
func TestTenantsWithMostUnprovenDomainsMakeWay(t *testing.T) {
	var q watch
	for i := range maxWaiting {
		var id state.ID
		binary.BigEndian.PutUint32(id[:], uint32(i))
		w := q.add(id, fmt.Sprint("free", i%200))
		q.waits(w, 1)
		q.queue.put(w, int64(i))
	}
	for i := range 500 {
		if !q.makeWay("acme") || q.waiting != maxWaiting-1 {
			t.Fatalf("customer %d finds no place; %d wait", i, q.waiting)
		}
		w := q.add(state.ID{15: 1, 14: byte(i), 13: byte(i >> 8)}, "acme")
		q.waits(w, 1)
		q.queue.put(w, 0)
	}
	most := "free0" // any of them may have made way
	for tenant, n := range q.tenants {
		if n > q.tenants[most] {
			most = tenant
		}
	}
	if q.makeWay(most) {
		t.Error("one of those who have most takes another's place")
	}
	taken := 0
	for q.queue.take(maxWaiting) != nil {
		taken++
	}
	if taken != maxWaiting {
		t.Errorf("%d of %d domains have a check", taken, maxWaiting)
	}
}

func TestUnansweredDomainIsUnresolvableIfItsHostAnswersForOthers(t *testing.T) {
	if testing.Short() {
		t.Skip("skipping slow test in short mode")
	}
	for name, whole := range map[string]bool{"the domain is dead": false, "the DNS host is dead": true} {
		t.Run(name, func(t *testing.T) {
			inTerm(t, func(t *testing.T, p *testCluster) {
				ids := p.add("acme", 300, true)
				p.active = ids
				first := func(id state.ID) int {
					d, _ := p.State().Domain(id)
					return serversOf(zoneOf(d.Name))
				}
				dead, _ := p.State().Domain(ids[0])
				p.dns.set(func() {
					p.dns.dead[zoneOf(dead.Name)] = true
					if whole {
						p.dns.lame = func(server int) lameness {
							if server/2 == first(ids[0])/2 {
								return refusing
							}
							return working
						}
					}
				})
				p.lead()
				time.Sleep(12 * time.Hour)
				p.fall() // another leader goes on counting
				p.lead()
				time.Sleep(11 * time.Hour)
				if s := p.stateOf(ids[0]); s != state.DomainVerified {
					t.Errorf("within a day it is %s", s)
				}
				time.Sleep(4 * time.Hour)
				want := state.DomainDegraded
				if whole {
					want = state.DomainVerified
				}
				if d, _ := p.State().Domain(ids[0]); d.State != want || d.IsUnresolvable() == whole {
					t.Errorf("after a day it is %s, unresolvable %t", d.State, d.IsUnresolvable())
				}
				p.dns.set(func() { clear(p.dns.dead); p.dns.lame = func(int) lameness { return working } })
				time.Sleep(2 * time.Hour)
				if n := p.State().StateCount(state.DomainVerified); n != len(ids) {
					t.Errorf("all is well again, and %d of %d domains are verified", n, len(ids))
				}
			})
		})
	}
}

// A new leader goes on where the old one was, although nobody wrote that down.
func TestWalkGoesOnWithAnotherLeader(t *testing.T) {
	if testing.Short() {
		t.Skip("skipping slow test in short mode")
	}
	inTerm(t, func(t *testing.T, p *testCluster) {
		p.add("acme", 1000, true)
		p.lead()
		for range 24 {
			time.Sleep(time.Hour)
			p.fall()
			time.Sleep(20 * time.Second) // an election
			p.lead()
		}
		time.Sleep(10 * time.Minute)
		seen := map[string]int{}
		p.dns.set(func() {
			for _, a := range p.dns.checks {
				seen[string(a.zone)]++
			}
		})
		twice := 0
		for _, n := range seen {
			if n > 1 {
				twice++
			}
		}
		// Each leader goes back a quarter of an hour: a quarter of the domains is checked twice.
		if len(seen) != 1000 || twice > 300 {
			t.Errorf("%d of 1000 domains were checked within a day, %d of them more than once", len(seen), twice)
		}
	})
}

// A leader sees that records are gone, and ends before the second check. Nobody else knew.
func TestBadNewsOutlivesItsLeader(t *testing.T) {
	if testing.Short() {
		t.Skip("skipping slow test in short mode")
	}
	for name, sends := range map[string]bool{"a domain that sends mail": true, "a quiet domain": false} {
		t.Run(name, func(t *testing.T) {
			inTerm(t, func(t *testing.T, p *testCluster) {
				ids := p.add("acme", 8, true)
				if sends {
					p.active = ids
				}
				p.lead()
				for _, id := range ids {
					p.unpoint(id)
					for !p.leader.term.Load().dnsChecks.doubts(id) {
						time.Sleep(checkTick)
					}
					time.Sleep(confirmAfter - time.Minute)
					p.fall()
					time.Sleep(20 * time.Second) // an election
					p.lead()
					time.Sleep(2 * confirmAfter)
					if s := p.stateOf(id); s != state.DomainDegraded {
						t.Errorf("20 minutes after another leader began, domain %s is %s", id, s)
					}
				}
			})
		})
	}
}

// doubts says whether a domain's bad news waits for a second check.
func (c *dnsChecks) doubts(id state.ID) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.known[id] != nil && c.known[id].bad != nil
}

// Good news that could not be written down is not forgotten until the walk comes again.
func TestLeaderChecksAgainWhereAWriteFailed(t *testing.T) {
	inTerm(t, func(t *testing.T, p *testCluster) {
		id := p.add("acme", 1, true)[0]
		news := p.found(id)
		news.Records[1] = state.ObservedRecord{Status: state.StatusMissing}
		p.apply(news)
		stick := func(is bool) {
			p.mu.Lock()
			defer p.mu.Unlock()
			p.stuck = is
		}
		p.lead()
		stick(true)
		p.leader.CheckDNSSoon(t.Context(), id)
		time.Sleep(openFor + time.Minute)
		stick(false)
		time.Sleep(2 * troubleEvery)
		if d, _ := p.State().Domain(id); d.Observed[1].Status != state.StatusFound {
			t.Errorf("the record is there, and the machine has %+v", d.Observed[1])
		}
	})
}

// A clock that is set back by seconds is not past midnight.
func TestWalkGoesOnWhereTheClockIsSetBack(t *testing.T) {
	inTerm(t, func(t *testing.T, p *testCluster) {
		p.add("acme", 300, true)
		nobody := func(state.ID) bool { return false }
		noon := time.Date(2030, 1, 1, 12, 0, 0, 0, time.UTC)
		var w walks
		w.walked(p.State(), noon, nobody)
		if due := w.walked(p.State(), noon.Add(-2*time.Second), nobody); len(due) > 1 {
			t.Errorf("two seconds back, the walk comes to %d of 300 domains", len(due))
		}
		if due := w.walked(p.State(), noon.Add(6*time.Hour), nobody); len(due) < 70 || len(due) > 80 {
			t.Errorf("in six hours, the walk comes to %d of 300 domains", len(due))
		}
	})
}

// A customer who adds the records in the last minutes of the 14 days keeps the domain.
func TestPendingDomainIsCheckedBeforeItEnds(t *testing.T) {
	inTerm(t, func(t *testing.T, p *testCluster) {
		ids := p.add("acme", 40, false)
		p.leader.c.MinRoundInterval = 30 * time.Second // two weeks at the usual tick take too long to simulate
		p.lead()
		time.Sleep(14*24*time.Hour - 5*time.Minute)
		for _, id := range ids {
			p.point(id)
		}
		time.Sleep(5 * time.Minute)
		for _, id := range ids {
			if s := p.stateOf(id); s != state.DomainVerified {
				t.Errorf("all records were there for 5 minutes, and the domain ends in state %v", s)
			}
		}
	})
}
