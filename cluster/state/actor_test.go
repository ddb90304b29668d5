package state

import (
	"reflect"
	"testing"

	"authd/cluster/state/accounts"
	"authd/cluster/state/apply"
	"authd/zone"
)

// addToken stores a token and returns its ID.
func (w *world) addToken(id string, t accounts.AccessToken) string {
	w.t.Helper()
	t.ID = id
	copy(t.Hash[:], id)
	w.as("", func() { w.must(accounts.AddAccessToken{Token: t}) })
	return id
}

// as calls f with the given token as the actor. The empty token stands for a node.
func (w *world) as(token string, f func()) {
	saved := w.who
	defer func() { w.who = saved }()
	w.who = Entry{Actor: token, ActorKind: either(token == "", ActorNode, ActorToken), Reason: "test"}
	f()
}

func TestRevokedTokenAppliesNoCommand(t *testing.T) {
	w := newWorld(t)
	w.must(domainOf(tok(1), "send.customer.test", zone.ModeDelegated, "acme"))
	id := w.addToken("stolen", accounts.AccessToken{Scope: accounts.ScopeAdmin})
	w.as(id, func() { w.must(accounts.AddTenant{ID: "before"}) })
	w.must(accounts.RevokeAccessToken{ID: id})
	for _, c := range examples() {
		t.Run(reflect.TypeOf(c).Name(), func(t *testing.T) {
			w.t = t
			w.as(id, func() { w.refuse(c, apply.KindForbidden, "", "revoked") })
		})
	}
}
