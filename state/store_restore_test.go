package state

import (
	"bytes"
	"fmt"
	"reflect"
	"slices"
	"testing"

	"pgregory.net/rapid"

	"authd/internal/testenv"
	"authd/state/accounts"
	"authd/state/health"
	"authd/state/platform"
	"authd/zone"
	"authd/zone/dnsdata"
)

// mustRestore returns the state of a cluster that is rebuilt from backup at the Unix time now, after
// checking its invariants.
func mustRestore(t fataler, backup State, now int64) State {
	t.Helper()
	loaded, err := ReadUntrustedSnapshot(bytes.NewReader(mustSnapshot(t, backup)))
	if err != nil {
		t.Fatalf("ReadUntrustedSnapshot: %v", err)
	}
	next, err := loaded.ForNewCluster(now, StorageVersion{Number: MaxStorageVersion})
	if err != nil {
		t.Fatalf("ForNewCluster: %v", err)
	}
	if next.Checksum() != recomputeChecksum(next) {
		t.Fatalf("Checksum() differs from recomputeChecksum after the restore")
	}
	checkStateInvariants(t, next)
	return next
}

// A restore must keep all that customers and mail servers depend on.
func TestRestoreKeepsRandomState(t *testing.T) {
	testenv.MarkSlow(t)
	rapid.Check(t, func(t *rapid.T) {
		run := newRandomLogRun(t)
		for range rapid.IntRange(0, 15).Draw(t, "batches") {
			run.applyRandomBatch()
		}
		backup := run.replicas[0]
		next := mustRestore(t, backup, backup.Time()+rapid.Int64Range(-hour, 30*day).Draw(t, "delay"))
		if next.Time() < backup.Time() || next.Version() <= backup.Version() {
			t.Fatalf("the time went from %d to %d, and the version from %s to %s",
				backup.Time(), next.Time(), backup.Version(), next.Version())
		}
		for d := range backup.Domains(ID{}) {
			got, ok := next.Domain(d.ID)
			if !ok || got.Name != d.Name || got.Tenant != d.Tenant || got.State != d.State {
				t.Fatalf("domain %s = %+v, want the name, tenant and state of %+v", d.ID, got, d)
			}
			if !reflect.DeepEqual(next.RequiredRecords(got), backup.RequiredRecords(d)) {
				t.Fatalf("the records that the customer of %s must add have changed", d.ID)
			}
			for s := range d.Slots() {
				kept := got.slotWithKey(s.Key.Payload)
				if s.Key.Payload != "" && (kept == nil || kept.Stage != s.Stage || kept.Stolen != s.Stolen) {
					t.Fatalf("domain %s: the key %+v became %+v", d.ID, s, kept)
				}
			}
		}
		backup.tombstones.ids.Scan(func(id [16]byte) bool {
			if !next.IsTombstoned(id) {
				t.Fatalf("the tombstone of %s was lost", ID(id))
			}
			return true
		})
	})
}

func TestRestoreEndsOnlyAdminTokens(t *testing.T) {
	f := newFixture(t)
	ids := map[accounts.Role]string{}
	for _, role := range []accounts.Role{accounts.RoleAdmin, accounts.RoleSigner, accounts.RoleApp} {
		ids[role] = f.addToken(string(role), accounts.AccessToken{Role: role})
	}
	f.mustApply(accounts.EndSession{Session: accounts.EndedSession{CookieHash: [32]byte{7}, ExpiresAt: f.now + hour}})
	next := mustRestore(t, f.st, f.now)
	for role, id := range ids {
		token, _ := f.st.Accounts().Token(id)
		if _, ok := next.Accounts().TokenByHash(token.Hash); ok == (role == accounts.RoleAdmin) {
			t.Errorf("after the restore, the %s token is valid: %t", role, ok)
		}
	}
	if !next.Accounts().SessionEnded([32]byte{7}) {
		t.Error("an ended session is valid after the restore")
	}
}

