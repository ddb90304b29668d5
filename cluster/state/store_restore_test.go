package state

import (
	"bytes"
	"fmt"
	"testing"

	"pgregory.net/rapid"

	"authd/cluster/state/accounts"
	"authd/cluster/state/apply"
	"authd/cluster/state/health"
	"authd/cluster/state/platform"
	"authd/zone"
)

// mustRestore restores backup and returns the resulting state, after checking its invariants. The
// cluster's state is atStart when the restore begins and current when it finishes.
func mustRestore(t fataler, backup, atStart, current State) State {
	t.Helper()
	restore, err := PrepareRestore(bytes.NewReader(mustSnapshot(t, backup)), atStart, current.Time(), true)
	if err != nil {
		t.Fatalf("PrepareRestore: %v", err)
	}
	next, index := restore.Finish(current)
	if diff := index.Diff(next.BuildDNSIndex()); diff != nil {
		t.Fatalf("index from Finish differs from a rebuilt one: %v", diff)
	}
	if next.Checksum() != recomputeChecksum(next) {
		t.Fatalf("Checksum() differs from recomputeChecksum after the restore")
	}
	checkStateInvariants(t, next)
	return next
}

// Commands may be applied while a backup is loading. Serials must still advance, and the result
// must be at least as conservative as that of a restore that began after those commands.
func TestRestoreAccountsForConcurrentChanges(t *testing.T) {
	if testing.Short() {
		t.Skip("skipping slow test in short mode")
	}
	rapid.Check(t, func(t *rapid.T) {
		run := newRandomLogRun(t)
		applyBatches := func() State {
			for range rapid.IntRange(0, 5).Draw(t, "batches") {
				run.applyRandomBatch()
			}
			return run.replicas[0]
		}
		applyBatches()
		backup := applyBatches()
		if rapid.Bool().Draw(t, "another cluster's") {
			run = newRandomLogRun(t)
		}
		atStart := applyBatches()
		current := applyBatches()
		next := mustRestore(t, backup, atStart, current)
		instant := mustRestore(t, backup, current, current)
		checkRestoreSupersedes(t, next, current)
		for d := range instant.Domains(ID{}) {
			got, ok := next.Domain(d.ID)
			if !ok || got.Name != d.Name {
				t.Fatalf("domain %s = %+v, want the name of %+v, from a restore without concurrent changes",
					d.ID, got, d)
			}
			for s := range got.Slots() {
				if other := d.slotWithKey(s.Key.Payload); other != nil && other.Leaked && !s.Leaked {
					t.Fatalf("domain %s: the leak of %s was lost", d.ID, s.Selector)
				}
			}
		}
		if next.DomainCount() != instant.DomainCount() || next.RecoveryEpoch() != current.RecoveryEpoch() {
			t.Fatalf("DomainCount() = %d, RecoveryEpoch() = %d; want %d, %d",
				next.DomainCount(), next.RecoveryEpoch(), instant.DomainCount(), current.RecoveryEpoch())
		}
	})
}

// checkRestoreSupersedes checks that next can safely replace current: its serials are higher, and
// it keeps the tombstones of current.
func checkRestoreSupersedes(t fataler, next, current State) {
	t.Helper()
	if next.KeyTime() != current.KeyTime() {
		t.Fatalf("KeyTime() went from %d to %d", current.KeyTime(), next.KeyTime())
	}
	for d := range current.Domains(ID{}) {
		for _, restored := range next.DomainsNamed(d.Name) {
			if d.Mode == zone.ModeDelegated && restored.Mode == zone.ModeDelegated &&
				int32(next.delegatedZoneSerial(restored)-current.delegatedZoneSerial(d)) <= 0 {
				t.Fatalf("serial of %s went from %d to %d, want an increase",
					d.Name, current.delegatedZoneSerial(d), next.delegatedZoneSerial(restored))
			}
		}
	}
	for p := range current.PlatformConfig().AllZones() {
		restored, ok := next.platformConfig.ZoneByApex(p.Apex)
		if ok && int32(restored.Serial-p.Serial) <= 0 {
			t.Fatalf("serial of %s went from %d to %d, want an increase", p.Apex, p.Serial, restored.Serial)
		}
	}
	current.tombstones.ids.Scan(func(v [16]byte) bool {
		if _, exists := next.Domain(ID(v)); !exists && !next.IsTombstoned(ID(v)) {
			t.Fatalf("tombstone of ID %s was lost", ID(v))
		}
		return true
	})
	bound := next.boundNameHashes()
	current.tombstones.names.Scan(func(v [16]byte) bool {
		if !bound[v] && !next.tombstones.names.Has(v) {
			t.Fatalf("tombstone of a bound target was lost")
		}
		return true
	})

}

