package state

import (
	"slices"
	"testing"

	"authd/cluster/state/platform"
	"authd/keys"
	"authd/zone"
)

func (f *fixture) setAlgorithms(pool string, list ...keys.Algorithm) {
	f.t.Helper()
	spec := testPoolSpec()
	spec.RotationPolicy.Algorithms = list
	f.mustApply(platform.PutPool{ID: pool, Spec: spec})
	for f.st.IsRescheduling() {
		f.mustApply(Reschedule{})
	}
}

func (f *fixture) wantSigningAlgorithms(id ID, want ...keys.Algorithm) {
	f.t.Helper()
	var got []keys.Algorithm
	for _, k := range f.domain(id).Ring().SigningKeys() {
		got = append(got, k.Algorithm)
	}
	if !slices.Equal(got, want) {
		f.t.Errorf("%s signs with %v, want %v", f.domain(id).Name, got, want)
	}
	f.checkInvariants()
}

func TestDelegatedDomainFollowsPoolAlgorithms(t *testing.T) {
	const rsa, ed = keys.RSA2048, keys.Ed25519
	f, id, cname := newFixture(t), testID(1), testID(2)
	f.mustApply(newAddDomain(id, "send.customer.test", zone.ModeDelegated, "acme"))
	f.mustApply(newAddDomain(cname, "other.test", zone.ModeCNAME, "acme"))
	before := f.st
	f.setAlgorithms("default", rsa, ed)
	if got := before.DomainsAffectedBy(f.st); len(got) != 1 {
		t.Errorf("affected domains = %v, want only the delegated one", got)
	}
	f.runForHours(1)
	f.wantSigningAlgorithms(id, rsa, ed)
	f.wantSigningAlgorithms(cname, rsa)

	dropped, _ := f.domain(id).Ring().ActiveKey(ed)
	f.setAlgorithms("default", rsa)
	f.runForHours(48)
	f.wantSigningAlgorithms(id, rsa)
	f.wantServed(id, dropped.Payload, true)
	f.mustApply(RotateKeys{Domain: id, To: RotateToNext})
	f.runForHours(120 * 24)
	if slices.ContainsFunc(f.domain(id).Ring().Keys, func(k keys.Key) bool { return k.Algorithm == ed }) {
		t.Error("the dropped algorithm still has keys after 120 days")
	}

	// If the only algorithm is replaced, it signs until the new one can.
	f.setAlgorithms("other", ed)
	f.mustApply(PatchDomain{ID: id, Pool: new("other")})
	f.wantSigningAlgorithms(id, rsa)
	f.runForHours(1)
	f.wantSigningAlgorithms(id, ed)

	f.mustApply(DeleteDomain{ID: id})
	f.setAlgorithms("other", rsa)
	f.mustApply(RestoreDomain{ID: id})
	f.runForHours(3)
	f.wantSigningAlgorithms(id, rsa)
}

func TestEmergencyCoversDroppedAlgorithm(t *testing.T) {
	f, id := newFixture(t), testID(1)
	f.mustApply(newAddDomain(id, "send.customer.test", zone.ModeDelegated, "acme"))
	dropped, _ := f.domain(id).Ring().ActiveKey(keys.RSA2048)
	f.setAlgorithms("default", keys.Ed25519)
	f.runForHours(2)
	for _, c := range []Command{
		newEmergencyFor(id, dropped.Selector),
		RotateKeys{Domain: id, To: RotateEmergency, OldKeyAction: keys.ActionRevoke, KeyStoreCompromised: true},
		newStartRotation(RotationSpec{Scope: RotationScope{All: true}, Emergency: true, OldKeyAction: keys.ActionRevoke, KeyStoreCompromised: true}),
	} {
		f := *f
		f.mustApply(c)
		if _, isBulk := c.(StartRotation); isBulk {
			f.advanceDueRotations()
		}
		f.runForHours(3)
		f.wantServed(id, dropped.Payload, false)
		f.wantSigningAlgorithms(id, keys.Ed25519)
	}
}

func newEmergencyFor(id ID, selector string) RotateKeys {
	return RotateKeys{Domain: id, To: RotateEmergency, FromSelector: selector, OldKeyAction: keys.ActionRevokeAfterSignersSwitch}
}

func (f *fixture) wantServed(id ID, text string, want bool) {
	f.t.Helper()
	if got := f.servesText(id, text); got != want {
		f.t.Errorf("%s is served = %t, want %t", text, got, want)
	}
}
