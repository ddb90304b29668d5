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

// newFixtureWithPendingCNAMEDomain returns a verifying fixture and the ID of acme's domain
// customer.test, which is in CNAME mode and has had no DNS check.
func newFixtureWithPendingCNAMEDomain(t testing.TB) (*fixture, ID) {
	f := newFixtureRequiringVerification(t)
	f.mustApply(newAddDomain(testID(1), "customer.test", zone.ModeCNAME, "acme"))
	return f, testID(1)
}

func (f *fixture) mustHaveState(id ID, want DomainState) {
	f.t.Helper()
	if got := f.domain(id).State; got != want {
		f.t.Fatalf("state of domain %s = %s, want %s", id, got, want)
	}
}

func TestOneKeyRecordVerifiesDomain(t *testing.T) {
	f, id := newFixtureWithPendingCNAMEDomain(t)
	f.mustApply(f.newDNSCheck(id, StatusMissing))
	f.mustHaveState(id, DomainPending)
	bounce := f.newDNSCheck(id, StatusMissing, StatusMissing, StatusMissing, StatusFound, StatusFound)
	f.mustApply(bounce)
	f.mustHaveState(id, DomainPending)
	f.advanceClock(hour)
	f.mustApply(f.newDNSCheck(id, StatusMissing, StatusFound, StatusMissing, StatusFound, StatusFound))
	if d := f.domain(id); d.State != DomainVerified || d.VerifiedAt != f.now || d.DeleteAt != 0 {
		t.Errorf("domain = %+v, want verified now with no DeleteAt", d)
	}
	f.checkInvariants()
}

// A working record need not prove ownership, because any tenant can refer to another's address or
// public key.
func TestRecordsWithoutOwnershipProofDoNotVerify(t *testing.T) {
	f, id := newFixtureWithPendingCNAMEDomain(t)
	dnsCheck := f.newDNSCheck(id)
	for i := range dnsCheck.Records {
		dnsCheck.Records[i].ProvesOwnership = false
	}
	f.mustApply(dnsCheck)
	f.mustHaveState(id, DomainPending)
	// A verified domain is not lost while its records work.
	f.verifyDomain(id)
	f.mustApply(dnsCheck)
	f.mustHaveState(id, DomainDegraded)
	f.advanceClock(100 * day)
	f.mustApply(dnsCheck)
	f.mustHaveState(id, DomainDegraded)
}

func TestDomainLostAfterThreeDaysWithoutRecords(t *testing.T) {
	for _, mode := range []zone.Mode{zone.ModeCNAME, zone.ModeDelegated} {
		f := newFixtureRequiringVerification(t)
		f.mustApply(newAddDomain(testID(1), "send.customer.test", mode, "acme"))
		id := testID(1)
		f.verifyDomain(id)
		f.advanceClock(day)
		missingSince := f.now
		f.mustApply(f.newDNSCheck(id, StatusMissing))
		f.mustHaveState(id, DomainDegraded)
		f.advanceClock(2 * day)
		f.mustApply(f.newDNSCheck(id, StatusWrong)) // the records were not found in between
		f.now = missingSince + domainLostTimeout - 1
		if f.domain(id).WouldChangeOnDNSCheck(f.newDNSCheck(id, StatusWrong), f.now) {
			t.Fatal("WouldChangeOnDNSCheck = true a second before domainLostTimeout, want false")
		}
		f.advanceClock(1)
		f.mustApply(f.newDNSCheck(id, StatusWrong))
		f.mustHaveState(id, DomainLost)
		if d := f.domain(id); f.st.CanSign(d) || d.DeleteAt != 0 {
			t.Errorf("lost domain = %+v, want it unable to sign and with no DeleteAt", d)
		}
		if mode == zone.ModeDelegated {
			if _, ok := f.servedRRset(id, "send.customer.test", zone.TypeMX); !ok {
				t.Error("lost domain's zone is not served, although no other domain owns it")
			}
		}
		f.checkInvariants()
		f.advanceClock(day)
		f.verifyDomain(id)
		if d := f.domain(id); d.State != DomainVerified || d.VerifiedAt != startTime {
			t.Errorf("domain after its records returned = %+v, want verified with its original VerifiedAt", d)
		}
		f.checkInvariants()
	}
}

