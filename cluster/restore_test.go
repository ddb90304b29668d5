package cluster

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net/netip"
	"strings"
	"sync/atomic"
	"testing"
	"testing/iotest"
	"time"

	"github.com/hashicorp/raft"

	"authd/cluster/state"
	"authd/cluster/state/accounts"
	"authd/cluster/state/platform"
	"authd/keys"
)

// saveBackup returns a backup of the state of n.
func saveBackup(t testing.TB, n *Node) []byte {
	t.Helper()
	var b bytes.Buffer
	_, err := n.Backups.Save(timeoutContext(t, testTimeout), &b)
	must(t, err)
	return b.Bytes()
}

// mustRestore restores snapshot through n and returns the log index of the restore.
func mustRestore(t testing.TB, n *Node, snapshot []byte) (index uint64) {
	t.Helper()
	index, err := n.Backups.Restore(timeoutContext(t, testTimeout), Actor{ID: "test"},
		bytes.NewReader(snapshot), RestoreOptions{AllowUnsealed: true})
	must(t, err)
	return index
}

// An attacker who controls the host that saves backups can read and modify them, but only the
// cluster can seal one.
func TestRestoreRejectsInvalidSeal(t *testing.T) {
	runCluster(t, 1, func(t *testing.T, c *simCluster) {
		c.enableLeaderJobs()
		c.startAll()
		n := c.settle()
		seedPlatform(t, n)
		sealed := saveBackup(t, n)
		snapshot := sealed[:len(sealed)-backupSealLength]
		st, err := state.ReadUntrustedSnapshot(NewSealStrippingReader(iotest.OneByteReader(bytes.NewReader(sealed))))
		must(t, err)
		var tampered bytes.Buffer
		st, _, _ = st.Apply(st.Index()+1,
			[]state.Entry{{At: st.Time(), Actor: "thief", Command: accounts.AddTenant{ID: "thief", Name: "Thief"}}})
		must(t, st.WriteSnapshot(&tampered))

		tryRestore := func(snapshot []byte, opts RestoreOptions) error {
			_, err := n.Backups.Restore(timeoutContext(t, testTimeout), Actor{ID: "test"},
				bytes.NewReader(snapshot), opts)
			return err
		}
		for want, bad := range map[string][]byte{
			"has no integrity seal": snapshot,
			"seal is invalid":       append(bytes.Clone(tampered.Bytes()), sealed[len(snapshot):]...),
			"trailing data":         append(bytes.Clone(sealed), '\n'),
		} {
			if err := tryRestore(bad, RestoreOptions{}); err == nil || !strings.Contains(err.Error(), want) {
				t.Errorf("Restore(invalid backup) = %v, want an error containing %q", err, want)
			}
		}
		if _, ok := n.State().Accounts().Tenant("thief"); ok {
			t.Error("state contains the tenant from the tampered backup")
		}
		must(t, tryRestore(sealed, RestoreOptions{}))
		must(t, tryRestore(snapshot, RestoreOptions{AllowUnsealed: true}))
	})
}

func TestRestoreEndsWithItsToken(t *testing.T) {
	runCluster(t, 1, func(t *testing.T, c *simCluster) {
		c.enableLeaderJobs()
		c.startAll()
		n := c.settle()
		seedPlatform(t, n)
		propose := func(command state.Command) {
			_, _, err := n.Propose(timeoutContext(t, testTimeout), Actor{ID: "test"}, command)
			must(t, err)
		}
		token := accounts.AccessToken{ID: "stolen", Hash: [32]byte{1}, Role: accounts.RoleAdmin}
		propose(accounts.AddAccessToken{Token: token})
		backup := saveBackup(t, n)
		restore := func(r io.Reader) error {
			actor := Actor{ID: token.ID, Kind: state.ActorToken}
			_, err := n.Backups.Restore(timeoutContext(t, testTimeout), actor, r, RestoreOptions{})
			return err
		}
		must(t, restore(bytes.NewReader(backup)))

		propose(accounts.AddTenant{ID: "later", Name: "Later"})
		r, w := io.Pipe()
		defer r.Close()
		done := make(chan error)
		go func() { done <- restore(r) }()
		w.Write(backup)
		propose(accounts.RevokeAccessToken{ID: token.ID})
		w.Close()
		if err := <-done; !errors.Is(err, ErrNotCommitted) || !strings.Contains(err.Error(), "revoked") {
			t.Errorf("Restore with a token that was revoked during the upload = %v, want a rejection", err)
		}
		if _, ok := n.State().Accounts().Tenant("later"); !ok {
			t.Error("the restore has removed a tenant")
		}
	})
}

