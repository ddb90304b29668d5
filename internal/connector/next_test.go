package connector

import (
	"testing"
	"time"

	"authd/api"
)

func TestNextStepForADomainAtAVendor(t *testing.T) {
	now := time.Date(2026, 12, 1, 12, 0, 0, 0, time.UTC)
	ago := func(d time.Duration) time.Time { return now.Add(-d) }
	given := func(public string, at time.Time) givenToVendor {
		return givenToVendor{Selector: "k1", PublicKey: public, DeliveredAt: at, Accepted: true, Verified: true}
	}
	fresh, late := given("new", ago(time.Minute)), given("new", ago(confirmTime+time.Minute))
	unsent := fresh
	unsent.Accepted = false
	old := []givenToVendor{given("old", ago(48*time.Hour))}
	mayGoOn := []string{api.KeyChecksum("old")}
	ours := func(have atVendor) *atVendor {
		have.ours = true
		return &have
	}
	for _, c := range []struct {
		what  string
		d     vendorDomain
		facts vendorFacts
		want  vendorAction
	}{
		{"the vendor does not have it", vendorDomain{}, vendorFacts{}, doCreate},
		{"another connector may have made it", vendorDomain{}, vendorFacts{exists: true}, doRead},
		{"it is ready, and was compared lately", vendorDomain{Managed: true, State: stateReady, Current: fresh, NextCheck: now.Add(time.Hour)}, vendorFacts{}, doNothing},
		{"it is ready, and its next comparison is due", vendorDomain{Managed: true, State: stateReady, Current: fresh, NextCheck: ago(time.Second)}, vendorFacts{}, doRead},
		{"the vendor looks for the record", vendorDomain{Managed: true, Current: fresh, NextCheck: ago(time.Second)}, vendorFacts{}, doRead},
		{"there is a new key", vendorDomain{Managed: true, State: stateReady, Current: old[0], NextCheck: now.Add(time.Hour)}, vendorFacts{}, doInstall},
		{"there is a new key, and nobody checked for days", vendorDomain{Managed: true, State: stateReady, Current: old[0], NextCheck: ago(readyCheck)}, vendorFacts{}, doRead},
		{"nobody knows whether the vendor got the key", vendorDomain{Managed: true, Current: unsent}, vendorFacts{}, doRead},

		{"somebody else made it", vendorDomain{Managed: true, Current: fresh}, vendorFacts{have: &atVendor{signs: true}}, doRefuse},
		{"somebody else made it, and the connector may take it over", vendorDomain{Managed: true, Current: fresh}, vendorFacts{have: &atVendor{signs: true}, adopt: true}, doFinish},
		{"the vendor signs with its own key", vendorDomain{Managed: true, Current: fresh}, vendorFacts{have: ours(atVendor{own: true, signs: true})}, doInstall},
		{"the vendor has another selector", vendorDomain{Managed: true, Current: fresh}, vendorFacts{have: ours(atVendor{selector: "k2", signs: true})}, doInstall},
		{"the vendor did not get the key", vendorDomain{Managed: true, Current: unsent}, vendorFacts{have: ours(atVendor{signs: true})}, doInstall},
		{"the vendor signs", vendorDomain{Managed: true, Current: late}, vendorFacts{have: ours(atVendor{selector: "k1", signs: true})}, doFinish},
		{"somebody switched the signatures off there", vendorDomain{Managed: true, State: stateReady, Current: late, Previous: old}, vendorFacts{have: ours(atVendor{off: true}), replaced: mayGoOn}, doFail},
		{"the record is not found yet", vendorDomain{Managed: true, Current: fresh, Previous: old}, vendorFacts{have: ours(atVendor{}), replaced: mayGoOn}, doWait},
		{"the record is not found in time", vendorDomain{Managed: true, Current: late, Previous: old}, vendorFacts{have: ours(atVendor{}), replaced: mayGoOn}, doGiveBack},
		{"the record is not found in time, and the old key is stolen", vendorDomain{Managed: true, Current: late, Previous: old}, vendorFacts{have: ours(atVendor{})}, doFail},
		{"the vendor gave up, and there is an old key", vendorDomain{Managed: true, Current: fresh, Previous: old}, vendorFacts{have: ours(atVendor{failed: true}), replaced: mayGoOn}, doGiveBack},
		{"the vendor gave up", vendorDomain{Managed: true, Current: fresh}, vendorFacts{have: ours(atVendor{failed: true})}, doRestart},
		{"the vendor gave up again at once", vendorDomain{Managed: true, Current: fresh, RestartedAt: ago(time.Minute)}, vendorFacts{have: ours(atVendor{failed: true})}, doFail},
	} {
		f := c.facts
		f.domain, f.key, f.now = &c.d, api.SigningKey{Selector: "k1", PublicKey: "new"}, now
		if got := f.next(); got != c.want {
			t.Errorf("%s: %s, want %s", c.what, got, c.want)
		}
	}
}
