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
	overdue := delivered("new", ago(verificationTimeout+time.Minute))
	unsent := fresh
	unsent.Accepted = false
	old := []deliveredKey{delivered("old", ago(48*time.Hour))}
	stillValid := []string{api.KeyChecksum("old")}
	managed := func(remote remoteDomain) *remoteDomain {
		remote.createdByAuthd = true
		return &remote
	}
	for _, tt := range []struct {
		name  string
		d     domainRecord
		input decisionInput
		want  action
	}{
		{"domain is not at the vendor", domainRecord{}, decisionInput{}, actionCreate},
		{"another connector may have created it", domainRecord{}, decisionInput{mayExist: true}, actionRead},
		{"ready and recently checked", domainRecord{Managed: true, State: stateReady, Current: fresh, NextCheck: now.Add(time.Hour)}, decisionInput{}, actionNone},
		{"ready and due for a check", domainRecord{Managed: true, State: stateReady, Current: fresh, NextCheck: ago(time.Second)}, decisionInput{}, actionRead},
		{"verification is pending", domainRecord{Managed: true, Current: fresh, NextCheck: ago(time.Second)}, decisionInput{}, actionRead},
		{"there is a new key", domainRecord{Managed: true, State: stateReady, Current: old[0], NextCheck: now.Add(time.Hour)}, decisionInput{}, actionInstall},
		{"there is a new key, and the last check was days ago", domainRecord{Managed: true, State: stateReady, Current: old[0], NextCheck: ago(maxReadyInterval)}, decisionInput{}, actionRead},
		{"delivery outcome is unknown", domainRecord{Managed: true, Current: unsent}, decisionInput{}, actionRead},

		{"foreign domain", domainRecord{Managed: true, Current: fresh}, decisionInput{remote: &remoteDomain{isSigning: true}}, actionRejectForeign},
		{"foreign domain that may be adopted", domainRecord{Managed: true, Current: fresh}, decisionInput{remote: &remoteDomain{isSigning: true}, mayAdopt: true}, actionMarkReady},
		{"the vendor signs with its own key", domainRecord{Managed: true, Current: fresh}, decisionInput{remote: managed(remoteDomain{usesVendorKey: true, isSigning: true})}, actionInstall},
		{"the vendor has another selector", domainRecord{Managed: true, Current: fresh}, decisionInput{remote: managed(remoteDomain{selector: "k2", isSigning: true})}, actionInstall},
		{"the vendor did not get the key", domainRecord{Managed: true, Current: unsent}, decisionInput{remote: managed(remoteDomain{isSigning: true})}, actionInstall},
		{"the vendor signs", domainRecord{Managed: true, Current: overdue}, decisionInput{remote: managed(remoteDomain{selector: "k1", isSigning: true})}, actionMarkReady},
		{"DKIM is disabled at the vendor", domainRecord{Managed: true, State: stateReady, Current: overdue, Previous: old}, decisionInput{remote: managed(remoteDomain{dkimDisabled: true}), replaced: stillValid}, actionFail},
		{"the record is not found yet", domainRecord{Managed: true, Current: fresh, Previous: old}, decisionInput{remote: managed(remoteDomain{}), replaced: stillValid}, actionWait},
		{"the record is not found in time", domainRecord{Managed: true, Current: overdue, Previous: old}, decisionInput{remote: managed(remoteDomain{}), replaced: stillValid}, actionRollBack},
		{"the record is not found in time, and the old key is stolen", domainRecord{Managed: true, Current: overdue, Previous: old}, decisionInput{remote: managed(remoteDomain{})}, actionFail},
		{"the vendor gave up, and there is an old key", domainRecord{Managed: true, Current: fresh, Previous: old}, decisionInput{remote: managed(remoteDomain{gaveUp: true}), replaced: stillValid}, actionRollBack},
		{"the vendor gave up", domainRecord{Managed: true, Current: fresh}, decisionInput{remote: managed(remoteDomain{gaveUp: true})}, actionRestartVerification},
		{"the vendor gave up again at once", domainRecord{Managed: true, Current: fresh, RestartedAt: ago(time.Minute)}, decisionInput{remote: managed(remoteDomain{gaveUp: true})}, actionFail},
	} {
		in := tt.input
		in.domain = &tt.d
		in.key = api.SigningKey{Selector: "k1", PublicKey: "new"}
		in.now = now
		if got := in.nextAction(); got != tt.want {
			t.Errorf("%s: nextAction() = %s, want %s", tt.name, got, tt.want)
		}
	}
}
