package cluster

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"net/netip"
	"strings"
	"sync/atomic"
	"testing"
	"testing/iotest"
	"time"

	"github.com/hashicorp/raft"

	"authd/cluster/state"
	"authd/cluster/state/accounts"
	"authd/cluster/state/nodes"
	"authd/cluster/state/platform"
	"authd/keys"
)

// saved is a node's snapshot.
func saved(t testing.TB, n *Node) []byte {
	t.Helper()
	var b bytes.Buffer
	_, err := n.Backups.Save(within(t, ample), &b)
	must(t, err)
	return b.Bytes()
}

// restore restores a snapshot and returns the index at which it did.
func restore(t testing.TB, n *Node, snapshot []byte) (index uint64) {
	t.Helper()
	index, err := n.Backups.Restore(within(t, ample), Actor{ID: "test"}, bytes.NewReader(snapshot), RestoreOptions{AllowUnsealed: true})
	must(t, err)
	return index
}

// restore restores a snapshot at the leader, also if another one falls meanwhile.
func (c *testCluster) restore(snapshot []byte) (index uint64) {
	c.t.Helper()
	eventually(c.t, "a restore", func() (ok bool) {
		var err error
		index, err = c.leader().Backups.Restore(within(c.t, ample), Actor{ID: "test"}, bytes.NewReader(snapshot), RestoreOptions{AllowUnsealed: true})
		return err == nil
	})
	return index
}

// Whoever has the machine that saves backups can read them, and write others. Only the cluster can seal one.
func TestBackupThatTheClusterDidNotWriteIsNotRestored(t *testing.T) {
	c := newTestCluster(t, 1)
	c.startAll()
	n := c.leader()
	seed(t, n)
	eventually(t, "the root secret", func() bool {
		_, ok := n.State().Nodes().Secret(nodes.RootSecretName)
		return ok
	})
	sealed := saved(t, n)
	snapshot := sealed[:len(sealed)-sealLength]
	m, err := state.ReadSnapshot(NewSealReader(iotest.OneByteReader(bytes.NewReader(sealed))))
	must(t, err)
	var planted bytes.Buffer
	m, _, _ = m.Apply(m.Index()+1, []state.Entry{{At: m.Time(), Actor: "thief", Command: accounts.AddTenant{ID: "thief", Name: "Thief"}}})
	must(t, m.WriteSnapshot(&planted))

	try := func(snapshot []byte, accept RestoreOptions) error {
		_, err := n.Backups.Restore(within(t, ample), Actor{ID: "test"}, bytes.NewReader(snapshot), accept)
		return err
	}
	for what, bad := range map[string][]byte{
		"has no seal":   snapshot,
		"seal of the b": append(bytes.Clone(planted.Bytes()), sealed[len(snapshot):]...),
		"bytes behind":  append(bytes.Clone(sealed), '\n'),
	} {
		if err := try(bad, RestoreOptions{}); err == nil || !strings.Contains(err.Error(), what) {
			t.Errorf("%s: %v", what, err)
		}
	}
	if _, ok := n.State().Accounts().Tenant("thief"); ok {
		t.Error("the thief is in the cluster")
	}
	must(t, try(sealed, RestoreOptions{}))
	must(t, try(snapshot, RestoreOptions{AllowUnsealed: true}))
}

// A backup of the demo contains domains that count as verified although nobody proved them.
func TestRestoreRejectsBackupWithoutVerification(t *testing.T) {
	c := newTestCluster(t, 1)
	c.startAll()
	n := c.leader()
	seed(t, n) // with verification off
	demo := saved(t, n)
	restore(t, n, demo)

	settle(t, n, state.SetSettings{Settings: state.Settings{ClusterID: "test"}})
	write(t, n, "later")
	_, err := n.Backups.Restore(within(t, ample), Actor{ID: "test"}, bytes.NewReader(demo), RestoreOptions{AllowMissingKeys: true, AllowUnsealed: true})
	if !errors.Is(err, ErrNotCommitted) || !strings.Contains(err.Error(), "authd dev") {
		t.Errorf("Restore(demo backup) = %v, want ErrNotCommitted that names authd dev", err)
	}
	if n.State().Settings().VerificationDisabled || !has(n, "later") {
		t.Error("Restore(demo backup) changed the state, want no change")
	}
}