// IDs and bound targets of domains that were removed after the backup stay tombstoned, unless the
// backup contains the domain.
func TestRestoreKeepsNewerTombstones(t *testing.T) {
	f := newFixture(t)
	bound := func(n uint64, domain, label string) AddDomain {
		c := newAddDomain(testID(n), domain, zone.ModeCNAME, "acme")
		c.Name = mustName(domain)
		c.RegisteredDomain = mustName(domain)
		c.BoundTargets = BoundTargets{Bounce: mustName(label + ".p-dns.test")}
		return c
	}
	f.mustApply(bound(1, "first.test", "one"))
	backup := f.st
	f.mustApply(bound(2, "second.test", "two"))
	f.entryTemplate.Reason = "test"
	for n := range uint64(2) {
		f.mustApply(DeleteDomain{ID: testID(n + 1), Immediate: true})
	}
	if !f.st.IsTombstoned(testID(1)) || !f.st.IsTombstoned(testID(2)) {
		t.Fatal("removed domains have no tombstones")
	}
	f.st = mustRestore(t, backup, f.st, f.st)
	if _, ok := f.st.Domain(testID(1)); !ok || f.st.IsTombstoned(testID(1)) {
		t.Error("domain from the backup is missing or still tombstoned")
	}
	f.checkInvariants()
	f.mustReject(bound(2, "third.test", "three"), apply.KindConflict, "id")
	f.mustReject(bound(3, "third.test", "two"), apply.KindConflict, "cname_targets.bounce", "deleted domain")
	f.mustReject(bound(3, "third.test", "one"), apply.KindConflict, "cname_targets.bounce", testID(1).String())
	f.mustApply(bound(3, "third.test", "three"))
	if f.st.Checksum() != recomputeChecksum(f.st) {
		t.Error("Checksum() differs from recomputeChecksum")
	}
}

func TestRestoreKeepsDeletedTenantIDsReserved(t *testing.T) {
	f := newFixture(t)
	backup := f.st
	f.mustApply(accounts.AddTenant{ID: "Gone"})
	f.mustApply(accounts.AddTenant{ID: "lost"})
	f.mustApply(accounts.DeleteTenant{ID: "Gone"})
	live := f.st
	for _, start := range []State{backup, live} {
		f.st = mustRestore(t, backup, start, live)
		f.mustReject(accounts.AddTenant{ID: "gone"}, apply.KindConflict, "id", "never reused")
		f.mustApply(accounts.AddTenant{ID: "lost"})
		f.checkInvariants()
	}
}

func TestRestoreGivesNoTenantNewRights(t *testing.T) {
	f := newFixture(t)
	f.addDelegatedDomain(1, "send.customer.test", "acme")
	backup := f.st
	f.mustApply(accounts.AddTenant{ID: "late"})
	token := f.addToken("t", accounts.AccessToken{Role: accounts.RoleSigner, Tenant: "late"})
	f.mustApply(accounts.AddTenant{ID: "spammer"})
	f.mustApply(accounts.PatchTenant{ID: "spammer", Suspended: new(true)})
	f.mustApply(accounts.PatchTenant{ID: "acme", Suspended: new(true)})
	f.mustApply(accounts.DeleteTenant{ID: "zeta"})
	live := f.st
	for _, start := range []State{backup, live} {
		f.st = mustRestore(t, backup, start, live)
		for _, id := range []string{"acme", "spammer", "zeta"} {
			if tenant, ok := f.st.Accounts().Tenant(id); !ok || !tenant.Suspended {
				t.Errorf("tenant %s = %+v, want it suspended", id, tenant)
			}
		}
		_, isValid := f.st.Accounts().Token(token)
		if _, isRevoked := f.st.Accounts().RevokedToken(token); isValid || !isRevoked {
			t.Error("the token of a tenant that the backup lacks was not revoked")
		}
		f.checkInvariants()
	}
}

// A restore frees an ID, which gets a second owner. A second restore brings the first owner back.
func TestRestoreGivesNoTokenAnEarlierOwnersKeys(t *testing.T) {
	f := newFixture(t)
	without := f.st
	f.mustApply(accounts.AddTenant{ID: "x"})
	first := f.st
	f.st = mustRestore(t, without, f.st, f.st)
	f.now += 60
	f.mustApply(accounts.AddTenant{ID: "x"})
	second := f.st
	token := f.addToken("t", accounts.AccessToken{Role: accounts.RoleSigner, Tenant: "x"})
	for _, live := range []State{f.st, mustRestore(t, without, f.st, f.st)} {
		if _, ok := mustRestore(t, first, live, live).Accounts().Token(token); ok {
			t.Error("the second owner's token is valid for the first owner")
		}
	}
	if _, ok := mustRestore(t, second, f.st, f.st).Accounts().Token(token); !ok {
		t.Error("the second owner's token is revoked, although the backup has that owner")
	}
}

