package node

import (
	"fmt"
	"net/netip"
	"strings"
	"testing"

	"authd/api"
)

func TestListsAddress(t *testing.T) {
	pools := []api.Pool{
		{PoolSettings: api.PoolSettings{SPF: []string{"ip4:198.51.100.0/24", "include:vendor.example", "ip4:192.0.2.25"}}},
		{PoolSettings: api.PoolSettings{SPF: []string{"ip4:192.0.2.26/32", "ip6:2001:db8::25"}}},
	}
	for address, want := range map[string]bool{
		"192.0.2.25": true, "192.0.2.26": true, "2001:db8::25": true,
		"192.0.2.2": false, "198.51.100.0": false, "198.51.100.7": false, "a host name": false,
	} {
		ip, _ := netip.ParseAddr(address)
		if got := listsAddress(pools, ip); got != want {
			t.Errorf("listsAddress(%s) = %t, want %t", address, got, want)
		}
	}
}

func TestWithMilterNodes(t *testing.T) {
	local := netip.MustParseAddrPort("192.0.2.11:8301")
	config := withMilterNodes(fmt.Appendf(nil, milterConfigTemplate, local), local, []string{"192.0.2.99"})
	got := string(withMilterNodes(config, local, []string{"192.0.2.12:7301", "2001:db8::13", "192.0.2.12"}))
	const want = `nodes = ["https://192.0.2.11:8301", "https://192.0.2.12:8301", "https://[2001:db8::13]:8301"]`
	if !strings.Contains(got, want) {
		t.Errorf("withMilterNodes() = %s, want the line %s", got, want)
	}
	edited := strings.Replace(got, milterNodesComment, "", 1)
	if got := string(withMilterNodes([]byte(edited), local, nil)); got != edited {
		t.Errorf("withMilterNodes(an operator's list) = %s, want it unchanged", got)
	}
}
