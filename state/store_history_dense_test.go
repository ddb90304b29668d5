package state

import (
	"bytes"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"authd/internal/testenv"
	"authd/keys"
	"authd/state/accounts"
	"authd/state/health"
	"authd/state/platform"
	"authd/zone"
	"authd/zone/dnsdata"
)

// A denseLog is a random log in which much happens to a few related domains. It reaches the rules
// that take several steps, which a [commandGenerator] seldom does, and it includes restores.
type denseLog struct {
	*fixture
	rand     *rand.Rand
	restorer restorer
	entries  [][]byte // as [logReplayer.apply] takes them
}

// stepsPerDenseLog is the usual number of random steps. One step may log several entries.
const stepsPerDenseLog = 120

// A node that loads a snapshot must agree with one that applied the log, also while the storage
// version rises, and when a backup of the former version is restored.
func TestSnapshotsAgreeWithDenseLogs(t *testing.T) {
	first := int(testenv.Get(t, 0))
	for seed := first; seed < first+testenv.Size(2, 100); seed++ {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			l := newDenseLog(t, seed, MinStorageVersion.Number)
			for i := range stepsPerDenseLog {
				if i == stepsPerDenseLog/3 {
					l.raiseVersion()
				}
				l.step()
				loaded, err := LoadTrustedSnapshot(bytes.NewReader(mustSnapshot(t, l.st)), Empty())
				if err != nil {
					t.Fatalf("step %d: LoadTrustedSnapshot: %v", i, err)
				}
				compareDerivedState(t, l.st, loaded)
			}
			l.settle()
			l.checkInvariants()
		})
	}
}

// denseLogsToRecord returns the entries of the dense logs for the newest storage version.
func denseLogsToRecord(t *testing.T) (entries [][]byte) {
	l := newDenseLog(t, 0, MinStorageVersion.Number)
	l.applyRareCases()
	entries = l.entries
	for seed := range 8 {
		l := newDenseLog(t, seed, MaxStorageVersion)
		for range stepsPerDenseLog {
			l.step()
		}
		entries = append(entries, l.entries...)
	}
	return entries
}

func newDenseLog(t *testing.T, seed int, version uint16) *denseLog {
	l := &denseLog{
		fixture: &fixture{t: t, now: startTime, entryTemplate: Entry{Actor: "admin-1", Reason: "dense"}},
		rand:    rand.New(rand.NewPCG(uint64(seed), 0)),
	}
	l.onBatch = func(data []byte) { l.entries = append(l.entries, data) }
	l.entries = append(l.entries, nil)
	l.st = Empty()
	l.mustApply(SetSettings{Settings: Settings{ClusterID: "test", Brand: "acme"}})
	l.mustApply(SetStorageVersion{StorageVersion{Number: version}})
	for _, c := range bootstrapCommands()[1:] { // without the settings
		l.mustApply(c)
	}
	l.mustApply(platform.PutPool{ID: "second", Spec: poolSpecWithoutLinks()})
	l.addToken("app", accounts.AccessToken{Role: accounts.RoleApp})
	l.addToken("milter", accounts.AccessToken{Role: accounts.RoleSigner})
	l.restoreStep(stepSaveBackup)
	return l
}

func poolSpecWithoutLinks() platform.PoolSpec {
	spec := testPoolSpec()
	spec.TrackingAddresses = nil
	return spec
}

func (l *denseLog) raiseVersion() {
	l.mustApply(SetStorageVersion{StorageVersion{Number: MaxStorageVersion}})
}

func (l *denseLog) restoreStep(step byte) {
	l.entries = append(l.entries, []byte{step})
	l.st = l.restorer.apply(l.t, l.st, step)
}

// restore rebuilds the cluster from the last backup.
func (l *denseLog) restore() {
	l.restoreStep(stepRestore)
	l.mustApply(RecordClusterEvent{Action: ClusterRestored})
}

func oneOf[T any](l *denseLog, choices ...T) T { return choices[l.rand.IntN(len(choices))] }

func (l *denseLog) oneIn(n int) bool { return l.rand.IntN(n) == 0 }

