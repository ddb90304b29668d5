package accounts

import (
	"fmt"
	"testing"

	"authd/state/apply"
	"authd/state/apply/applytest"
	"authd/zone/dnsdata"
)

// A fixture is an Accounts with two tenants, acme and zeta.
type fixture struct {
	*applytest.Env
	accounts *Accounts
}

func newFixture(t *testing.T) *fixture {
	f := &fixture{accounts: new(Accounts)}
	f.Env = &applytest.Env{T: t, Now: applytest.StartTime, Apply: f.apply, Checksum: f.accounts.Checksum}
	f.MustApply(AddTenant{ID: "acme", Name: "Acme"})
	f.MustApply(AddTenant{ID: "zeta", Name: "Zeta"})
	return f
}

func (f *fixture) apply(env *applytest.Env, c any) (changed bool, r *apply.Rejection) {
	switch c := c.(type) {
	case AddTenant:
		return f.accounts.AddTenant(env, c)
	case PatchTenant:
		return f.accounts.PatchTenant(env, c)
	case AddAccessToken:
		return f.accounts.AddAccessToken(env, c)
	case RevokeAccessToken:
		return f.accounts.RevokeAccessToken(env, c)
	case EndSession:
		return f.accounts.EndSession(env, c)
	case AddWebhook:
		return f.accounts.AddWebhook(env, c)
	case RemoveWebhook:
		return f.accounts.RemoveWebhook(env, c)
	case ReplayWebhook:
		return f.accounts.ReplayWebhook(env, c)
	case RecordDeliveries:
		return f.accounts.RecordDeliveries(env, c)
	}
	panic(fmt.Sprintf("unknown command type %T", c))
}

func nthRegisteredDomain(t testing.TB, n int) dnsdata.Name {
	name, err := dnsdata.ParseHost(fmt.Sprintf("customer%d.example", n))
	if err != nil {
		t.Fatal(err)
	}
	return name
}

// checkSnapshotRoundTrip verifies that the accounts survive a round trip through a snapshot.
func (f *fixture) checkSnapshotRoundTrip() {
	f.T.Helper()
	var loaded Accounts
	ok := loaded.LoadHeader(f.accounts.SnapshotHeader())
	for t := range f.accounts.Tenants("") {
		ok = ok && loaded.LoadTenant(t)
	}
	for t := range f.accounts.Tokens() {
		ok = ok && loaded.LoadToken(t)
	}
	if !ok || loaded.Checksum() != f.accounts.Checksum() {
		f.T.Errorf("snapshot round trip: valid = %t, checksum = %x, want true, %x",
			ok, loaded.Checksum(), f.accounts.Checksum())
	}
}