func TestFoundRecordResetsLostTimeout(t *testing.T) {
	f, id := newFixtureWithPendingCNAMEDomain(t)
	f.verifyDomain(id)
	f.mustApply(f.newDNSCheck(id, StatusMissing))
	f.advanceClock(2 * day)
	f.mustApply(f.newDNSCheck(id, StatusMissing, StatusMissing, StatusFound, StatusMissing, StatusMissing))
	f.mustHaveState(id, DomainVerified)
	f.advanceClock(2 * day)
	f.mustApply(f.newDNSCheck(id, StatusMissing))
	f.mustHaveState(id, DomainDegraded)
	f.advanceClock(domainLostTimeout - 1)
	f.mustApply(f.newDNSCheck(id, StatusMissing))
	f.mustHaveState(id, DomainDegraded)
	f.advanceClock(1)
	f.mustApply(f.newDNSCheck(id, StatusMissing))
	f.mustHaveState(id, DomainLost)
}

func TestDomainLostWhenRecordsPointToOtherTenant(t *testing.T) {
	f, id := newFixtureWithPendingCNAMEDomain(t)
	dnsCheck := f.newDNSCheck(id, StatusWrong)
	dnsCheck.PointsToOtherTenant = true
	f.mustApply(dnsCheck)
	f.mustHaveState(id, DomainPending) // it was never verified
	f.verifyDomain(id)
	partial := f.newDNSCheck(id, StatusWrong, StatusFound, StatusUnknown, StatusUnknown, StatusUnknown)
	partial.PointsToOtherTenant = true
	f.mustApply(partial)
	f.mustHaveState(id, DomainVerified)
	f.mustApply(dnsCheck)
	f.mustHaveState(id, DomainLost)
}

func TestUnresolvableDomainDegradesButKeepsSigning(t *testing.T) {
	f, id := newFixtureWithPendingCNAMEDomain(t)
	f.verifyDomain(id)
	dnsCheck := f.newDNSCheck(id, StatusUnknown)
	dnsCheck.NameServersDownSince = f.now
	f.advanceClock(hour)
	f.mustApply(dnsCheck)
	f.mustHaveState(id, DomainVerified)
	f.advanceClock(day - hour - 1)
	dnsCheck.NameServersDownSince = f.now // a new leader knows only of the latest timeouts
	if f.domain(id).WouldChangeOnDNSCheck(dnsCheck, f.now) {
		t.Error("WouldChangeOnDNSCheck = true before a day has passed, want false")
	}
	f.advanceClock(1)
	f.mustApply(dnsCheck)
	f.mustHaveState(id, DomainDegraded)
	if d := f.domain(id); !d.IsUnresolvable() || !f.st.CanSign(d) || !d.SignaturesVerifiable() {
		t.Errorf("domain = %+v, want unresolvable, but able to sign and verifiable", d)
	}
	f.advanceClock(100 * day)
	f.mustApply(dnsCheck)
	f.mustHaveState(id, DomainDegraded)
	f.mustApply(f.newDNSCheck(id, StatusUnknown))
	f.mustHaveState(id, DomainDegraded)
	f.mustApply(f.newDNSCheck(id, StatusUnknown, StatusFound)) // a server responds, with unchanged records
	f.mustHaveState(id, DomainVerified)
}

func TestInconclusiveDNSCheckChangesNothing(t *testing.T) {
	f, id := newFixtureWithPendingCNAMEDomain(t)
	for _, before := range [][]RecordStatus{{StatusUnknown}, {StatusMissing}, {StatusFound}, {StatusWrong}, {StatusFound, StatusWrong, StatusMissing}} {
		f.mustApply(f.newDNSCheck(id, before...))
		f.advanceClock(hour)
		dnsCheck := f.newDNSCheck(id, StatusUnknown)
		dnsCheck.SigningScopeLabelCount = 0
		if f.domain(id).WouldChangeOnDNSCheck(dnsCheck, f.now) || f.mustApply(dnsCheck).Changed {
			t.Errorf("inconclusive DNS check after %v changed the domain", before)
		}
	}
}

