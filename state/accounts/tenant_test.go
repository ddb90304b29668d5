package accounts

import (
	"regexp"
	"slices"
	"strings"
	"testing"

	"authd/state/apply"
	"authd/state/internal/cow"
)

// An attacker with hundreds of accounts must not exhaust shared resources. A tenant starts with a
// tenth of each limit, and gains more with each verified registered domain.
func TestLimitsScaleWithVerifiedDomains(t *testing.T) {
	f := newFixture(t)
	tenantWith := func(names, registrations int) *Tenant {
		a := f.accounts.Fork(new(cow.ForkID))
		for i := range names {
			a.MarkRegisteredDomainVerified("acme", nthRegisteredDomain(t, i%registrations))
		}
		tenant, _ := a.Tenant("acme")
		return tenant
	}
	for _, c := range []struct{ names, registrations, changes int }{
		{0, 1, 360}, {1, 1, 396}, {5000, 1, 396}, {120, 120, 3600}, {5000, 5000, 3600},
	} {
		tenant := tenantWith(c.names, c.registrations)
		if got := tenant.HourlyChangeLimit(); got != c.changes {
			t.Errorf("with %d names under %d registered domains: HourlyChangeLimit() = %d, want %d",
				c.names, c.registrations, got, c.changes)
		}
	}
}

func TestPatchTenant(t *testing.T) {
	f := newFixture(t)
	f.MustReject(PatchTenant{ID: "nobody"}, apply.KindNotFound, "tenant", "nobody")
	if f.MustApply(PatchTenant{ID: "acme"}) {
		t.Error("an empty PatchTenant reported a change")
	}
	f.MustApply(PatchTenant{ID: "acme", Name: new("Renamed")})
	f.checkSnapshotRoundTrip()
}

// A token whose limits authd would not enforce must enter the state neither by a command nor from a
// snapshot.
func TestTokenWithInvalidRoleIsRefused(t *testing.T) {
	f := newFixture(t)
	for field, token := range map[string]AccessToken{
		"role":   {ID: "a", Hash: [32]byte{1}, Role: "app:acme"},
		"tenant": {ID: "b", Hash: [32]byte{2}, Role: RoleApp, Tenant: "acme"},
	} {
		f.MustReject(AddAccessToken{Token: token}, apply.KindInvalid, field)
		if a := f.accounts.Fork(new(cow.ForkID)); a.LoadToken(&token) {
			t.Errorf("LoadToken(%+v) = true, want false", token)
		}
	}
}

// Commands and snapshots must accept the same IDs.
func TestTenantIDsAreUniqueIgnoringCase(t *testing.T) {
	ids := []string{"", "ACME", "org_9fK2", "org_9fk2", strings.Repeat("A", 48), strings.Repeat("A", 49)}
	const alphabet = "aAKk\u212a0_-.:/* \n"
	for _, first := range alphabet {
		ids = append(ids, string(first))
		for _, second := range alphabet {
			ids = append(ids, string(first)+string(second))
		}
	}
	syntax := regexp.MustCompile(`^[A-Za-z0-9_-]{1,48}$`)
	f := newFixture(t)
	loaded := newFixture(t).accounts
	added := []string{"acme"}
	for _, id := range ids {
		want := syntax.MatchString(id) &&
			!slices.ContainsFunc(added, func(other string) bool { return strings.EqualFold(other, id) })
		if want {
			added = append(added, id)
		}
		dryRun := f.accounts.Fork(new(cow.ForkID))
		dryRun.AddTenant(f.Env, AddTenant{ID: strings.ToUpper(id)})
		_, rejection := f.accounts.AddTenant(f.Env, AddTenant{ID: id})
		_, found := f.accounts.Tenant(id)
		isLoaded := loaded.LoadTenant(&Tenant{Number: 1, ID: id})
		if (rejection == nil) != want || found != want || isLoaded != want {
			t.Errorf("AddTenant(%q) = %v, found = %t, LoadTenant() = %t, want success = %t",
				id, rejection, found, isLoaded, want)
		}
	}
	f.checkSnapshotRoundTrip()
}

func TestLoadAcceptsWhatOnlyCommandsReject(t *testing.T) {
	f := newFixture(t)
	token := AccessToken{ID: "a", Hash: [32]byte{1}, Role: RoleSigner, Note: "a\nb"}
	f.MustReject(AddAccessToken{Token: token}, apply.KindInvalid, "note")
	if !new(Accounts).LoadToken(&token) {
		t.Errorf("LoadToken(%+v) = false, want true", token)
	}
	hook := Webhook{ID: "a", URL: "https://hook.test", Types: []string{""}}
	f.MustReject(AddWebhook{Webhook: hook}, apply.KindInvalid, "event_types[0]")
	if !new(Accounts).LoadHeader(SnapshotHeader{Webhooks: []Webhook{hook}}) {
		t.Errorf("LoadHeader with %+v = false, want true", hook)
	}
}
