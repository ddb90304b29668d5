package node

import (
	"fmt"
	"net/netip"
	"testing"
)

// Only the loopback addresses belong to this machine.
func TestPropagationCheckAddresses(t *testing.T) {
	for _, c := range []struct{ peer, listener, setting, want string }{
		{"127.0.0.1:7301", "0.0.0.0:53", "", "0.0.0.0:53 127.0.0.1:53"},
		{"127.0.0.1:7301", "0.0.0.0:53", "127.0.0.1:54", "127.0.0.1:54 127.0.0.1:54"},
		{"n1.test:7301", "0.0.0.0:53", "", "0.0.0.0:53 127.0.0.1:53"},
		{"203.0.113.99:7301", "0.0.0.0:53", "", "0.0.0.0:53 127.0.0.1:53"},
		{"203.0.113.99:7301", "[::]:53", "", "[::]:53 [::1]:53"},
		{"203.0.113.99:7301", "0.0.0.0:53", "203.0.113.99:54", "203.0.113.99:54 127.0.0.1:53"},
		{"203.0.113.99:7301", "10.255.0.11:53", "", "203.0.113.99:53 10.255.0.11:53"},
		{"10.255.0.11:7301", "10.255.0.11:53", "", "10.255.0.11:53 10.255.0.11:53"},
	} {
		var config nodeConfig
		config.Peer.Advertise = c.peer
		config.DNS.PropagationCheckAddress = c.setting
		if got := fmt.Sprint(config.propagationCheckAddresses(netip.MustParseAddrPort(c.listener))); got != c.want {
			t.Errorf("%+v: propagationCheckAddresses() = %s", c, got)
		}
	}
}
