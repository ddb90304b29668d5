package cluster

import (
	"bytes"
	"crypto/sha256"
	"net/netip"
	"os"
	"strings"
	"testing"
	"testing/iotest"
	"time"

	"authd/state"
	"authd/state/accounts"
	"authd/state/nodes"
	"authd/state/platform"
)

// saveBackup returns a backup of the state of n.
func saveBackup(t testing.TB, n *Node) []byte {
	t.Helper()
	var b bytes.Buffer
	_, err := n.Backups.Save(timeoutContext(t, testTimeout), &b)
	must(t, err)
	return b.Bytes()
}

func readBackup(t testing.TB, backup []byte) state.State {
	t.Helper()
	st, err := state.ReadUntrustedSnapshot(NewSealStrippingReader(bytes.NewReader(backup)))
	must(t, err)
	return st
}

// restoreOn does what "authd init --restore --replace" does on the stopped node old, and starts the
// new node. That is then the only expected member.
func (sim *simCluster) restoreOn(old string, backup []byte) *Node {
	sim.t.Helper()
	r, err := PrepareRestore(sim.nodeConfig(old), readBackup(sim.t, backup))
	must(sim.t, err)
	if r.NodeID == old || sim.nodes[r.NodeID] != nil {
		sim.t.Errorf("PrepareRestore chose %s, want neither the ID of this machine nor that of a running node", r.NodeID)
	}
	id := sim.newHostAt(old) // the simulation numbers its hosts itself
	config := sim.nodeConfig(id)
	config.Advertise = sim.member(id).Address
	ca, err := ReadCA(config.CAFile)
	must(sim.t, err)
	must(sim.t, os.MkdirAll(config.DataDir, 0o700))
	must(sim.t, r.Commit(config, ca, func() error { return nil }))
	sim.mu.Lock()
	sim.expectedMembers = []string{id}
	sim.mu.Unlock()
	sim.start(id)
	return sim.waitLeader(id)
}

// "authd backup verify --max-age" takes the state's time for that of the backup. In an idle cluster,
// only the consistency checks advance it.
func TestBackupOfIdleClusterLooksRecent(t *testing.T) {
	runSimOfSize(t, 1, hourScaleTuning(), func(t *testing.T, sim *simCluster) {
		n := sim.waitLeader()
		for range 2 {
			time.Sleep(time.Hour + 25*time.Minute)
			if age := time.Since(time.Unix(readBackup(t, saveBackup(t, n)).Time(), 0)); age > 61*time.Minute {
				t.Errorf("a new backup looks %v old, want at most an hour", age)
			}
		}
	})
}

// An attacker who controls the host that saves backups can read and modify them, but only the
// cluster can seal one.
func TestVerifySealRejectsForgedBackup(t *testing.T) {
	runCluster(t, 1, func(t *testing.T, c *simCluster) {
		c.enableLeaderJobs()
		c.startAll()
		n := c.settle()
		seedPlatform(t, n)
		sealed := saveBackup(t, n)
		snapshot := sealed[:len(sealed)-backupSealLength]
		st := readBackup(t, sealed)
		var tampered bytes.Buffer
		st, _, _ = st.Apply(st.Index()+1,
			[]state.Entry{{At: st.Time(), Actor: "thief", Command: accounts.AddTenant{ID: "thief", Name: "Thief"}}})
		must(t, st.WriteSnapshot(&tampered))

		verify := func(backup []byte) error {
			r := NewSealStrippingReader(iotest.OneByteReader(bytes.NewReader(backup)))
			st, err := state.ReadUntrustedSnapshot(r)
			if err != nil {
				return err
			}
			return r.VerifySeal(n.Keyring, st, nodes.CA{})
		}
		for want, bad := range map[string][]byte{
			"has no integrity seal": snapshot,
			"seal is invalid":       append(bytes.Clone(tampered.Bytes()), sealed[len(snapshot):]...),
			"trailing data":         append(bytes.Clone(sealed), '\n'),
		} {
			if err := verify(bad); err == nil || !strings.Contains(err.Error(), want) {
				t.Errorf("verifying an invalid backup = %v, want an error containing %q", err, want)
			}
		}
		must(t, verify(sealed))
	})
}

