package accounts

import (
	"fmt"
	"testing"

	"authd/cluster/state/apply"
	"authd/cluster/state/apply/applytest"
	"authd/zone"
)

// world has two tenants, acme and zeta.
type world struct {
	*applytest.Env
	a *Accounts
}

func newWorld(t *testing.T) *world {
	w := &world{a: new(Accounts)}
	w.Env = &applytest.Env{T: t, Now: applytest.StartTime, Apply: w.apply, Checksum: w.a.Checksum}
	w.MustApply(AddTenant{ID: "acme", Name: "Acme"})
	w.MustApply(AddTenant{ID: "zeta", Name: "Zeta"})
	return w
}

func (w *world) apply(by *applytest.Env, c any) (changed bool, r *apply.Rejection) {
	switch c := c.(type) {
	case AddTenant:
		return w.a.AddTenant(by, c)
	case PatchTenant:
		return w.a.PatchTenant(by, c)
	case SetAppearance:
		return w.a.SetAppearance(by, c)
	case AddAccessToken:
		return w.a.AddAccessToken(by, c)
	case RevokeAccessToken:
		return w.a.RevokeAccessToken(by, c)
	case EndSession:
		return w.a.EndSession(by, c)
	case AddWebhook:
		return w.a.AddWebhook(by, c)
	case RemoveWebhook:
		return w.a.RemoveWebhook(by, c)
	case RotateWebhookSecret:
		return w.a.RotateWebhookSecret(by, c)
	case SetWebhook:
		return w.a.SetWebhook(by, c)
	case RecordDeliveries:
		return w.a.RecordDeliveries(by, c)
	}
	panic(fmt.Sprintf("no command: %T", c))
}

// proven has a tenant prove names of a number of customers.
func (w *world) proven(tenant string, customers int) {
	for n := range customers {
		w.a.AddRegisteredDomain(tenant, registered(w.T, n))
	}
}

func registered(t testing.TB, n int) zone.Name {
	name, err := zone.ParseHost(fmt.Sprintf("customer%d.example", n))
	if err != nil {
		t.Fatal(err)
	}
	return name
}

// check reads the accounts as a node that starts would, and compares them.
func (w *world) check() {
	w.T.Helper()
	var again Accounts
	ok := again.LoadHeader(w.a.SnapshotHeader())
	for t := range w.a.Tenants("") {
		ok = ok && again.LoadTenant(t)
	}
	for t := range w.a.Tokens() {
		ok = ok && again.LoadToken(t)
	}
	if !ok || again.Checksum() != w.a.Checksum() {
		w.T.Errorf("a snapshot is read as other accounts, or refused: %v", ok)
	}
}
