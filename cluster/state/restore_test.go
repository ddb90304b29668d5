package state

import (
	"bytes"
	"fmt"
	"testing"
	"time"

	"pgregory.net/rapid"

	"authd/cluster/state/accounts"
	"authd/cluster/state/apply"
	"authd/cluster/state/platform"
	"authd/keys"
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
	if next.Checksum() != next.RecomputeChecksum(nil) {
		t.Fatalf("Checksum() differs from RecomputeChecksum after the restore")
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
			if !ok || got.Name != d.Name || got.Serial != d.Serial {
				t.Fatalf("domain %s = %+v, want the name and serial of %+v, from a restore without concurrent changes", d.ID, got, d)
			}
			checkRingTimesNoEarlier(t, got.Ring(), d.Ring())
		}
		if next.DomainCount() != instant.DomainCount() || next.RecoveryEpoch() != current.RecoveryEpoch() {
			t.Fatalf("DomainCount() = %d, RecoveryEpoch() = %d; want %d, %d", next.DomainCount(), next.RecoveryEpoch(), instant.DomainCount(), current.RecoveryEpoch())
		}
	})
}

// checkRestoreSupersedes checks that next can safely replace current: its serials are higher, and
// it keeps the tombstones and signer cache TTLs of current.
func checkRestoreSupersedes(t fataler, next, current State) {
	t.Helper()
	restoredTables := next.tables()
	currentTables := current.tables()
	for d := range current.Domains(ID{}) {
		for _, restored := range restoredTables.domainsNamed(d.Name) {
			if d.Mode == zone.ModeDelegated && restored.Mode == zone.ModeDelegated && int32(restoredTables.delegatedZoneSerial(restored)-currentTables.delegatedZoneSerial(d)) <= 0 {
				t.Fatalf("serial of %s went from %d to %d, want an increase", d.Name, currentTables.delegatedZoneSerial(d), restoredTables.delegatedZoneSerial(restored))
			}
		}
	}
	for p := range current.PlatformConfig().AllZones() {
		if restored, ok := restoredTables.platformConfig.ZoneByApex(p.Apex); ok && int32(restored.Serial-p.Serial) <= 0 {
			t.Fatalf("serial of %s went from %d to %d, want an increase", p.Apex, p.Serial, restored.Serial)
		}
	}
	currentTables.idTombstones.Scan(func(v [16]byte) bool {
		if _, exists := next.Domain(ID(v)); !exists && !next.IsTombstoned(ID(v)) {
			t.Fatalf("tombstone of ID %s was lost", ID(v))
		}
		return true
	})
	bound := restoredTables.boundNameHashes()
	currentTables.nameTombstones.Scan(func(v [16]byte) bool {
		if !bound[v] && !restoredTables.nameTombstones.Has(v) {
			t.Fatalf("tombstone of a bound target was lost")
		}
		return true
	})
	for restored := range restoredTables.platformConfig.Pools() {
		if p, ok := current.PlatformConfig().Pool(restored.ID); ok && restored.RotationPolicy.EffectiveSignerCacheTTL(current.Time()) < p.RotationPolicy.EffectiveSignerCacheTTL(current.Time()) {
			t.Fatalf("pool %s: EffectiveSignerCacheTTL is shorter than before the restore", restored.ID)
		}
	}
}

