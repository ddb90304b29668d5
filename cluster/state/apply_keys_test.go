package state

import (
	"bytes"
	"errors"
	"fmt"
	"slices"
	"testing"
	"time"

	"authd/cluster/state/accounts"
	"authd/cluster/state/apply"
	"authd/cluster/state/platform"
	"authd/keys"
	"authd/zone"
)

// runDue takes every step that is due, as the rotator would.
func (w *world) runDue() {
	w.t.Helper()
	for range 100 {
		tasks := w.m.Due(1, w.at)
		if len(tasks) == 0 {
			return
		}
		if tasks[0].Expire {
			w.must(ExpireDomain{tasks[0].Domain})
			continue
		}
		w.must(w.stepOf(tasks[0]))
	}
	w.t.Fatal("the queue does not get shorter")
}

// stepOf is the command for a task, with key material where it needs some.
func (w *world) stepOf(task DueTask) StepKey {
	c := StepKey{Domain: task.Domain, Step: task.Step}
	if c.Step.Kind == keys.StepRevoke {
		c.Step.Usage = &keys.Usage{Complete: true}
	}
	if task.Step.Kind == keys.StepPublish {
		ring := w.domain(task.Domain).Ring()
		selector := ""
		if ring.Mode == keys.UniqueSelectors {
			selector = mintSelector(w.at, ring.NextID)
		}
		m := material(ring.NextID, selector, fmt.Sprintf("P%dx%s", ring.NextID, task.Domain))
		c.Material = &m
	}
	return c
}

// mintSelector is a selector of the month, as keys.MintSelector draws them.
func mintSelector(at int64, n uint32) string {
	return timeOf(at).Format("0601") + "-" + "aaa" + string([]byte{'a' + byte(n/676%26), 'a' + byte(n/26%26), 'a' + byte(n%26)})
}

func TestRotationTakesItsSteps(t *testing.T) {
	for _, mode := range []zone.Mode{zone.ModeDelegated, zone.ModeCNAME} {
		w := newWorld(t)
		w.must(domainOf(tok(1), "customer.test", zone.ModeCNAME, "acme"))
		w.must(domainOf(tok(2), "send.customer.test", zone.ModeDelegated, "acme"))
		w.prove(tok(2))
		id := tok(1)
		if mode == zone.ModeDelegated {
			id = tok(2)
		}
		first, _ := w.domain(id).Ring().ActiveKey(keys.RSA2048)
		serial := w.domain(id).Serial
		for range 130 {
			w.later(day)
			w.runDue()
		}
		ring := w.domain(id).Ring()
		second, ok := ring.ActiveKey(keys.RSA2048)
		if !ok || second.ID == first.ID {
			t.Fatalf("mode %d: after 130 days %d is active still", mode, second.ID)
		}
		if _, ok := ring.StandbyKey(keys.RSA2048); !ok {
			t.Errorf("mode %d: no standby", mode)
		}
		if int32(w.domain(id).Serial-serial) <= 0 {
			t.Errorf("mode %d: serial went from %d to %d", mode, serial, w.domain(id).Serial)
		}
		w.checkIndexes()
	}
}

func TestManualRotationNeedsAReadyStandby(t *testing.T) {
	w := newWorld(t)
	w.must(domainOf(tok(1), "send.customer.test", zone.ModeDelegated, "acme"))
	w.prove(tok(1))
	activate := RotateKeys{Domain: tok(1), To: RotateToNext, FromSelector: "2601-aaaaaa"}
	scheduled := StepKey{Domain: tok(1), Step: keys.Step{Kind: keys.StepActivate, Algorithm: keys.RSA2048, KeyID: 2}}
	w.refuse(activate, apply.KindTooEarly, "key", "confirmed")
	w.must(StepKey{Domain: tok(1), Step: keys.Step{Kind: keys.StepConfirm, Algorithm: keys.RSA2048, KeyID: 2}})
	r := w.refuse(scheduled, apply.KindTooEarly, "key")
	if r.RetryAt <= w.at {
		t.Errorf("too early, but for %d at %d", r.RetryAt, w.at)
	}
	w.must(activate)
	if k, _ := w.domain(tok(1)).Ring().ActiveKey(keys.RSA2048); k.ID != 2 {
		t.Fatalf("active is %d", k.ID)
	}
	if r := w.must(activate); r.Changed {
		t.Error("asking twice rotated twice")
	}
}

