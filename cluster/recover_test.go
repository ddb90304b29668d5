package cluster

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"maps"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"authd/cluster/disk"
	"authd/keys"
	"authd/keys/keystest"
	"authd/state"
	"authd/state/nodes"
	"authd/zone"
)

func TestRecoverClusterFromOneNode(t *testing.T) {
	runCluster(t, 3, func(t *testing.T, c *simCluster) {
		c.startAll()
		c.settle()
		c.installCA()
		var want []string
		for _, id := range []string{"acme", "beta", "gamma"} {
			index := addTenant(t, c.leader(), id)
			must(t, c.leader().ServingNodes.WaitPropagated(timeoutContext(t, testTimeout), index))
			want = append(want, id)
		}
		if _, err := OpenRecovery("node-3", c.dataDir("node-3"), "", slog.New(slog.DiscardHandler)); err == nil ||
			!strings.Contains(err.Error(), "another process") {
			t.Errorf("OpenRecovery(running node) = %v, want an error about another process", err)
		}
		for _, id := range []string{"node-1", "node-2", "node-3"} {
			c.kill(id)
		}

		r, err := OpenRecovery("node-3", c.dataDir("node-3"), "", slog.New(slog.DiscardHandler))
		must(t, err)
		if r.Survivor.ID != "node-3" || len(r.LostMembers) != 2 {
			t.Errorf("OpenRecovery() = %+v, want node-3 with 2 lost members", r)
		}
		if r.AppliedIndex == 0 || r.LastIndex < r.AppliedIndex || r.IndexBeforeDataLoss != 0 {
			t.Errorf("OpenRecovery() = %+v, want a complete log", r)
		}
		mustCommitRecovery(t, r, "their disks are destroyed")

		c.start("node-3")
		n := c.settle()
		wantTenants(t, n, want...)
		if len(n.Members.list()) != 1 {
			t.Errorf("members after the recovery = %v, want only node-3", n.Members.list())
		}
		addTenant(t, n, "zeta")
		want = append(want, "zeta")
		slices.Sort(want)
		for _, id := range []string{"node-4", "node-5"} {
			joined := c.join(t, id, true)
			must(t, joined.WaitApplied(timeoutContext(t, testTimeout), n.State().Index()))
			wantTenants(t, joined, want...)
		}
		c.settleVoters(3)
	})
}

func TestRecoveryWithoutCommitChangesNothing(t *testing.T) {
	runCluster(t, 3, func(t *testing.T, c *simCluster) {
		c.startAll()
		c.settle()
		index := addTenant(t, c.leader(), "acme")
		must(t, c.leader().ServingNodes.WaitPropagated(timeoutContext(t, testTimeout), index))
		for _, id := range []string{"node-1", "node-2", "node-3"} {
			c.kill(id)
		}
		must(t, os.WriteFile(filepath.Join(c.dataDir("node-2"), divergedMarkerFile), []byte("any reason\n"), 0o600))
		before := fileHashes(t, c.dataDir("node-2"))
		_, err := OpenRecovery("node-2", c.dataDir("node-2"), "", slog.New(slog.DiscardHandler))
		must(t, err)
		if !maps.Equal(before, fileHashes(t, c.dataDir("node-2"))) {
			t.Error("OpenRecovery changed the data directory")
		}
		must(t, os.Remove(filepath.Join(c.dataDir("node-2"), divergedMarkerFile)))
		if _, err := OpenRecovery("node-7", c.dataDir("node-2"), "", slog.New(slog.DiscardHandler)); err == nil ||
			!strings.Contains(err.Error(), "belongs to node") {
			t.Errorf("OpenRecovery(another node's directory) = %v, want an error that names the owner", err)
		}
		if _, err := OpenRecovery("node-2", t.TempDir(), "", slog.New(slog.DiscardHandler)); err == nil ||
			!strings.Contains(err.Error(), "no state") {
			t.Errorf("OpenRecovery(empty directory) = %v, want an error about missing state", err)
		}
		c.startAll()
		c.settle()
		addTenant(t, c.leader(), "zeta")
		if n := len(c.leader().Members.list()); n != 3 {
			t.Errorf("cluster has %d members, want 3", n)
		}
	})
}

func mustCommitRecovery(t testing.TB, r *Recovery, statement string) {
	t.Helper()
	_, err := r.Commit(statement)
	must(t, err)
}

