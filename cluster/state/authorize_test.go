package state

import (
	"fmt"
	"reflect"
	"slices"
	"testing"

	"authd/cluster/state/accounts"
	"authd/cluster/state/apply"
	"authd/cluster/state/platform"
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

func TestPoolChoice(t *testing.T) {
	for role, allowed := range map[accounts.Role][]string{
		accounts.RoleAdmin: {"home", "default", "open", "closed"},
		accounts.RoleApp:   {"home", "default", "open"},
	} {
		for _, pool := range []string{"home", "default", "open", "closed", "missing"} {
			t.Run(fmt.Sprint(role, " ", pool), func(t *testing.T) {
				f := newFixture(t)
				for _, id := range []string{"home", "open", "closed", "start"} {
					s := testPoolSpec()
					s.Open = id == "open"
					f.mustApply(platform.PutPool{ID: id, Spec: s})
				}
				f.mustApply(accounts.PatchTenant{ID: "acme", Pool: new("home")})
				f.mustReject(platform.RemovePool{ID: "home"}, apply.KindConflict, "pool", "tenant acme")
				id := f.addDelegatedDomain(1, "send.customer.example", "acme")
				f.mustApply(PatchDomain{ID: id, Pool: new("start")})
				add := newAddDomain(testID(2), "other.example", zone.ModeCNAME, "acme")
				add.Pool = pool
				f.withActor(f.addToken("actor", accounts.AccessToken{Role: role}), func() {
					for _, c := range []Command{add, PatchDomain{ID: id, Pool: &pool},
						accounts.PatchTenant{ID: "acme", Pool: &pool}} {
						leavesClosedPool := role == accounts.RoleApp && pool != "home"
						switch {
						case slices.Contains(allowed, pool) && leavesClosedPool:
							f.mustReject(c, apply.KindInvalid, "pool", "that this token can choose")
							f.mustReject(accounts.PatchTenant{ID: "acme", Pool: new("")}, apply.KindForbidden, "pool")
							f.mustApply(accounts.PatchTenant{ID: "zeta", Pool: &pool})
						case slices.Contains(allowed, pool):
							f.mustApply(c)
						case role == accounts.RoleAdmin:
							f.mustReject(c, apply.KindInvalid, "pool", "add it first")
						default: // the message must not reveal whether the pool exists
							f.mustReject(c, apply.KindInvalid, "pool", "that this token can choose")
						}
					}
				})
				f.checkInvariants()
			})
		}
	}
}

func TestOnlyAdminAffectsPlatformTenant(t *testing.T) {
	const name = "notify.platform.example"
	fallback, cosigned := testPoolSpec(), testPoolSpec()
	fallback.Fallback = platform.Fallback{LocalPart: "via-{tenant}", Domain: mustName(name), Owner: "acme"}
	cosigned.CosigningDomain, cosigned.CosigningTenant = mustName(name), "acme"
	for _, spec := range []platform.PoolSpec{fallback, cosigned} {
		f := newFixture(t)
		f.entryTemplate.Reason = "test"
		id := f.addDelegatedDomain(1, name, "acme")
		f.mustApply(newAddDomain(testID(2), name, zone.ModeCNAME, "zeta"))
		spec.Open = true
		f.mustApply(platform.PutPool{ID: "open", Spec: spec})
		f.mustReject(TransferDomain{id, "zeta"}, apply.KindConflict, "domain", "pool open")
		commands := []Command{
			PatchDomain{ID: id, Pool: new("open")},
			accounts.PatchTenant{ID: "acme", Suspended: new(true)},
			DeleteDomain{ID: id},
			DeleteDomain{ID: id, Immediate: true},
		}
		f.withActor(f.addToken("app", accounts.AccessToken{Role: accounts.RoleApp}), func() {
			for _, c := range append(enablingCommands(id), commands...) {
				f.mustReject(c, apply.KindForbidden, "tenant", "only an admin")
			}
			f.mustApply(DeleteDomain{ID: testID(2)}) // another tenant's domain of the same name
		})
		for _, c := range commands {
			f.mustApply(c)
		}
	}
}

// enablingCommands returns commands that could help acme to send. It owns the domain id, and
// another tenant owns testID(2).
func enablingCommands(id ID) []Command {
	return []Command{
		newAddDomain(testID(3), "new.example", zone.ModeCNAME, "acme"),
		TransferDomain{testID(2), "acme"},
		RestoreDomain{id},
		SetFromNames{ID: id},
		AddSetupLink{Domain: id},
		ChangeMode{id, zone.ModeCNAME},
		RequestRotation{id},
		SetRecords{Domain: id, RRsets: []zone.RRset{{Data: [][]byte{{0}}}}},
	}
}

func TestSuspendedTenantGainsNothingEvenFromAdmin(t *testing.T) {
	f := newFixture(t)
	id := f.addDelegatedDomain(1, "send.customer.example", "acme")
	f.addDelegatedDomain(2, "send.other.example", "zeta")
	f.mustApply(accounts.PatchTenant{ID: "acme", Suspended: new(true)})
	for _, c := range enablingCommands(id) {
		f.mustReject(c, apply.KindSuspended, "tenant")
	}
	removal := zone.RRset{Owner: mustName("x.send.customer.example"), Type: zone.TypeTXT}
	f.mustApply(SetRecords{Domain: id, RRsets: []zone.RRset{removal}})
	f.mustApply(TransferDomain{id, "zeta"})
}

func TestDefaultTenantHasOneSpelling(t *testing.T) {
	newFixture(t).mustReject(accounts.AddTenant{ID: "Default"}, apply.KindInvalid, "id", "lower case")
}
