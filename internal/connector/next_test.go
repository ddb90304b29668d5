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
		return givenToVendor{Selector: "k1", Sum: public, At: at, Sent: true, Good: true}
	}
	fresh, late := given("new", ago(time.Minute)), given("new", ago(confirmTime+time.Minute))
	unsent := fresh
	unsent.Sent = false
	old := []givenToVendor{given("old", ago(48*time.Hour))}
	mayGoOn := []string{api.KeySum("old")}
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
		{"it is ready, and was compared lately", vendorDomain{Known: true, State: stateReady, Given: fresh, Next: now.Add(time.Hour)}, vendorFacts{}, doNothing},
		{"it is ready, and its next comparison is due", vendorDomain{Known: true, State: stateReady, Given: fresh, Next: ago(time.Second)}, vendorFacts{}, doRead},
		{"the vendor looks for the record", vendorDomain{Known: true, Given: fresh, Next: ago(time.Second)}, vendorFacts{}, doRead},
		{"there is a new key", vendorDomain{Known: true, State: stateReady, Given: old[0], Next: now.Add(time.Hour)}, vendorFacts{}, doInstall},
		{"there is a new key, and nobody checked for days", vendorDomain{Known: true, State: stateReady, Given: old[0], Next: ago(readyCheck)}, vendorFacts{}, doRead},
		{"nobody knows whether the vendor got the key", vendorDomain{Known: true, Given: unsent}, vendorFacts{}, doRead},

		{"somebody else made it", vendorDomain{Known: true, Given: fresh}, vendorFacts{have: &atVendor{signs: true}}, doRefuse},
		{"somebody else made it, and the connector may take it over", vendorDomain{Known: true, Given: fresh}, vendorFacts{have: &atVendor{signs: true}, adopt: true}, doFinish},
		{"the vendor signs with its own key", vendorDomain{Known: true, Given: fresh}, vendorFacts{have: ours(atVendor{own: true, signs: true})}, doInstall},
		{"the vendor has another selector", vendorDomain{Known: true, Given: fresh}, vendorFacts{have: ours(atVendor{selector: "k2", signs: true})}, doInstall},
		{"the vendor did not get the key", vendorDomain{Known: true, Given: unsent}, vendorFacts{have: ours(atVendor{signs: true})}, doInstall},
		{"the vendor signs", vendorDomain{Known: true, Given: late}, vendorFacts{have: ours(atVendor{selector: "k1", signs: true})}, doFinish},
		{"somebody switched the signatures off there", vendorDomain{Known: true, State: stateReady, Given: late, Old: old}, vendorFacts{have: ours(atVendor{off: true}), replaced: mayGoOn}, doFail},
		{"the record is not found yet", vendorDomain{Known: true, Given: fresh, Old: old}, vendorFacts{have: ours(atVendor{}), replaced: mayGoOn}, doWait},
		{"the record is not found in time", vendorDomain{Known: true, Given: late, Old: old}, vendorFacts{have: ours(atVendor{}), replaced: mayGoOn}, doGiveBack},
		{"the record is not found in time, and the old key is stolen", vendorDomain{Known: true, Given: late, Old: old}, vendorFacts{have: ours(atVendor{})}, doFail},
		{"the vendor gave up, and there is an old key", vendorDomain{Known: true, Given: fresh, Old: old}, vendorFacts{have: ours(atVendor{failed: true}), replaced: mayGoOn}, doGiveBack},
		{"the vendor gave up", vendorDomain{Known: true, Given: fresh}, vendorFacts{have: ours(atVendor{failed: true})}, doRestart},
		{"the vendor gave up again at once", vendorDomain{Known: true, Given: fresh, Again: ago(time.Minute)}, vendorFacts{have: ours(atVendor{failed: true})}, doFail},
	} {
		f := c.facts
		f.domain, f.key, f.now = &c.d, api.SigningKey{Selector: "k1", PublicKey: "new"}, now
		if got := f.next(); got != c.want {
			t.Errorf("%s: %s, want %s", c.what, got, c.want)
		}
	}
}
