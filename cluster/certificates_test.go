package cluster

import (
	"bytes"
	"crypto/x509"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"authd/keys"
	"authd/keys/keystest"
	"authd/state"
)

// newTestCertificates returns the unopened Certificates of a node without data.
func newTestCertificates(t *testing.T) *Certificates {
	dir := t.TempDir()
	config := &Config{
		ID:      "node-4",
		DataDir: dir,
		CAFile:  filepath.Join(dir, "configured.pem"),
		Hosts:   []string{"192.0.2.14", "api.acme.example"},
		KEKs:    keystest.NewKEKs([32]byte{1}),
		Now:     time.Now,
		Logger:  slog.New(slog.DiscardHandler),
	}
	ca, err := NewCA(config.KEKs, "test")
	must(t, err)
	must(t, os.WriteFile(config.CAFile, EncodeCA(ca), 0o600))
	return &Certificates{config: config, state: state.Empty, now: time.Now}
}

func TestCertificateRenewal(t *testing.T) {
	c := newTestCertificates(t)
	must(t, c.open())
	start := time.Now()
	for _, step := range []struct {
		clusterTime, wallClock time.Duration
		wantRenewal            bool
	}{
		{59 * day, 59 * day, false},
		{61 * day, 61 * day, true},
		{61 * day, 400 * day, true}, // the clock jumps ahead
		{61 * day, 61 * day, true},  // and is corrected
		{100 * 365 * day, 100 * 365 * day, true},
	} {
		c.now = func() time.Time { return start.Add(step.clusterTime) }
		c.config.Now = func() time.Time { return start.Add(step.wallClock) }
		old := c.Current()
		c.refresh()
		renewed, problem := c.Current() != old, errorText(c.checkRenewal())
		if renewed != step.wantRenewal || problem != "" {
			t.Errorf("%+v: renewed = %t with the problem %q", step, renewed, problem)
		}
		for _, at := range []time.Time{c.now(), c.config.Now()} {
			for host, want := range map[string]bool{
				"node-4":           true,
				"192.0.2.14":       true,
				"api.acme.example": true,
				"node-1":           false,
				"192.0.2.15":       false,
			} {
				_, err := c.Current().Leaf.Verify(x509.VerifyOptions{Roots: c.roots(), DNSName: host, CurrentTime: at})
				if (err == nil) != want {
					t.Errorf("%+v: Verify(%s at %s) = %v, want success = %t", step, host, at, err, want)
				}
			}
		}
	}
}

func TestFailedRenewalIsReported(t *testing.T) {
	runCluster(t, 1, func(t *testing.T, sim *simCluster) {
		n := sim.openNode("node-1")
		c := n.Certificates
		old := c.Current()
		must(t, os.Remove(n.config.CAFile))
		c.now = func() time.Time { return time.Now().Add(61 * day) }
		c.refresh()
		issue := issuesOfKind(n, "credential_expiring")
		if !strings.Contains(issue, "valid until") || c.Current() != old {
			t.Errorf("issue after a failed renewal = %q, want the expiry of the old certificate", issue)
		}
		wantCause(t, n, CauseNodeCertificate)
	})
}

// A CA certificate with a damaged name still parses, but verifies no node's certificate.
func TestDamagedCAFileIsReported(t *testing.T) {
	c := newTestCertificates(t)
	ca, err := ReadCA(c.config.CAFile)
	must(t, err)
	ca.Certificate[bytes.LastIndex(ca.Certificate, []byte("authd cluster"))]++
	must(t, os.WriteFile(c.config.CAFile, EncodeCA(ca), 0o600))
	must(t, c.open())
	if err := c.checkIssued(); !strings.Contains(errorText(err), c.config.CAFile) {
		t.Errorf("checkIssued() = %v, want an error that names the file", err)
	}
}

// Without a certificate, a node cannot get the cluster's data.
func TestEmptyNodeDoesNotStartWithoutKEK(t *testing.T) {
	runCluster(t, 3, func(t *testing.T, c *simCluster) {
		c.initialMembers = nil
		c.editConfig = func(config *Config) { config.KEKs = keys.EmptyKEKStore() }
		if err := c.openNode("node-1").Start(); !strings.Contains(errorText(err), "KEK is wrong or missing") {
			t.Errorf("Start() = %v, want an error about the KEK", err)
		}
	})
}