// Secondaries keep their copy of a zone unless its serial rises. The operator may restore the wrong
// backup first, or one from before a recovery.
func TestRestoreAdvancesAllSerials(t *testing.T) {
	for _, changes := range []int{0, 1, 5} {
		f := newFixture(t)
		addSecondaryForDelegatedZones(f)
		delegated := f.addDelegatedDomain(1, "send.customer1.example", "acme")
		f.verifyDomain(delegated)
		f.mustApply(newAddDomain(testID(2), "customer2.example", zone.ModeCNAME, "acme"))
		serials := func() [3]uint32 {
			platformSerial, _ := f.st.platformConfig.SerialOf(mustName("p-dns.test"))
			return [3]uint32{
				f.st.delegatedZoneSerial(f.domain(delegated)), platformSerial, f.st.platformConfig.CatalogSerial(),
			}
		}
		backup := f.st
		f.advanceClock(60)
		for round := range 3 {
			for n := range changes {
				rrset := func(zoneName string) []dnsdata.RRset {
					return []dnsdata.RRset{mustRRset(fmt.Sprintf("x%d.%s", n, zoneName), dnsdata.TypeA, 300, "192.0.2.1")}
				}
				f.mustApply(SetRecords{Domain: delegated, RRsets: rrset("send.customer1.example")})
				f.mustApply(SetRecords{PlatformApex: mustName("p-dns.test"), RRsets: rrset("p-dns.test")})
				pool := testPoolSpec()
				pool.SPF = []string{fmt.Sprintf("ip4:198.51.100.%d", n)}
				f.mustApply(platform.PutPool{ID: "default", Spec: pool})
			}
			if round == 0 {
				f.st = f.st.WithNextEpoch(f.now)
			}
			before := serials()
			f.advanceClock(60)
			f.st = mustRestore(t, backup, f.now)
			for i, got := range serials() {
				if int32(got-before[i]) <= 0 {
					t.Errorf("%d changes, restore %d: serial %d went from %d to %d, want an increase",
						changes, round+1, i, before[i], got)
				}
			}
		}
		// After a restore of a restored cluster, secondaries report the other serials to the leader.
		f.advanceClock(60)
		f.st = mustRestore(t, f.st, f.now)
		before := serials()[0]
		f.advanceClock(60)
		f.st = mustRestore(t, backup, f.now)
		if got := serials()[0]; int32(got-before) <= 0 {
			t.Errorf("%d changes: the delegated zone's serial went from %d to %d, want an increase", changes, before, got)
		}
		// The new serials are also in the DNS answers, as after reloading a snapshot.
		reloaded, err := ReadUntrustedSnapshot(bytes.NewReader(mustSnapshot(t, f.st)))
		if err != nil {
			t.Fatal(err)
		}
		if diff := f.st.BuildDNSIndex().Diff(reloaded.BuildDNSIndex()); diff != nil {
			t.Errorf("%d changes: DNS answers differ after a snapshot round trip: %v", changes, diff)
		}
		if f.st.Checksum() != reloaded.Checksum() {
			t.Error("Checksum() differs after a snapshot round trip")
		}
	}
}

// For twelve days after a restore or recovery, serials are ahead of the clock. Two clusters that start
// from a backup of those days must not count from the same serial. A secondary would take the zone
// of the first for that of the second.
func TestSecondRestoreReusesNoSerial(t *testing.T) {
	f := newFixture(t)
	addSecondaryForDelegatedZones(f)
	backup := f.st.WithNextEpoch(f.now)
	serialsAfter := func(wait int64) (platform, catalog uint32) {
		st := mustRestore(t, backup, f.now+wait)
		platform, _ = st.platformConfig.SerialOf(mustName("p-dns.test"))
		return platform, st.platformConfig.CatalogSerial()
	}
	platform1, catalog1 := serialsAfter(day)
	platform2, catalog2 := serialsAfter(day + hour)
	if platform2-platform1 != hour || catalog2-catalog1 != hour {
		t.Errorf("serials rose by %d and %d in an hour, want %d", platform2-platform1, catalog2-catalog1, hour)
	}
	if old, _ := backup.platformConfig.SerialOf(mustName("p-dns.test")); int32(platform1-old) < serialJumpAfterRestore {
		t.Errorf("serial went from %d to %d, want a whole jump", old, platform1)
	}
}

