package state

import (
	"bytes"
	"fmt"
	"reflect"
	"testing"

	"pgregory.net/rapid"

	"authd/cluster/state/apply"
	"authd/cluster/state/platform"
	"authd/keys"
	"authd/zone"
)

const hour = 3600

// aliased is a world with a domain in mode cname of acme, which nobody has checked yet.
func aliased(t testing.TB) (*world, ID) {
	w := unverified(t)
	w.must(domainOf(tok(1), "customer.test", zone.ModeCNAME, "acme"))
	return w, tok(1)
}

func (w *world) requireState(id ID, want DomainState) {
	w.t.Helper()
	if got := w.domain(id).State; got != want {
		w.t.Fatalf("domain %s is %s, want %s", id, got, want)
	}
}

func TestDomainIsVerifiedOnceOneRecordProvesIt(t *testing.T) {
	w, id := aliased(t)
	w.must(w.seen(id, StatusMissing))
	w.requireState(id, DomainPending)
	bounce := w.seen(id, StatusMissing, StatusMissing, StatusMissing, StatusFound, StatusFound)
	w.must(bounce)
	w.requireState(id, DomainPending)
	w.later(hour)
	w.must(w.seen(id, StatusMissing, StatusFound, StatusMissing, StatusFound, StatusFound))
	if d := w.domain(id); d.State != DomainVerified || d.VerifiedAt != w.at || d.DeleteAt != 0 {
		t.Errorf("%+v", d)
	}
	w.checkIndexes()
}

// A record may work and show nothing of the tenant: anybody can name another's address or key.
func TestRecordThatProvesNothingVerifiesNothing(t *testing.T) {
	w, id := aliased(t)
	dnsCheck := w.seen(id)
	for i := range dnsCheck.Records {
		dnsCheck.Records[i].ProvesOwnership = false
	}
	w.must(dnsCheck)
	w.requireState(id, DomainPending)
	// A domain that was verified is not lost while its records work.
	w.prove(id)
	w.must(dnsCheck)
	w.requireState(id, DomainDegraded)
	w.later(100 * day)
	w.must(dnsCheck)
	w.requireState(id, DomainDegraded)
}

func TestDomainWithoutItsRecordsIsLostAfterThreeDays(t *testing.T) {
	for _, mode := range []zone.Mode{zone.ModeCNAME, zone.ModeDelegated} {
		w := unverified(t)
		w.must(domainOf(tok(1), "send.customer.test", mode, "acme"))
		id := tok(1)
		w.prove(id)
		w.later(day)
		bad := w.at
		w.must(w.seen(id, StatusMissing))
		w.requireState(id, DomainDegraded)
		w.later(2 * day)
		w.must(w.seen(id, StatusWrong)) // they were never found in between
		w.at = bad + lostAfter - 1
		if w.domain(id).IsChangedByCheck(w.seen(id, StatusWrong), w.at) {
			t.Fatal("a DNS check changes something a second before three days have passed")
		}
		w.later(1)
		w.must(w.seen(id, StatusWrong))
		w.requireState(id, DomainLost)
		if d := w.domain(id); w.m.CanSign(d) || d.DeleteAt != 0 {
			t.Errorf("a lost domain signs, or ends: %+v", d)
		}
		if mode == zone.ModeDelegated {
			if _, ok := w.served(id, "send.customer.test", zone.TypeMX); !ok {
				t.Error("the zone of a lost domain is not answered, and nobody else has it")
			}
		}
		w.checkIndexes()
		w.later(day)
		w.prove(id)
		if d := w.domain(id); d.State != DomainVerified || d.VerifiedAt != start {
			t.Errorf("%+v", d)
		}
		w.checkIndexes()
	}
}

func TestOneRecordThatIsFoundAgainEndsTheWaitForTheLoss(t *testing.T) {
	w, id := aliased(t)
	w.prove(id)
	w.must(w.seen(id, StatusMissing))
	w.later(2 * day)
	w.must(w.seen(id, StatusMissing, StatusMissing, StatusFound, StatusMissing, StatusMissing))
	w.requireState(id, DomainVerified)
	w.later(2 * day)
	w.must(w.seen(id, StatusMissing))
	w.requireState(id, DomainDegraded)
	w.later(lostAfter - 1)
	w.must(w.seen(id, StatusMissing))
	w.requireState(id, DomainDegraded)
	w.later(1)
	w.must(w.seen(id, StatusMissing))
	w.requireState(id, DomainLost)
}