// After a restore without keys, no setting may depend on a secret that is gone. A secondary without a
// TSIG key could never transfer the new DKIM keys.
func TestRestoreReplacesLostSecrets(t *testing.T) {
	runSimOfSize(t, 1, hourScaleTuning(), func(t *testing.T, sim *simCluster) {
		old := sim.waitLeader()
		tsigKey, err := old.Keyring.SealSecret(platform.SecondarySecretName("backup"), []byte("old TSIG key"))
		must(t, err)
		linkKey, err := old.Keyring.SealSecret(state.DomainConnectSecretName, []byte("old private key"))
		must(t, err)
		settings := old.State().Settings()
		settings.DomainConnect = platform.DomainConnect{Provider: "acme.example", PublicKey: "AAAA"}
		addresses := []netip.Addr{netip.MustParseAddr("203.0.113.53")}
		mustCommit(t, old, platform.PutSecondary{Name: "backup", Addresses: addresses, Secret: &tsigKey},
			state.SetSettings{Settings: settings, DomainConnectKey: linkKey.Sealed})
		var backup bytes.Buffer
		must(t, old.State().WithoutSecrets().WriteSnapshot(&backup))
		sim.stop(old.config.ID)

		n := sim.restoreOn(old.config.ID, backup.Bytes())
		if key, err := n.Keyring.OpenSecret(tsigKey.Name); err != nil || len(key) != sha256.Size {
			t.Errorf("OpenSecret(%q) = %q, %v, want a new key", tsigKey.Name, key, err)
		}
		if got := n.State().Settings().DomainConnect; got != (platform.DomainConnect{}) {
			t.Errorf("Domain Connect = %+v, want it disabled, because its key is lost", got)
		}
	})
}

func TestRestoreRejectsBackupFromFuture(t *testing.T) {
	now := time.Date(2027, time.January, 5, 0, 0, 0, 0, time.UTC)
	prepare := func(lead time.Duration) error {
		st, _, _ := state.Empty().Apply(1, []state.Entry{{Command: state.AdvanceTime{To: now.Add(lead).Unix()}}})
		_, err := PrepareRestore(Config{DataDir: t.TempDir(), Now: func() time.Time { return now }}, st)
		return err
	}
	if err := prepare(25 * time.Hour); err == nil || !strings.Contains(err.Error(), "a day ahead") {
		t.Errorf("PrepareRestore(25 hours ahead) = %v, want an error about the time", err)
	}
	must(t, prepare(23*time.Hour))
}

// A client that has not heard the outcome of a request repeats it in the new cluster.
func TestRestoredClusterRemembersIdempotentRequests(t *testing.T) {
	runSimOfSize(t, 1, hourScaleTuning(), func(t *testing.T, sim *simCluster) {
		add := func(n *Node) state.Result {
			actor := Actor{ID: "test", Idempotency: state.NewIdempotency("test", "key")}
			results, _, err := n.Propose(timeoutContext(t, testTimeout), actor, accounts.AddTenant{ID: "once"})
			must(t, err)
			return results[0]
		}
		old := sim.waitLeader()
		addTenants(t, old, "earlier", 20)
		add(old)
		backup := saveBackup(t, old)
		sim.stop(old.config.ID)
		n := sim.restoreOn(old.config.ID, backup)
		result := add(n)
		if result.Rejection != nil || result.FirstAppliedIndex == 0 {
			t.Fatalf("repeated request = %+v, want the first result", result)
		}
		must(t, n.ServingNodes.WaitPropagated(timeoutContext(t, testTimeout), result.FirstAppliedIndex))
	})
}
