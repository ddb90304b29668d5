package state

import (
	"strings"
	"testing"

	"authd/cluster/state/apply"
	"authd/cluster/state/platform"
	"authd/zone"
)

// The former tenant may have fetched the active key and could keep signing with it, so a transfer
// replaces the key as an emergency rotation does.
func TestTransferDomainReplacesActiveKey(t *testing.T) {
	for _, mode := range []zone.Mode{zone.ModeCNAME, zone.ModeDelegated} {
		f := newFixture(t)
		id := testID(1)
		f.mustApply(newAddDomain(id, "send.customer.test", mode, "acme"))
		f.runFor(day)
		before := f.domain(id)
		f.mustApply(TransferDomain{id, "zeta"})
		f.checkInvariants()
		d := f.domain(id)
		if d.Tenant != "zeta" || d.ID != before.ID || len(d.CustomerNames.relativeNames()) != len(before.CustomerNames.relativeNames()) || d.State != DomainVerified {
			t.Errorf("domain after the transfer = %+v, want it verified, with the same ID and names, owned by zeta", d)
		}
		f.wantSwitched(1)
		if d.SetupLinkGeneration == before.SetupLinkGeneration {
			t.Error("the former tenant's setup links are still valid")
		}
		f.checkSigningDomain("send.customer.test", TenantDomainFilter("acme"), ID{})
		f.checkSigningDomain("send.customer.test", TenantDomainFilter("zeta"), id)
		for tenant, want := range map[string]int{"acme": 0, "zeta": 1} {
			if account, _ := f.st.Accounts().Tenant(tenant); account.DomainCount != want {
				t.Errorf("%s has %d domains, want %d", tenant, account.DomainCount, want)
			}
		}
		f.runFor(601)
		if f.servesText(id, "AAAA") {
			t.Error("the former tenant's key is still served")
		}
	}
}

// If no standby key is ready, the old key keeps signing until one is.
func TestTransferDomainKeepsSigning(t *testing.T) {
	f := newFixture(t)
	c := newAddDomain(testID(1), "customer.test", zone.ModeCNAME, "acme")
	f.mustApply(c)
	f.mustApply(TransferDomain{testID(1), "zeta"})
	f.checkSigningDomain("customer.test", TenantDomainFilter("zeta"), testID(1))
	for range 20 {
		f.runFor(300)
		f.signingKey(testID(1))
	}
	f.wantSwitched(1)
	f.checkInvariants()
}

func TestTransferDomainValidation(t *testing.T) {
	f := newFixtureRequiringVerification(t)
	id := f.addDelegatedDomain(1, "send.customer.test", "acme")
	f.verifyDomain(id)
	if r := f.mustApply(TransferDomain{id, "acme"}); r.Changed {
		t.Error("transfer to the current tenant: Changed = true, want false")
	}
	f.mustReject(TransferDomain{testID(9), "zeta"}, apply.KindNotFound, "domain")
	f.mustReject(TransferDomain{id, "nobody"}, apply.KindNotFound, "tenant", "nobody")
	conflicting := f.addDelegatedDomain(2, "send.customer.test", "zeta")
	f.mustReject(TransferDomain{id, "zeta"}, apply.KindConflict, "tenant", conflicting.String())
	f.entryTemplate.Reason = "test"
	f.mustApply(DeleteDomain{ID: conflicting, Immediate: true})
	nested := f.addDelegatedDomain(3, "x.send.customer.test", "acme")
	f.verifyDomain(nested)
	if r := f.mustReject(TransferDomain{id, "zeta"}, apply.KindConflict, "domain", nested.String()); strings.Contains(r.Message, "acme") {
		t.Errorf("rejection message = %q, want no mention of the tenant acme", r.Message)
	}
	f.mustReject(TransferDomain{nested, "zeta"}, apply.KindConflict, "domain", id.String())
	f.mustApply(DeleteDomain{ID: nested, Immediate: true})
	f.mustApply(platform.PutPool{ID: "closed", Spec: testPoolSpec()})
	f.mustApply(PatchDomain{ID: id, Pool: new("closed")})
	f.mustReject(TransferDomain{id, "zeta"}, apply.KindInvalid, "pool")
	f.mustApply(PatchDomain{ID: id, Pool: new("default")})
	f.mustApply(DeleteDomain{ID: id})
	f.mustReject(TransferDomain{id, "zeta"}, apply.KindConflict, "domain", "restore it first")
	f.mustApply(RestoreDomain{ID: id})
	f.mustApply(TransferDomain{id, "zeta"})
	f.checkInvariants()
}