func TestRecordsThatLeadToAnotherTenantLoseTheDomainAtOnce(t *testing.T) {
	w, id := aliased(t)
	dnsCheck := w.seen(id, StatusWrong)
	dnsCheck.PointsToOtherTenant = true
	w.must(dnsCheck)
	w.requireState(id, DomainPending) // it was never verified
	w.prove(id)
	partly := w.seen(id, StatusWrong, StatusFound, StatusUnknown, StatusUnknown, StatusUnknown)
	partly.PointsToOtherTenant = true
	w.must(partly)
	w.requireState(id, DomainVerified)
	w.must(dnsCheck)
	w.requireState(id, DomainLost)
}

func TestUnresolvableDomainIsDegradedAndSignsOn(t *testing.T) {
	w, id := aliased(t)
	w.prove(id)
	dnsCheck := w.seen(id, StatusUnknown)
	dnsCheck.UnreachableSince = w.at
	w.later(hour)
	w.must(dnsCheck)
	w.requireState(id, DomainVerified)
	w.later(day - hour - 1)
	dnsCheck.UnreachableSince = w.at // another leader, which heard nobody since then
	if w.domain(id).IsChangedByCheck(dnsCheck, w.at) {
		t.Error("it is degraded before a day has passed")
	}
	w.later(1)
	w.must(dnsCheck)
	w.requireState(id, DomainDegraded)
	if d := w.domain(id); !d.IsUnresolvable() || !w.m.CanSign(d) || !d.IsVerifiable() {
		t.Errorf("%+v", d)
	}
	w.later(100 * day)
	w.must(dnsCheck)
	w.requireState(id, DomainDegraded)
	w.must(w.seen(id, StatusUnknown))
	w.requireState(id, DomainDegraded)
	w.must(w.seen(id, StatusUnknown, StatusFound)) // somebody answers, and says nothing new
	w.requireState(id, DomainVerified)
}

func TestDNSCheckThatFindsOutNothingChangesNothing(t *testing.T) {
	w, id := aliased(t)
	for _, before := range [][]RecordStatus{{StatusUnknown}, {StatusMissing}, {StatusFound}, {StatusWrong}, {StatusFound, StatusWrong, StatusMissing}} {
		w.must(w.seen(id, before...))
		w.later(hour)
		dnsCheck := w.seen(id, StatusUnknown)
		dnsCheck.ScopeLabels = 0
		if w.domain(id).IsChangedByCheck(dnsCheck, w.at) || w.must(dnsCheck).Changed {
			t.Errorf("after %v it changed something", before)
		}
	}
}

func TestDNSCheckOfRecordsOfAnotherTimeIsRefused(t *testing.T) {
	w, id := aliased(t)
	dnsCheck := w.seen(id)
	dnsCheck.Records = dnsCheck.Records[1:]
	w.refuse(dnsCheck, apply.KindStale, "domain", "check again")
	if w.domain(id).IsChangedByCheck(dnsCheck, w.at) {
		t.Error("the leader would propose it")
	}
	dnsCheck.ID = tok(9)
	w.refuse(dnsCheck, apply.KindNotFound, "domain")
}

func TestLostDomainIsInNobodysWay(t *testing.T) {
	w := unverified(t)
	old := w.claim(1, "send.customer.test", "acme")
	w.prove(old)
	w.must(w.seen(old, StatusMissing))
	x, y := w.claim(2, "x.send.customer.test", "zeta"), w.claim(3, "y.send.customer.test", "zeta")
	w.later(lostAfter)
	w.must(w.seen(old, StatusMissing))
	w.prove(x)
	w.prove(y)
	w.checkIndexes()
	w.prove(old) // its delegation is back, so those below it are not
	w.requireState(x, DomainLost)
	w.requireState(y, DomainLost)
}

