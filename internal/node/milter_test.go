package node

import (
	"fmt"
	"net/netip"
	"strings"
	"testing"
)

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
