package checks

import (
	"encoding/binary"
	"fmt"
	"net/netip"
	"sync/atomic"
	"testing"
	"time"

	"authd/internal/leader/leadertest"
	"authd/keys"
	"authd/state"
	"authd/state/accounts"
	"authd/state/health"
	"authd/state/platform"
	"authd/zone"
	"authd/zone/dnsdata"
)

// A tenant changes its domain during every check, which its allowance permits.
func TestEditsDoNotHideRemovedRecords(t *testing.T) {
	for name, edit := range map[string]func(d *state.Domain, label string) state.Command{
		"host": func(d *state.Domain, label string) state.Command {
			return state.ChooseHosts{ID: d.ID, Tracking: label}
		},
		"From name": func(d *state.Domain, label string) state.Command {
			from := parseName(t, label+"."+d.Name.String())
			return state.SetFromNames{ID: d.ID, Names: []dnsdata.Name{d.Name, from}}
		},
	} {
		t.Run(name, func(t *testing.T) {
			withTestCluster(t, func(t *testing.T, tc *testCluster) {
				id := tc.AddDomains("slow", 1, true)[0]
				tc.RemoveCustomerRecords(id)
				tc.startTerm()
				for start := time.Now(); tc.Domain(id).SignaturesVerifiable(); time.Sleep(leadertest.SlowCheckTime * 3 / 4) {
					if time.Since(start) > 2*hour {
						t.Fatalf("after 2h without records, the problems are %v", tc.Domain(id).Problems())
					}
					tc.Apply(edit(tc.Domain(id), fmt.Sprint("n", time.Now().Unix())))
				}
			})
		})
	}
}

// A new From name is checked at once, even just after another check, or during one.
func TestNewFromNameIsCheckedAtOnce(t *testing.T) {
	for prefix, limit := range map[string]time.Duration{"good": 3 * time.Second, "slow": 3*time.Second + 2*leadertest.SlowCheckTime} {
		withTestCluster(t, func(t *testing.T, tc *testCluster) {
			id := tc.AddDomains(prefix, 1, true)[0]
			tc.startTerm()
			time.Sleep(10 * time.Minute)
			for i := range 2 {
				d := tc.Domain(id)
				for _, label := range []string{"a", "*.b"} {
					from := parseName(t, fmt.Sprint(label, i, ".", d.Name))
					tc.Apply(state.SetFromNames{ID: id, Names: []dnsdata.Name{d.Name, from}})
					time.Sleep(2 * time.Second)
				}
				time.Sleep(limit)
				if d := tc.Domain(id); d.Health().AwaitsCheck() {
					t.Fatalf("%s, list %d: after %v, the problems are %v, want none", d.Name, i, limit, d.Problems())
				}
			}
		})
	}
}

// The customers' name servers say which zones were queried.
func TestSuspensionStopsChecksOfPendingDomains(t *testing.T) {
	withTestCluster(t, func(t *testing.T, tc *testCluster) {
		pending := tc.AddDomains("evil", 1, false)[0]
		tc.AddNamedDomains("evil", 1, true, func(int) string { return "send.verified.test." })
		tc.AddDomains("other", 1, false)
		observe := func(when string, wantPendingChecked bool, act func()) {
			t.Helper()
			tc.CustomerDNS.Locked(func() { clear(tc.CustomerDNS.Queried) })
			act()
			time.Sleep(2 * hour)
			wants := map[string]bool{"evil0.test.": wantPendingChecked, "verified.test.": true, "other0.test.": true}
			for apex, want := range wants {
				if got := tc.wasQueried(apex)(); got != want {
					t.Errorf("%s: %s was queried = %t, want %t", when, apex, got, want)
				}
			}
		}
		tc.startTerm()
		time.Sleep(time.Second / 2) // between two rounds
		observe("while suspended", false, func() { tc.SetSuspended("evil", true) })
		observe("after resuming", true, func() { tc.SetSuspended("evil", false) })
		observe("after suspending", false, func() { tc.SetSuspended("evil", true) })
		observe("on request", false, func() {
			tc.checker.CheckSoon(pending)
			err := tc.verify(pending)
			must(t, err)
		})
		tc.endTerm()
		observe("under a new leader", false, tc.startTerm)
	})
}

