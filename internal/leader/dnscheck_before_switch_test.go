package leader

import (
	"testing"
	"time"

	"authd/cluster/state"
	"authd/keys"
)

func TestPlannedKeySwitchWaitsForDNSCheck(t *testing.T) {
	withTestCluster(t, func(t *testing.T, tc *testCluster) {
		id := tc.addDomains("acme", 1, true)[0]
		d, _ := tc.State().Domain(id)
		nextKeyRecord := d.CustomerRecords()[1]
		tc.startTerm()
		task := state.DueTask{Domain: id, Step: keys.Step{Kind: keys.StepActivate, Algorithm: keys.RSA2048}}
		ready := func() bool { return tc.leader.term.Load().rotator.dnsChecksAllowStep(task) }
		before := tc.leader.DNSCheckCounts().Unchanged
		if ready() {
			t.Error("dnsChecksAllowStep() = true without a recent check, want false")
		}
		time.Sleep(5 * time.Second)
		if n := tc.leader.DNSCheckCounts().Unchanged - before; !ready() || n != 1 {
			t.Errorf("healthy domain: dnsChecksAllowStep() = %t after %d checks, want true after 1", ready(), n)
		}

		time.Sleep(time.Hour)
		tc.customerDNS.locked(func() { delete(tc.customerDNS.cnameTargetByName, nextKeyRecord.Owner) })
		for waited := range 15 {
			// The confirming check comes ten minutes later.
			if d, _ = tc.State().Domain(id); d.Observed[1].Status == state.StatusMissing {
				break
			}
			if ready() {
				t.Fatalf("dnsChecksAllowStep() = true after %d minutes, want false while the next key's record appears to be missing", waited)
			}
			time.Sleep(time.Minute)
		}
		if d.Observed[1].Status != state.StatusMissing {
			t.Errorf("committed observation of the removed record = %+v, want StatusMissing", d.Observed[1])
		}

		time.Sleep(time.Hour)
		tc.customerDNS.locked(func() { tc.customerDNS.unreachableZones[registrableDomainOf(d.Name)] = true })
		ready()
		time.Sleep(5 * time.Second)
		if !ready() {
			t.Error("dnsChecksAllowStep() = false after a check without an answer, want true")
		}
	})
}

// addDomainsAndStartRotator adds domains whose standby keys are ready to sign, and starts a term
// that also runs the rotator.
func (tc *testCluster) addDomainsAndStartRotator(domains int) (ids []state.ID) {
	ids = tc.addDomains("acme", domains, true)
	for _, id := range ids {
		publish := keys.Step{Kind: keys.StepPublish, Algorithm: keys.RSA2048}
		tc.apply(state.StepKey{Domain: id, Step: publish, Material: &keys.Material{
			Algorithm: keys.RSA2048, SealedForKeyID: 2, Payload: "v=DKIM1; k=rsa; p=next" + id.String(), SealedPrivateKey: []byte("next of " + id.String()),
		}})
		tc.apply(state.StepKey{Domain: id, Step: keys.Step{Kind: keys.StepConfirm, Algorithm: keys.RSA2048, KeyID: 2}})
	}
	time.Sleep(3 * 24 * time.Hour)
	tc.startTerm()
	tm := tc.leader.term.Load()
	tm.MaxRotatorRoundInterval = 2 * time.Second // poll, because the fake node does not signal changes
	tm.wg.Go(tm.rotator.run)
	tm.wg.Go(tm.rotator.runBulkRotations)
	return ids
}

// removeNextKeyRecord simulates each customer removing the record of the next key.
func (tc *testCluster) removeNextKeyRecord(ids []state.ID) {
	for _, id := range ids {
		d, _ := tc.State().Domain(id)
		next := d.CustomerRecords()[1]
		tc.customerDNS.locked(func() { delete(tc.customerDNS.cnameTargetByName, next.Owner) })
	}
}

// startBulkRotation starts a rotation of all domains, and returns a function that reads its
// progress.
func (tc *testCluster) startBulkRotation(spec state.RotationSpec) func() *state.BulkRotation {
	id := state.ID{99}
	spec.Scope.All = true
	spec.Total = uint32(tc.State().DomainCount())
	tc.apply(state.StartRotation{ID: id, RotationSpec: spec})
	return func() *state.BulkRotation {
		r, _ := tc.State().Rotations().Get(id)
		return r
	}
}

func TestPlannedBulkRotationChecksDNSFirst(t *testing.T) {
	if testing.Short() {
		t.Skip("skipping slow test in short mode")
	}
	const domains, removed = 3 * maxKeySwitchesAwaitingCheck, 7
	withTestCluster(t, func(t *testing.T, tc *testCluster) {
		ids := tc.addDomainsAndStartRotator(domains)
		tc.removeNextKeyRecord(ids[:removed])
		tc.customerDNS.locked(func() { tc.customerDNS.unreachableZones[registrableDomainOf(parseName(t, "acme9.test."))] = true })
		rotation := tc.startBulkRotation(state.RotationSpec{OldKeyAction: keys.ActionRetire})
		for range 2 * domains / maxDNSChecksPerRound {
			time.Sleep(time.Second)
			if r := rotation(); r.Waiting > 2*maxKeySwitchesAwaitingCheck {
				t.Fatalf("%d domains wait for checks, want at most 2*maxKeySwitchesAwaitingCheck so that new customers are not delayed", r.Waiting)
			}
		}
		if r := rotation(); r.Switched != domains-removed || r.Waiting != removed {
			t.Errorf("after the checks, %d domains have switched and %d wait, want %d and %d", r.Switched, r.Waiting, domains-removed, removed)
		}
		time.Sleep(11 * time.Minute) // until the confirming checks are done
		for i, id := range ids {
			d, _ := tc.State().Domain(id)
			if k, _ := d.Ring().ActiveKey(keys.RSA2048); (k.ID == 1) != (i < removed) {
				t.Errorf("domain %d signs with key %d, want key 1 exactly if the next key's record was removed", i, k.ID)
			}
		}
		if r := rotation(); r.Waiting != removed {
			t.Errorf("%d domains wait for their customers, want %d", r.Waiting, removed)
		}
	})
}

func TestEmergencyBulkRotationChecksDNSAfterwards(t *testing.T) {
	if testing.Short() {
		t.Skip("skipping slow test in short mode")
	}
	const domains = 300
	withTestCluster(t, func(t *testing.T, tc *testCluster) {
		ids := tc.addDomainsAndStartRotator(domains)
		time.Sleep(time.Second)
		tc.removeNextKeyRecord(ids[:1])
		before := tc.leader.DNSCheckCounts().Unchanged
		rotation := tc.startBulkRotation(state.RotationSpec{Emergency: true, OldKeyAction: keys.ActionRevoke})
		time.Sleep(1100 * time.Millisecond)
		if r := rotation(); r.State != state.RotationDone || r.Switched != domains {
			t.Errorf("emergency rotation after 1.1s = %+v, want it done without waiting for checks", r)
		}
		time.Sleep(3 * time.Second)
		if n := tc.leader.DNSCheckCounts().Unchanged - before; n < domains-1 {
			t.Errorf("the leader rechecked %d of %d domains without a change, want all but one", n, domains)
		}
		time.Sleep(11 * time.Minute)
		if d, _ := tc.State().Domain(ids[0]); d.Observed[1].Status != state.StatusMissing {
			t.Errorf("committed observation of the active key's removed record = %+v, want StatusMissing", d.Observed[1])
		}
	})
}