// A restore must not make a stolen and revoked token valid again.
func TestRestoreKeepsTokensRevoked(t *testing.T) {
	addToken := func(n byte, role accounts.Role) accounts.AddAccessToken {
		return accounts.AddAccessToken{
			Token: accounts.AccessToken{ID: fmt.Sprintf("t%d", n), Hash: [32]byte{n}, Role: role},
		}
	}
	f := newFixture(t)
	for n, role := range []accounts.Role{accounts.RoleAdmin, accounts.RoleSigner, accounts.RoleApp} {
		f.mustApply(addToken(byte(n+1), role))
	}
	backup := f.st
	f.mustApply(accounts.RevokeAccessToken{ID: "t1"})
	f.mustApply(accounts.EndSession{Session: accounts.EndedSession{CookieHash: [32]byte{7}, ExpiresAt: f.now + 3600}})
	f.mustApply(addToken(4, accounts.RoleAdmin))
	ids := func(st State) (ids string) {
		for a := range st.Accounts().Tokens() {
			if found, ok := st.Accounts().TokenByHash(a.Hash); !ok || found.ID != a.ID {
				t.Errorf("TokenByHash did not find %s", a.ID)
			}
			ids += a.ID + " "
		}
		return ids
	}
	next := mustRestore(t, backup, f.st, f.st)
	if got := ids(next); got != "t2 t3 t4 " {
		t.Errorf("tokens after a restore in the same cluster = %s, want t2 t3 t4", got)
	}
	if _, ok := next.Accounts().TokenByHash([32]byte{1}); ok {
		t.Error("revoked token is valid after the restore")
	}
	if !next.Accounts().SessionEnded([32]byte{7}) {
		t.Error("ended session is valid after the restore")
	}
	other := &fixture{t: t, st: Empty(), now: f.now, entryTemplate: f.entryTemplate}
	other.mustApply(SetSettings{Settings: Settings{ClusterID: "new"}})
	other.mustApply(addToken(9, accounts.RoleAdmin))
	if got := ids(mustRestore(t, backup, other.st, other.st)); got != "t2 t3 t9 " {
		t.Errorf("tokens after a restore in a new cluster = %s, want t2 t3 t9", got)
	}
}

// A restore never reuses a serial, even if nothing has changed since the backup.
func TestRestoreAdvancesAllSerials(t *testing.T) {
	for _, changes := range []int{0, 1, 5} {
		f := newFixture(t)
		delegated := f.addDelegatedDomain(1, "send.customer1.example", "acme")
		f.verifyDomain(delegated)
		f.mustApply(newAddDomain(testID(2), "customer2.example", zone.ModeCNAME, "acme"))
		backup := f.st
		for n := range changes {
			f.mustApply(SetRecords{
				Domain: delegated,
				RRsets: []zone.RRset{mustRRset(fmt.Sprintf("x%d.send.customer1.example", n),
					zone.TypeA, 300, "192.0.2.1")},
			})
			f.mustApply(SetRecords{
				PlatformApex: mustName("p-dns.test"),
				RRsets:       []zone.RRset{mustRRset(fmt.Sprintf("x%d.p-dns.test", n), zone.TypeA, 300, "192.0.2.1")},
			})
		}
		atStart := f.st
		for n := range changes {
			pool := testPoolSpec()
			pool.SPF = []string{fmt.Sprintf("ip4:198.51.100.%d", n)}
			f.mustApply(platform.PutPool{ID: "default", Spec: pool})
		}
		current := f.st.WithNextEpoch(f.now)
		next := mustRestore(t, backup, atStart, current)
		d, _ := next.Domain(delegated)
		before, _ := f.st.Domain(delegated)
		oldSerial := current.delegatedZoneSerial(before)
		if got := next.delegatedZoneSerial(d); int32(got-oldSerial) <= 0 {
			t.Errorf("%d changes: delegated zone's serial went from %d to %d, want an increase",
				changes, oldSerial, got)
		}
		got, _ := next.platformConfig.ZoneByApex(mustName("p-dns.test"))
		oldZone, _ := current.platformConfig.ZoneByApex(mustName("p-dns.test"))
		if int32(got.Serial-oldZone.Serial) <= 0 {
			t.Errorf("%d changes: platform zone's serial went from %d to %d, want an increase",
				changes, oldZone.Serial, got.Serial)
		}
		if next.RecoveryEpoch() != backup.RecoveryEpoch()+1 {
			t.Errorf("RecoveryEpoch() = %d, want the cluster's epoch %d",
				next.RecoveryEpoch(), backup.RecoveryEpoch()+1)
		}
		// The new serials are also in the DNS answers, as after reloading a snapshot.
		reloaded, err := ReadUntrustedSnapshot(bytes.NewReader(mustSnapshot(t, next)))
		if err != nil {
			t.Fatal(err)
		}
		if diff := next.BuildDNSIndex().Diff(reloaded.BuildDNSIndex()); diff != nil {
			t.Errorf("%d changes: DNS answers differ after a snapshot round trip: %v", changes, diff)
		}
		if next.Checksum() != reloaded.Checksum() || next.Checksum() != recomputeChecksum(next) {
			t.Error("Checksum() differs after a snapshot round trip or from recomputeChecksum")
		}
	}
}

