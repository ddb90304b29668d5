package state

import (
	"fmt"
	"slices"
	"testing"

	"authd/keys"
	"authd/state/accounts"
	"authd/state/apply"
	"authd/state/platform"
	"authd/zone"
	"authd/zone/dnsdata"
)

// asImport returns c with its key imported under the given selector.
func asImport(c AddDomain, selector string) AddDomain {
	c.ImportedKeys = []ImportedKey{{selector, c.Keys[0]}}
	c.Keys = nil
	return c
}

// newImport returns a command that imports the delegated domain n with the key made from seed.
func newImport(n uint64, tenant, seed string) AddDomain {
	c := newAddDomain(testID(n), fmt.Sprintf("send.customer-%d.test", n), zone.ModeDelegated, tenant)
	c.Keys[0] = fakeKey(keys.RSA, seed)
	return asImport(c, "brought")
}

// jump makes cluster time jump forward by the given number of seconds.
func (f *fixture) jump(seconds int64) {
	f.mustApply(AdvanceTime{To: f.now + seconds})
	f.now = f.st.Time()
}

// signingKey returns the first active key of a domain.
func (f *fixture) signingKey(id ID) keys.Slot {
	f.t.Helper()
	list := f.domain(id).SigningKeys()
	if len(list) == 0 {
		f.t.Fatalf("domain %s has no active key", f.domain(id).Name)
	}
	return list[0]
}

// dueTasks returns the tasks of all queues.
func dueTasks(st State, now int64) (list []Task) {
	for q := range NumQueues {
		list = slices.AppendSeq(list, st.Tasks(q, Task{}, now))
	}
	return list
}

// newAdvance returns the command for task. Its keys are unique for each domain and seed.
func newAdvance(task Task, seed uint64) AdvanceDomain {
	c := AdvanceDomain{ID: task.Domain.ID, Rotate: task.Rotate}
	for _, a := range task.Algorithms {
		c.Keys = append(c.Keys, fakeKey(a, fmt.Sprintf("P%dx%s", seed, c.ID)))
	}
	return c
}

// newStandby returns the command that gives a new domain its second key.
func newStandby(id ID) AdvanceDomain {
	return AdvanceDomain{ID: id, Keys: []keys.Key{fakeKey(keys.RSA, "BBBB"+id.String())}}
}

func TestIdleDomainsNeedNoWork(t *testing.T) {
	f := newFixtureWithDomains(t, 100)
	if m := f.st.Watermarks(); m.ServersBehind() || f.st.RotationsNeedAdvance() {
		t.Errorf("Watermarks() = %+v, RotationsNeedAdvance() = %t; want no work", m, f.st.RotationsNeedAdvance())
	}
	if days := (f.st.NextTaskAt() - startTime) / day; days < 81 {
		t.Errorf("NextTaskAt() is after %d days, want at least 81", days)
	}
	// Jitter spreads the rotations by a tenth of the period.
	for days, want := range map[int64][2]int{80: {0, 0}, 90: {30, 70}, 99: {100, 100}} {
		if n := len(dueTasks(f.st, startTime+days*day)); n < want[0] || n > want[1] {
			t.Errorf("%d domains are due after %d days, want %d to %d", n, days, want[0], want[1])
		}
	}
}

func TestPoolPolicyChangeReschedulesDomains(t *testing.T) {
	const domains = maxDomainsStoredPerSweep + 10
	f := newFixtureWithDomains(t, domains)
	spec := testPoolSpec()
	spec.RotationPolicy.Period /= 3
	f.mustApply(platform.PutPool{ID: "default", Spec: spec})
	for _, want := range []int{maxDomainsStoredPerSweep, domains} {
		f.mustApply(Reschedule{})
		if n := len(dueTasks(f.st, f.now+34*day)); n != want || f.st.IsRescheduling() != (n < domains) {
			t.Errorf("%d domains are due, IsRescheduling() = %t; want %d", n, f.st.IsRescheduling(), want)
		}
	}
}

// Key generation is slow, so nothing may be queued behind it.
func TestTasksAreQueuedByKind(t *testing.T) {
	f := newFixtureWithDomains(t, 5)
	f.startRotation(emergencyFor(testID(1), StolenSigned))
	f.startRotation(emergencyFor(testID(2), StolenAll))
	for _, n := range []uint64{4, 3, 5} {
		f.advanceClock(300)
		f.mustApply(RequestRotation{testID(n)})
	}
	f.mustApply(PatchDomain{ID: testID(4), DMARC: new("v=DMARC1; p=none")}) // keeps its place
	for q, want := range map[Queue][]ID{
		QueueUrgent:    {testID(1)},
		QueueUrgentKey: {testID(2)},
		QueueRotation:  {testID(4), testID(3), testID(5)},
		QueueKey:       {testID(1)},
	} {
		var got []ID
		tasks := slices.Collect(f.st.Tasks(q, Task{}, f.now))
		for len(tasks) > 0 {
			got = append(got, tasks[0].Domain.ID)
			tasks = slices.Collect(f.st.Tasks(q, tasks[0], f.now))
		}
		if !slices.Equal(got, want) {
			t.Errorf("queue %d has %v, want %v", q, got, want)
		}
	}
}