// A backup from authd dev contains domains that count as verified although their ownership was
// never proved.
func TestRestoreRejectsBackupWithDomainVerificationOff(t *testing.T) {
	runCluster(t, 1, func(t *testing.T, c *simCluster) {
		c.startAll()
		n := c.settle()
		seedPlatform(t, n) // with verification off
		demo := saveBackup(t, n)
		mustRestore(t, n, demo)

		mustCommit(t, n, state.SetSettings{Settings: state.Settings{ClusterID: "test"}})
		addTenant(t, n, "later")
		_, err := n.Backups.Restore(timeoutContext(t, testTimeout), Actor{ID: "test"},
			bytes.NewReader(demo), RestoreOptions{AllowMissingKeys: true, AllowUnsealed: true})
		if !errors.Is(err, ErrNotCommitted) || !strings.Contains(err.Error(), "authd dev") {
			t.Errorf("Restore(demo backup) = %v, want ErrNotCommitted that names authd dev", err)
		}
		if n.State().Settings().VerificationDisabled || !hasTenant(n, "later") {
			t.Error("Restore(demo backup) changed the state, want no change")
		}
	})
}

// The serials after a restore must exceed all that were served before, including those of
// concurrent writes.
func TestSerialsIncreaseDuringConcurrentRestore(t *testing.T) {
	runCluster(t, 1, func(t *testing.T, c *simCluster) {
		c.startAll()
		n := c.settle()
		seedPlatform(t, n)
		snapshot := saveBackup(t, n)
		stop := make(chan struct{})
		done := make(chan struct{})
		go func() {
			defer close(done)
			for i := byte(0); ; i++ {
				select {
				case <-stop:
					return
				default:
				}
				addresses := []netip.Addr{netip.AddrFrom4([4]byte{192, 0, 2, i})}
				_, _, err := n.Propose(n.ctx, Actor{ID: "test"},
					platform.PutNameServer{Label: "ns1", Addresses: addresses})
				must(t, err)
			}
		}()
		go func() {
			for last := uint32(0); ; {
				changed := n.fsm.nextChange()
				p, _ := n.State().PlatformConfig().ZoneByApex(parseName(t, "p-dns.test."))
				if last != 0 && int32(p.Serial-last) < 0 {
					t.Errorf("serial decreased from %d to %d at index %d", last, p.Serial, n.State().Index())
				}
				last = p.Serial
				select {
				case <-changed:
				case <-done:
					return
				}
			}
		}()
		for range 10 {
			mustRestore(t, n, snapshot)
		}
		close(stop)
		<-done
	})
}

// restoreWithHook restores the snapshot with [Backups.Restore], and calls hook during the leader's
// second append to its log.
func (mr *stepwiseRestore) restoreWithHook(ctx context.Context, hook func(leader *Node)) error {
	leader := mr.leader()
	var appends atomic.Int64
	fault := func() error {
		if isOnCallStack("StoreLogs") && appends.Add(1) == 2 {
			hook(leader)
		}
		return nil
	}
	leader.diskFaultHooks.log.Store(&fault)
	defer leader.diskFaultHooks.log.Store(nil)
	_, err := leader.Backups.Restore(ctx, Actor{}, bytes.NewReader(mr.snapshot), RestoreOptions{AllowUnsealed: true})
	return err
}