func TestRevocationRestsOnKeyUsage(t *testing.T) {
	w := newWorld(t)
	w.must(domainOf(tok(1), "send.customer.test", zone.ModeDelegated, "acme"))
	w.must(StepKey{Domain: tok(1), Step: keys.Step{Kind: keys.StepConfirm, Algorithm: keys.RSA2048, KeyID: 2}})
	w.must(RotateKeys{Domain: tok(1), To: RotateToNext, FromSelector: "2601-aaaaaa"})
	revoke := func(e *keys.Usage) StepKey {
		return StepKey{Domain: tok(1), Step: keys.Step{Kind: keys.StepRevoke, Algorithm: keys.RSA2048, KeyID: 1, Usage: e}}
	}
	silent := &keys.Usage{Complete: true}
	w.later(15 * day)
	w.refuse(revoke(silent), apply.KindTooEarly, "key")
	w.later(day)
	w.refuse(revoke(nil), apply.KindTooEarly, "key", "not every serving node")
	w.refuse(revoke(&keys.Usage{LastQueryAt: w.at}), apply.KindTooEarly, "key", "not every serving node")
	serial := w.domain(tok(1)).Serial
	w.must(revoke(&keys.Usage{Complete: true, LastQueryAt: w.at - 3600}))
	if k, _ := w.domain(tok(1)).Ring().KeyByID(1); k.Stage != keys.Retired || k.InUseUntil != w.at-3600+2*day {
		t.Errorf("put off: %+v", k)
	}
	if now := w.domain(tok(1)).Serial; now != serial {
		t.Error("a revocation put off raised the serial, though nothing is answered otherwise")
	}
	w.refuse(revoke(silent), apply.KindTooEarly, "key")
	w.later(2 * day)
	w.must(revoke(silent))
	if k, _ := w.domain(tok(1)).Ring().KeyByID(1); k.Stage != keys.Revoked {
		t.Errorf("asked no more: %+v", k)
	}
}

func TestStepsThatDoNotFitAreRefused(t *testing.T) {
	w := newWorld(t)
	w.must(domainOf(tok(1), "send.customer.test", zone.ModeDelegated, "acme"))
	m := material(3, "2601-cccccc", "CCCC")
	step := func(kind keys.StepKind, key uint32) StepKey {
		return StepKey{Domain: tok(1), Step: keys.Step{Kind: kind, Algorithm: keys.RSA2048, KeyID: key}}
	}
	publish := step(keys.StepPublish, 0)
	publish.Material = &m
	w.refuse(publish, apply.KindStale, "key", "do not wait")
	w.refuse(step(keys.StepRevoke, 1), apply.KindStale, "key", "do not wait")
	w.refuse(step(keys.StepRemove, 9), apply.KindStale, "key")
	w.refuse(step(keys.StepConfirm, 0), apply.KindStale, "key")
	w.refuse(StepKey{Domain: tok(5)}, apply.KindNotFound, "domain")
	w.must(step(keys.StepConfirm, 2))
	w.refuse(step(keys.StepConfirm, 2), apply.KindStale, "key")
}