// What is restored has to be past all that was shown, the writes of its last moment too.
func TestSerialsGoOnWhereWritesDoDuringARestore(t *testing.T) {
	c := newTestCluster(t, 1)
	c.startAll()
	n := c.leader()
	seed(t, n)
	snapshot := saved(t, n)
	stop, ended := make(chan struct{}), make(chan struct{})
	go func() {
		defer close(ended)
		for i := byte(0); ; i++ {
			select {
			case <-stop:
				return
			default:
			}
			_, _, err := n.Propose(n.ctx, Actor{ID: "test"}, platform.PutNameServer{Label: "ns1", Addresses: []netip.Addr{netip.AddrFrom4([4]byte{192, 0, 2, i})}})
			must(t, err)
		}
	}()
	go func() {
		for last := uint32(0); ; {
			changed := n.fsm.next()
			p, _ := n.State().PlatformConfig().ZoneByApex(parseName(t, "p-dns.test."))
			if last != 0 && int32(p.Serial-last) < 0 {
				t.Errorf("the serial went from %d to %d at index %d", last, p.Serial, n.State().Index())
			}
			last = p.Serial
			select {
			case <-changed:
			case <-ended:
				return
			}
		}
	}()
	for range 10 {
		restore(t, n, snapshot)
	}
	close(stop)
	<-ended
}

// restoring restores the snapshot, and has something happen when the leader stores the second
// of some appends.
func (h *byHand) restoring(ctx context.Context, amid func(leader *Node)) error {
	leader := h.leader()
	var appends atomic.Int64
	fault := func() error {
		if calledBy("StoreLogs") && appends.Add(1) == 2 {
			amid(leader)
		}
		return nil
	}
	leader.faults.log.Store(&fault)
	defer leader.faults.log.Store(nil)
	_, err := leader.Backups.Restore(ctx, Actor{}, bytes.NewReader(h.snapshot), RestoreOptions{AllowUnsealed: true})
	return err
}

func TestOfTwoRestoresAtOnceOneIsRefused(t *testing.T) {
	restoreByHand(t, 10, func(t *testing.T, h *byHand) {
		var second error
		must(t, h.restoring(within(t, ample), func(leader *Node) {
			_, second = leader.Backups.Restore(within(t, time.Second), Actor{}, bytes.NewReader(h.snapshot), RestoreOptions{AllowUnsealed: true})
		}))
		if !errors.Is(second, ErrNotCommitted) || !strings.Contains(second.Error(), "under way") {
			t.Errorf("amid another: %v", second)
		}
		h.wantEverywhere(write(t, h.leader(), "after"), sorted(h.tenants, []string{"after"})...)
	})
}

// As when its leader lost the leadership meanwhile and leads again.
func TestRestoreThatWasEndedInTheMiddleIsSaidNotToHaveBeen(t *testing.T) {
	restoreByHand(t, 10, func(t *testing.T, h *byHand) {
		err := h.restoring(within(t, ample), func(leader *Node) { leader.raft().Apply(encodeBegin(1, whenever, [32]byte{}), 0) })
		if !errors.Is(err, ErrNotCommitted) || !strings.Contains(err.Error(), "given up before") {
			t.Errorf("ended by another: %v", err)
		}
		h.wantEverywhere(write(t, h.leader(), "after"), "acme", "after")
	})
}

