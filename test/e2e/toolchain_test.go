package e2e

import (
	"debug/buildinfo"
	"go/version"
	"strings"
	"testing"

	release "authd/internal/node/buildinfo"
)

func TestNodeWarnsIfOlderGoBuiltIt(t *testing.T) {
	t.Parallel()
	binary := buildAuthd(t)
	info, err := buildinfo.ReadFile(binary)
	if err != nil {
		t.Fatal(err)
	}
	want := version.Compare(strings.Fields(info.GoVersion)[0], release.Toolchain) < 0
	node := startSingleNode(t, binary, "")
	node.waitForLog("msg=ready")
	log := node.readLog()
	if got := strings.Contains(log, "an old Go built this program"); got != want {
		t.Errorf("a node that %s built warns: %t, want %t\n%s", info.GoVersion, got, want, log)
	}
}