func TestRevoking(t *testing.T) {
	w := newWorld(t)
	w.must(domainOf(tok(1), "send.customer.test", zone.ModeDelegated, "acme"))
	w.prove(tok(1))
	w.refuse(RevokeKey{Domain: tok(1), Selector: "nope"}, apply.KindNotFound, "selector", "nope")
	w.refuse(RevokeKey{Domain: tok(1), Selector: "2601-aaaaaa"}, apply.KindTooEarly, "selector")
	w.must(RevokeKey{Domain: tok(1), Selector: "2601-aaaaaa", Force: true})
	s, ok := w.served(tok(1), "2601-aaaaaa._domainkey.send.customer.test", zone.TypeTXT)
	if !ok || s.Values()[0] != `"v=DKIM1; k=rsa; p="` || s.TTL != zone.TTLKeyShort {
		t.Errorf("the revoked key answers %v", s)
	}
	if k, _ := w.domain(tok(1)).Ring().ActiveKey(keys.RSA2048); k.ID != 2 {
		t.Errorf("active is %d", k.ID)
	}
	if r := w.must(RevokeKey{Domain: tok(1), Selector: "2601-aaaaaa"}); r.Changed {
		t.Error("revoking twice changed something")
	}
	w.must(domainOf(tok(2), "customer.test", zone.ModeCNAME, "zeta"))
	w.must(domainOf(tok(3), "customer.test", zone.ModeCNAME, "acme"))
	w.must(RevokeKey{Domain: tok(3), Selector: "acme2-cxas"}) // the name that signers and receivers know
	if k, _ := w.domain(tok(3)).Ring().KeyBySelector("k2"); k.Stage != keys.Revoked {
		t.Errorf("k2 is %s", k.Stage)
	}
}

func TestImportedKeyBelongsToOneTenant(t *testing.T) {
	w := newWorld(t)
	bring := func(n uint64, domain, tenant string) AddDomain {
		c := domainOf(tok(n), domain, zone.ModeDelegated, tenant)
		c.Active[0].Imported, c.Active[0].Payload = true, "v=DKIM1; k=rsa; p=SHARED"
		return c
	}
	w.must(bring(1, "a.customer.test", "acme"))
	w.must(bring(2, "b.customer.test", "acme")) // a tenant may use one key for many
	r := w.refuse(bring(3, "c.customer.test", "zeta"), apply.KindConflict, "keys", "another tenant")
	if len(r.Conflicts) != 1 {
		t.Errorf("conflicts are %v", r.Conflicts)
	}
	w.who.Reason = "test"
	w.must(DeleteDomain{ID: tok(1), Immediate: true})
	w.refuse(bring(3, "c.customer.test", "zeta"), apply.KindConflict, "keys")
	w.must(DeleteDomain{ID: tok(2), Immediate: true})
	w.must(bring(3, "c.customer.test", "zeta"))
}

func TestTwoAlgorithmsHaveASetOfSlotsEach(t *testing.T) {
	w := newWorld(t)
	p := spec()
	p.Policy.Algorithms = []keys.Algorithm{keys.RSA2048, keys.Ed25519}
	w.must(platform.PutPool{ID: "both", Spec: p})
	c := domainOf(tok(1), "customer.test", zone.ModeCNAME, "acme")
	c.Pool = "both"
	w.refuse(c, apply.KindInvalid, "keys", "ed25519")
	ed := keys.Material{Algorithm: keys.Ed25519, ID: 2, Payload: "v=DKIM1; k=ed25519; p=EEEE", Sealed: []byte("sealed")}
	c.Active = append(c.Active, ed)
	c.Standby[0].ID = 3
	w.must(c)
	d := w.domain(tok(1))
	if len(d.Targets.Keys) != 6 || d.Targets.Keys[3].Name != name("ke1."+tok(1).String()+".dkim.p-dns.test") {
		t.Fatalf("targets %v", d.Targets.Keys)
	}
	if s, ok := w.served(tok(1), "ke1."+tok(1).String()+".dkim.p-dns.test", zone.TypeTXT); !ok || s.Values()[0] != `"`+ed.Payload+`"` {
		t.Errorf("ke1 answers %v", s)
	}
	if s, ok := w.served(tok(1), "ke3."+tok(1).String()+".dkim.p-dns.test", zone.TypeTXT); !ok || s.Values()[0] != `"v=DKIM1; k=ed25519; p="` {
		t.Errorf("ke3 answers %v", s)
	}
	// The pool's algorithms count for new domains: slots were fixed with this one.
	w.must(platform.PutPool{ID: "both", Spec: spec()})
	if got := w.domain(tok(1)).Algorithms; len(got) != 2 {
		t.Errorf("algorithms are %v", got)
	}
}