func TestLeavingAndRestoringInEachState(t *testing.T) {
	for _, mode := range []zone.Mode{zone.ModeCNAME, zone.ModeDelegated} {
		for _, c := range []struct {
			what   string
			before func(*world, ID)
			meant  func(*world, ID) // while it leaves
			want   DomainState
		}{
			{"pending", func(w *world, id ID) {}, nil, DomainPending},
			{"pending, found meanwhile", func(w *world, id ID) {}, func(w *world, id ID) { w.prove(id) }, DomainPending},
			{"verified", func(w *world, id ID) { w.prove(id) }, nil, DomainDegraded},
			{"verified, missing meanwhile", func(w *world, id ID) { w.prove(id) }, func(w *world, id ID) { w.must(w.seen(id, StatusMissing)) }, DomainDegraded},
			{"verified, missing for long", func(w *world, id ID) { w.prove(id); w.must(w.seen(id, StatusMissing)) }, func(w *world, id ID) { w.later(4 * day) }, DomainLost},
			{"degraded, found meanwhile", func(w *world, id ID) { w.prove(id); w.must(w.seen(id, StatusMissing)) }, func(w *world, id ID) { w.prove(id) }, DomainDegraded},
			{"lost", func(w *world, id ID) {
				w.prove(id)
				w.must(w.seen(id, StatusMissing))
				w.later(lostAfter)
				w.must(w.seen(id, StatusMissing))
			}, nil, DomainPending},
		} {
			t.Run(fmt.Sprint(mode, " ", c.what), func(t *testing.T) {
				w := unverified(t)
				id := tok(1)
				w.must(domainOf(id, "send.customer.test", mode, "acme"))
				c.before(w, id)
				w.must(DeleteDomain{ID: id})
				w.checkIndexes()
				if c.meant != nil {
					c.meant(w, id)
					w.requireState(id, DomainDeleting)
					w.checkIndexes()
				}
				w.must(RestoreDomain{ID: id})
				w.requireState(id, c.want)
				w.checkIndexes()
				w.prove(id)
				w.requireState(id, DomainVerified)
				w.checkIndexes()
			})
		}
	}
}

// What stood at a name before lives on in caches, for as long as it said.
func TestRecordIsClearOnceCachesHaveForgottenWhatWasThere(t *testing.T) {
	w, id := aliased(t)
	dnsCheck := func(caches uint32, s RecordStatus, key uint32) ObservedRecord {
		t.Helper()
		c := w.seen(id, s)
		for i := range c.Records {
			c.Records[i].CacheTTL = caches
			if c.Records[i].TXTKeyID = key; key != 0 {
				c.Records[i].TXTKeyChecksum = 7
			}
		}
		w.must(c)
		return w.domain(id).Observed[1]
	}
	w.prove(id)
	if s := w.domain(id).Observed[1]; s.CacheExpiry != w.at+unknownCaches+keys.ClockMargin {
		t.Errorf("found by the first DNS check, it is clear %d s later", s.CacheExpiry-w.at)
	}
	w.later(10 * day)
	dnsCheck(2*day, StatusWrong, 0)
	w.later(hour)
	gone := w.at
	dnsCheck(60, StatusMissing, 0)
	w.later(60)
	if s := dnsCheck(hour, StatusFound, 0); s.CacheExpiry != gone+2*day+keys.ClockMargin || s.Since != w.at {
		t.Errorf("clear at %d, want %d, when the last cache forgets the wrong record", s.CacheExpiry, gone+2*day)
	}
	w.later(10 * day)
	dnsCheck(300, StatusMissing, 0)
	w.later(hour)
	dnsCheck(5*hour, StatusMissing, 0) // the zone says another time now
	w.later(hour)
	if s := dnsCheck(hour, StatusFound, 0); s.CacheExpiry != w.at+5*hour+keys.ClockMargin {
		t.Errorf("clear %d s after it was found", s.CacheExpiry-w.at)
	}
	// A pasted key is replaced by an alias.
	w.later(10 * day)
	dnsCheck(7*hour, StatusFound, 2)
	w.later(day)
	if s := dnsCheck(hour, StatusFound, 0); s.CacheExpiry != w.at+7*hour+keys.ClockMargin {
		t.Errorf("clear %d s after the pasted key went", s.CacheExpiry-w.at)
	}
	w.later(30 * day)
	dnsCheck(1<<31, StatusMissing, 0)
	if s := dnsCheck(hour, StatusFound, 0); s.CacheExpiry != w.at+maxCaches+keys.ClockMargin {
		t.Errorf("clear %d s after an answer that counts for years", s.CacheExpiry-w.at)
	}
	if seen := w.domain(id).Ring().Observed; !seen.Checked || seen.Records[0][1] != (keys.ObservedRecord{Found: true, CacheClearAt: w.at + maxCaches + keys.ClockMargin}) {
		t.Errorf("the ring is told %+v", seen)
	}
}

