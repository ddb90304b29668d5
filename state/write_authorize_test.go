package state

import (
	"fmt"
	"reflect"
	"slices"
	"strings"
	"testing"

	"authd/state/accounts"
	"authd/state/apply"
	"authd/state/platform"
	"authd/zone"
	"authd/zone/dnsdata"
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

// enablingCommands returns commands that could help acme to send. It owns the domain id.
func enablingCommands(id ID) []Command {
	return []Command{
		newAddDomain(testID(3), "new.example", zone.ModeCNAME, "acme"),
		RestoreDomain{id},
		SetFromNames{ID: id},
		ChooseHosts{ID: id, Bounce: "rp"},
		AddSetupLink{Domain: id},
		ChangeMode{id, zone.ModeCNAME},
		RequestRotation{id},
		SetRecords{Domain: id, RRsets: []dnsdata.RRset{{Data: [][]byte{{0}}}}},
	}
}

func TestSuspendedTenantGainsNothingEvenFromAdmin(t *testing.T) {
	f := newFixture(t)
	id := f.addDelegatedDomain(1, "send.customer.example", "acme")
	f.mustApply(accounts.PatchTenant{ID: "acme", Suspended: new(true)})
	for _, c := range enablingCommands(id) {
		f.mustReject(c, apply.KindSuspended, "tenant")
	}
	removal := dnsdata.RRset{Owner: mustName("x.send.customer.example"), Type: dnsdata.TypeTXT}
	f.mustApply(SetRecords{Domain: id, RRsets: []dnsdata.RRset{removal}})
}

// allowedWhileSuspended lists the commands that name a tenant or a domain, and yet cannot help a
// suspended tenant to send.
var allowedWhileSuspended = map[string]string{
	"AddTenant":         "it changes no existing tenant",
	"PatchTenant":       "it lifts the suspension",
	"DeleteTenant":      "it only takes away",
	"AddAccessToken":    "no token gets the key of a suspended tenant",
	"PatchDomain":       "an admin must be able to take an abuser out of a pool",
	"DeleteDomain":      "it only takes away",
	"RecordDNSCheck":    "it records what a node saw",
	"RecordDMARCReport": "it records what a node saw",
	"AdvanceDomain":     "leaked keys must still be revoked",
	"StartRotation":     "leaked keys must still be revoked",
	"CancelRotation":    "its ID is that of a rotation",
	"Reseal":            "the old KEK must still be retired",
	"PutPool":           "a suspended tenant's domain signs for no pool",
	"SetSettings":       "it only makes checks stricter for the tenant",
}

// The oracle is the shape of a command, so a new one cannot escape through a wrong target.
func TestSuspensionCoversEveryCommand(t *testing.T) {
	f := newFixture(t)
	f.mustApply(newAddDomain(testID(1), "send.customer.test", zone.ModeDelegated, "acme"))
	for _, tenant := range []string{"acme", "zeta"} {
		f.mustApply(accounts.PatchTenant{ID: tenant, Suspended: new(true)})
	}
	for _, c := range exampleCommands() {
		typ := reflect.TypeOf(c)
		_, results, _ := f.st.Apply(f.raftIndex+1, []Entry{{At: f.now, Command: c}})
		isRefused := results[0].Rejection != nil && results[0].Rejection.Kind == apply.KindSuspended
		reason, isAllowed := allowedWhileSuspended[typ.Name()]
		switch {
		case isAllowed && isRefused:
			t.Errorf("%s is refused for a suspended tenant, although %s", typ.Name(), reason)
		case !isAllowed && !isRefused && namesTenantOrDomain(typ):
			t.Errorf("%s names a tenant or a domain, but is not refused while that is suspended.\n"+
				"Return it in the command's target in write_commands.go, and use testID(1) or acme in exampleCommands. "+
				"If the command cannot help a tenant to send, say why in allowedWhileSuspended.", typ.Name())
		}
	}
}

// namesTenantOrDomain reports whether typ contains an ID, or has a tenant in its name or in that of
// a field.
func namesTenantOrDomain(typ reflect.Type) bool {
	switch {
	case typ == reflect.TypeFor[ID](), strings.Contains(typ.Name(), "Tenant"):
		return true
	case typ.Kind() == reflect.Slice, typ.Kind() == reflect.Pointer:
		return namesTenantOrDomain(typ.Elem())
	case typ.Kind() == reflect.Struct:
		for field := range typ.Fields() {
			if field.IsExported() && (strings.Contains(field.Name, "Tenant") || namesTenantOrDomain(field.Type)) {
				return true
			}
		}
	}
	return false
}

func TestDefaultTenantHasOneSpelling(t *testing.T) {
	newFixture(t).mustReject(accounts.AddTenant{ID: "Default"}, apply.KindInvalid, "id", "lower case")
}