func TestPolicyOfThePoolReachesItsDomains(t *testing.T) {
	w := newWorld(t)
	w.must(domainOf(tok(1), "send.customer.test", zone.ModeDelegated, "acme"))
	w.prove(tok(1))
	w.must(StepKey{Domain: tok(1), Step: keys.Step{Kind: keys.StepConfirm, Algorithm: keys.RSA2048, KeyID: 2}})
	slow := w.domain(tok(1)).DueAt
	p := spec()
	p.Policy.Period /= 2
	w.must(platform.PutPool{ID: "default", Spec: p})
	if !w.m.IsRescheduling() {
		t.Fatal("a new pace does not ask for rescheduling")
	}
	for w.m.IsRescheduling() {
		w.must(Reschedule{})
	}
	fast := w.domain(tok(1)).DueAt
	if fast >= slow-30*day {
		t.Errorf("due at %d, with twice the period at %d", fast, slow)
	}
	if r := w.must(Reschedule{}); r.Changed {
		t.Error("rescheduling with nothing to do changed something")
	}
	// A slower pace needs no sweep to be right: the step is refused when it comes.
	w.must(platform.PutPool{ID: "default", Spec: spec()})
	w.at = fast
	tasks := w.m.Due(10, w.at)
	if len(tasks) != 1 {
		t.Fatalf("due are %v", tasks)
	}
	before := w.m
	next, results, _ := before.Apply(w.index+1, []Entry{{At: w.at, Command: w.stepOf(tasks[0])}})
	if results[0].Rejection == nil || results[0].Rejection.Kind != apply.KindTooEarly {
		t.Fatalf("%s", results[0].text())
	}
	if d, _ := next.Domain(tok(1)); d.DueAt != slow {
		t.Errorf("due at %d, want %d", d.DueAt, slow)
	}
}

// TestFloorsCountWithTheHoldThatSignersWereTold, whatever the pool says by now, and in
// whichever pool the domain is.
func TestFloorsCountWithTheHoldThatSignersWereTold(t *testing.T) {
	short := spec()
	short.Policy.SignerCacheTTL = time.Hour
	long := spec()
	long.Policy.SignerCacheTTL = 5 * 24 * time.Hour
	other := "short"
	for what, c := range map[string]struct {
		shorten Command
		before  bool // the key is retired before that
		leaves  bool
	}{
		"lowered while it is retired":  {platform.PutPool{ID: "default", Spec: short}, true, false},
		"lowered before it is retired": {platform.PutPool{ID: "default", Spec: short}, false, false},
		"lowered before it leaves":     {platform.PutPool{ID: "default", Spec: short}, false, true},
		"moved while it is retired":    {PatchDomain{ID: tok(1), Pool: &other}, true, false},
		"moved before it is retired":   {PatchDomain{ID: tok(1), Pool: &other}, false, false},
		"moved before it leaves":       {PatchDomain{ID: tok(1), Pool: &other}, false, true},
	} {
		w := newWorld(t)
		w.must(platform.PutPool{ID: "default", Spec: long})
		w.must(platform.PutPool{ID: other, Spec: short})
		w.must(domainOf(tok(1), "send.customer.test", zone.ModeDelegated, "acme"))
		w.prove(tok(1))
		w.must(StepKey{Domain: tok(1), Step: keys.Step{Kind: keys.StepConfirm, Algorithm: keys.RSA2048, KeyID: 2}})
		retire := Command(RotateKeys{Domain: tok(1), To: RotateToNext})
		if c.leaves {
			retire = DeleteDomain{ID: tok(1)}
		}
		told := w.at + 5*day // what is fetched now is used until then
		if c.before {
			w.must(retire)
			w.must(c.shorten)
		} else {
			w.must(c.shorten)
			w.later(2 * day)
			w.must(retire)
		}
		again, err := ReadSnapshot(bytes.NewReader(snapshot(t, w.m)))
		if err != nil {
			t.Fatal(err)
		}
		w.m = again
		w.at = told + 6*day
		if at := w.revocableAt(tok(1), 1); at != told+15*day {
			t.Errorf("%s: it can be revoked at %d, want %d", what, at, told+15*day)
		}
	}
}