func (l *denseLog) step() {
	l.advanceClock(oneOf[int64](l, 1, 1, health.ConfirmAfter, hour))
	domains := slices.Collect(l.st.Domains(ID{}))
	if len(domains) < 4 {
		l.addRandomDomain()
		l.restoreStep(stepSaveBackup)
		return
	}
	switch d, n := oneOf(l, domains...), l.rand.IntN(100); {
	case n < 35:
		l.apply(l.randomCheck(d))
	case n < 45:
		l.advanceClock(oneOf[int64](l, 0, 0, day, 3*day))
		l.settle()
	case n < 47:
		l.restoreStep(stepSaveBackup)
	case n < 50:
		l.restore()
	default:
		l.withActor(oneOf(l, "", "", "app"), func() { l.apply(l.randomChange(d)) })
	}
}

func (l *denseLog) addRandomDomain() {
	c := newAddDomain(testID(l.rand.Uint64()),
		oneOf(l, "shop.test", "shop.test", "send.shop.test", "news.shop.test"),
		oneOf(l, zone.ModeCNAME, zone.ModeCNAME, zone.ModeDelegated), oneOf(l, "acme", "zeta"))
	c.Pool = oneOf(l, "default", "second")
	c.Imported = l.oneIn(4)
	if c.Imported && l.oneIn(2) {
		c = asImport(c, "old")
	}
	c.Keys = nil
	l.apply(c)
}

func (l *denseLog) randomCheck(d *Domain) RecordDNSCheck {
	result := func() health.Result { return oneOf(l, health.Good, health.Good, health.Bad, health.Partial) }
	key := result()
	c := l.newDNSCheck(d.ID, key, key, oneOf(l, key, result()), result(), result())
	for i, r := range l.st.CheckedRecords(d) {
		found := &c.Check.Findings[i]
		found.TTL = 300
		if s, ok := d.SlotOf(r); found.Result != health.Good {
			found.Advice.Code = health.CodeRecordMissing
		} else if ok && l.oneIn(6) {
			found.CopyOf = health.HashKey(s.Key.Payload)
		}
	}
	if l.oneIn(6) {
		c.Check.Tips = []health.Advice{{Code: oneOf(l, health.CodeBounceCopied, health.CodeTrackingCopied)}}
	}
	c = withPolicy(c, oneOf(l, health.Good, health.Bad))
	if _, isSilent := d.Problems().About(health.Servers); l.oneIn(6) || isSilent && l.oneIn(2) {
		c = l.newSilentCheck(d.ID, l.oneIn(2))
	}
	c.Check.CountsAtOnce = l.oneIn(2)
	c.Check.MayConfirm = !l.oneIn(4)
	c.Check.SigningScopeLabelCount = oneOf[uint8](l, 0, 2, 2, 3)
	return c
}

func (l *denseLog) randomChange(d *Domain) Command {
	from := mustName(oneOf(l, "shop.test", "shop.test", "news.shop.test", "a."+d.Name.Host(),
		"*.shop.test", "*."+d.Name.Host()))
	emergency := oneOf(l, emergencyFor(d.ID, StolenSigned), emergencyFor(d.ID, StolenAll),
		EmergencyForTheft(oneOf(l, "", "zeta")))
	emergency.StopSigning = l.oneIn(4)
	choices := []Command{
		SetFromNames{d.ID, []dnsdata.Name{from}},
		SetFromNames{d.ID, oneOf(l, []dnsdata.Name{d.Name, from}, longNamesBelow(d.Name))},
		PatchDomain{ID: d.ID, Pool: new(oneOf(l, "default", "second"))},
		PatchDomain{ID: d.ID, DMARC: new(oneOf(l, "", "v=DMARC1; p=none", "v=DMARC1; p=none; adkim=s"))},
		platform.PutPool{ID: "second", Spec: oneOf(l, testPoolSpec(), poolSpecWithoutLinks())},
		// JSON encoders disagree about such characters, and events are hashed.
		accounts.PatchTenant{ID: d.Tenant, Suspended: new(l.oneIn(3)), Name: new("<é&\"\\\u0085\u2028\U0001FAE9>")},
		accounts.PatchTenant{ID: d.Tenant, Suspended: new(l.oneIn(3)), ByAdmin: l.st.StoresAdminSuspensions()},
		DeleteDomain{ID: d.ID, Immediate: l.oneIn(3)},
		RestoreDomain{d.ID},
		ChangeMode{d.ID, oneOf(l, zone.ModeCNAME, zone.ModeDelegated)},
		StartRotation{testID(l.rand.Uint64()), emergency},
		ChooseHosts{ID: d.ID, Bounce: oneOf(l, "rp", "news")},
		ChooseHosts{ID: d.ID, Tracking: oneOf(l, "go", "rp")},
	}
	return oneOf(l, choices...)
}