// A domain may be lost in the backup although its records exist again. Only a DNS check can detect
// that, so the domain must be among the waiting domains that the leader checks.
func TestRestoredLostDomainIsRechecked(t *testing.T) {
	f, id := newFixtureWithPendingCNAMEDomain(t)
	f.verifyDomain(id)
	f.advanceClock(day)
	f.mustApply(f.newDNSCheck(id, health.Bad))
	f.advanceClock(health.LostAfter)
	f.mustApply(f.newDNSCheck(id, health.Bad))
	f.mustHaveState(id, DomainLost)
	backup := f.st
	f.advanceClock(day)
	f.verifyDomain(id)
	f.st = mustRestore(t, backup, f.st, f.st)
	f.mustHaveState(id, DomainLost)
	if !f.domain(id).Health().AwaitsCheck() {
		t.Error("AwaitsCheck() = false, want true")
	}
}

// A restore must not give a thief a working key.
func TestRestoreRevivesNoLeakedKey(t *testing.T) {
	id := testID(1)
	emergency := StartRotation{testID(99), emergencyFor(id, LeakSigned)}
	for name, commands := range map[string][]Command{
		"emergency":            {emergency},
		"unfinished emergency": {StartRotation{testID(99), rotationOfAll(LeakAll)}},
		"emergency and purge":  {emergency, DeleteDomain{ID: id, Immediate: true}},
	} {
		f := newFixtureWithDomains(t, 1)
		f.entryTemplate.Reason = "test"
		backup, slots := f.st, f.domain(id).Rings[0].Slots
		for _, c := range commands {
			f.mustApply(c)
		}
		f.advanceClock(60)
		f.mustApply(CheckConsistency{})
		f.st = mustRestore(t, backup, f.st, f.st)
		f.runFor(3 * hour)
		first, second := f.servesText(id, slots[0].Key.Payload), f.servesText(id, slots[1].Key.Payload)
		if first || second != (name == "emergency") {
			t.Errorf("%s: the backup's active key is served = %t, and its standby = %t", name, first, second)
		}
	}
}

// Recovering a ring restarts its waits, which must not make a leaked standby look new.
func TestRebuildContinuesEmergency(t *testing.T) {
	f := newFixtureWithDomains(t, 1)
	standby := f.domain(testID(1)).Rings[0].Slots[1]
	f.startRotation(rotationOfAll(LeakAll))
	backup := f.st
	f.st = Empty()
	f.advanceClock(day)
	f.mustApply(CheckConsistency{})
	f.st = mustRestore(t, backup, f.st, f.st)
	f.runFor(3 * hour)
	if f.servesText(testID(1), standby.Key.Payload) {
		t.Error("the leaked standby is still served")
	}
}

// The standby of a backup may have signed since.
func TestRecoveredStandbyCountsAsSigned(t *testing.T) {
	id := testID(1)
	f := newFixtureWithDomains(t, 1)
	standby := f.domain(id).Rings[0].Slots[1]
	f.st = mustRestore(t, f.st, Empty(), Empty())
	f.startRotation(emergencyFor(id, LeakSigned))
	f.runFor(3 * hour)
	if f.servesText(id, standby.Key.Payload) {
		t.Error("the backup's standby is still served")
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
			f.st = Empty()
			f.advanceClock(day)
			f.mustApply(AdvanceTime{To: f.now})
			f.st = mustRestore(t, backup, f.st, f.st)
			restoredAt := f.now
			f.mustApply(f.newDNSCheck(id, health.Bad))
			f.runFor(delay)
			f.mustApply(f.newDNSCheck(id))
			want := max(hour, delay)
			owner, _ := f.domain(id).KeyRecordName(f.domain(id).Rings[0].Slots[0].Selector)
			empty, ok := f.servedRRset(id, owner.Host(), zone.TypeTXT)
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