func TestDNSCheckWithWrongRecordCountIsStale(t *testing.T) {
	f, id := newFixtureWithPendingCNAMEDomain(t)
	dnsCheck := f.newDNSCheck(id)
	dnsCheck.Records = dnsCheck.Records[1:]
	f.mustReject(dnsCheck, apply.KindStale, "domain", "check again")
	if f.domain(id).WouldChangeOnDNSCheck(dnsCheck, f.now) {
		t.Error("WouldChangeOnDNSCheck = true for a stale check, want false")
	}
	dnsCheck.ID = testID(9)
	f.mustReject(dnsCheck, apply.KindNotFound, "domain")
}

func TestLostDomainDoesNotBlockSubzones(t *testing.T) {
	f := newFixtureRequiringVerification(t)
	old := f.addDelegatedDomain(1, "send.customer.test", "acme")
	f.verifyDomain(old)
	f.mustApply(f.newDNSCheck(old, StatusMissing))
	x := f.addDelegatedDomain(2, "x.send.customer.test", "zeta")
	y := f.addDelegatedDomain(3, "y.send.customer.test", "zeta")
	f.advanceClock(domainLostTimeout)
	f.mustApply(f.newDNSCheck(old, StatusMissing))
	f.verifyDomain(x)
	f.verifyDomain(y)
	f.checkInvariants()
	f.verifyDomain(old) // its delegation is back, which hides those below it
	f.mustHaveState(x, DomainLost)
	f.mustHaveState(y, DomainLost)
}

func TestDeleteAndRestoreDomainInEachState(t *testing.T) {
	for _, mode := range []zone.Mode{zone.ModeCNAME, zone.ModeDelegated} {
		for _, c := range []struct {
			name          string
			before        func(*fixture, ID)
			whileDeleting func(*fixture, ID)
			want          DomainState
		}{
			{"pending", func(f *fixture, id ID) {}, nil, DomainPending},
			{"pending, found meanwhile", func(f *fixture, id ID) {}, func(f *fixture, id ID) { f.verifyDomain(id) }, DomainPending},
			{"verified", func(f *fixture, id ID) { f.verifyDomain(id) }, nil, DomainDegraded},
			{"verified, missing meanwhile", func(f *fixture, id ID) { f.verifyDomain(id) }, func(f *fixture, id ID) { f.mustApply(f.newDNSCheck(id, StatusMissing)) }, DomainDegraded},
			{"verified, missing for long", func(f *fixture, id ID) { f.verifyDomain(id); f.mustApply(f.newDNSCheck(id, StatusMissing)) }, func(f *fixture, id ID) { f.advanceClock(4 * day) }, DomainLost},
			{"degraded, found meanwhile", func(f *fixture, id ID) { f.verifyDomain(id); f.mustApply(f.newDNSCheck(id, StatusMissing)) }, func(f *fixture, id ID) { f.verifyDomain(id) }, DomainDegraded},
			{"lost", func(f *fixture, id ID) {
				f.verifyDomain(id)
				f.mustApply(f.newDNSCheck(id, StatusMissing))
				f.advanceClock(domainLostTimeout)
				f.mustApply(f.newDNSCheck(id, StatusMissing))
			}, nil, DomainPending},
		} {
			t.Run(fmt.Sprint(mode, " ", c.name), func(t *testing.T) {
				f := newFixtureRequiringVerification(t)
				id := testID(1)
				f.mustApply(newAddDomain(id, "send.customer.test", mode, "acme"))
				c.before(f, id)
				f.mustApply(DeleteDomain{ID: id})
				f.checkInvariants()
				if c.whileDeleting != nil {
					c.whileDeleting(f, id)
					f.mustHaveState(id, DomainDeleting)
					f.checkInvariants()
				}
				f.mustApply(RestoreDomain{ID: id})
				f.mustHaveState(id, c.want)
				f.checkInvariants()
				f.verifyDomain(id)
				f.mustHaveState(id, DomainVerified)
				f.checkInvariants()
			})
		}
	}
}

