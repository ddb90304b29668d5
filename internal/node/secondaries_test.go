package node

import (
	"errors"
	"net/netip"
	"strings"
	"testing"
)

// The call for the unreachable address returns only after the other address was notified.
func TestUnreachableAddressDoesNotDelayNotify(t *testing.T) {
	unreachable := netip.MustParseAddr("192.0.2.1")
	good := netip.MustParseAddr("192.0.2.2")
	notified := make(chan struct{})
	err := notifyAll([]netip.Addr{unreachable, good}, func(a netip.Addr) error {
		if a == unreachable {
			<-notified
			return errors.New("no reply")
		}
		close(notified)
		return nil
	})
	if err == nil || !strings.Contains(err.Error(), "no reply") {
		t.Errorf("notifyAll() = %v, want the unreachable address's error", err)
	}
}