// checkRingTimesNoEarlier checks that no key of ring becomes ready, and no slot or selector becomes
// free, earlier than in other.
func checkRingTimesNoEarlier(t fataler, ring, other keys.Ring) {
	t.Helper()
	for slot, until := range other.SlotFreeAt {
		if ring.SlotFreeAt[slot] < until {
			t.Fatalf("slot %s is free at %d, want no earlier than %d", slot, ring.SlotFreeAt[slot], until)
		}
	}
	for selector := range other.RemovedAtBySelector {
		if _, ok := ring.RemovedAtBySelector[selector]; !ok {
			t.Fatalf("removed selector %s can be reused", selector)
		}
	}
	for i := range other.Keys {
		k := &other.Keys[i]
		got, ok := ring.KeyByID(k.ID)
		if !ok || got.Stage != k.Stage || got.Selector != k.Selector || got.ServedByAllAt != 0 && got.ServedByAllAt != k.ServedByAllAt || got.PublishInterval < k.PublishInterval || got.SignerCachedUntil < k.SignerCachedUntil {
			t.Fatalf("key %d = %+v, want one at least as conservative as %+v", k.ID, got, k)
		}
	}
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
	f.mustReject(bound(2, "third.test", "three"), apply.KindConflict, "token")
	f.mustReject(bound(3, "third.test", "two"), apply.KindConflict, "cname_targets.bounce", "deleted domain")
	f.mustReject(bound(3, "third.test", "one"), apply.KindConflict, "cname_targets.bounce", testID(1).String())
	f.mustApply(bound(3, "third.test", "three"))
	if f.st.Checksum() != f.st.RecomputeChecksum(nil) {
		t.Error("Checksum() differs from RecomputeChecksum")
	}
}

func TestRestoreKeepsSetupLinksRevoked(t *testing.T) {
	f := newFixture(t)
	f.mustApply(newAddDomain(testID(1), "send.customer.test", zone.ModeDelegated, "acme"))
	backup := f.st
	f.mustApply(RevokeSetupLinks{testID(1)})
	f.st = mustRestore(t, backup, f.st, f.st)
	if n := f.domain(testID(1)).SetupLinkGeneration; n != 1 {
		t.Errorf("SetupLinkGeneration = %d, want 1 so that old links stay revoked", n)
	}
	f.checkInvariants()
}

// A restore must not make a stolen and revoked token valid again.
func TestRestoreKeepsTokensRevoked(t *testing.T) {
	addToken := func(n byte, scope accounts.Scope) accounts.AddAccessToken {
		return accounts.AddAccessToken{Token: accounts.AccessToken{ID: fmt.Sprintf("t%d", n), Hash: [32]byte{n}, Scope: scope}}
	}
	f := newFixture(t)
	for n, scope := range []accounts.Scope{accounts.ScopeAdmin, accounts.ScopeSigner, accounts.ScopeApp} {
		f.mustApply(addToken(byte(n+1), scope))
	}
	backup := f.st
	f.mustApply(accounts.RevokeAccessToken{ID: "t1"})
	f.mustApply(accounts.EndSession{Session: accounts.EndedSession{CookieHash: [32]byte{7}, ExpiresAt: f.now + 3600}})
	f.mustApply(addToken(4, accounts.ScopeAdmin))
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
	other.mustApply(addToken(9, accounts.ScopeAdmin))
	if got := ids(mustRestore(t, backup, other.st, other.st)); got != "t2 t3 t9 " {
		t.Errorf("tokens after a restore in a new cluster = %s, want t2 t3 t9", got)
	}
}