// Checks decide who owns a name, so a suspension must change neither when a verified domain is
// checked, nor the result. The oracle is the same story without a suspension.
func TestSuspensionDoesNotChangeChecksOfVerifiedDomains(t *testing.T) {
	type sample struct {
		checks, queries int
		hasProof        bool
		problems        string
	}
	const step = 5 * time.Minute
	play := func(kind string, isBlocked, isSuspended bool) (samples []sample) {
		withTestCluster(t, func(t *testing.T, tc *testCluster) {
			in := leadertest.NewOldInternet(tc.Cluster, 1)
			id := in.Age(map[string]int{kind: 1})[kind][0]
			var missesKey atomic.Bool
			if isBlocked {
				blockProviders(in, true, func(key string) []string {
					if missesKey.Swap(false) {
						return nil
					}
					return []string{key}
				})
			}
			tc.SetSuspended(tc.Domain(id).Tenant, isSuspended)
			tc.termConfig.MinRoundInterval = time.Minute
			tc.startTerm()
			time.Sleep(time.Minute / 2) // between two rounds
			run := func() {
				for range 3 * hour / step {
					time.Sleep(step)
					for task := range tc.State().Tasks(state.QueueRoutine, state.Task{}, time.Now().Unix()) {
						tc.Apply(state.AdvanceDomain{ID: task.Domain.ID})
					}
					h := tc.Domain(id).Health()
					checks := tc.numChecks("unchanged") + tc.numChecks("changed") + tc.numChecks("blocked")
					_, queries := in.TakeCounts()
					samples = append(samples, sample{checks, queries, h.HasProof(), fmt.Sprint(h.Problems())})
				}
			}
			run()
			missesKey.Store(true)
			run()
			tc.RemoveCustomerRecords(id)
			run()
			tc.AddCustomerRecords(id)
			run()
		})
		return samples
	}
	for _, tt := range []struct {
		kind      string
		isBlocked bool
	}{{"ok", false}, {"ok", true}, {"nobounce", false}, {"nobounce", true}, {"lame", false}, {"silent", false}} {
		got, want := play(tt.kind, tt.isBlocked, true), play(tt.kind, tt.isBlocked, false)
		for i := range want {
			if got[i] != want[i] {
				t.Errorf("%+v, step %d: %+v, want %+v", tt, i, got[i], want[i])
				break
			}
		}
	}
}

// A customer opens a second account, and does various things with the records of the first.
func TestVerificationChecksOtherDomainsOfName(t *testing.T) {
	for _, tt := range []struct {
		oldRecords         string
		oldSigns, oldSends bool
	}{
		{"kept", true, true},
		{"removed", false, true},
		{"pointed to a pending domain", false, true},
		{"pointed to the new domain", false, false},
	} {
		t.Run(tt.oldRecords, func(t *testing.T) {
			withTestCluster(t, func(t *testing.T, tc *testCluster) {
				add := func(tenant string, isVerified bool) *state.Domain {
					ids := tc.AddNamedDomains(tenant, 1, isVerified, func(int) string { return "shop.test." })
					return tc.Domain(ids[0])
				}
				old, pending := add("trial", true), add("stranger", false)
				tc.startTerm()
				time.Sleep(20*time.Minute + time.Second/2)
				paid := add("paid", true)
				tc.CustomerDNS.Locked(func() {
					for i, r := range old.CustomerRecords() {
						target, ok := map[string]dnsdata.Name{
							"kept":                        r.Target,
							"pointed to a pending domain": pending.CustomerRecords()[i].Target,
							"pointed to the new domain":   paid.CustomerRecords()[i].Target,
						}[tt.oldRecords]
						if tc.CustomerDNS.CnameTargetByName[r.Owner] = target; !ok {
							delete(tc.CustomerDNS.CnameTargetByName, r.Owner)
						}
					}
				})
				time.Sleep(2 * time.Second)
				signer := tc.State().Sending().ChooseDomain(old.Name, state.AllDomainsFilter()).Signer
				if (signer.ID == old.ID) != tt.oldSigns || tc.CanSend(old.ID) != tt.oldSends {
					t.Errorf("%s signs, and the old domain can send: %t; want %+v",
						signer.Tenant, tc.CanSend(old.ID), tt)
				}
			})
		})
	}
}