// A name's previous answer stays in caches for its own TTL.
func TestCacheExpiryCoversPreviousAnswers(t *testing.T) {
	f, id := newFixtureWithPendingCNAMEDomain(t)
	dnsCheck := func(ttl uint32, s RecordStatus, key uint32) ObservedRecord {
		t.Helper()
		c := f.newDNSCheck(id, s)
		for i := range c.Records {
			c.Records[i].CacheTTL = ttl
			c.Records[i].TXTKeyID = key
			if key != 0 {
				c.Records[i].TXTKeyChecksum = 7
			}
		}
		f.mustApply(c)
		return f.domain(id).Observed[1]
	}
	f.verifyDomain(id)
	if s := f.domain(id).Observed[1]; s.CacheExpiry != f.now+assumedResolverCacheTTL+keys.ClockSkewMargin {
		t.Errorf("first DNS check: CacheExpiry is in %d s, want the assumed TTL plus the clock margin", s.CacheExpiry-f.now)
	}
	f.advanceClock(10 * day)
	dnsCheck(2*day, StatusWrong, 0)
	f.advanceClock(hour)
	removedAt := f.now
	dnsCheck(60, StatusMissing, 0)
	f.advanceClock(60)
	if s := dnsCheck(hour, StatusFound, 0); s.CacheExpiry != removedAt+2*day+keys.ClockSkewMargin || s.Since != f.now {
		t.Errorf("CacheExpiry = %d, want %d plus the clock margin, when the wrong record expires from caches", s.CacheExpiry, removedAt+2*day)
	}
	f.advanceClock(10 * day)
	dnsCheck(300, StatusMissing, 0)
	f.advanceClock(hour)
	dnsCheck(5*hour, StatusMissing, 0) // the zone's negative TTL has changed
	f.advanceClock(hour)
	if s := dnsCheck(hour, StatusFound, 0); s.CacheExpiry != f.now+5*hour+keys.ClockSkewMargin {
		t.Errorf("CacheExpiry is in %d s, want the new negative TTL plus the clock margin", s.CacheExpiry-f.now)
	}
	// A CNAME replaces a pasted key.
	f.advanceClock(10 * day)
	dnsCheck(7*hour, StatusFound, 2)
	f.advanceClock(day)
	if s := dnsCheck(hour, StatusFound, 0); s.CacheExpiry != f.now+7*hour+keys.ClockSkewMargin {
		t.Errorf("CacheExpiry is in %d s, want the pasted key's TTL plus the clock margin", s.CacheExpiry-f.now)
	}
	f.advanceClock(30 * day)
	dnsCheck(1<<31, StatusMissing, 0)
	if s := dnsCheck(hour, StatusFound, 0); s.CacheExpiry != f.now+maxResolverCacheTTL+keys.ClockSkewMargin {
		t.Errorf("after a huge TTL: CacheExpiry is in %d s, want maxResolverCacheTTL plus the clock margin", s.CacheExpiry-f.now)
	}
	if observed := f.domain(id).Ring().CustomerDNS; !observed.Checked || observed.Records[0][1] != (keys.ObservedRecord{Found: true, OldAnswerExpiresAt: f.now + maxResolverCacheTTL + keys.ClockSkewMargin}) {
		t.Errorf("Ring().Observed = %+v, want the second slot found with the same cache expiry", observed)
	}
}

// The leader proposes a DNS check only if WouldChangeOnDNSCheck predicts a change, so the
// prediction must be exact.
func TestWouldChangeOnDNSCheckAgreesWithApply(t *testing.T) {
	changed, unchanged := 0, 0
	rapid.Check(t, func(t *rapid.T) {
		st := Empty()
		at, index := int64(startTime), uint64(0)
		apply := func(c Command) Result {
			index++
			next, results, _ := st.Apply(index, []Entry{{At: at, Actor: "leader", Reason: "drawn", Command: c}})
			st = next
			return results[0]
		}
		for _, c := range bootstrapCommands() {
			apply(c)
		}
		apply(SetSettings{Settings: Settings{ClusterID: "test"}})
		apply(newAddDomain(testID(1), "customer.test", zone.ModeCNAME, "acme"))
		apply(newAddDomain(testID(2), "send.customer.test", zone.ModeDelegated, "zeta"))
		g := commandGenerator{t: t}
		for range 20 {
			at += rapid.SampledFrom([]int64{1, hour, day, 3 * day}).Draw(t, "later")
			c := g.dnsCheck(st).(RecordDNSCheck)
			d, ok := st.Domain(c.ID)
			if !ok {
				continue
			}
			want := d.WouldChangeOnDNSCheck(c, at)
			if r := apply(c); r.Rejection == nil && r.Changed != want {
				t.Fatalf("WouldChangeOnDNSCheck = %t, but Apply returned: %s", want, r.describe())
			} else if r.Rejection != nil && want {
				t.Fatalf("WouldChangeOnDNSCheck = true, but Apply rejected the check: %s", r.describe())
			}
			if want {
				changed++
			} else {
				unchanged++
			}
			if after, _ := st.Domain(c.ID); after.WouldChangeOnDNSCheck(c, at) {
				t.Fatalf("WouldChangeOnDNSCheck = true after applying the same check %+v; Observed = %+v", c, after.Observed)
			}
		}
	})
	if changed == 0 || unchanged == 0 {
		t.Errorf("%d DNS checks changed the domain and %d did not, want some of each", changed, unchanged)
	}
}