// longNamesBelow returns a list of From names that is too long for an ordinary field of an event.
func longNamesBelow(n dnsdata.Name) (names []dnsdata.Name) {
	label := strings.Repeat("x", 60)
	for i := range maxExactFromNames {
		names = append(names, mustName(fmt.Sprintf("%s%d.%s.%s", label, i, label, n.Host())))
	}
	return names
}

// applyRareCases raises the storage version, and uses the rules that random steps may miss.
func (l *denseLog) applyRareCases() {
	const good, bad = health.Good, health.Bad
	add := func(name, tenant string, results ...health.Result) ID {
		c := newAddDomain(testID(l.raftIndex), name, zone.ModeCNAME, tenant)
		c.Keys = nil
		l.mustApply(c)
		l.mustApply(l.newDNSCheck(c.ID, results...))
		return c.ID
	}
	parent := []dnsdata.Name{mustName("shop.test")}

	// These domains precede the raise. The results are for three keys, the bounce host and the link host.
	shop := add("shop.test", "acme", good, good, good, good, bad)
	news := add("news.shop.test", "zeta")
	claim := add("claim.test", "acme", bad)
	bounceOnly := add("bounce.test", "acme", bad, bad, bad, good, bad)
	l.mustApply(SetFromNames{news, parent})
	l.settle()
	flagged := add("flagged.test", "acme", good, good, good, good, bad)
	l.advanceClock(hour)
	l.mustApply(l.newDNSCheck(flagged, good, good, good, bad))

	// The raise gives the platform's domains wildcards. One has ten names, and another hides a part of it.
	l.mustApply(accounts.AddTenant{ID: "house"})
	desk := add("desk.test", "house")
	l.mustApply(SetFromNames{desk, longNamesBelow(mustName("desk.test"))})
	l.mustApply(newSetFromNames(add("send.eu.desk.test", "house"), "eu.desk.test"))
	l.mustApply(DeleteDomain{ID: add("old.desk.test", "house")})
	add("new.desk.test", "house", bad)
	ownPool := testPoolSpec()
	ownPool.Fallback = platform.Fallback{LocalPart: "via-{tenant}", Domain: mustName("desk.test"), Owner: "house"}
	l.mustApply(platform.PutPool{ID: "house", Spec: ownPool})
	l.restoreStep(stepSaveBackup)
	l.raiseVersion()
	l.mustApply(ChooseHosts{claim, "rp", "go"}) // before the sweep
	l.apply(ChooseHosts{ID: shop, Tracking: "go"})
	l.settle()

	l.mustApply(l.newDNSCheck(bounceOnly, bad, bad, bad, good))
	l.mustApply(l.newDNSCheck(bounceOnly, bad))
	l.settle()

	// Such a wildcard needs a repair only once it has worked.
	for _, result := range []health.Result{bad, good, bad} {
		l.mustApply(withFromNameResult(l.newDNSCheck(desk), maxExactFromNames, result))
	}

	// An application neither adds a wildcard, nor lifts an admin's suspension.
	l.mustApply(accounts.PatchTenant{ID: "zeta", Suspended: new(true), ByAdmin: true})
	l.withActor("app", func() {
		l.apply(newSetFromNames(shop, "*.shop.test"))
		l.apply(accounts.PatchTenant{ID: "zeta", Suspended: new(false)})
	})
	l.mustApply(accounts.PatchTenant{ID: "zeta", Suspended: new(false)})

	// A domain's own hosts are not in its way, but its deletion is.
	l.mustApply(l.newDNSCheck(claim, good, good, good, bad))
	l.mustApply(ChooseHosts{claim, "go", "rp"})
	l.mustApply(DeleteDomain{ID: claim})
	l.apply(ChooseHosts{ID: claim, Bounce: "late"})

	// An application may list only the parent of a delegated "send" subdomain.
	send := l.mustApply(newAddDomain(testID(l.raftIndex), "send.shop.test", zone.ModeDelegated, "zeta")).ID
	l.withActor("app", func() {
		l.mustApply(SetFromNames{news, longNamesBelow(l.domain(news).Name)})
		l.apply(SetFromNames{news, parent})
		l.mustApply(SetFromNames{send, parent})
	})

	// A zone verifies domains inside it until its name servers have been silent for a day.
	l.verifyDomain(send)
	addInside := func(want DomainState) {
		l.mustHaveState(l.addDelegatedDomain(l.raftIndex, fmt.Sprintf("n%d.send.shop.test", l.raftIndex), "zeta"), want)
	}
	l.mustApply(l.newSilentCheck(send, false))
	addInside(DomainVerified)
	l.runFor(day + hour)
	addInside(DomainPending)
	l.mustApply(l.newDNSCheck(send, bad))
	addInside(DomainPending)

	// A repair counts at once.
	l.mustApply(l.newDNSCheck(shop, bad))
	l.mustApply(l.newDNSCheck(shop))

	// A provider blocks authd for more than a day, and then fails for resolvers too.
	for _, isSuspended := range []bool{true, false} {
		l.mustApply(accounts.PatchTenant{ID: "zeta", Suspended: &isSuspended})
		l.mustApply(l.newDNSCheck(news))
		for _, keyResolves := range []bool{true, false} {
			l.mustApply(l.newSilentCheck(news, keyResolves))
			l.runFor(day + hour)
		}
	}

	// A second key leaks while the customer still publishes a copy of the first.
	pasted := l.newDNSCheck(shop)
	pasted.Check.Findings[l.domain(shop).Rings[0].Active()].CopyOf = health.HashKey(l.signingKey(shop).Key.Payload)
	l.mustApply(pasted)
	for range 2 {
		l.startRotation(EmergencyForTheft("acme"))
		l.runFor(day)
	}

	// A stolen key outlasts an unconfirmed failure at its successor's record, but not for long.
	robbed := l.addDelegatedDomain(l.raftIndex, "send.robbed.test", "acme")
	l.verifyDomain(robbed)
	l.runFor(2 * health.ConfirmAfter)
	l.startRotation(emergencyFor(robbed, StolenSigned))
	doubt := l.newDNSCheck(robbed, bad)
	doubt.Check.CountsAtOnce = false
	l.mustApply(doubt)
	l.runFor(2 * hour)

	// A repair ends a regression, though a record that was never added has been blocking meanwhile.
	l.mustApply(l.newDNSCheck(flagged, good, good, good, good, bad))
	gone := add("gone.test", "acme", good, good, bad, good)
	l.runFor(2 * hour)
	l.mustApply(l.newDNSCheck(gone, bad, bad, bad, good))
	l.mustApply(l.newDNSCheck(gone, good, good, bad, good))

	// A deleted domain outlasts its keys only if its link host works.
	l.mustApply(DeleteDomain{ID: gone})
	l.mustApply(DeleteDomain{ID: flagged})
	l.runFor(61 * day)

	// A sign-up needs a second record. Its key then waits for a silent node, and its policy goes.
	halfway := add("halfway.test", "acme", good, bad, bad, good)
	l.mustApply(withPolicy(l.newDNSCheck(halfway, good, good, bad, good), bad))
	l.mustApply(AdvanceDomain{ID: halfway, Keys: []keys.Key{fakeKey(keys.RSA, "halfway")}})
	for _, seconds := range []int64{firstKeyTimeout, 1} {
		l.advanceClock(seconds)
		l.mustApply(AdvanceDomain{ID: halfway})
	}
	l.mustApply(withPolicy(l.newDNSCheck(halfway), good))
	l.mustApply(withPolicy(l.newDNSCheck(halfway), bad))

	// The customer leaves and returns, and then leaves for good.
	l.mustApply(DeleteDomain{ID: halfway})
	l.runFor(23 * day)
	l.mustApply(RestoreDomain{halfway})
	l.mustApply(l.newDNSCheck(halfway))
	l.settle()
	l.mustApply(DeleteDomain{ID: halfway})
	for _, days := range []int64{21, 2} {
		l.runFor(days * day)
		l.withActor("app", func() { l.apply(DeleteDomain{ID: halfway, Immediate: true}) })
	}

	// After a restore, the first keys of claims wait, and a new pool begins at a high serial.
	l.restore()
	l.mustApply(l.newDNSCheck(claim))
	l.mustApply(platform.PutPool{ID: "third", Spec: testPoolSpec()})
	l.runFor(2 * hour)
}
