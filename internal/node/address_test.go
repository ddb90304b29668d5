package node

import (
	"fmt"
	"net/netip"
	"strings"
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

func TestAPIURL(t *testing.T) {
	for _, tt := range []struct{ peer, listen, want string }{
		{"192.0.2.11:7301", "127.0.0.1:8301 192.0.2.11:8301", "https://192.0.2.11:8301"},
		{"192.0.2.11:7301", "10.0.0.5:8443", "https://10.0.0.5:8443"},
		{"[2001:db8::11]:7301", "[::]:8301", "https://[2001:db8::11]:8301"},
		{"ns1.acme.example:7301", "0.0.0.0:8301", "https://ns1.acme.example:8301"},
		{"192.0.2.11:7301", "127.0.0.1:8301", ""},
		{"127.0.0.1:7302", "127.0.0.1:8302", "https://127.0.0.1:8302"},
	} {
		var c nodeConfig
		c.Peer.Listen = tt.peer
		for a := range strings.FieldsSeq(tt.listen) {
			c.API.Listen = append(c.API.Listen, configAddr{AddrPort: netip.MustParseAddrPort(a)})
		}
		if got := c.apiURL(); got != tt.want {
			t.Errorf("peer %s, API %s: apiURL() = %q, want %q", tt.peer, tt.listen, got, tt.want)
		}
	}
}