func TestDueListsAreBoundedAndGoOn(t *testing.T) {
	w := newWorld(t)
	for n := range uint64(7) {
		w.must(domainOf(tok(n+1), fmt.Sprintf("c%d.test", n), zone.ModeCNAME, "acme"))
	}
	seen := make(map[ID]bool)
	var last DueTask
	for range 10 {
		tasks := w.m.DueTasksAfter(last, 2, w.at)
		if len(tasks) == 0 {
			break
		}
		if len(tasks) > 2 {
			t.Fatalf("%d tasks", len(tasks))
		}
		for _, task := range tasks {
			if seen[task.Domain] || task.Step.Kind != keys.StepConfirm {
				t.Errorf("task %+v", task)
			}
			seen[task.Domain] = true
		}
		last = tasks[len(tasks)-1]
	}
	if len(seen) != 7 {
		t.Errorf("%d of 7 domains were listed", len(seen))
	}
	if got := w.m.Due(100, start-1); len(got) != 0 {
		t.Errorf("%d tasks are due before their time", len(got))
	}
}

func timeOf(at int64) time.Time { return time.Unix(at, 0).UTC() }

// A step that is refused for what its key is leaves no trace either, also where
// names of the domain are in platform zones, which count their changes.
func TestRefusedStepDoesNotCountAsAChange(t *testing.T) {
	w := newWorld(t)
	w.must(domainOf(tok(1), "customer1.example", zone.ModeCNAME, "acme"))
	c := domainOf(tok(2), "customer2.example", zone.ModeCNAME, "zeta")
	c.Standby = nil
	w.must(c)
	m := material(2, "", "AAAA"+tok(1).String())
	w.refuse(StepKey{Domain: tok(2), Step: keys.Step{Kind: keys.StepPublish, Algorithm: keys.RSA2048}, Material: &m}, apply.KindConflict, "keys", "another tenant's")
	m.Payload = "v=DKIM1; k=rsa; p=\x01"
	w.refuse(StepKey{Domain: tok(2), Step: keys.Step{Kind: keys.StepPublish, Algorithm: keys.RSA2048}, Material: &m}, apply.KindInvalid, "keys", "printable")
}

// What the rotator may do it may do at its second, and not one before.
func TestScheduledStepsAreTakenAtTheirSecond(t *testing.T) {
	w := newWorld(t)
	w.must(domainOf(tok(1), "send.customer1.example", zone.ModeDelegated, "acme"))
	w.runDue() // the standby is confirmed
	_, due, ok := w.domain(tok(1)).Ring().NextStep(keys.DefaultPolicy())
	if !ok || due <= w.at {
		t.Fatalf("nothing is planned: %d", due)
	}
	task := DueTask{Domain: tok(1), Step: keys.Step{Kind: keys.StepActivate, Algorithm: keys.RSA2048, KeyID: 2}}
	w.at = due - 1
	w.refuse(w.stepOf(task), apply.KindTooEarly, "key", "not due")
	w.at = due
	w.must(w.stepOf(task))
}

