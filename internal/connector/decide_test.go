package connector

import (
	"testing"
	"time"

	"authd/api"
)

func TestNextAction(t *testing.T) {
	now := time.Date(2026, 12, 1, 12, 0, 0, 0, time.UTC)
	ago := func(d time.Duration) time.Time { return now.Add(-d) }
	delivered := func(public string, at time.Time) deliveredKey {
		return deliveredKey{Selector: "k1", PublicKey: public, DeliveredAt: at, Accepted: true, Verified: true}
	}
	fresh := delivered("new", ago(time.Minute))
	overdue := delivered("new", ago(keyVerificationTimeout+time.Minute))
	unsent := fresh
	unsent.Accepted = false
	old := []deliveredKey{delivered("old", ago(48*time.Hour))}
	stillValid := []string{api.KeyChecksum("old")}
	managed := func(remote domainAtVendor) *domainAtVendor {
		remote.createdByAuthd = true
		return &remote
	}
	for _, tt := range []struct {
		name  string
		d     storedDomain
		input decisionInput
		want  reconcileAction
	}{
		{"domain is not at the vendor", storedDomain{}, decisionInput{}, actionCreateDomain},
		{"another connector may have created it", storedDomain{}, decisionInput{mayExistAtVendor: true}, actionReadVendorState},
		{"ready and recently checked", storedDomain{Managed: true, State: stateReady, CurrentKey: fresh, NextCheckAt: now.Add(time.Hour)}, decisionInput{}, actionNone},
		{"ready and due for a check", storedDomain{Managed: true, State: stateReady, CurrentKey: fresh, NextCheckAt: ago(time.Second)}, decisionInput{}, actionReadVendorState},
		{"verification is pending", storedDomain{Managed: true, CurrentKey: fresh, NextCheckAt: ago(time.Second)}, decisionInput{}, actionReadVendorState},
		{"there is a new key", storedDomain{Managed: true, State: stateReady, CurrentKey: old[0], NextCheckAt: now.Add(time.Hour)}, decisionInput{}, actionInstallKey},
		{"there is a new key, and the last check was days ago", storedDomain{Managed: true, State: stateReady, CurrentKey: old[0], NextCheckAt: ago(maxReadyRecheckInterval)}, decisionInput{}, actionReadVendorState},
		{"delivery outcome is unknown", storedDomain{Managed: true, CurrentKey: unsent}, decisionInput{}, actionReadVendorState},

		{"foreign domain", storedDomain{Managed: true, CurrentKey: fresh}, decisionInput{vendorState: &domainAtVendor{isSigning: true}}, actionRejectForeignDomain},
		{"foreign domain that may be adopted", storedDomain{Managed: true, CurrentKey: fresh}, decisionInput{vendorState: &domainAtVendor{isSigning: true}, mayAdopt: true}, actionMarkReady},
		{"the vendor signs with its own key", storedDomain{Managed: true, CurrentKey: fresh}, decisionInput{vendorState: managed(domainAtVendor{usesVendorKey: true, isSigning: true})}, actionInstallKey},
		{"the vendor has another selector", storedDomain{Managed: true, CurrentKey: fresh}, decisionInput{vendorState: managed(domainAtVendor{selector: "k2", isSigning: true})}, actionInstallKey},
		{"the vendor did not get the key", storedDomain{Managed: true, CurrentKey: unsent}, decisionInput{vendorState: managed(domainAtVendor{isSigning: true})}, actionInstallKey},
		{"the vendor signs", storedDomain{Managed: true, CurrentKey: overdue}, decisionInput{vendorState: managed(domainAtVendor{selector: "k1", isSigning: true})}, actionMarkReady},
		{"DKIM is disabled at the vendor", storedDomain{Managed: true, State: stateReady, CurrentKey: overdue, PreviousKeys: old}, decisionInput{vendorState: managed(domainAtVendor{dkimDisabled: true}), validOldKeyChecksums: stillValid}, actionFail},
		{"the record is not found yet", storedDomain{Managed: true, CurrentKey: fresh, PreviousKeys: old}, decisionInput{vendorState: managed(domainAtVendor{}), validOldKeyChecksums: stillValid}, actionWait},
		{"the record is not found in time", storedDomain{Managed: true, CurrentKey: overdue, PreviousKeys: old}, decisionInput{vendorState: managed(domainAtVendor{}), validOldKeyChecksums: stillValid}, actionRollBackKey},
		{"the record is not found in time, and the old key is stolen", storedDomain{Managed: true, CurrentKey: overdue, PreviousKeys: old}, decisionInput{vendorState: managed(domainAtVendor{})}, actionFail},
		{"the vendor gave up, and there is an old key", storedDomain{Managed: true, CurrentKey: fresh, PreviousKeys: old}, decisionInput{vendorState: managed(domainAtVendor{gaveUpVerification: true}), validOldKeyChecksums: stillValid}, actionRollBackKey},
		{"the vendor gave up", storedDomain{Managed: true, CurrentKey: fresh}, decisionInput{vendorState: managed(domainAtVendor{gaveUpVerification: true})}, actionRestartVerification},
		{"the vendor gave up again at once", storedDomain{Managed: true, CurrentKey: fresh, VerificationRestartedAt: ago(time.Minute)}, decisionInput{vendorState: managed(domainAtVendor{gaveUpVerification: true})}, actionFail},
	} {
		in := tt.input
		in.domain = &tt.d
		in.desiredKey = api.SigningKey{Selector: "k1", PublicKey: "new"}
		in.now = now
		if got := in.nextAction(); got != tt.want {
			t.Errorf("%s: nextAction() = %s, want %s", tt.name, got, tt.want)
		}
	}
}
