package state

import (
	"slices"
	"testing"

	"authd/cluster/state/accounts"
	"authd/cluster/state/platform"
	"authd/keys"
)

func TestRemovingKeyHolderRotatesKeys(t *testing.T) {
	for name, tt := range map[string]struct {
		transports   []string
		wantRotation bool
	}{
		"reorder":         {[]string{"postmark", "ses", "smtp"}, false},
		"add":             {[]string{"smtp", "ses", "postmark", "mailgun"}, false},
		"remove Postmark": {[]string{"smtp", "ses"}, false},
		"remove SES":      {[]string{"smtp", "postmark"}, true},
		"remove smtp":     {[]string{"ses", "postmark"}, true},
	} {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t)
			f.mustApply(platform.PutPool{ID: "default", Spec: poolSpecWithTransports("smtp", "ses", "postmark")})
			id := f.addDelegatedDomain(1, "send.customer.example", "acme")
			old, _ := f.domain(id).Ring().ActiveKey(keys.RSA2048)
			f.mustApply(RecordVendorStatus{Name: "postmark", Account: &VendorAccount{Kind: "postmark"}})
			f.mustApply(RecordVendorStatus{Name: "ses", Domains: []VendorDomainReport{{id, VendorReport{State: VendorReady, Keys: []uint32{old.ID}}}}})
			f.runForHours(48)
			before, _ := f.st.PlatformConfig().Pool("default")
			spec := before.PoolSpec
			spec.Transports = tt.transports
			f.mustApply(platform.PutPool{ID: "default", Spec: spec})
			f.reloadFromSnapshot()
			for f.st.IsRescheduling() {
				f.mustApply(Reschedule{})
			}
			f.runForHours(48)
			if got := f.keyStage(id, old.ID); (got == keys.Retired) != tt.wantRotation {
				t.Errorf("the old key is %v, want retired = %t", got, tt.wantRotation)
			}
			if got := f.domain(id).Vendors; (len(got) > 0) != slices.Contains(tt.transports, "ses") {
				t.Errorf("Vendors = %+v, want a report only while the pool lists SES", got)
			}
			if after, _ := f.st.PlatformConfig().Pool("default"); !after.Answers().SameAnswers(before.Answers()) {
				t.Error("the pool's DNS records changed")
			}
			f.checkInvariants()
		})
	}
}

func TestRemovingTransportOfRevokedSignerRotatesKeys(t *testing.T) {
	f := newFixture(t)
	f.setTransports("default", "smtp", "postmark")
	id := f.addDelegatedDomain(1, "send.customer.example", "acme")
	old, _ := f.domain(id).Ring().ActiveKey(keys.RSA2048)
	f.mustApply(RecordVendorStatus{Name: "postmark", Account: &VendorAccount{Kind: "postmark"}})
	f.addToken("signer", accounts.AccessToken{Scope: accounts.ScopeSigner, Transport: "postmark"})
	f.mustApply(accounts.RevokeAccessToken{ID: "signer"})
	f.reloadFromSnapshot()
	f.setTransports("default", "smtp")
	for f.st.IsRescheduling() {
		f.mustApply(Reschedule{})
	}
	f.runForHours(48)
	if got := f.keyStage(id, old.ID); got != keys.Retired {
		t.Errorf("the old key is %v, want retired", got)
	}
}