func TestConcurrentRestoreIsRejected(t *testing.T) {
	runStepwiseRestore(t, 10, func(t *testing.T, mr *stepwiseRestore) {
		var second error
		must(t, mr.restoreWithHook(timeoutContext(t, testTimeout), func(leader *Node) {
			_, second = leader.Backups.Restore(timeoutContext(t, time.Second), Actor{},
				bytes.NewReader(mr.snapshot), RestoreOptions{AllowUnsealed: true})
		}))
		if !errors.Is(second, ErrNotCommitted) || !strings.Contains(second.Error(), "in progress") {
			t.Errorf("concurrent Restore() = %v, want ErrNotCommitted because another is in progress", second)
		}
		mr.wantConverged(addTenant(t, mr.leader(), "after"), concatSorted(mr.tenants, []string{"after"})...)
	})
}

// Another restore aborts this one, as would happen if the leader lost and regained leadership.
func TestAbortedRestoreReturnsNotCommitted(t *testing.T) {
	runStepwiseRestore(t, 10, func(t *testing.T, mr *stepwiseRestore) {
		err := mr.restoreWithHook(timeoutContext(t, testTimeout), func(leader *Node) {
			leader.raft().Apply(encodeRestoreBegin(1, farDeadline, [32]byte{}), 0)
		})
		if !errors.Is(err, ErrNotCommitted) || !strings.Contains(err.Error(), "was aborted by") {
			t.Errorf("aborted Restore() = %v, want ErrNotCommitted with the rejection", err)
		}
		mr.wantConverged(addTenant(t, mr.leader(), "after"), "acme", "after")
	})
}

// A snapshot that is being written while a restore completes holds the earlier state, and the log
// continues after it.
func TestSnapshotDuringRestoreStaysValid(t *testing.T) {
	runStepwiseRestore(t, 2, func(t *testing.T, mr *stepwiseRestore) {
		leader := mr.leader()
		addTenants(t, leader, "gone", 10)
		mr.settle()
		reached := make(chan struct{})
		release := make(chan struct{})
		errc := make(chan error)
		var blocked atomic.Bool
		block := func() error {
			if blocked.CompareAndSwap(false, true) {
				close(reached)
				<-release
			}
			return nil
		}
		leader.diskFaultHooks.snapshots.Store(&block)
		go func() { errc <- leader.takeSnapshot() }()
		<-reached
		restored := mustRestore(t, leader, mr.snapshot)
		close(release)
		must(t, <-errc)
		if meta, _ := newestSnapshot(t, leader); meta.Index >= restored {
			t.Errorf("snapshot index = %d, want less than the restore's index %d", meta.Index, restored)
		}
		after, index := addTenants(t, leader, "after", 3)
		want := concatSorted(mr.tenants, after)
		mr.wantConverged(index, want...)
		id := leader.config.ID
		mr.kill(id)
		n := mr.openNode(id)
		wantTenants(t, n, want...)
		mr.stop(id)
		mr.start(id)
		mr.settle()
		mr.wantConverged(addTenant(t, mr.leader(), "later"), concatSorted(want, []string{"later"})...)
	})
}

// A snapshot must fail if InstallSnapshot replaces the state while it is being written. Raft would
// otherwise treat it as the newest.
func TestPersistFailsAfterSnapshotInstall(t *testing.T) {
	runCluster(t, 1, func(t *testing.T, c *simCluster) {
		c.startAll()
		c.settle()
		addTenant(t, c.leader(), "a")
		must(t, c.leader().takeSnapshot())
		id := c.leader().config.ID
		c.stop(id)
		n := c.openNode(id)
		n.fsm.lastDeliveredIndex = n.fsm.bootIndex
		pending, err := n.fsm.Snapshot()
		must(t, err)
		sink, err := n.disk.Snapshots.Create(1, n.State().Index(), 1, raft.Configuration{}, 1, n.raftTransport)
		must(t, err)
		defer sink.Cancel()
		_, r := newestSnapshot(t, n)
		must(t, n.fsm.Restore(r))
		if err := pending.Persist(sink); err == nil {
			t.Error("Persist after a snapshot install succeeded, want an error")
		}
	})
}

