package cli

import (
	"bytes"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// A machine may have addresses that strangers reach. The API is at one that was named.
func TestFilesLetTheAPIListenAtANamedAddressAlone(t *testing.T) {
	for name, x := range map[string]struct{ node, api, want string }{
		"the node's own": {"192.0.2.11:7301", "", "192.0.2.11:8301"},
		"IPv6":           {"[2001:db8::11]:7301", "", "[2001:db8::11]:8301"},
		"another":        {"192.0.2.11:7301", "10.0.0.11", "10.0.0.11:8301"},
		"all, as asked":  {"192.0.2.11:7301", "0.0.0.0", "0.0.0.0:8301"},
		"a name":         {"n1.example:7301", "", "!n1.example; say where its API listens: --api node-1=IP"},
		"a name, given":  {"n1.example:7301", "192.0.2.11", "192.0.2.11:8301"},
		"no address":     {"192.0.2.11:7301", "192.0.2.11:8301", `!--api: "192.0.2.11:8301" is not an IP address`},
	} {
		dir := t.TempDir()
		args := []string{"start", "--files", dir, "--node", "node-1=" + x.node}
		if x.api != "" {
			args = append(args, "--api", "node-1="+x.api)
		}
		var out, complaint bytes.Buffer
		code := Run(t.Context(), args, nil, &out, &complaint)
		if why, fails := strings.CutPrefix(x.want, "!"); fails {
			if code != ExitUsage || !strings.Contains(complaint.String(), why) {
				t.Errorf("%s: %d %s", name, code, complaint.String())
			}
			continue
		}
		text, err := os.ReadFile(filepath.Join(dir, "node-1", "authd.toml"))
		if err != nil {
			t.Fatalf("%s: %v %s", name, err, complaint.String())
		}
		if !strings.Contains(string(text), fmt.Sprintf("listen    = [%q]\n", x.want)) {
			t.Errorf("%s: the API does not listen at %s alone:\n%s", name, x.want, text)
		}
	}
	var complaint bytes.Buffer
	if code := Run(t.Context(), []string{"start", "--files", t.TempDir(), "--node", "node-1=192.0.2.1:7301", "--api", "node-2=192.0.2.2"}, nil, &complaint, &complaint); code != ExitUsage {
		t.Errorf("--api of no node: %d %s", code, complaint.String())
	}
}