// The leader proposes a DNS check only if it changes something, and finds that out beforehand.
func TestDNSCheckChangesIsWhatTheMachineSays(t *testing.T) {
	changed, same := 0, 0
	rapid.Check(t, func(t *rapid.T) {
		m := Empty()
		at, index := int64(start), uint64(0)
		apply := func(c Command) Result {
			index++
			next, results, _ := m.Apply(index, []Entry{{At: at, Actor: "leader", Reason: "drawn", Command: c}})
			m = next
			return results[0]
		}
		for _, c := range founding() {
			apply(c)
		}
		apply(SetSettings{Settings: Settings{ClusterID: "test"}})
		apply(domainOf(tok(1), "customer.test", zone.ModeCNAME, "acme"))
		apply(domainOf(tok(2), "send.customer.test", zone.ModeDelegated, "zeta"))
		g := generator{t: t}
		for range 20 {
			at += rapid.SampledFrom([]int64{1, hour, day, 3 * day}).Draw(t, "later")
			c := g.dnsCheck(m).(RecordDNSCheck)
			d, ok := m.Domain(c.ID)
			if !ok {
				continue
			}
			want := d.IsChangedByCheck(c, at)
			if r := apply(c); r.Rejection == nil && r.Changed != want {
				t.Fatalf("DNSCheckChanges says %t, and the machine: %s", want, r.text())
			} else if r.Rejection != nil && want {
				t.Fatalf("refused, though it would change something: %s", r.text())
			}
			if want {
				changed++
			} else {
				same++
			}
			if again, _ := m.Domain(c.ID); again.IsChangedByCheck(c, at) {
				t.Fatalf("the same DNS check changes something again: %+v after %+v", c, again.Observed)
			}
		}
	})
	if changed == 0 || same == 0 {
		t.Errorf("%d DNS checks changed something, %d did not", changed, same)
	}
}

// Half of the receivers would not find a key that begins to sign where one of two name servers is outdated.
func TestSigningDoesNotMoveToARecordThatIsThereInPart(t *testing.T) {
	w, id := aliased(t)
	w.prove(id)
	finds := func() (active, standby bool) {
		ring := w.domain(id).Ring()
		return ring.IsResolvable(ring.Keys[0]), ring.IsResolvable(ring.Keys[1])
	}
	dnsCheck := w.seen(id)
	for i := range dnsCheck.Records {
		dnsCheck.Records[i].Partial = true
	}
	w.must(dnsCheck)
	if active, standby := finds(); !active || standby {
		t.Errorf("with one outdated name server, the key that signs is found: %t, the next one: %t", active, standby)
	}
	w.requireState(id, DomainVerified)
	w.prove(id)
	if active, standby := finds(); !active || !standby {
		t.Errorf("afterwards, the key that signs is found: %t, the next one: %t", active, standby)
	}
}

func TestWhatWasSeenSurvivesEncoding(t *testing.T) {
	w, id := aliased(t)
	dnsCheck := w.seen(id, StatusFound, StatusMissing, StatusWrong, StatusUnknown, StatusFound)
	dnsCheck.ScopeLabels, dnsCheck.UnreachableSince = 1, start
	dnsCheck.Records[0].TXTKeyID, dnsCheck.Records[0].TXTKeyChecksum, dnsCheck.Records[0].Partial = 1, 1<<32-1, true
	dnsCheck.Records[1].CacheTTL, dnsCheck.Records[2].CacheTTL = 60, 1<<31
	w.must(dnsCheck)
	top := name("customer.test")
	w.must(PatchDomain{ID: id, SigningScope: &top})
	want := w.domain(id)
	again, err := ReadSnapshot(bytes.NewReader(snapshot(t, w.m)))
	if err != nil {
		t.Fatal(err)
	}
	if got, _ := again.Domain(id); !reflect.DeepEqual(got, want) {
		t.Errorf("read as\n%+v\nwant\n%+v", got, want)
	}
	if want.Observed[0].TXTKeyID != 1 || !want.Observed[0].Partial || want.Observed[2].CacheTTL != maxCaches || want.ScopeLabels != 1 || want.ScopeLimitLabels != 2 || want.UnreachableSince != start {
		t.Errorf("%+v", want)
	}
}

