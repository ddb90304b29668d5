package cli

import (
	"fmt"
	"net"
	"net/http"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"authd/api"
	"authd/cluster"
	"authd/internal/apiserver/servertest"
	"authd/state/platform"
)

func TestNodeAddDoesNotPrintSavedToken(t *testing.T) {
	env := servertest.New(t)
	run := startHandler(t, env, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		r.Header.Del("Authorization")
		env.Handler.ServeHTTP(w, servertest.OnLocalSocket(r))
	}))
	for _, format := range []string{"table", "json"} {
		file := filepath.Join(t.TempDir(), "token")
		out := run(ExitOK, "node", "add", "192.0.2.19", "--save", file, "-o", format)
		saved, err := os.ReadFile(file)
		if err != nil {
			t.Fatal(err)
		}
		if token := strings.TrimSpace(string(saved)); strings.Contains(out, token) {
			t.Errorf("authd node add --save -o %s printed %q, want no token %q", format, out, token)
		}
	}
}

func TestTokenAddSaysHowToReplaceSavedToken(t *testing.T) {
	run := startAPI(t, servertest.New(t))
	args := []string{"token", "add", "--role", "backup", "--save", filepath.Join(t.TempDir(), "token")}
	run(ExitOK, args...)
	if out, want := run(ExitFailure, args...), "delete the file"; !strings.Contains(out, want) {
		t.Errorf("authd token add --save with an existing file printed %q, want %q in it", out, want)
	}
}

func TestKEKStatusNamesNodesThatNeedOldVersion(t *testing.T) {
	var out strings.Builder
	printKEKStatus(&out, &api.KEKStatus{CurrentVersion: 2, Nodes: []api.NodeKEKVersions{
		{NodeID: "current", Reachable: true, CAVersion: 2},
		{NodeID: "lagging", Reachable: true, CAVersion: 1},
		{NodeID: "stopped"},
	}})
	if want := "Keep the old KEK version: lagging, stopped may"; !strings.Contains(out.String(), want) {
		t.Errorf("printKEKStatus printed %q, want %q in it", &out, want)
	}
}

func TestMarkingDownPrintsWithdrawalOnlyIfLeaderCannotAct(t *testing.T) {
	for numPublished, want := range map[int]bool{2: true, 3: false} {
		env := servertest.New(t)
		env.Members = nil
		var record platform.RecordPublishedNodes
		for i := 1; i <= numPublished; i++ {
			m := cluster.Member{ID: fmt.Sprint("node-", i), Address: fmt.Sprintf("192.0.2.1%d:7301", i), Voter: true}
			env.Members = append(env.Members, cluster.MemberStatus{Member: m, Healthy: true, ServingDNS: true})
			addresses := []netip.Addr{m.PeerIP()}
			env.MustApply(platform.PutNameServer{Label: fmt.Sprint("ns", i), Addresses: addresses})
			record.Nodes = append(record.Nodes, platform.PublishedNode{ID: m.ID, Addresses: addresses})
		}
		env.MustApply(record)
		out := startAPI(t, env)(ExitOK, "node", "set", "node-2", "--down", "--reason", "off")
		if strings.Contains(out, "authd nameserver set") != want {
			t.Errorf("with %d published nodes, authd node set --down printed %q, want a command: %t", numPublished, out, want)
		}
	}
}

func TestNodeAddNamesReplacedMember(t *testing.T) {
	env := servertest.New(t)
	old := cluster.Member{ID: "node-3", Address: "192.0.2.13:7301"}
	env.Members = append(env.Members, cluster.MemberStatus{Member: old})
	run := startHandler(t, env, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		r.Header.Del("Authorization")
		env.Handler.ServeHTTP(w, servertest.OnLocalSocket(r))
	}))
	for address, want := range map[string]bool{"192.0.2.13": true, "192.0.2.14": false} {
		if out := run(ExitOK, "node", "add", address); strings.Contains(out, "replaces node-3") != want {
			t.Errorf("authd node add %s printed %q, want a warning: %t", address, out, want)
		}
	}
}

// When the first node's firewall blocks the joining machine, the hint must name the port to open.
func TestJoinDialErrorHintsAtFirewall(t *testing.T) {
	for _, cause := range []error{syscall.ETIMEDOUT, syscall.ECONNREFUSED} {
		err := fmt.Errorf("joining by way of 192.0.2.11:7301: %w", &net.OpError{Op: "dial", Net: "tcp", Err: cause})
		hint := errorHint(addInstallHint(err))
		if !strings.Contains(hint, "TCP port 7301. Then run the same command again") {
			t.Errorf("errorHint(%v) = %q, want advice to open TCP port 7301 and retry", err, hint)
		}
	}
}