// addNestedZones adds a delegated domain and count others inside it, and returns the outer one first.
// All count as found, but the customer's DNS has no delegation.
func (tc *testCluster) addNestedZones(tenant string, count int) (ids []state.ID) {
	tc.Apply(accounts.AddTenant{ID: tenant, Name: tenant})
	for i := range count + 1 {
		name := parseName(tc.T, "send."+tenant+".test.")
		if i > 0 {
			name = parseName(tc.T, fmt.Sprintf("n%d.send.%s.test.", i, tenant))
		}
		var id state.ID
		binary.BigEndian.PutUint64(id[:8], uint64(tc.State().DomainCount()+1)*0x9e3779b97f4a7c15)
		tc.Apply(state.AddDomain{
			ID: id, Name: name, Mode: zone.ModeDelegated, Tenant: tenant, Pool: "default",
			RegisteredDomain: leadertest.RegistrableDomainOf(name), PurchasedDomain: leadertest.RegistrableDomainOf(name),
			Keys: []keys.Key{{Payload: "v=DKIM1; k=rsa; p=" + id.String(), SealedPrivateKey: []byte("sealed")}},
		})
		tc.recordDelegation(id, health.Good)
		ids = append(ids, id)
	}
	return ids
}

// recordDelegation stores a requested check that has the same result for all NS records.
func (tc *testCluster) recordDelegation(id state.ID, result health.Result) {
	d := tc.Domain(id)
	check := health.Check{CountsAtOnce: true, Findings: []health.Finding{{Subject: health.Servers, Result: health.Good}}}
	for i := range d.Servers {
		found := health.Finding{Subject: health.Delegation(i), Result: result}
		found.Advice.Code = health.CodeRecordMissing
		check.Findings = append(check.Findings, found)
	}
	tc.Apply(state.NewDNSCheck(d, check))
}

// A tenant removes and restores its delegation again and again, in less time than a scheduled check
// needs to confirm a failure.
func TestChecksOfInnerZonesAreChargedToTenant(t *testing.T) {
	withTestCluster(t, func(t *testing.T, tc *testCluster) {
		const numInner = 40
		tc.Apply(platform.PutNameServer{Label: "ns1", Addresses: []netip.Addr{netip.MustParseAddr("192.0.2.53")}},
			platform.PutNameServer{Label: "ns2", Addresses: []netip.Addr{netip.MustParseAddr("198.51.100.53")}})
		flapping, bystander := tc.addNestedZones("flapping", numInner), tc.addNestedZones("bystander", 2)
		time.Sleep(day)
		tc.startTerm()
		time.Sleep(time.Second / 2) // between two rounds
		removeDelegation := func(ids []state.ID) (numNoticed int) {
			for _, id := range ids {
				tc.recordDelegation(id, health.Good)
			}
			time.Sleep(time.Second)
			tc.recordDelegation(ids[0], health.Bad)
			time.Sleep(2 * time.Second)
			for _, id := range ids[1:] {
				if !tc.Domain(id).Health().HasProof() {
					numNoticed++
				}
			}
			return numNoticed
		}
		start, total := time.Now(), 0
		for range innerCheckBurst/numInner + 5 {
			total += removeDelegation(flapping)
		}
		limit := innerCheckBurst + int(time.Since(start)/innerCheckInterval)
		if total < innerCheckBurst || total > limit {
			t.Errorf("%d checks of inner zones counted at once, want %d to %d", total, innerCheckBurst, limit)
		}
		if n := removeDelegation(bystander); n != 2 {
			t.Errorf("%d inner zones of another tenant were checked at once, want 2", n)
		}
		time.Sleep(numInner * innerCheckInterval)
		if n := removeDelegation(flapping); n != numInner {
			t.Errorf("%d inner zones were checked at once after a pause, want %d", n, numInner)
		}
	})
}
