package events

import (
	"fmt"
	"testing"

	"authd/cluster/fairqueue"
	"authd/cluster/state/accounts"
	"authd/internal/apiserver/request"
)

// Two hundred tenants must leave streams for mail servers, and all non-admins together must leave
// some for admins.
func TestStreamSlotsAreSharedFairly(t *testing.T) {
	s := &streamHandler{streamSlots: fairqueue.NewSemaphore(MaxStreams)}
	fill := func(caller request.Identity) (n int) {
		for s.tryAcquire(caller) {
			n++
		}
		return n
	}
	for i := range 200 {
		fill(request.Identity{ID: fmt.Sprint(i), Tenant: fmt.Sprint("t", i)})
	}
	if free := s.streamSlots.Available(); free < MaxStreams/2 {
		t.Errorf("unproven tenants left %d streams free, want at least %d", free, MaxStreams/2)
	}
	for i := range MaxStreams {
		fill(request.Identity{ID: fmt.Sprint("mx", i), Scope: accounts.ScopeSigner})
	}
	if free := s.streamSlots.Available(); free != reservedAdminStreams {
		t.Errorf("non-admins left %d streams free, want %d", free, reservedAdminStreams)
	}
	if fill(request.Identity{ID: "admin-1", Scope: accounts.ScopeAdmin}) == 0 || !s.tryAcquire(request.Identity{ID: "admin-2", Scope: accounts.ScopeAdmin}) {
		t.Error("an admin was denied a stream, want one for each of two admins")
	}
	free := s.streamSlots.Available()
	s.release(request.Identity{ID: "mx0", Scope: accounts.ScopeSigner})
	if s.streamSlots.Available() != free+1 {
		t.Error("release did not free a stream slot")
	}
}
