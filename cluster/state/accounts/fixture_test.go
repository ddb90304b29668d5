package accounts

import (
	"fmt"
	"testing"

	"authd/cluster/state/apply"
	"authd/cluster/state/apply/applytest"
	"authd/zone"
)

// A fixture is an Accounts with two tenants, acme and zeta.
type fixture struct {
	*applytest.Env
	a *Accounts
}

func newFixture(t *testing.T) *fixture {
	f := &fixture{a: new(Accounts)}
	f.Env = &applytest.Env{T: t, Now: applytest.StartTime, Apply: f.apply, Checksum: f.a.Checksum}
	f.MustApply(AddTenant{ID: "acme", Name: "Acme"})
	f.MustApply(AddTenant{ID: "zeta", Name: "Zeta"})
	return f
}

func (f *fixture) apply(env *applytest.Env, c any) (changed bool, r *apply.Rejection) {
	switch c := c.(type) {
	case AddTenant:
		return f.a.AddTenant(env, c)
	case PatchTenant:
		return f.a.PatchTenant(env, c)
	case SetAppearance:
		return f.a.SetAppearance(env, c)
	case AddAccessToken:
		return f.a.AddAccessToken(env, c)
	case RevokeAccessToken:
		return f.a.RevokeAccessToken(env, c)
	case EndSession:
		return f.a.EndSession(env, c)
	case AddWebhook:
		return f.a.AddWebhook(env, c)
	case RemoveWebhook:
		return f.a.RemoveWebhook(env, c)
	case RotateWebhookSecret:
		return f.a.RotateWebhookSecret(env, c)
	case SetWebhook:
		return f.a.SetWebhook(env, c)
	case RecordDeliveries:
		return f.a.RecordDeliveries(env, c)
	}
	panic(fmt.Sprintf("unknown command type %T", c))
}

// verifyDomains records that tenant has verified names under count registered domains.
func (f *fixture) verifyDomains(tenant string, count int) {
	for n := range count {
		f.a.AddRegisteredDomain(tenant, registeredDomain(f.T, n))
	}
}

func registeredDomain(t testing.TB, n int) zone.Name {
	name, err := zone.ParseHost(fmt.Sprintf("customer%d.example", n))
	if err != nil {
		t.Fatal(err)
	}
	return name
}

// checkSnapshot verifies that the accounts survive a round trip through a snapshot.
func (f *fixture) checkSnapshot() {
	f.T.Helper()
	var loaded Accounts
	ok := loaded.LoadHeader(f.a.SnapshotHeader())
	for t := range f.a.Tenants("") {
		ok = ok && loaded.LoadTenant(t)
	}
	for t := range f.a.Tokens() {
		ok = ok && loaded.LoadToken(t)
	}
	if !ok || loaded.Checksum() != f.a.Checksum() {
		f.T.Errorf("snapshot round trip: valid = %t, checksum = %x, want true, %x", ok, loaded.Checksum(), f.a.Checksum())
	}
}
