package request

import (
	"fmt"
	"testing"

	"authd/cluster/state/accounts"
)

// A request whose body finds no room leaves no place taken.
func TestRequestTurnedAwayForItsBodyHoldsNothing(t *testing.T) {
	a := newRooms(1)
	if _, full := a.enter(Identity{ID: "acme"}, maxBodies+1); full != "bodies" {
		t.Fatalf("full: %q", full)
	}
	if a.Requests.Available() != maxRequests || a.Bodies.Available() != maxBodies {
		t.Errorf("%d requests and %d bytes are free", a.Requests.Available(), a.Bodies.Available())
	}
	leave, full := a.enter(Identity{ID: "acme"}, 7)
	if full != "" || a.Requests.Available() != maxRequests-1 || a.Bodies.Available() != maxBodies-7 {
		t.Fatalf("%q, %+v, %+v", full, a.Requests, a.Bodies)
	}
	if leave(); a.Requests.Available() != maxRequests || a.Bodies.Available() != maxBodies {
		t.Errorf("%d requests and %d bytes are free", a.Requests.Available(), a.Bodies.Available())
	}
}

// Many accounts together leave room for mail servers, which wait for news of keys in hundreds of requests at once.
func TestManyTenantsLeaveRoomForThePlatform(t *testing.T) {
	a := newRooms(1)
	for i := range 2 * maxRequests {
		for full := ""; full == ""; {
			_, full = a.enter(Identity{ID: "x", Tenant: fmt.Sprint("free", i)}, 1000)
		}
	}
	for i := range maxRequests / 8 {
		if _, full := a.enter(Identity{ID: "mx1", Scope: accounts.ScopeSigner}, 0); full != "" {
			t.Fatalf("mail server %d is refused: too many %s", i, full)
		}
	}
}

// A tenant can make a link for each of its domains. So all its customers together have one share.
func TestManyCustomersLeaveRoomForThePlatform(t *testing.T) {
	rooms := newRooms(1)
	for i := range maxRequests {
		who := Identity{ID: fmt.Sprint("link:", i), Tenant: "acme", SetupLink: &SetupLink{}}
		rooms.enter(who, 0)
	}
	if _, full := rooms.enter(Identity{ID: "signer"}, 0); full != "" {
		t.Error("while a tenant's customers load their pages, mail servers get no keys")
	}
}