// A snapshot that is being written while the state is restored is of what was before, and
// the log goes on behind it.
func TestSnapshotWrittenDuringARestoreIsGood(t *testing.T) {
	restoreByHand(t, 2, func(t *testing.T, h *byHand) {
		leader := h.leader()
		_, before := writeMany(t, leader, "gone", 10)
		h.waitAll(before)
		reached, release, made := make(chan struct{}), make(chan struct{}), make(chan error)
		var held atomic.Bool
		hold := func() error {
			if held.CompareAndSwap(false, true) {
				close(reached)
				<-release
			}
			return nil
		}
		leader.faults.snapshots.Store(&hold)
		go func() { made <- leader.snapshot() }()
		<-reached
		restored := restore(t, leader, h.snapshot)
		close(release)
		must(t, <-made)
		if meta, _ := newestSnapshot(t, leader); meta.Index >= restored {
			t.Errorf("the snapshot is of %d, restored at %d", meta.Index, restored)
		}
		after, index := writeMany(t, leader, "after", 3)
		want := sorted(h.tenants, after)
		h.wantEverywhere(index, want...)
		id := leader.c.ID
		h.kill(id)
		n := h.open(id)
		wantTenants(t, n, want...)
		must(t, n.Close(t.Context()))
		h.start(id)
		h.wantEverywhere(write(t, h.leader(), "later"), sorted(want, []string{"later"})...)
	})
}

// A snapshot that another took the place of while it was written is none: the library
// would take it for the newer.
func TestSnapshotThatAnInstallOvertookIsNotTaken(t *testing.T) {
	c := newTestCluster(t, 1)
	c.startAll()
	write(t, c.leader(), "a")
	must(t, c.leader().snapshot())
	id := c.leader().c.ID
	c.stop(id)
	n := c.open(id)
	n.fsm.fed = n.fsm.startedAt
	under, err := n.fsm.Snapshot()
	must(t, err)
	sink, err := n.disk.Snapshots.Create(1, n.State().Index(), 1, raft.Configuration{}, 1, n.transport)
	must(t, err)
	defer sink.Cancel()
	_, r := newestSnapshot(t, n)
	must(t, n.fsm.Restore(r))
	if err := under.Persist(sink); err == nil {
		t.Error("a snapshot of what was before an install was taken after it")
	}
}

// Whether a restore came to be is the same everywhere, wherever its leader is cut off: once
// it has stored something, or once a follower has.
func TestLeaderCutOffInARestore(t *testing.T) {
	if testing.Short() {
		t.Skip("skipping slow test in short mode")
	}
	const most = 12
	came := 0
	for _, where := range []string{"leader", "followers"} {
		unknown, cut := 0, 0
		// How many appends there are differs: some hold several pieces. So the last may be
		// missed.
		for append, tries := int64(1), 0; append <= most && tries < 5; append++ {
			t.Run(fmt.Sprintf("append %d of the %s", append, where), func(t *testing.T) {
				tuning := hourly()
				tuning.piece = 1 << 10
				inVirtualTime(t, tuning, func(t *testing.T, v *virtual) {
					err := v.cutOffAt(append, where == "leader", append%2 == 1)
					if err == nil {
						if append, tries = 0, tries+1; unknown > 0 {
							append = most
						}
						return
					}
					cut++
					if errors.Is(err, ErrOutcomeUnknown) {
						unknown++
					}
					if v.operator.last.index > 0 {
						came++
					}
				})
			})
		}
		if cut < 3 || unknown == 0 {
			t.Errorf("%s: %d were cut off, %d of them at the end", where, cut, unknown)
		}
	}
	if came == 0 {
		t.Error("no restore of unknown outcome came to be")
	}
}

