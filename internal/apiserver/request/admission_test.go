package request

import (
	"errors"
	"fmt"
	"testing"

	"authd/state"
	"authd/state/accounts"
)

// A request that is rejected for the size of its body must not keep its request slot.
func TestAdmissionReleasesRejectedRequest(t *testing.T) {
	a := newAdmission(1)
	if _, err := a.tryAcquire(Identity{ID: "acme"}, maxBodyBytesInFlight+1); !errors.Is(err, errBodyLimit) {
		t.Fatalf("tryAcquire() = %v, want %v", err, errBodyLimit)
	}
	if a.RequestSlots.Available() != maxRequestsInFlight || a.BodyBytes.Available() != maxBodyBytesInFlight {
		t.Errorf("after a rejection, %d requests and %d bytes are free, want all",
			a.RequestSlots.Available(), a.BodyBytes.Available())
	}
	release, err := a.tryAcquire(Identity{ID: "acme"}, 7)
	if err != nil || a.RequestSlots.Available() != maxRequestsInFlight-1 ||
		a.BodyBytes.Available() != maxBodyBytesInFlight-7 {
		t.Fatalf("tryAcquire() = %v with requests %+v and bodies %+v, want 1 request and 7 bytes acquired",
			err, a.RequestSlots, a.BodyBytes)
	}
	release()
	if a.RequestSlots.Available() != maxRequestsInFlight || a.BodyBytes.Available() != maxBodyBytesInFlight {
		t.Errorf("after release, %d requests and %d bytes are free, want all",
			a.RequestSlots.Available(), a.BodyBytes.Available())
	}
}

// Many tenants together must leave capacity for mail servers, which hold hundreds of long polls for
// key changes.
func TestTenantsLeaveCapacityForPlatform(t *testing.T) {
	a := newAdmission(1)
	for i := range 2 * maxRequestsInFlight {
		var err error
		for err == nil {
			_, err = a.tryAcquire(Identity{
				ID:        "x",
				ActsFor:   state.TenantDomainFilter(fmt.Sprint("free", i)),
				SetupLink: &SetupLink{},
			}, 1000)
		}
	}
	for i := range maxRequestsInFlight / 8 {
		if _, err := a.tryAcquire(Identity{ID: "mx1", Role: accounts.RoleSigner}, 0); err != nil {
			t.Fatalf("mail server request %d was rejected (%v), want it admitted", i, err)
		}
	}
}

// A tenant can create a setup link for each of its domains, so all its customers share one bucket.
func TestSetupLinksLeaveCapacityForPlatform(t *testing.T) {
	a := newAdmission(1)
	for i := range maxRequestsInFlight {
		caller := Identity{
			ID:        fmt.Sprint("setup-link:", i),
			ActsFor:   state.TenantDomainFilter("acme"),
			SetupLink: &SetupLink{},
		}
		a.tryAcquire(caller, 0)
	}
	if _, err := a.tryAcquire(Identity{ID: "signer"}, 0); err != nil {
		t.Error("a mail server was rejected while one tenant's customers held requests, want it admitted")
	}
}

func TestUnknownRoleAllowsNothing(t *testing.T) {
	const everyRole = ^(public | link)
	for role, want := range map[accounts.Role]bool{"app": true, "app:acme": false, "": false} {
		if got := everyRole.allows(Identity{Role: role}); got != want {
			t.Errorf("Allows(role %q) = %t, want %t", role, got, want)
		}
	}
}