// All nodes agree on whether a restore happened, whichever append of the leader or of a follower
// the partition interrupts.
func TestLeaderPartitionedDuringRestore(t *testing.T) {
	if testing.Short() {
		t.Skip("skipping slow test in short mode")
	}
	const maxAppends = 12
	committed := 0
	for _, where := range []string{"leader", "followers"} {
		unknown, interrupted := 0, 0
		// The number of appends varies, because one may hold several chunks. A run may therefore
		// miss the last append, and is then repeated.
		for appendNum, tries := int64(1), 0; appendNum <= maxAppends && tries < 5; appendNum++ {
			t.Run(fmt.Sprintf("append %d of the %s", appendNum, where), func(t *testing.T) {
				tuning := hourScaleTuning()
				tuning.restoreChunkSize = 1 << 10
				runSim(t, tuning, func(t *testing.T, v *simCluster) {
					err := v.partitionDuringRestore(appendNum, where == "leader", appendNum%2 == 1)
					if err == nil {
						appendNum, tries = 0, tries+1
						if unknown > 0 {
							appendNum = maxAppends
						}
						return
					}
					interrupted++
					if errors.Is(err, ErrOutcomeUnknown) {
						unknown++
					}
					if v.operator.lastEffectiveRestore.index > 0 {
						committed++
					}
				})
			})
		}
		if interrupted < 3 || unknown == 0 {
			t.Errorf("%s: %d restores were interrupted, %d with an unknown outcome, want at least 3 and 1",
				where, interrupted, unknown)
		}
	}
	if committed == 0 {
		t.Error("no restore with an unknown outcome was committed, want at least one")
	}
}

// partitionDuringRestore starts a restore and isolates the leader during the given append, counted
// on the leader or on the followers. It checks the cluster against the reported outcome, and
// returns the error of the restore.
func (v *simCluster) partitionDuringRestore(appendNum int64, onLeader, kill bool) error {
	t := v.t
	addDomain(t, v.settle(), "send.customer.test.")
	v.healAndVerify()
	old := v.settle()
	id, snapshot := old.config.ID, v.saveAndVerifyBackup(old)
	must(t, v.trackedWrite(old, "since", time.Minute))
	var appends atomic.Int64
	fault := func() error {
		if isOnCallStack("StoreLogs") && appends.Add(1) == appendNum {
			v.isolate(id)
		}
		return nil
	}
	hooked := v.memberIDsExcept(id)
	if onLeader {
		hooked = []string{id}
	}
	for _, id := range hooked {
		v.nodes[id].diskFaultHooks.log.Store(&fault)
	}
	index, err := old.Backups.Restore(timeoutContext(t, time.Hour), Actor{ID: "test"},
		bytes.NewReader(snapshot.data), RestoreOptions{AllowUnsealed: true})
	for _, id := range hooked {
		v.nodes[id].diskFaultHooks.log.Store(nil)
	}
	survivors := v.memberIDsExcept(id)
	switch {
	case err == nil:
		v.operator.lastEffectiveRestore = restoreAttempt{index: index, tenants: snapshot.tenants}
		survivors = v.memberIDs()
	case !errors.Is(err, ErrOutcomeUnknown) && !errors.Is(err, ErrNotCommitted) && !errors.Is(err, ErrNoLeader):
		t.Errorf("Restore on a partitioned leader = %v, want ErrOutcomeUnknown, ErrNotCommitted or ErrNoLeader", err)
	case !hasTenant(old, "since"):
		t.Error("partitioned leader applied a restore that it does not know to be committed")
	default:
		v.operator.unresolvedRestore = &restoreAttempt{tenants: snapshot.tenants, tenantAddedBefore: "since", err: err}
		if kill {
			v.kill(id)
		}
	}
	must(t, v.trackedWrite(v.waitLeader(survivors...), "after", time.Minute))
	v.healAndVerify() // checks all nodes against the reported outcomes
	for id, n := range v.nodes {
		if n.fsm.restorePending.Load() {
			t.Errorf("%s still has a pending restore", id)
		}
		must(t, n.takeSnapshot())
	}
	return err
}