// These lines of a KEK file hold the KEK of test clusters, and a second version.
const (
	firstKEKLine  = "1 AQAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA=\n"
	secondKEKLine = "2 AgAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA=\n"
)

func TestNodeWithoutKEKWaitsForIt(t *testing.T) {
	runSim(t, hourScaleTuning(), func(t *testing.T, sim *simCluster) {
		leader := sim.settle()
		id := sim.memberIDsExcept(leader.config.ID)[0]
		path := filepath.Join(t.TempDir(), "kek")
		sim.stop(id)
		sim.keks = keys.DeferredKEKFile(path)
		sim.start(id)
		n := sim.nodes[id]
		addTenant(t, leader, "later")
		sim.waitUntil("both nodes to report the issue", 2*time.Hour, func() bool {
			lacksCertificate := func(m MemberStatus) bool { return m.ID == id && m.NoCertificate }
			isNoticed := slices.ContainsFunc(leader.Members.Status(t.Context()), lacksCertificate)
			return issuesOfKind(n, "kek_unavailable") != "" && isNoticed
		})
		sim.waitUntil("its listeners", time.Hour, n.ServingNodes.listening.Load)
		wantTenants(t, n, "acme")
		if replies := n.Members.pollStatus(t.Context(), n.Members.listOthers()); len(replies) > 0 {
			t.Errorf("%d members answered a node without the KEK, want none", len(replies))
		}
		must(t, os.WriteFile(path, []byte(firstKEKLine), 0o600))
		sim.waitUntil("the node to catch up", time.Hour, func() bool {
			return hasTenant(n, "later") && issuesOfKind(n, "kek_unavailable") == ""
		})
	})
}

// The start of the log has the CA only under the retired version.
// The node has the KEK, as after a replacement of the KEK that it has missed.
func TestNodeThatCannotOpenItsCASaysSo(t *testing.T) {
	runCluster(t, 1, func(t *testing.T, c *simCluster) {
		n := c.openNode("node-1")
		n.Certificates.current.Store(&credentials{keyPair: n.Certificates.current.Load().keyPair, err: os.ErrNotExist})
		wantCause(t, n, CauseSealedCA)
	})
}

func TestNodeJoinsAfterKEKRotation(t *testing.T) {
	runCluster(t, 3, func(t *testing.T, c *simCluster) {
		path := filepath.Join(t.TempDir(), "kek")
		must(t, os.WriteFile(path, []byte(firstKEKLine), 0o600))
		c.keks = keys.DeferredKEKFile(path)
		c.enableLeaderJobs()
		c.startAll()
		c.settle()
		c.installCA()
		must(t, os.WriteFile(path, []byte(firstKEKLine+secondKEKLine), 0o600))
		mustCommit(t, c.leader(), state.SetKEK{Version: 2})
		time.Sleep(c.tuning.certificateCheckInterval)
		for _, s := range c.settle().Members.Status(t.Context()) {
			if s.CAKEKVersion != 2 {
				t.Fatalf("%s stores the CA under KEK version %d, want 2", s.ID, s.CAKEKVersion)
			}
		}
		must(t, os.WriteFile(path, []byte(secondKEKLine), 0o600))
		c.join(t, "node-4", true)
		addTenant(t, c.leader(), "acme")
		c.settle()
	})
}

func TestSoleVoterWithoutKEKAcceptsNoWrites(t *testing.T) {
	runSimOfSize(t, 1, hourScaleTuning(), func(t *testing.T, sim *simCluster) {
		sim.joinVia(sim.settle(), "node-1", "node-2", true)
		path := filepath.Join(t.TempDir(), "kek")
		sim.stop("node-1")
		sim.keks = keys.DeferredKEKFile(path)
		sim.start("node-1")
		err := sim.trackedWrite(sim.waitLeader("node-1"), "unreplicated", time.Minute)
		if !strings.Contains(errorText(err), "no certificate") {
			t.Errorf("Propose() = %v, want an error about the certificate", err)
		}
		must(t, os.WriteFile(path, []byte(firstKEKLine), 0o600))
	})
}
