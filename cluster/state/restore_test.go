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

// succeed is what takes the place of now where a backup began to when it was from.
func succeed(t failer, backup, from, now State) State {
	t.Helper()
	s, err := LoadRestore(bytes.NewReader(snapshot(t, backup)), from, now.Time(), true)
	if err != nil {
		t.Fatalf("the backup does not load: %v", err)
	}
	next, tree := s.Finish(now)
	if diff := tree.Diff(next.BuildIndex()); diff != nil {
		t.Fatalf("its index is another's: %v", diff)
	}
	if next.Checksum() != next.RecomputeChecksum(nil) {
		t.Fatalf("its sum does not follow")
	}
	checkMachine(t, next)
	return next
}

// Whatever happens between the beginning of a restore and its end, nothing goes back, and
// what comes of it is no less careful than a restore that began at its end.
func TestRestorePassesWhatCameSinceItBegan(t *testing.T) {
	if testing.Short() {
		t.Skip("skipping slow test in short mode")
	}
	rapid.Check(t, func(t *rapid.T) {
		run := newRun(t)
		batches := func() State {
			for range rapid.IntRange(0, 5).Draw(t, "batches") {
				run.batch()
			}
			return run.machines[0]
		}
		batches()
		backup := batches()
		if rapid.Bool().Draw(t, "another cluster's") {
			run = newRun(t)
		}
		from := batches()
		now := batches()
		next, atOnce := succeed(t, backup, from, now), succeed(t, backup, now, now)
		checkPassed(t, next, now)
		for d := range atOnce.Domains(ID{}) {
			got, ok := next.Domain(d.ID)
			if !ok || got.Name != d.Name || got.Serial != d.Serial {
				t.Fatalf("domain %s is %+v, and %+v where all was done at the end", d.ID, got, d)
			}
			checkAsCareful(t, got.Ring(), d.Ring())
		}
		if next.DomainCount() != atOnce.DomainCount() || next.Epoch() != now.Epoch() {
			t.Fatalf("%d domains, epoch %d", next.DomainCount(), next.Epoch())
		}
	})
}

// checkPassed holds a machine to what one that it takes the place of has shown.
func checkPassed(t failer, next, now State) {
	t.Helper()
	is, was := next.tables(), now.tables()
	for d := range now.Domains(ID{}) {
		for _, own := range is.domainsNamed(d.Name) {
			if d.Mode == zone.ModeDelegated && own.Mode == zone.ModeDelegated && int32(is.zoneSerial(own)-was.zoneSerial(d)) <= 0 {
				t.Fatalf("%s showed %d and shows %d", d.Name, was.zoneSerial(d), is.zoneSerial(own))
			}
		}
	}
	for p := range now.PlatformConfig().AllZones() {
		if own, ok := is.zones.ZoneByApex(p.Apex); ok && int32(own.Serial-p.Serial) <= 0 {
			t.Fatalf("%s showed %d and shows %d", p.Apex, p.Serial, own.Serial)
		}
	}
	was.gone.Scan(func(v [16]byte) bool {
		if _, back := next.Domain(ID(v)); !back && !next.IsTombstoned(ID(v)) {
			t.Fatalf("ID %s is free again", ID(v))
		}
		return true
	})
	held := is.boundHashes()
	was.goneBound.Scan(func(v [16]byte) bool {
		if !held[v] && !is.goneBound.Has(v) {
			t.Fatalf("a name that was bound is free again")
		}
		return true
	})
	for own := range is.zones.Pools() {
		if p, ok := now.PlatformConfig().Pool(own.ID); ok && own.Policy.EffectiveCacheTTL(now.Time()) < p.Policy.EffectiveCacheTTL(now.Time()) {
			t.Fatalf("pool %s: signers were told longer", own.ID)
		}
	}
}

// checkAsCareful holds a ring to another: keys are ready no sooner, slots free no sooner.
func checkAsCareful(t failer, ring, other keys.Ring) {
	t.Helper()
	for slot, until := range other.SlotFreeAt {
		if ring.SlotFreeAt[slot] < until {
			t.Fatalf("slot %s is free at %d, not at %d", slot, ring.SlotFreeAt[slot], until)
		}
	}
	for selector := range other.RemovedAt {
		if _, ok := ring.RemovedAt[selector]; !ok {
			t.Fatalf("the removed selector %s can be used again", selector)
		}
	}
	for i := range other.Keys {
		k := &other.Keys[i]
		got, ok := ring.KeyByID(k.ID)
		if !ok || got.Stage != k.Stage || got.Selector != k.Selector || got.ConfirmedAt != 0 && got.ConfirmedAt != k.ConfirmedAt || got.PublishInterval < k.PublishInterval || got.SignerCachedUntil < k.SignerCachedUntil {
			t.Fatalf("key %d is %+v, not %+v", k.ID, got, k)
		}
	}
}

