package state

import (
	"reflect"
	"testing"

	"authd/cluster/state/accounts"
	"authd/cluster/state/apply"
	"authd/zone"
)

// addToken stores a token and returns its ID.
func (f *fixture) addToken(id string, t accounts.AccessToken) string {
	f.t.Helper()
	t.ID = id
	copy(t.Hash[:], id)
	f.withActor("", func() { f.mustApply(accounts.AddAccessToken{Token: t}) })
	return id
}

// withActor calls fn with the given token as the actor. The empty token stands for a node.
func (f *fixture) withActor(token string, fn func()) {
	saved := f.entryTemplate
	defer func() { f.entryTemplate = saved }()
	f.entryTemplate = Entry{Actor: token, Reason: "test"}
	if token != "" {
		f.entryTemplate.ActorKind = ActorToken
	}
	fn()
}

func TestRevokedTokenAppliesNoCommand(t *testing.T) {
	f := newFixture(t)
	f.mustApply(newAddDomain(testID(1), "send.customer.test", zone.ModeDelegated, "acme"))
	id := f.addToken("stolen", accounts.AccessToken{Role: accounts.RoleAdmin})
	f.withActor(id, func() { f.mustApply(accounts.AddTenant{ID: "before"}) })
	f.mustApply(accounts.RevokeAccessToken{ID: id})
	for _, c := range exampleCommands() {
		t.Run(reflect.TypeOf(c).Name(), func(t *testing.T) {
			f.t = t
			f.withActor(id, func() { f.mustReject(c, apply.KindForbidden, "", "revoked") })
		})
	}
}