func TestAdvanceDomainTakesOnlyDueSteps(t *testing.T) {
	f := newFixtureWithDomains(t, 1)
	id := testID(1)
	c := AdvanceDomain{id, []keys.Key{fakeKey(keys.RSA, "NEW")}, true}
	if f.mustApply(c).Changed {
		t.Error("AdvanceDomain changed a domain that is not due")
	}
	f.mustApply(RequestRotation{id})
	if f.mustApply(RequestRotation{id}).Changed || f.mustApply(AdvanceDomain{ID: id}).Changed {
		t.Error("a repeated request, or AdvanceDomain without a DNS check, changed the domain")
	}
	if !f.mustApply(c).Changed {
		t.Error("AdvanceDomain did not rotate")
	}
	f.mustReject(c, apply.KindConflict, "keys", "already has this key")
	for _, k := range []keys.Key{{}, fakeKey(keys.RSA, ""), fakeKey(keys.RSA, "\n"), {Payload: "p=LOST"}} {
		f.mustReject(AdvanceDomain{ID: id, Keys: []keys.Key{k}}, apply.KindInvalid, "keys")
	}
}

func TestSuspensionBlocksRequestsButNoEmergency(t *testing.T) {
	f := newFixtureWithDomains(t, 2)
	f.mustApply(DeleteDomain{ID: testID(2)})
	f.mustReject(RequestRotation{testID(2)}, apply.KindConflict, "domain", "restore it first")
	f.mustApply(accounts.PatchTenant{ID: "acme", Suspended: new(true)})
	f.mustReject(RequestRotation{testID(1)}, apply.KindSuspended, "tenant", "emergency")
	f.startRotation(emergencyFor(testID(1), StolenSigned))
	f.wantSwitched(1)
}

func TestShortTimingRunsTheSameRules(t *testing.T) {
	f := newFixture(t)
	settings := f.st.Settings()
	settings.KeyTiming = keys.Timing{Cache: 20, PropagationTimeout: 5, Grace: 5, Lease: 60, Transit: 300}
	f.mustApply(SetSettings{Settings: settings})
	id := f.addDelegatedDomain(1, "send.customer.test", "acme")
	old := f.signingKey(id)
	f.mustApply(RequestRotation{id})
	f.runFor(10)
	f.wantSwitched(0)
	f.runFor(350)
	f.wantSwitched(1)
	if s, _ := f.servedRRset(id, old.Selector+"._domainkey.send.customer.test", dnsdata.TypeTXT); s.TTL != 60 {
		t.Errorf("TTL = %d, want 60", s.TTL)
	}
	f.runFor(30)
	if f.servesText(id, old.Key.Payload) {
		t.Error("the retired key outlasts its lease and transit time")
	}
	settings.KeyTiming = keys.Timing{}
	f.mustReject(SetSettings{Settings: settings}, apply.KindConflict, "")
}

func TestSelectorsAreUniqueAndPermanent(t *testing.T) {
	f := newFixtureWithDomains(t, 3)
	if a, b := f.signingKey(testID(1)), f.signingKey(testID(3)); a.Selector == b.Selector {
		t.Errorf("two delegated domains have the selector %s, which a takeover would find in caches", a.Selector)
	}
	before, settings := f.st, f.st.Settings()
	settings.Brand = "other"
	f.mustApply(SetSettings{Settings: settings})
	for old := range before.Domains(ID{}) {
		f.startRotation(emergencyFor(old.ID, StolenSigned))
		f.reloadFromSnapshot()
		d := f.domain(old.ID)
		if !slices.Equal(d.reservedSelectors(), old.reservedSelectors()) || d.checkBasis() != old.checkBasis() {
			t.Errorf("%s has other selectors or targets after an emergency and a new brand", d.Name)
		}
	}
}

func TestSharedImportedKeysRotate(t *testing.T) {
	f := newFixture(t)
	seeds := []string{"SHARED", "OWN", "SHARED", "SHARED"}
	for i, seed := range seeds {
		f.verifyDomain(f.mustApply(newImport(uint64(i+1), "acme", seed)).ID)
	}
	f.runFor(day)
	for i, seed := range seeds {
		if got := f.signingKey(testID(uint64(i + 1))).Key.Imported; got != (seed == "OWN") {
			t.Errorf("domain %d with the key %s: still signs with it = %t", i+1, seed, got)
		}
	}
}

func TestImportValidation(t *testing.T) {
	f := newFixtureWithDomains(t, 1)
	key := fakeKey(keys.RSA, "MINE")
	for want, list := range map[string][]ImportedKey{
		"two rsa keys":      {{"a", key}, {"b", fakeKey(keys.RSA, "OTHER")}},
		"does not use":      {{"a", fakeKey(keys.Ed25519, "MINE")}},
		"empty label":       {{"a..b", key}},
		"another algorithm": {{"ke1-" + testID(2).String()[:6], key}},
	} {
		c := newImport(2, "acme", "MINE")
		c.ImportedKeys = list
		f.mustReject(c, apply.KindInvalid, "keys", want)
	}
}