// If a backup's standby key has not been served continuously, it must be confirmed again before it
// signs. Caches may hold a negative answer or another key for its name.
func TestRestoreReconfirmsWithdrawnStandbyKeys(t *testing.T) {
	f := newFixture(t)
	modes := []zone.Mode{zone.ModeDelegated, zone.ModeCNAME, zone.ModeDelegated}
	for i, mode := range modes {
		id := testID(uint64(i + 1))
		f.mustApply(newAddDomain(id, []string{"send.one.test", "two.test", "send.three.test"}[i], mode, "acme"))
		f.mustApply(StepKey{Domain: id, Step: keys.Step{Kind: keys.StepConfirm, Algorithm: keys.RSA2048, KeyID: 2}})
	}
	backup := f.st
	f.advanceClock(3600)
	f.mustApply(RevokeKey{Domain: testID(1), Selector: "2601-bbbbbb"})
	imported := fakeKeyMaterial(3, "k2", "CCCC")
	imported.Imported = true
	f.mustApply(ImportKey{Domain: testID(2), Material: imported})
	f.advanceClock(60)
	f.st = mustRestore(t, backup, f.st, f.st)
	confirmed, _ := f.domain(testID(3)).Ring().KeyByID(2)
	if confirmed.ServedByAllAt == 0 {
		t.Error("standby key that was served throughout lost its confirmation")
	}
	f.mustApply(RotateKeys{Domain: testID(3), To: RotateEmergency, OldKeyAction: keys.ActionRetire})
	for i, wait := range []int64{keys.UniqueSelectorPublishInterval, keys.TTLLong + keys.TTLOverrunMargin} {
		id := testID(uint64(i + 1))
		confirm := StepKey{Domain: id, Step: keys.Step{Kind: keys.StepConfirm, Algorithm: keys.RSA2048, KeyID: 2}}
		activate := RotateKeys{Domain: id, To: RotateToNext}
		f.mustReject(activate, apply.KindTooEarly, "key", "not all nodes have confirmed")
		f.mustApply(confirm)
		if r := f.mustReject(activate, apply.KindTooEarly, "key"); r.RetryAt != f.now+wait {
			t.Errorf("domain %d: key is ready %d s after its confirmation, want %d", i+1, r.RetryAt-f.now, wait)
		}
		f.advanceClock(wait)
		f.mustApply(activate)
	}
	f.checkInvariants()
	if f.st.Checksum() != f.st.RecomputeChecksum(nil) {
		t.Error("Checksum() differs from RecomputeChecksum")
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
			f.mustApply(SetRecords{Domain: delegated, RRsets: []zone.RRset{mustRRset(fmt.Sprintf("x%d.send.customer1.example", n), zone.TypeA, 300, "192.0.2.1")}})
			f.mustApply(SetRecords{PlatformApex: mustName("p-dns.test"), RRsets: []zone.RRset{mustRRset(fmt.Sprintf("x%d.p-dns.test", n), zone.TypeA, 300, "192.0.2.1")}})
		}
		atStart := f.st
		for n := range changes {
			pool := testPoolSpec()
			pool.SPF = []string{fmt.Sprintf("ip4:198.51.100.%d", n)}
			f.mustApply(platform.PutPool{ID: "default", Spec: pool})
		}
		current := f.st.WithNextEpoch(f.now)
		currentTables := current.tables()
		next := mustRestore(t, backup, atStart, current)
		restoredTables := next.tables()
		d, _ := next.Domain(delegated)
		before, _ := f.st.Domain(delegated)
		oldSerial := currentTables.delegatedZoneSerial(before)
		if got := restoredTables.delegatedZoneSerial(d); int32(got-oldSerial) <= 0 {
			t.Errorf("%d changes: delegated zone's serial went from %d to %d, want an increase", changes, oldSerial, got)
		}
		got, _ := restoredTables.platformConfig.ZoneByApex(mustName("p-dns.test"))
		oldZone, _ := currentTables.platformConfig.ZoneByApex(mustName("p-dns.test"))
		if int32(got.Serial-oldZone.Serial) <= 0 {
			t.Errorf("%d changes: platform zone's serial went from %d to %d, want an increase", changes, oldZone.Serial, got.Serial)
		}
		if next.RecoveryEpoch() != backup.RecoveryEpoch()+1 {
			t.Errorf("RecoveryEpoch() = %d, want the cluster's epoch %d", next.RecoveryEpoch(), backup.RecoveryEpoch()+1)
		}
		// The new serials are also in the DNS answers, as after reloading a snapshot.
		reloaded, err := ReadUntrustedSnapshot(bytes.NewReader(mustSnapshot(t, next)))
		if err != nil {
			t.Fatal(err)
		}
		if diff := next.BuildDNSIndex().Diff(reloaded.BuildDNSIndex()); diff != nil {
			t.Errorf("%d changes: DNS answers differ after a snapshot round trip: %v", changes, diff)
		}
		if next.Checksum() != reloaded.Checksum() || next.Checksum() != next.RecomputeChecksum(nil) {
			t.Error("Checksum() differs after a snapshot round trip or from RecomputeChecksum")
		}
	}
}