// A million customers who added their records at once cost few bytes each.
func TestRecordsThatWereAllFoundAtOnceAreShort(t *testing.T) {
	d := &Domain{Mode: zone.ModeCNAME}
	none := len(d.appendTo(nil))
	for range 5 {
		d.Observed = append(d.Observed, ObservedRecord{Status: StatusFound, ProvesOwnership: true, Since: start, CacheExpiry: start + hour})
	}
	if n := len(d.appendTo(nil)) - none; n > 5+11 {
		t.Errorf("%d bytes", n)
	}
}

// A former agency lets its domain leave, and restores it when the customer's records are another's. What DNS checks saw
// before may no longer be so, and must not have the agency's key sign the customer's mail.
func TestRestoredDomainIsVerifiedByANewDNSCheck(t *testing.T) {
	w, agency := aliased(t)
	w.prove(agency)
	w.later(day)
	w.must(domainOf(tok(2), "customer.test", zone.ModeCNAME, "zeta"))
	w.prove(tok(2))
	w.must(DeleteDomain{ID: agency})
	w.later(10 * day)
	w.must(RestoreDomain{ID: agency})
	w.requireState(agency, DomainDegraded)
	w.requireSigner("customer.test", AnySender(), tok(2))
	w.prove(agency)
	w.requireState(agency, DomainVerified)
	if !w.domain(agency).IsVerifiable() {
		t.Error("receivers cannot verify what it signs")
	}
	w.checkIndexes()
}

// If one of the two platform zones does not resolve, each domain signs by the other.
func TestSigningMovesAtOnceToTheRecordThatIsFound(t *testing.T) {
	w, id := aliased(t)
	w.prove(id)
	w.later(10 * day)
	w.runDue()
	if k, _ := w.domain(id).Ring().ActiveKey(keys.RSA2048); k.Selector != "k1" {
		t.Fatalf("it signs with %s", k.Selector)
	}
	w.must(w.seen(id, StatusMissing, StatusFound, StatusMissing, StatusMissing, StatusFound))
	w.requireState(id, DomainVerified)
	w.runDue()
	d := w.domain(id)
	if k, _ := d.Ring().ActiveKey(keys.RSA2048); k.Selector != "k2" || !d.IsVerifiable() {
		t.Errorf("it signs with %s", k.Selector)
	}
	w.checkIndexes()
}

// Where the customer added one record alone, the key that signs stays, and the rotation waits.
func TestSigningNeverMovesToARecordThatIsMissing(t *testing.T) {
	w, id := aliased(t)
	w.must(w.seen(id, StatusFound, StatusMissing))
	for range 20 {
		w.later(30 * day)
		w.runDue()
		if k, ok := w.domain(id).Ring().ActiveKey(keys.RSA2048); !ok || k.ID != 1 {
			t.Fatalf("key %d at %s signs", k.ID, k.Selector)
		}
	}
	w.prove(id)
	w.later(day)
	w.runDue()
	w.later(2 * day)
	w.runDue()
	if k, _ := w.domain(id).Ring().ActiveKey(keys.RSA2048); k.ID == 1 {
		t.Error("the rotation does not go on by itself")
	}
}

// One entry in the log moves all domains' signing to the platform zone that resolvers find.
func TestSigningLeavesAPlatformZoneThatDoesNotResolve(t *testing.T) {
	w, id := aliased(t)
	w.prove(id)
	w.later(10 * day)
	w.runDue()
	w.must(platform.RecordZoneStatus{Apex: name("p-dns.test"), Unresolvable: true})
	for w.m.IsRescheduling() {
		w.must(Reschedule{})
	}
	w.checkIndexes()
	w.runDue()
	if k, _ := w.domain(id).Ring().ActiveKey(keys.RSA2048); k.Selector != "k2" {
		t.Errorf("it signs with %s", k.Selector)
	}
	w.requireState(id, DomainVerified)
	w.must(platform.RecordZoneStatus{Apex: name("p-dns.test"), Unresolvable: false})
	w.checkIndexes()
}

// Another version may know more. What this one cannot store must not reach its memory, which would not decode.
func TestDNSCheckWithAnUnknownStatusIsRefused(t *testing.T) {
	w, id := aliased(t)
	for _, status := range []RecordStatus{16, StatusWrong + 1, 255} {
		dnsCheck := w.seen(id)
		dnsCheck.Records[1] = ObservedRecord{Status: status, CacheTTL: hour}
		w.refuse(dnsCheck, apply.KindInvalid, "records")
	}
	w.requireState(id, DomainPending)
}