// If one of a customer's two name servers is outdated, half of the receivers would not find a newly
// activated key.
func TestRecordMissingAtSomeServersBlocksKeySwitch(t *testing.T) {
	f, id := newFixtureWithPendingCNAMEDomain(t)
	f.verifyDomain(id)
	resolvable := func() (active, standby bool) {
		ring := f.domain(id).Ring()
		return ring.IsResolvable(ring.Keys[0]), ring.IsResolvable(ring.Keys[1])
	}
	dnsCheck := f.newDNSCheck(id)
	for i := range dnsCheck.Records {
		dnsCheck.Records[i].Partial = true
	}
	f.mustApply(dnsCheck)
	if active, standby := resolvable(); !active || standby {
		t.Errorf("with partial records: IsResolvable = %t (active), %t (standby); want true, false", active, standby)
	}
	f.mustHaveState(id, DomainVerified)
	f.verifyDomain(id)
	if active, standby := resolvable(); !active || !standby {
		t.Errorf("with complete records: IsResolvable = %t (active), %t (standby); want true, true", active, standby)
	}
}

func TestObservationsSurviveSnapshot(t *testing.T) {
	f, id := newFixtureWithPendingCNAMEDomain(t)
	dnsCheck := f.newDNSCheck(id, StatusFound, StatusMissing, StatusWrong, StatusUnknown, StatusFound)
	dnsCheck.SigningScopeLabelCount = 1
	dnsCheck.NameServersDownSince = startTime
	dnsCheck.Records[0].TXTKeyID = 1
	dnsCheck.Records[0].TXTKeyChecksum = 1<<32 - 1
	dnsCheck.Records[0].Partial = true
	dnsCheck.Records[1].CacheTTL, dnsCheck.Records[2].CacheTTL = 60, 1<<31
	f.mustApply(dnsCheck)
	scope := mustName("customer.test")
	f.mustApply(PatchDomain{ID: id, SigningScope: &scope})
	want := f.domain(id)
	reloaded, err := ReadUntrustedSnapshot(bytes.NewReader(mustSnapshot(t, f.st)))
	if err != nil {
		t.Fatal(err)
	}
	if got, _ := reloaded.Domain(id); !reflect.DeepEqual(got, want) {
		t.Errorf("domain after a snapshot round trip:\n%+v\nwant:\n%+v", got, want)
	}
	if want.Observed[0].TXTKeyID != 1 || !want.Observed[0].Partial || want.Observed[2].CacheTTL != maxResolverCacheTTL || want.SigningScopeLabelCount != 1 || want.ScopeLimitLabelCount != 2 || want.NameServersDownSince != startTime {
		t.Errorf("domain = %+v, want the values from the DNS check, with CacheTTL capped", want)
	}
}

// Most customers add all records at once. With a million domains, that case must take few bytes.
func TestIdenticalObservationsEncodeCompactly(t *testing.T) {
	d := &Domain{Mode: zone.ModeCNAME}
	baseSize := len(d.appendTo(nil))
	for range 5 {
		d.Observed = append(d.Observed, ObservedRecord{Status: StatusFound, ProvesOwnership: true, Since: startTime, CacheExpiry: startTime + hour})
	}
	if n := len(d.appendTo(nil)) - baseSize; n > 5+11 {
		t.Errorf("observations take %d bytes, want at most 16", n)
	}
}