// A confirmation may be in flight while a restore replaces the key. It must not confirm a different
// key that has the same ID.
func TestConfirmationIsStaleAfterRestoreReplacesKey(t *testing.T) {
	f := newFixture(t)
	f.mustApply(newAddDomain(testID(1), "send.customer.test", zone.ModeDelegated, "acme"))
	f.mustApply(RevokeKey{Domain: testID(1), Selector: "2601-bbbbbb"})
	base := f.st
	publishStandby := func() StepKey {
		f.t.Helper()
		f.advanceClock(60)
		f.mustApply(f.commandForTask(f.duePublishTask(testID(1))))
		return f.commandForTask(f.st.Due(1, f.now)[0])
	}
	publishStandby()
	backup := f.st
	f.st = base // as after restoring an older backup
	confirm := publishStandby()
	if confirm.Step.Kind != keys.StepConfirm {
		t.Fatalf("next command = %+v, want a StepConfirm", confirm)
	}
	restored := mustRestore(t, backup, f.st, f.st)
	confirmable := f.st
	f.st = restored
	f.mustReject(confirm, apply.KindStale, "key", "no pending key step")
	f.st = confirmable
	f.mustApply(confirm)
}

// After a restore, signers still use the cache TTL that they received before it.
func TestRestoreKeepsLongerSignerCacheTTL(t *testing.T) {
	long, other := testPoolSpec(), "long"
	long.RotationPolicy.SignerCacheTTL = 5 * 24 * time.Hour
	for name, lengthen := range map[string][]Command{
		"same pool":                  {platform.PutPool{ID: "default", Spec: long}},
		"another pool":               {platform.PutPool{ID: other, Spec: long}, PatchDomain{ID: testID(1), Pool: &other}},
		"another pool, raised later": {platform.PutPool{ID: other, Spec: testPoolSpec()}, PatchDomain{ID: testID(1), Pool: &other}, platform.PutPool{ID: other, Spec: long}},
	} {
		f := newFixture(t)
		f.mustApply(newAddDomain(testID(1), "send.customer.test", zone.ModeDelegated, "acme"))
		f.mustApply(StepKey{Domain: testID(1), Step: keys.Step{Kind: keys.StepConfirm, Algorithm: keys.RSA2048, KeyID: 2}})
		backup := f.st
		var atStart State // the state before the last command
		for _, c := range lengthen {
			atStart = f.st
			f.mustApply(c)
		}
		f.st = mustRestore(t, backup, atStart, f.st)
		cachedUntil := f.now + 5*day
		f.mustApply(RotateKeys{Domain: testID(1), To: RotateToNext})
		f.now = cachedUntil + 6*day
		if at := f.revocableAt(testID(1), 1); at != cachedUntil+15*day {
			t.Errorf("%s: key is revocable at %d, want %d", name, at, cachedUntil+15*day)
		}
		if f.st.Checksum() != f.st.RecomputeChecksum(nil) {
			t.Errorf("%s: Checksum() differs from RecomputeChecksum", name)
		}
	}
}

// A domain may be lost in the backup although its records exist again. Only a DNS check can detect
// that, so the domain must be among the waiting domains that the leader checks.
func TestRestoredLostDomainIsRechecked(t *testing.T) {
	f, id := newFixtureWithPendingCNAMEDomain(t)
	f.verifyDomain(id)
	f.advanceClock(day)
	f.mustApply(f.newDNSCheck(id, StatusMissing))
	f.advanceClock(domainLostTimeout)
	f.mustApply(f.newDNSCheck(id, StatusMissing))
	f.mustHaveState(id, DomainLost)
	backup := f.st
	f.advanceClock(day)
	f.verifyDomain(id)
	f.st = mustRestore(t, backup, f.st, f.st)
	f.mustHaveState(id, DomainLost)
	for waiting := range f.st.DomainsAwaitingRecords(DomainAwaitingRecords{}) {
		if waiting.Domain == id && waiting.Since == startTime {
			return
		}
	}
	t.Error("DomainsAwaitingRecords does not include the lost domain, so it would never be checked")
}