// cutOffAt cuts a leader off that restores, in an append of its own or of the followers, and
// says what it said of it.
func (v *virtual) cutOffAt(append int64, own, kill bool) error {
	t := v.t
	claim(t, v.waitLeader(), "send.customer.test.")
	v.settle()
	old := v.waitLeader()
	id, snapshot := old.c.ID, v.snapshot(old)
	must(t, v.write(old, "since", time.Minute))
	var appends atomic.Int64
	fault := func() error {
		if calledBy("StoreLogs") && appends.Add(1) == append {
			v.isolate(id)
		}
		return nil
	}
	hooked := v.others(id)
	if own {
		hooked = []string{id}
	}
	for _, id := range hooked {
		v.nodes[id].faults.log.Store(&fault)
	}
	index, err := old.Backups.Restore(within(t, time.Hour), Actor{ID: "test"}, bytes.NewReader(snapshot.data), RestoreOptions{AllowUnsealed: true})
	for _, id := range hooked {
		v.nodes[id].faults.log.Store(nil)
	}
	goOn := v.others(id)
	switch {
	case err == nil:
		v.operator.last, goOn = tried{index: index, tenants: snapshot.tenants}, v.ids()
	case !errors.Is(err, ErrOutcomeUnknown) && !errors.Is(err, ErrNotCommitted):
		t.Errorf("restored by a leader that was cut off: %v", err)
	case !has(old, "since"):
		t.Error("it shows what it does not know of others")
	default:
		v.operator.open = &tried{tenants: snapshot.tenants, witness: "since", err: err}
		if kill {
			v.kill(id)
		}
	}
	must(t, v.write(v.waitLeader(goOn...), "after", time.Minute))
	v.settle() // holds all nodes against what was said
	for id, n := range v.nodes {
		if n.fsm.open.Load() {
			t.Errorf("a restore is open at %s", id)
		}
		must(t, n.snapshot())
	}
	return err
}

// Who asked may go away. Before the end that gives the restore up, and snapshots are made
// again.
func TestRestoreThatNobodyWaitsForIsGivenUp(t *testing.T) {
	restoreByHand(t, 10, func(t *testing.T, h *byHand) {
		h.waitAll(write(t, h.leader(), "kept"))
		ctx, cancel := context.WithCancel(t.Context())
		err := h.restoring(ctx, func(*Node) {
			cancel()
			time.Sleep(time.Second)
		})
		if !errors.Is(err, ErrNotCommitted) {
			t.Errorf("given up in the middle: %v", err)
		}
		leader := h.leader()
		h.wait("the restore to be given up", time.Minute, func() bool { return !leader.fsm.open.Load() && !leader.Backups.restoring.Load() })
		must(t, leader.snapshot())
		if !has(leader, "kept") {
			t.Error("it was restored all the same")
		}
	})
}

// lateKEKs lacks a key-encryption key while its file is an old one.
type lateKEKs struct {
	keys.KEKStore
	late *atomic.Bool
}

func (k lateKEKs) Versions() []uint16 {
	if k.late.Load() {
		return []uint16{7}
	}
	return k.KEKStore.Versions()
}

// Each node must be able to open the private keys of a backup, not only the one that reads it.
func TestBackupWhoseKeysAnotherNodeCannotOpenIsNotRestored(t *testing.T) {
	c := newTestCluster(t, 3)
	late := make(map[string]*atomic.Bool)
	c.config = func(config *Config) {
		late[config.ID] = new(atomic.Bool)
		config.KEKs = lateKEKs{config.KEKs, late[config.ID]}
	}
	c.startAll()
	n := c.leader()
	seed(t, n)
	claim(t, n, "send.customer.test.")
	backup := saved(t, n)
	other := c.follower().c.ID
	late[other].Store(true)
	_, err := n.Backups.Restore(within(t, ample), Actor{ID: "test"}, bytes.NewReader(backup), RestoreOptions{AllowUnsealed: true})
	if !errors.Is(err, ErrNotCommitted) || !strings.Contains(err.Error(), "node "+other+" holds [7]") {
		t.Errorf("%s lacks the key-encryption key, and the restore says: %v", other, err)
	}
	late[other].Store(false)
	c.restore(backup)
}
