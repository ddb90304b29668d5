package cluster

import (
	"context"
	"crypto/tls"
	"errors"
	"io"
	"log/slog"
	"net"
	"slices"
	"strings"
	"testing"
	"time"

	"authd/cluster/state"
	"authd/cluster/state/nodes"
	"authd/zone"
)

// A recovery identifies the process at a lost member's address by its certificate.
func TestFindLiveMembers(t *testing.T) {
	ca, foreign := newTestCA(t), newTestCA(t)
	listen := func(serve func(net.Conn)) string {
		l, err := net.Listen("tcp", "127.0.0.1:0")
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
	unused := freeAddresses(t, 1)[0]
	listenAsPeer := func(ca *testCA) string {
		// Listen as a node of that CA would.
		config := ca.tlsConfig("node-2")
		config.NextProtos = []string{"authd-node/1"}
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
	st, _, _ := state.Empty().Apply(1, []state.Entry{{Command: nodes.SetCA{CA: nodes.CA{Certificate: ca.cert.Raw, SealedKey: []byte{1}}}}})
	for name, tc := range map[string]struct{ address, want string }{
		"no listener":           {unused, ""},
		"cluster node":          {node, "node node-2 is still running at " + node},
		"node without its KEK":  {withoutKEK, "node node-2 is still running"},
		"node of another CA":    {foreignNode, ""},
		"another protocol":      {listen(func(c net.Conn) { io.WriteString(c, "220 mail.example ESMTP\r\n"); c.Close() }), ""},
		"unresponsive listener": {listen(func(c net.Conn) { io.Copy(io.Discard, c) }), "an unidentified process"},
		"listener that closes":  {listen(func(c net.Conn) { c.Close() }), "an unidentified process"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			r := &Recovery{state: st, LostMembers: []Member{{ID: "node-2", Address: tc.address, Voter: true}}}
			ctx, cancel := context.WithTimeout(t.Context(), 5*time.Second) // the unresponsive case takes this long
			defer cancel()
			got := r.FindLiveMembers(ctx)
			if tc.want == "" && len(got) > 0 || tc.want != "" && (len(got) != 1 || !strings.Contains(got[0], tc.want)) {
				t.Errorf("FindLiveMembers() = %q, want %q", got, tc.want)
			}
		})
	}
}

// Old nodes may still answer DNS queries although their peer addresses are unreachable.
func TestFindLiveNameServers(t *testing.T) {
	c := newTestCluster(t, 1)
	c.startAll()
	seedPlatform(t, c.waitForLeader())
	must(t, c.waitForLeader().ServingNodes.WaitPropagated(timeoutContext(t, testTimeout), c.waitForLeader().State().Index()))
	c.kill("node-1")
	r, err := OpenRecovery("node-1", c.dataDir("node-1"), "", slog.New(slog.DiscardHandler))
	must(t, err)
	reply := func(flags, rcode byte) []byte { return []byte{0, 0, flags, rcode, 0, 0, 0, 0, 0, 0, 0, 0} }
	for name, tc := range map[string]struct {
		reply []byte
		err   error
		want  []string
	}{
		"no server":            {nil, errors.New("refused"), nil},
		"authoritative answer": {reply(0x84, 0), nil, []string{"192.0.2.53:53 still answers DNS queries for p-dns.test."}},
		"a resolver":           {reply(0x80, 0), nil, nil},
		"REFUSED":              {reply(0x84, 5), nil, nil},
		"truncated header":     {[]byte{0}, nil, nil},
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
}

// A recovery removes the marks of the lost members. Otherwise propagation checks would skip a new
// node with the same name.
func TestRecoveryClearsLostMembers(t *testing.T) {
	c := newTestCluster(t, 3)
	c.startAll()
	_, index := mustCommit(t, c.waitForLeader(), nodes.MarkDown{Node: "node-2", Down: true})
	c.waitAllApplied(index)
	c.stop("node-1")
	c.stop("node-2")
	c.kill("node-3")
	r, err := OpenRecovery("node-3", c.dataDir("node-3"), "", slog.New(slog.DiscardHandler))
	must(t, err)
	mustCommitRecovery(t, r, "both are shredded")
	c.members = []Member{c.member("node-3")}
	c.start("node-3")
	st := c.waitForLeader().State()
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
}