// What was given up after a backup was made is not anybody's when it is restored,
// but what the backup has belongs to whom it belonged.
func TestWhatWasGivenUpSinceABackupStaysRevoked(t *testing.T) {
	w := newWorld(t)
	bound := func(n uint64, domain, label string) AddDomain {
		c := domainOf(tok(n), domain, zone.ModeCNAME, "acme")
		c.Name, c.RegisteredDomain = name(domain), name(domain)
		c.BoundTargets = BoundTargets{Bounce: name(label + ".p-dns.test")}
		return c
	}
	w.must(bound(1, "first.test", "one"))
	backup := w.m
	w.must(bound(2, "second.test", "two"))
	w.who.Reason = "test"
	for n := range uint64(2) {
		w.must(DeleteDomain{ID: tok(n + 1), Immediate: true})
	}
	if !w.m.IsTombstoned(tok(1)) || !w.m.IsTombstoned(tok(2)) {
		t.Fatal("nothing was given up")
	}
	// As it is restored: by its snapshot.
	w.m = succeed(t, backup, w.m, w.m)
	if _, ok := w.m.Domain(tok(1)); !ok || w.m.IsTombstoned(tok(1)) {
		t.Error("the domain of the backup did not come back")
	}
	w.checkIndexes()
	w.refuse(bound(2, "third.test", "three"), apply.KindConflict, "token")
	w.refuse(bound(3, "third.test", "two"), apply.KindConflict, "targets.bounce", "ended")
	w.refuse(bound(3, "third.test", "one"), apply.KindConflict, "targets.bounce", tok(1).String())
	w.must(bound(3, "third.test", "three"))
	if w.m.Checksum() != w.m.RecomputeChecksum(nil) {
		t.Error("the sum does not follow")
	}
}

func TestRestoreBringsNoRevokedLinkBack(t *testing.T) {
	w := newWorld(t)
	w.must(domainOf(tok(1), "send.customer.test", zone.ModeDelegated, "acme"))
	backup := w.m
	w.must(RevokeSetupLinks{tok(1)})
	w.m = succeed(t, backup, w.m, w.m)
	if n := w.domain(tok(1)).LinkGeneration; n != 1 {
		t.Errorf("the links were revoked %d times: those of before are good again", n)
	}
	w.checkIndexes()
}

// Whoever stole a token that was revoked waits for the day of a restore.
func TestRestoreBringsNoRevokedTokenBack(t *testing.T) {
	access := func(n byte, scope accounts.Scope) accounts.AddAccessToken {
		return accounts.AddAccessToken{Token: accounts.AccessToken{ID: fmt.Sprintf("t%d", n), Hash: [32]byte{n}, Scope: scope}}
	}
	w := newWorld(t)
	for n, scope := range []accounts.Scope{accounts.ScopeAdmin, accounts.ScopeSigner, "tenant:acme"} {
		w.must(access(byte(n+1), scope))
	}
	backup := w.m
	w.must(accounts.RevokeAccessToken{ID: "t1"})
	w.must(accounts.EndSession{Session: accounts.EndedSession{Hash: [32]byte{7}, ExpiresAt: w.at + 3600}})
	w.must(access(4, accounts.ScopeAdmin))
	w.must(accounts.AddTenant{ID: "late", Name: "Late"})
	w.must(access(5, "tenant:late")) // whom the backup does not have
	ids := func(m State) (ids string) {
		for a := range m.Accounts().Tokens() {
			if found, ok := m.Accounts().TokenByHash(a.Hash); !ok || found.ID != a.ID {
				t.Errorf("%s is not found by its hash", a.ID)
			}
			ids += a.ID + " "
		}
		return ids
	}
	next := succeed(t, backup, w.m, w.m)
	if got := ids(next); got != "t2 t3 t4 " {
		t.Errorf("in the same cluster there are %s", got)
	}
	if _, ok := next.Accounts().TokenByHash([32]byte{1}); ok {
		t.Error("the revoked token is good again")
	}
	if !next.Accounts().SessionEnded([32]byte{7}) {
		t.Error("the session of somebody who has logged out is good again")
	}
	other := &world{t: t, m: Empty(), at: w.at, who: w.who}
	other.must(SetSettings{Settings: Settings{ClusterID: "new"}})
	other.must(access(9, accounts.ScopeAdmin))
	if got := ids(succeed(t, backup, other.m, other.m)); got != "t2 t3 t9 " {
		t.Errorf("in a new cluster there are %s", got)
	}
}