// A suspended tenant's domain is not rotated by hand; a leaked key is replaced.
func TestSuspendedTenantsDomainIsNotRotatedByHand(t *testing.T) {
	w := newWorld(t)
	w.must(domainOf(tok(1), "send.customer1.example", zone.ModeDelegated, "acme"))
	w.runDue()
	w.must(accounts.PatchTenant{ID: "acme", Suspended: new(true)})
	step := RotateKeys{Domain: tok(1), To: RotateToNext}
	w.refuse(step, apply.KindConflict, "domain", "suspended")
	w.must(RotateKeys{Domain: tok(1), To: RotateEmergency, OldKeyAction: keys.ActionRetire})
	if active, _ := w.domain(tok(1)).Ring().ActiveKey(keys.RSA2048); active.ID != 2 {
		t.Errorf("key %d signs", active.ID)
	}
}

// An import of many customers needs keys that take hours to make. Everything else goes first, and
// among these keys those of verified domains.
func TestKeysOfAnImportStandBehindEverythingElse(t *testing.T) {
	w := unverified(t)
	keyless := func(n uint64) ID {
		c := domainOf(tok(n), fmt.Sprintf("c%d.test", n), zone.ModeCNAME, "acme")
		c.Active, c.Standby = nil, nil
		w.must(c)
		return c.ID
	}
	for n := range uint64(20) {
		keyless(n + 10)
	}
	all := w.m.Due(100, w.at)
	last := all[len(all)-1].Domain
	if n, waits := w.m.FirstKeyQueuePosition(w.domain(last)); len(all) != 20 || n != 19 || !waits {
		t.Errorf("%d keys are made before the last one, %t", n, waits)
	}
	w.at += 100
	ready := domainOf(tok(50), "ready.test", zone.ModeCNAME, "acme")
	w.must(ready)
	if tasks := w.m.Due(1, w.at); len(tasks) == 0 || tasks[0].Domain != ready.ID || tasks[0].IsLowPriority() {
		t.Errorf("first is %+v, not the standby to be confirmed", tasks)
	}

	// The customer has added the records.
	d := w.domain(all[10].Domain)
	w.must(w.seen(d.ID))
	tasks := w.m.Due(100, w.at)
	if tasks[0].Domain != d.ID || tasks[0].Step.Kind != keys.StepPublish || tasks[0].IsLowPriority() {
		t.Errorf("first is %+v, not the key of the verified domain", tasks[0])
	}
	if n, waits := w.m.FirstKeyQueuePosition(w.domain(d.ID)); n != 0 || !waits {
		t.Errorf("%d keys are made before that of the verified domain, %t", n, waits)
	}
	if end := tasks[len(tasks)-1]; len(tasks) != 22 || end.Domain != last || !end.IsLowPriority() {
		t.Errorf("%d tasks; the last is %+v", len(tasks), end)
	}

	// A tenant says that the keys of claims were stolen. Nobody waits for their next keys.
	for _, task := range all[11:13] {
		w.must(RotateKeys{Domain: task.Domain, To: RotateEmergency, OldKeyAction: keys.ActionRevokeWhenSwitched})
	}
	if next := w.m.Due(2, w.at); next[0].Domain != d.ID && next[1].Domain != d.ID {
		t.Errorf("first are %+v, not the key of the verified domain", next)
	}

	// Nobody added the records of the others: they end, though they still wait for keys.
	w.at += pendingFor
	if tasks := w.m.Due(100, w.at); !slices.ContainsFunc(tasks, func(t DueTask) bool { return t.Expire && t.Domain == last }) {
		t.Errorf("a domain that waits for its key never ends: %+v", tasks)
	}
}

// revocableAt is the earliest time at which a retired key can be revoked, if nobody uses it.
func (w *world) revocableAt(id ID, key uint32) int64 {
	d := w.domain(id)
	_, err := d.Ring().RevocableAt(key, w.at, w.m.Policy(d), &keys.Usage{Complete: true})
	if early, ok := errors.AsType[*keys.NotReadyError](err); ok {
		return early.ReadyAt
	}
	return w.at
}