// A zone's serial includes that of its pool, which a restore raises by hundreds of millions. Whichever
// pools the domain has visited since, a secondary must take the restored zone for newer (RFC 1982).
func TestRestoreAdvancesSerialAfterPoolMoves(t *testing.T) {
	testenv.MarkSlow(t)
	// The steps add a pool and move there, move back, save a backup, restore the first or the last
	// backup, and recover from one node.
	const steps, length = "amsflr", 4
	var explore func(f fixture, backups []State, history string)
	explore = func(start fixture, backups []State, history string) {
		for _, step := range steps {
			f, backups := start, backups
			history := history + string(step)
			before := f.st.delegatedZoneSerial(f.domain(testID(1)))
			f.advanceClock(60)
			pool := "default"
			switch step {
			case 'a':
				pool = history
				f.mustApply(platform.PutPool{ID: pool, Spec: testPoolSpec()})
				fallthrough
			case 'm':
				if !f.mustApply(PatchDomain{ID: testID(1), Pool: &pool}).Changed {
					continue
				}
			case 's':
				backups = append(slices.Clip(backups), f.st)
			case 'f':
				f.st = mustRestore(t, backups[0], f.now)
			case 'l':
				f.st = mustRestore(t, backups[len(backups)-1], f.now)
			case 'r':
				f.st = f.st.WithNextEpoch(f.now)
			}
			if got := f.st.delegatedZoneSerial(f.domain(testID(1))); step != 's' && int32(got-before) <= 0 {
				t.Errorf("steps %s: the serial went from %d to %d, want an increase", history, before, got)
			}
			if len(history) < length {
				explore(f, backups, history)
			}
		}
	}
	f := newFixture(t)
	f.verifyDomain(f.addDelegatedDomain(1, "send.customer.example", "acme"))
	f.st = mustRestore(t, f.st, f.now)
	explore(*f, []State{f.st}, "")
}

// A backup from before an emergency has the stolen keys, and the operator must end them again. The
// standby has signed since.
func TestRepeatedEmergencyEndsRevivedKeys(t *testing.T) {
	id := testID(1)
	f := newFixtureWithDomains(t, 1)
	backup, slots := f.st, f.domain(id).Rings[0].Slots
	f.startRotation(emergencyFor(id, StolenSigned))
	f.runFor(3 * hour)
	f.st = mustRestore(t, backup, f.now)
	f.startRotation(emergencyFor(id, StolenSigned))
	f.runFor(3 * hour)
	for _, s := range slots[:2] {
		if f.servesText(id, s.Key.Payload) {
			t.Errorf("the backup's %v key is still served", s.Stage)
		}
	}
}

// Recovering a ring restarts its waits, which must not make a leaked standby look new.
func TestRebuildContinuesEmergency(t *testing.T) {
	f := newFixtureWithDomains(t, 1)
	standby := f.domain(testID(1)).Rings[0].Slots[1]
	f.startRotation(rotationOfAll(StolenAll))
	backup := f.st
	f.advanceClock(day)
	f.st = mustRestore(t, backup, f.now)
	f.runFor(3 * hour)
	if f.servesText(testID(1), standby.Key.Payload) {
		t.Error("the leaked standby is still served")
	}
}

// The lost cluster may have served a key for a pending domain until the restore. The first key must
// outwait that answer and the new cluster's empty record, and nothing else.
func TestFirstKeyWaitsFromRestore(t *testing.T) {
	id := testID(1)
	for _, mode := range []zone.Mode{zone.ModeCNAME, zone.ModeDelegated} {
		for _, delay := range []int64{0, hour / 2, hour - 60, 2 * hour, day} {
			f := newFixtureRequiringVerification(t)
			add := newAddDomain(id, "send.customer.test", mode, "acme")
			add.Keys = nil
			f.mustApply(add)
			backup := f.st
			f.advanceClock(day)
			f.st = mustRestore(t, backup, f.now)
			restoredAt := f.now
			f.mustApply(f.newDNSCheck(id, health.Bad))
			f.runFor(delay)
			f.mustApply(f.newDNSCheck(id))
			want := max(hour, delay)
			owner, _ := f.domain(id).KeyRecordName(f.domain(id).Rings[0].Slots[0].Selector)
			empty, ok := f.servedRRset(id, owner.Host(), dnsdata.TypeTXT)
			if !ok || empty.TTL != 0 {
				t.Errorf("%v: empty record = %v, want TTL 0", mode, empty)
			}
			for len(f.domain(id).SigningKeys()) == 0 && f.now < restoredAt+2*day {
				f.checkHealth(id, "waiting key-not-ready")
				f.runFor(60)
			}
			if got := f.now - restoredAt; got < want || got > want+7*60 {
				t.Errorf("%v, records added after %d s: the key signs after %d s, want %d",
					mode, delay, got, want)
			}
		}
	}
}

func TestLinkVariantIsKept(t *testing.T) {
	f := newFixtureRequiringVerification(t)
	id := f.addDelegatedDomain(1, "send.customer.test", "acme")
	w := f.st.fork()
	w.editDomain(id, func(_, d *Domain) Result {
		d.LinkVariant = true
		return resultChanged
	})
	f.st = w.State
	f.mustApply(ChangeMode{id, zone.ModeCNAME})
	f.reloadFromSnapshot()
	f.st = mustRestore(t, f.st, f.now)
	if !f.domain(id).LinkVariant {
		t.Error("after a change of mode, a restart and a restore, LinkVariant = false, want true")
	}
}