func TestReplaceCredentialsAfterSabotage(t *testing.T) {
	ca, err := NewCA(keystest.NewKEKs([32]byte{1}), "test")
	must(t, err)
	keks, err := keys.ParseKEKs([]byte(firstKEKLine + secondKEKLine))
	must(t, err)
	other, err := NewCA(keks, "test")
	must(t, err)
	garbage := other.SealedKey // claims the new version
	garbage[len(garbage)-1]++
	for _, tt := range []struct {
		sabotage   state.Command
		repairable bool
	}{
		{state.AdvanceTime{To: time.Now().Add(23 * time.Hour).Unix()}, true},
		{state.AdvanceTime{To: time.Now().Add(25 * time.Hour).Unix()}, false},
		{state.SetKEK{Version: 65535}, true},
		{nodes.PutSecret{Secret: nodes.Secret{Name: nodes.RootSecretName, Sealed: garbage}}, true},
		{nodes.SetCA{CA: nodes.CA{Certificate: ca.Certificate, SealedKey: garbage}}, false}, // nothing else is sealed
	} {
		st, results, _ := state.Empty().Apply(1, []state.Entry{
			{Actor: "test", Command: nodes.SetCA{CA: ca}},
			{Actor: "intruder", Command: tt.sabotage},
		})
		if rejection := results[1].Rejection; rejection != nil {
			t.Fatal(rejection)
		}
		r := &Recovery{state: st, LastIndex: 1}
		_, err := r.ReplaceCredentials(keks)
		if tt.repairable && (err != nil || r.state.KEKVersion() != 2) {
			t.Errorf("ReplaceCredentials() after %T = %v with KEK version %d, want nil and 2",
				tt.sabotage, err, r.state.KEKVersion())
		}
		if !tt.repairable && !strings.Contains(errorText(err), "earlier backup") {
			t.Errorf("ReplaceCredentials() after %T = %v, want an error that names a restore", tt.sabotage, err)
		}
	}
}

func TestInterruptedRecoveryNamesRemedy(t *testing.T) {
	runCluster(t, 1, func(t *testing.T, c *simCluster) {
		c.startAll()
		c.settle()
		addTenant(t, c.leader(), "acme")
		c.kill("node-1")
		dir, logger := c.dataDir("node-1"), slog.New(slog.DiscardHandler)
		must(t, os.MkdirAll(disk.NewSetAsidePath(dir, time.Now().Add(-day)), 0o700))
		must(t, os.Mkdir(filepath.Join(dir, recoveryStagingDir), 0o700))
		must(t, setDataAside(dir, disk.NewSetAsidePath(dir, time.Now())))

		_, err := OpenRecovery("node-1", dir, "", logger)
		_, remedy, ok := strings.Cut(errorText(err), "repeat this command: ")
		if !ok {
			t.Fatalf("OpenRecovery() = %v, want an error that ends with a command", err)
		}
		must(t, exec.Command("sh", "-c", remedy).Run())
		r, err := OpenRecovery("node-1", dir, "", logger)
		must(t, err)
		mustCommitRecovery(t, r, "test")
		c.start("node-1")
		c.settle()
		wantTenants(t, c.leader(), "acme")
	})
}

// A recovery identifies the process at a lost member's address by its certificate.
func TestFindLiveMembers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ca, foreign := newTestCA(t), newTestCA(t)
		network, port := newSimNetwork(0).forHost("node-1"), 7300
		listen := func(serve func(net.Conn)) string {
			port++
			l, err := network.Listen(t.Context(), fmt.Sprint("node-2:", port))
			must(t, err)
			t.Cleanup(func() { l.Close() })
			go func() {
				for {
					c, err := l.Accept()
					if err != nil {
						return
					}
					go serve(c)
				}
			}()
			return l.Addr().String()
		}
		unused := "node-2:7300"
		listenAsPeer := func(ca *testCA) string {
			// Listen as a node of that CA would.
			config := ca.tlsConfig("node-2")
			config.NextProtos = []string{"authd-node/2"}
			config.ClientAuth = tls.RequireAndVerifyClientCert
			return listen(func(c net.Conn) { tls.Server(c, config).Handshake(); c.Close() })
		}
		node := listenAsPeer(ca)
		foreignNode := listenAsPeer(foreign)
		placeholder, err := issueCertificate(nil, nil, "node-2", nil, time.Now(), time.Now())
		must(t, err)
		withoutKEK := listen(func(c net.Conn) {
			tls.Server(c, &tls.Config{Certificates: []tls.Certificate{*placeholder}}).Handshake()
			c.Close()
		})
		st, _, _ := state.Empty().Apply(1,
			[]state.Entry{{Command: nodes.SetCA{CA: nodes.CA{Certificate: ca.cert.Raw, SealedKey: []byte{1}}}}})
		for name, tc := range map[string]struct{ address, want string }{
			"no listener":          {unused, ""},
			"cluster node":         {node, "node node-2 is still running at " + node},
			"node without its KEK": {withoutKEK, "node node-2 is still running"},
			"node of another CA":   {foreignNode, ""},
			"another protocol": {listen(func(c net.Conn) {
				io.WriteString(c, "220 mail.example ESMTP\r\n")
				io.Copy(io.Discard, c)
			}), ""},
			"unresponsive listener": {listen(func(c net.Conn) { io.Copy(io.Discard, c) }), "an unidentified process"},
			"listener that closes":  {listen(func(c net.Conn) { c.Close() }), "an unidentified process"},
		} {
			r := &Recovery{state: st, LostMembers: []Member{{ID: "node-2", Address: tc.address, Voter: true}}}
			got := r.findLiveMembers(timeoutContext(t, 5*time.Second), network)
			if tc.want == "" && len(got) > 0 {
				t.Errorf("%s: FindLiveMembers() = %q, want none", name, got)
			}
			if tc.want != "" && (len(got) != 1 || !strings.Contains(got[0], tc.want)) {
				t.Errorf("%s: FindLiveMembers() = %q, want %q", name, got, tc.want)
			}
		}
	})
}