// A backup's standby may sign only once every node answers it again: what they answered
// meanwhile, nothing or another key, caches may hold.
func TestStandbyOfABackupIsConfirmedAnewWhereItWasNotServedMeanwhile(t *testing.T) {
	w := newWorld(t)
	modes := []zone.Mode{zone.ModeDelegated, zone.ModeCNAME, zone.ModeDelegated}
	for i, mode := range modes {
		id := tok(uint64(i + 1))
		w.must(domainOf(id, []string{"send.one.test", "two.test", "send.three.test"}[i], mode, "acme"))
		w.must(StepKey{Domain: id, Step: keys.Step{Kind: keys.StepConfirm, Algorithm: keys.RSA2048, KeyID: 2}})
	}
	backup := w.m
	w.later(3600)
	w.must(RevokeKey{Domain: tok(1), Selector: "2601-bbbbbb"})
	brought := material(3, "k2", "CCCC")
	brought.Imported = true
	w.must(ImportKey{Domain: tok(2), Material: brought})
	w.later(60)
	w.m = succeed(t, backup, w.m, w.m)
	confirmed, _ := w.domain(tok(3)).Ring().KeyByID(2)
	if confirmed.ConfirmedAt == 0 {
		t.Error("the standby that was served all the while is asked for again")
	}
	w.must(RotateKeys{Domain: tok(3), To: RotateEmergency, OldKeyAction: keys.ActionRetire})
	for i, gap := range []int64{keys.UniquePublishInterval, keys.TTLLong + keys.TTLOverrunMargin} {
		id := tok(uint64(i + 1))
		confirm := StepKey{Domain: id, Step: keys.Step{Kind: keys.StepConfirm, Algorithm: keys.RSA2048, KeyID: 2}}
		activate := RotateKeys{Domain: id, To: RotateToNext}
		w.refuse(activate, apply.KindTooEarly, "key", "not every serving node has confirmed")
		w.must(confirm)
		if r := w.refuse(activate, apply.KindTooEarly, "key"); r.RetryAt != w.at+gap {
			t.Errorf("domain %d: ready %d s after its confirmation, want %d", i+1, r.RetryAt-w.at, gap)
		}
		w.later(gap)
		w.must(activate)
	}
	w.checkIndexes()
	if w.m.Checksum() != w.m.RecomputeChecksum(nil) {
		t.Error("the sum does not follow")
	}
}

// A restored backup shows no serial again, also where nothing was shown since.
func TestRestoredBackupGoesOnPastEverySerial(t *testing.T) {
	for _, changes := range []int{0, 1, 5} {
		w := newWorld(t)
		delegated := w.claim(1, "send.customer1.example", "acme")
		w.prove(delegated)
		w.must(domainOf(tok(2), "customer2.example", zone.ModeCNAME, "acme"))
		backup := w.m
		for n := range changes {
			w.must(SetRecords{Domain: delegated, Sets: []zone.RRset{rrset(fmt.Sprintf("x%d.send.customer1.example", n), zone.TypeA, 300, "192.0.2.1")}})
			w.must(SetRecords{Apex: name("p-dns.test"), Sets: []zone.RRset{rrset(fmt.Sprintf("x%d.p-dns.test", n), zone.TypeA, 300, "192.0.2.1")}})
		}
		from := w.m
		for n := range changes {
			pool := spec()
			pool.SPF = []string{fmt.Sprintf("ip4:198.51.100.%d", n)}
			w.must(platform.PutPool{ID: "default", Spec: pool})
		}
		now := w.m.NextEpoch(w.at)
		shown, next := now.tables(), succeed(t, backup, from, now)
		is := next.tables()
		d, _ := next.Domain(delegated)
		before, _ := w.m.Domain(delegated)
		if got, was := is.zoneSerial(d), shown.zoneSerial(before); int32(got-was) <= 0 {
			t.Errorf("%d changes: the zone showed %d and shows %d", changes, was, got)
		}
		got, _ := is.zones.ZoneByApex(name("p-dns.test"))
		was, _ := shown.zones.ZoneByApex(name("p-dns.test"))
		if int32(got.Serial-was.Serial) <= 0 {
			t.Errorf("%d changes: the platform zone showed %d and shows %d", changes, was.Serial, got.Serial)
		}
		if next.Epoch() != backup.Epoch()+1 {
			t.Errorf("epoch %d is the backup's, not the cluster's", next.Epoch())
		}
		// And answers with it, as one that reads it from a snapshot does.
		again, err := ReadSnapshot(bytes.NewReader(snapshot(t, next)))
		if err != nil {
			t.Fatal(err)
		}
		if diff := filled(next).Diff(filled(again)); diff != nil {
			t.Errorf("%d changes: it answers otherwise than its snapshot: %v", changes, diff)
		}
		if next.Checksum() != again.Checksum() || next.Checksum() != next.RecomputeChecksum(nil) {
			t.Error("its sum is not that of its snapshot")
		}
	}
}

