package node

import (
	"errors"
	"net/netip"
	"strings"
	"testing"
)

// The silent address ends only after the other one was told.
func TestSilentAddressDoesNotKeepOthersFromHearingOfChanges(t *testing.T) {
	silent, good := netip.MustParseAddr("192.0.2.1"), netip.MustParseAddr("192.0.2.2")
	told := make(chan struct{})
	err := tellAll([]netip.Addr{silent, good}, func(a netip.Addr) error {
		if a == silent {
			<-told
			return errors.New("no reply")
		}
		close(told)
		return nil
	})
	if err == nil || !strings.Contains(err.Error(), "no reply") {
		t.Errorf("the silent one is not told of: %v", err)
	}
}
