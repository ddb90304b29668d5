package leader

import (
	"testing"
	"time"

	"authd/cluster/state"
	"authd/keys"
)

func TestPlannedSwitchWaitsForACheck(t *testing.T) {
	inTerm(t, func(t *testing.T, p *testCluster) {
		id := p.add("acme", 1, true)[0]
		d, _ := p.State().Domain(id)
		second := d.CustomerRecords()[1]
		p.lead()
		task := state.DueTask{Domain: id, Step: keys.Step{Kind: keys.StepActivate, Algorithm: keys.RSA2048}}
		may := func() bool { return p.leader.term.Load().rotator.mayStep(task) }
		before := p.leader.DNSCheckCounts().Unchanged
		if may() {
			t.Error("a key is switched by what was known long ago")
		}
		time.Sleep(5 * time.Second)
		if n := p.leader.DNSCheckCounts().Unchanged - before; !may() || n != 1 {
			t.Errorf("nothing is wrong: the step may be taken: %t, after %d checks", may(), n)
		}

		time.Sleep(time.Hour)
		p.dns.set(func() { delete(p.dns.leads, second.Owner) })
		for waited := range 15 { // the second check is ten minutes later
			if d, _ = p.State().Domain(id); d.Observed[1].Status == state.StatusMissing {
				break
			}
			if may() {
				t.Fatalf("after %d minutes, a key is switched although the next one's record seems to be gone", waited)
			}
			time.Sleep(time.Minute)
		}
		if d.Observed[1].Status != state.StatusMissing {
			t.Errorf("the record is gone, and the machine has %+v", d.Observed[1])
		}

		time.Sleep(time.Hour)
		p.dns.set(func() { p.dns.dead[zoneOf(d.Name)] = true })
		may()
		time.Sleep(5 * time.Second)
		if !may() {
			t.Error("nobody answers, and the switch waits for an answer")
		}
	})
}

// rotating is a leader that also takes the steps of keys. Its domains have standbys that may sign.
func (p *testCluster) rotating(domains int) (ids []state.ID) {
	ids = p.add("acme", domains, true)
	for _, id := range ids {
		publish := keys.Step{Kind: keys.StepPublish, Algorithm: keys.RSA2048}
		p.apply(state.StepKey{Domain: id, Step: publish, Material: &keys.Material{
			Algorithm: keys.RSA2048, ID: 2, Payload: "v=DKIM1; k=rsa; p=next" + id.String(), Sealed: []byte("next of " + id.String()),
		}})
		p.apply(state.StepKey{Domain: id, Step: keys.Step{Kind: keys.StepConfirm, Algorithm: keys.RSA2048, KeyID: 2}})
	}
	time.Sleep(3 * 24 * time.Hour)
	p.lead()
	of := p.leader.term.Load()
	of.MaxRoundInterval = 2 * time.Second // the fake node does not say when something changes
	of.wg.Go(of.rotator.run)
	of.wg.Go(of.rotator.runFleet)
	return ids
}

// removeNext has customers remove the record of the next key.
func (p *testCluster) removeNext(ids []state.ID) {
	for _, id := range ids {
		d, _ := p.State().Domain(id)
		next := d.CustomerRecords()[1]
		p.dns.set(func() { delete(p.dns.leads, next.Owner) })
	}
}

// rotate begins a rotation of all domains.
func (p *testCluster) rotate(spec state.RotationSpec) func() *state.BulkRotation {
	id := state.ID{99}
	spec.Scope.All, spec.Total = true, uint32(p.State().DomainCount())
	p.apply(state.StartRotation{ID: id, RotationSpec: spec})
	return func() *state.BulkRotation {
		r, _ := p.State().Rotations().Get(id)
		return r
	}
}

func TestPlannedRotationOfManyDomainsChecksFirst(t *testing.T) {
	if testing.Short() {
		t.Skip("skipping slow test in short mode")
	}
	const domains, removed = 3 * maxAwaited, 7
	inTerm(t, func(t *testing.T, p *testCluster) {
		ids := p.rotating(domains)
		p.removeNext(ids[:removed])
		p.dns.set(func() { p.dns.dead[zoneOf(parseName(t, "acme9.test."))] = true })
		rotation := p.rotate(state.RotationSpec{OldKeyAction: keys.ActionRetire})
		for range 2 * domains / queueRound {
			time.Sleep(time.Second)
			if r := rotation(); r.Waiting > 2*maxAwaited {
				t.Fatalf("%d domains wait for checks, so new customers would wait behind them", r.Waiting)
			}
		}
		if r := rotation(); r.Switched != domains-removed || r.Waiting != removed {
			t.Errorf("after their checks, %d domains switched and %d wait: want %d and %d", r.Switched, r.Waiting, domains-removed, removed)
		}
		time.Sleep(11 * time.Minute) // the second checks are over
		for i, id := range ids {
			d, _ := p.State().Domain(id)
			if k, _ := d.Ring().ActiveKey(keys.RSA2048); (k.ID == 1) != (i < removed) {
				t.Errorf("domain %d signs with key %d", i, k.ID)
			}
		}
		if r := rotation(); r.Waiting != removed {
			t.Errorf("%d domains wait for their customers, not %d", r.Waiting, removed)
		}
	})
}

func TestEmergencyOfManyDomainsChecksAfterwards(t *testing.T) {
	if testing.Short() {
		t.Skip("skipping slow test in short mode")
	}
	const domains = 300
	inTerm(t, func(t *testing.T, p *testCluster) {
		ids := p.rotating(domains)
		time.Sleep(time.Second)
		p.removeNext(ids[:1])
		before := p.leader.DNSCheckCounts().Unchanged
		rotation := p.rotate(state.RotationSpec{Emergency: true, OldKeyAction: keys.ActionRevoke})
		time.Sleep(1100 * time.Millisecond)
		if r := rotation(); r.State != state.RotationDone || r.Switched != domains {
			t.Errorf("an emergency waits for checks: %+v", r)
		}
		time.Sleep(3 * time.Second)
		if n := p.leader.DNSCheckCounts().Unchanged - before; n < domains-1 {
			t.Errorf("the leader checked %d of %d domains afterwards", n, domains)
		}
		time.Sleep(11 * time.Minute)
		if d, _ := p.State().Domain(ids[0]); d.Observed[1].Status != state.StatusMissing {
			t.Errorf("the record of a key that signs is gone, and the machine has %+v", d.Observed[1])
		}
	})
}