// A former agency deletes its domain, and restores it after the customer has moved to another
// tenant. The old observations may be outdated, and must not let the agency's key sign the
// customer's mail.
func TestUndeletedDomainNeedsNewDNSCheck(t *testing.T) {
	f, agency := newFixtureWithPendingCNAMEDomain(t)
	f.verifyDomain(agency)
	f.advanceClock(day)
	f.mustApply(newAddDomain(testID(2), "customer.test", zone.ModeCNAME, "zeta"))
	f.verifyDomain(testID(2))
	f.mustApply(DeleteDomain{ID: agency})
	f.advanceClock(10 * day)
	f.mustApply(RestoreDomain{ID: agency})
	f.mustHaveState(agency, DomainDegraded)
	f.checkSigningDomain("customer.test", AllDomainsFilter(), testID(2))
	f.verifyDomain(agency)
	f.mustHaveState(agency, DomainVerified)
	if !f.domain(agency).SignaturesVerifiable() {
		t.Error("SignaturesVerifiable() = false after a new DNS check, want true")
	}
	f.checkInvariants()
}

// If the active key's record is no longer found, the domain switches immediately to a key whose
// record is.
func TestKeySwitchesWhenActiveRecordDisappears(t *testing.T) {
	f, id := newFixtureWithPendingCNAMEDomain(t)
	f.verifyDomain(id)
	f.advanceClock(10 * day)
	f.runDueTasks()
	if k, _ := f.domain(id).Ring().ActiveKey(keys.RSA2048); k.Selector != "k1" {
		t.Fatalf("active key = %s, want k1", k.Selector)
	}
	f.mustApply(f.newDNSCheck(id, StatusMissing, StatusFound, StatusMissing, StatusMissing, StatusFound))
	f.mustHaveState(id, DomainVerified)
	f.runDueTasks()
	d := f.domain(id)
	if k, _ := d.Ring().ActiveKey(keys.RSA2048); k.Selector != "k2" || !d.SignaturesVerifiable() {
		t.Errorf("active key = %s, want k2 and verifiable", k.Selector)
	}
	f.checkInvariants()
}

// If the customer has added only one record, the active key stays and the rotation waits.
func TestKeyNeverSwitchesToMissingRecord(t *testing.T) {
	f, id := newFixtureWithPendingCNAMEDomain(t)
	f.mustApply(f.newDNSCheck(id, StatusFound, StatusMissing))
	for range 20 {
		f.advanceClock(30 * day)
		f.runDueTasks()
		if k, ok := f.domain(id).Ring().ActiveKey(keys.RSA2048); !ok || k.ID != 1 {
			t.Fatalf("active key = %d at %s, want key 1", k.ID, k.Selector)
		}
	}
	f.verifyDomain(id)
	f.advanceClock(day)
	f.runDueTasks()
	f.advanceClock(2 * day)
	f.runDueTasks()
	if k, _ := f.domain(id).Ring().ActiveKey(keys.RSA2048); k.ID == 1 {
		t.Error("rotation did not resume after the records were added")
	}
}

// One RecordZoneStatus command moves all domains to keys in the platform zone that still resolves.
func TestKeySwitchesAwayFromUnresolvableZone(t *testing.T) {
	f, id := newFixtureWithPendingCNAMEDomain(t)
	f.verifyDomain(id)
	f.advanceClock(10 * day)
	f.runDueTasks()
	f.mustApply(platform.RecordZoneStatus{Apex: mustName("p-dns.test"), Unresolvable: true})
	for f.st.IsRescheduling() {
		f.mustApply(Reschedule{})
	}
	f.checkInvariants()
	f.runDueTasks()
	if k, _ := f.domain(id).Ring().ActiveKey(keys.RSA2048); k.Selector != "k2" {
		t.Errorf("active key = %s, want k2", k.Selector)
	}
	f.mustHaveState(id, DomainVerified)
	f.mustApply(platform.RecordZoneStatus{Apex: mustName("p-dns.test"), Unresolvable: false})
	f.checkInvariants()
}

// A newer release may define more statuses. Storing one would make the domain undecodable.
func TestDNSCheckRejectsInvalidStatus(t *testing.T) {
	f, id := newFixtureWithPendingCNAMEDomain(t)
	for _, status := range []RecordStatus{16, StatusWrong + 1, 255} {
		dnsCheck := f.newDNSCheck(id)
		dnsCheck.Records[1] = ObservedRecord{Status: status, CacheTTL: hour}
		f.mustReject(dnsCheck, apply.KindInvalid, "records")
	}
	f.mustHaveState(id, DomainPending)
}