// Old nodes may still answer DNS queries although their peer addresses are unreachable.
func TestFindLiveNameServers(t *testing.T) {
	runCluster(t, 1, func(t *testing.T, c *simCluster) {
		c.startAll()
		c.settle()
		seedPlatform(t, c.leader())
		must(t, c.leader().ServingNodes.WaitPropagated(timeoutContext(t, testTimeout),
			c.leader().State().Index()))
		c.kill("node-1")
		r, err := OpenRecovery("node-1", c.dataDir("node-1"), "", slog.New(slog.DiscardHandler))
		must(t, err)
		reply := func(flags, rcode byte) []byte { return []byte{0, 0, flags, rcode, 0, 0, 0, 0, 0, 0, 0, 0} }
		for name, tc := range map[string]struct {
			reply []byte
			err   error
			want  []string
		}{
			"no server": {nil, errors.New("refused"), nil},
			"authoritative answer": {reply(0x84, 0), nil,
				[]string{"192.0.2.53:53 still answers DNS queries for p-dns.test."}},
			"a resolver":       {reply(0x80, 0), nil, nil},
			"REFUSED":          {reply(0x84, 5), nil, nil},
			"truncated header": {[]byte{0}, nil, nil},
		} {
			got := r.findLiveNameServers(t.Context(), func(_ context.Context, server string, q []zone.Question) ([][]byte, error) {
				if len(q) != 1 || q[0].Name.String() != "p-dns.test." {
					t.Errorf("questions = %v, want one for p-dns.test.", q)
				}
				if server != "192.0.2.53:53" {
					return nil, errors.New("refused")
				}
				return [][]byte{tc.reply}, tc.err
			})
			if !slices.Equal(got, tc.want) {
				t.Errorf("%s: findLiveNameServers() = %q, want %q", name, got, tc.want)
			}
		}
	})
}

// A recovery removes the marks of the lost members. Otherwise propagation checks would skip a new
// node with the same name.
func TestRecoveryClearsLostMembers(t *testing.T) {
	runCluster(t, 3, func(t *testing.T, c *simCluster) {
		c.startAll()
		c.settle()
		mustCommit(t, c.leader(), nodes.MarkDown{Node: "node-2", Down: true})
		c.settle()
		c.stop("node-1")
		c.stop("node-2")
		c.kill("node-3")
		r, err := OpenRecovery("node-3", c.dataDir("node-3"), "", slog.New(slog.DiscardHandler))
		must(t, err)
		mustCommitRecovery(t, r, "both are shredded")
		c.start("node-3")
		c.settle()
		st := c.leader().State()
		if down := st.Nodes().DownNodes(); len(down) > 0 {
			t.Errorf("DownNodes() after the recovery = %v, want none", down)
		}
		logged := false
		for event := range st.AuditLog().EventsAfter(0) {
			const want = `{"recovered_from":"node-3","removed_nodes":"node-1, node-2"}`
			logged = logged || event.Reason == "both are shredded" && strings.Contains(string(event.Data), want)
		}
		if !logged {
			t.Error("audit log has no recovery event with the lost members and the statement")
		}
	})
}