// If the caller cancels before the last entry, the restore is aborted and snapshots are possible
// again.
func TestCanceledRestoreIsAborted(t *testing.T) {
	runStepwiseRestore(t, 10, func(t *testing.T, mr *stepwiseRestore) {
		addTenant(t, mr.leader(), "kept")
		mr.settle()
		ctx, cancel := context.WithCancel(t.Context())
		err := mr.restoreWithHook(ctx, func(*Node) {
			cancel()
			time.Sleep(time.Second)
		})
		if !errors.Is(err, ErrNotCommitted) {
			t.Errorf("canceled Restore() = %v, want ErrNotCommitted", err)
		}
		leader := mr.settle()
		if leader.fsm.restorePending.Load() || leader.Backups.restoring.Load() {
			t.Fatal("the restore was not aborted")
		}
		must(t, leader.takeSnapshot())
		if !hasTenant(leader, "kept") {
			t.Error("canceled restore replaced the state")
		}
	})
}

// wrongVersionsKEKs is a KEK store that reports the wrong versions while outdated is set.
type wrongVersionsKEKs struct {
	keys.KEKStore
	outdated *atomic.Bool
}

func (k wrongVersionsKEKs) Versions() []uint16 {
	if k.outdated.Load() {
		return []uint16{7}
	}
	return k.KEKStore.Versions()
}

// Every node must be able to decrypt the private keys in a backup, not only the node that reads it.
func TestRestoreRequiresKEKOnAllNodes(t *testing.T) {
	runCluster(t, 3, func(t *testing.T, c *simCluster) {
		outdated := make(map[string]*atomic.Bool)
		c.editConfig = func(config *Config) {
			outdated[config.ID] = new(atomic.Bool)
			config.KEKs = wrongVersionsKEKs{config.KEKs, outdated[config.ID]}
		}
		c.startAll()
		n := c.settle()
		seedPlatform(t, n)
		addDomain(t, n, "send.customer.test.")
		backup := saveBackup(t, n)
		other := c.follower().config.ID
		outdated[other].Store(true)
		_, err := n.Backups.Restore(timeoutContext(t, testTimeout), Actor{ID: "test"},
			bytes.NewReader(backup), RestoreOptions{AllowUnsealed: true})
		if !errors.Is(err, ErrNotCommitted) || !strings.Contains(err.Error(), "node "+other+" has only versions [7]") {
			t.Errorf("Restore while %s lacks the KEK = %v, want ErrNotCommitted that names the node", other, err)
		}
		outdated[other].Store(false)
		mustRestore(t, n, backup)
	})
}

func TestRestoreRejectsBackupFromFuture(t *testing.T) {
	runCluster(t, 1, func(t *testing.T, c *simCluster) {
		c.startAll()
		n := c.settle()
		seedPlatform(t, n)
		backupAhead := func(lead time.Duration) []byte {
			st := n.State()
			st, _, _ = st.Apply(st.Index()+1,
				[]state.Entry{{Actor: "test", Command: state.AdvanceTime{To: time.Now().Add(lead).Unix()}}})
			var b bytes.Buffer
			must(t, st.WriteSnapshot(&b))
			return b.Bytes()
		}
		_, err := n.Backups.Restore(timeoutContext(t, testTimeout), Actor{ID: "test"},
			bytes.NewReader(backupAhead(25*time.Hour)), RestoreOptions{AllowUnsealed: true})
		if !errors.Is(err, ErrNotCommitted) || !strings.Contains(err.Error(), "a day ahead") {
			t.Errorf("Restore(25 hours ahead) = %v, want ErrNotCommitted because of the time", err)
		}
		mustRestore(t, n, backupAhead(23*time.Hour))
		mustRestore(t, n, backupAhead(25*time.Hour)) // now close to cluster time
	})
}

func TestRestoreErrorAfterLostLeadership(t *testing.T) {
	for endSent, want := range map[bool]error{false: ErrNoLeader, true: ErrOutcomeUnknown} {
		if err := classifyRestoreError(raft.ErrLeadershipLost, endSent); !errors.Is(err, want) {
			t.Errorf("error with endSent %t = %v, want %v", endSent, err, want)
		}
	}
}