// A proposal may wait while a backup takes the place of what was asked about: what all
// nodes confirmed is not confirmed of another key with the same number.
func TestConfirmationOfAKeyIsOfNoOtherThatABackupHas(t *testing.T) {
	w := newWorld(t)
	w.must(domainOf(tok(1), "send.customer.test", zone.ModeDelegated, "acme"))
	w.must(RevokeKey{Domain: tok(1), Selector: "2601-bbbbbb"})
	begun := w.m
	standby := func() StepKey {
		w.t.Helper()
		w.later(60)
		w.must(w.stepOf(w.publishing(tok(1))))
		return w.stepOf(w.m.Due(1, w.at)[0])
	}
	standby()
	backup := w.m
	w.m = begun // as a restore of an older one left it
	confirm := standby()
	if confirm.Step.Kind != keys.StepConfirm {
		t.Fatalf("%+v", confirm)
	}
	again := succeed(t, backup, w.m, w.m)
	confirmable := w.m
	w.m = again
	w.refuse(confirm, apply.KindStale, "key", "do not wait")
	w.m = confirmable
	w.must(confirm)
}

// What signers were told before a restore they go by after it.
func TestFloorsCountWithTheHoldThatWasInForceBeforeARestore(t *testing.T) {
	long, other := spec(), "long"
	long.Policy.SignerCacheTTL = 5 * 24 * time.Hour
	for what, longer := range map[string][]Command{
		"of the pool":            {platform.PutPool{ID: "default", Spec: long}},
		"of another pool":        {platform.PutPool{ID: other, Spec: long}, PatchDomain{ID: tok(1), Pool: &other}},
		"of another pool, since": {platform.PutPool{ID: other, Spec: spec()}, PatchDomain{ID: tok(1), Pool: &other}, platform.PutPool{ID: other, Spec: long}},
	} {
		w := newWorld(t)
		w.must(domainOf(tok(1), "send.customer.test", zone.ModeDelegated, "acme"))
		w.must(StepKey{Domain: tok(1), Step: keys.Step{Kind: keys.StepConfirm, Algorithm: keys.RSA2048, KeyID: 2}})
		backup := w.m
		var from State // before the last of them
		for _, c := range longer {
			from = w.m
			w.must(c)
		}
		w.m = succeed(t, backup, from, w.m)
		told := w.at + 5*day
		w.must(RotateKeys{Domain: tok(1), To: RotateToNext})
		w.at = told + 6*day
		if at := w.revocableAt(tok(1), 1); at != told+15*day {
			t.Errorf("%s: it can be revoked at %d, want %d", what, at, told+15*day)
		}
		if w.m.Checksum() != w.m.RecomputeChecksum(nil) {
			t.Errorf("%s: the sum does not follow", what)
		}
	}
}

// A backup may have a domain as lost whose customer has the records again. Only the leader can find that out, and it
// checks the domains that wait.
func TestLostDomainOfABackupWaitsForItsRecords(t *testing.T) {
	w, id := aliased(t)
	w.prove(id)
	w.later(day)
	w.must(w.seen(id, StatusMissing))
	w.later(lostAfter)
	w.must(w.seen(id, StatusMissing))
	w.requireState(id, DomainLost)
	backup := w.m
	w.later(day)
	w.prove(id)
	w.m = succeed(t, backup, w.m, w.m)
	w.requireState(id, DomainLost)
	for waiting := range w.m.WaitingDomains(WaitingDomain{}) {
		if waiting.Domain == id && waiting.Since == start {
			return
		}
	}
	t.Error("nobody will ever check the domain")
}
