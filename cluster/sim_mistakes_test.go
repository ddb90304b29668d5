package cluster

import (
	"bytes"
	"fmt"
	"io/fs"
	"maps"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"authd/internal/testenv"
	"authd/keys"
	"authd/state"
)

// TestClusterSurvivesWrongClocksAndDisks injects the faults that operators and hardware cause, each
// combined with a crash, a partition or a compaction. A simulated operator then does only what the
// nodes' issues and errors advise. Afterward the cluster must be healthy, every acknowledged write
// that survived on some disk must be in the state or set aside, and no key may have been revoked.
func TestClusterSurvivesWrongClocksAndDisks(t *testing.T) {
	testenv.MarkSlow(t)
	first := testenv.Get(t, 0)
	for i := range testenv.Size[uint64](1, 10) {
		seed := first + i
		for _, size := range []int{1, 2, 3, 5} {
			t.Run(fmt.Sprintf("seed=%d/size=%d", seed, size), func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) { runMistakes(t, size, rand.New(rand.NewPCG(seed, uint64(size)))) })
			})
		}
	}
}

// The last initial member to start contacts all others before it listens.
func TestCloneOfInitialMemberIsDetected(t *testing.T) {
	runSim(t, hourScaleTuning(), func(t *testing.T, c *simCluster) {
		sim := &mistakeSim{simCluster: c}
		defer sim.stopClone()
		sim.startClone("node-3", true)
		sim.waitCloneDetected()
	})
}

func TestCloneThatStartsFirstIsDetected(t *testing.T) {
	runSim(t, hourScaleTuning(), func(t *testing.T, c *simCluster) {
		sim := &mistakeSim{simCluster: c}
		defer sim.stopClone()
		id := sim.memberIDsExcept(sim.waitLeader().config.ID)[0]
		sim.stop(id)
		sim.startClone(id, true)
		time.Sleep(sim.maxElectionDuration()) // the clone opens all connections that it needs
		sim.start(id)
		sim.waitCloneDetected()
	})
}

// A mistakeSim is a simulated cluster whose history may fork, so that the usual invariants do not
// apply.
type mistakeSim struct {
	*simCluster
	rand       *rand.Rand
	domain     state.ID // its first key is retired throughout the test
	numWrites  int
	mustRemain map[string]bool // acknowledged tenants that have survived on some disk
	clone      *Node           // a second process of some member, or nil
	backupDir  string          // a copy of a sole node's data from before it was damaged
}

// After a recovery, the cluster's snapshot lists the survivor as the only member. If the survivor
// is later replaced, the new node receives that snapshot, and must still accept the current leader.
func TestJoinFromSnapshotThatLacksLeader(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		sim := startMistakeSim(t, 3, nil)
		sim.recoverFromBestNode()
		survivor := sim.waitLeader().config.ID
		sim.followAdvice()
		sim.stop(survivor)
		sim.replace(survivor, sim.waitLeader(sim.memberIDsExcept(survivor)...))
		sim.followAdvice()
		sim.verify()
		sim.shutdown()
	})
}

// startMistakeSim starts a healthy cluster that has a retired key.
func startMistakeSim(t *testing.T, size int, r *rand.Rand) *mistakeSim {
	sim := &mistakeSim{
		simCluster: newSimCluster(t, size, hourScaleTuning()),
		rand:       r,
		mustRemain: make(map[string]bool),
	}
	sim.enableLeaderJobs()
	sim.splitBrain = true
	t.Cleanup(sim.stopClone)
	sim.startAll()
	seedPlatform(t, sim.waitLeader())
	sim.installCA()
	shortenCaches(t, sim.waitLeader())
	sim.domain = addDomain(t, sim.waitLeader(), "send.customer.test.")
	time.Sleep(3 * time.Minute)
	mustCommit(t, sim.waitLeader(), state.RequestRotation{Domain: sim.domain})
	time.Sleep(5 * time.Second)
	sim.followAdvice()
	return sim
}

func runMistakes(t *testing.T, size int, r *rand.Rand) {
	sim := startMistakeSim(t, size, r)
	faults := []func(){
		sim.stepSomeClocks, func() {
			sim.stepClocks(size, 366*day)
		}, sim.rollBackRandomDisk, sim.rollBackLeaderDisk, sim.rollBackMajority,
		sim.divergeSilently, sim.cloneNode, sim.swapAddresses, sim.damageByte, sim.damageByte, sim.damageByte,
	}
	for _, i := range r.Perm(len(faults)) {
		sim.backupDir = ""
		sim.writeSome()
		faults[i]()
		sim.heal()
		sim.setAllClocks(0)
		sim.followAdvice()
		sim.verify()
	}
	sim.shutdown()
}

func (sim *mistakeSim) note(format string, args ...any) {
	fmt.Fprintf(sim.log, "%s: test: %s", sim.elapsed(), fmt.Sprintf(format, args...))
}

func (sim *mistakeSim) randomMember() string {
	ids := sim.memberIDs()
	return ids[sim.rand.IntN(len(ids))]
}

// writeSome tries a few writes through random nodes, and returns the acknowledged tenants.
func (sim *mistakeSim) writeSome() (acked []string) {
	for range 1 + sim.rand.IntN(6) {
		time.Sleep(time.Duration(sim.rand.IntN(5000)) * time.Millisecond)
		sim.numWrites++
		tenant := fmt.Sprintf("written-%04d", sim.numWrites)
		if n := sim.nodes[sim.randomMember()]; n != nil && sim.trackedWrite(n, tenant, 10*time.Second) == nil {
			sim.mustRemain[tenant] = true
			acked = append(acked, tenant)
		}
	}
	time.Sleep(time.Second) // lets the followers apply the last write
	return acked
}

// addOrdinaryFault starts one of the faults that Raft is designed for.
func (sim *mistakeSim) addOrdinaryFault() {
	id := sim.randomMember()
	kind := []string{"none", "kill", "isolate", "compact"}[sim.rand.IntN(4)]
	sim.note("ordinary fault: %s %s", kind, id)
	switch kind {
	case "kill":
		sim.stopIfRunning(id, sim.kill)
	case "isolate":
		sim.isolate(id)
	case "compact":
		for _, n := range sim.nodes {
			if n.raft() != nil {
				compactLog(n) // fails harmlessly if there is nothing new
			}
		}
	}
}

// tryStart starts a stopped node, and returns the error that authd serve would print.
func (sim *mistakeSim) tryStart(id string) error {
	n, err := sim.openOnHost(id, sim.nodeConfig(id))
	if err != nil {
		return err
	}
	if err := n.Start(); err != nil {
		n.Close(sim.t.Context())
		return err
	}
	sim.register(n)
	return nil
}

func (sim *mistakeSim) stepSomeClocks() {
	magnitudes := []time.Duration{20 * time.Second, 10 * time.Minute,
		3 * time.Hour, 30 * day, 366 * day, 20 * 366 * day}
	skew := magnitudes[sim.rand.IntN(len(magnitudes))] * time.Duration(2*sim.rand.IntN(2)-1)
	size := len(sim.memberIDs())
	sim.stepClocks([]int{1, size/2 + 1, size}[sim.rand.IntN(3)], skew)
}

// stepClocks makes count clocks wrong for a few minutes, and may restart their nodes meanwhile.
func (sim *mistakeSim) stepClocks(count int, skew time.Duration) {
	ids := sim.memberIDs()
	sim.rand.Shuffle(len(ids), func(i, j int) { ids[i], ids[j] = ids[j], ids[i] })
	sim.note("clocks of %v step by %s", ids[:count], skew)
	for _, id := range ids[:count] {
		sim.clocks[id].setSkew(skew)
	}
	sim.writeSome()
	time.Sleep(2 * time.Minute)
	sim.addOrdinaryFault()
	for _, id := range ids[:count] {
		if sim.rand.IntN(2) == 0 {
			sim.stopIfRunning(id, sim.kill)
			must(sim.t, sim.tryStart(id))
		}
	}
	sim.writeSome()
	time.Sleep(2 * time.Minute)
}

// copyDataDir returns a copy of a node's data directory, like a snapshot of its virtual machine.
func (sim *mistakeSim) copyDataDir(id string) string {
	synctest.Wait()
	dir, err := os.MkdirTemp(sim.dir, "copy-")
	must(sim.t, err)
	must(sim.t, os.CopyFS(dir, os.DirFS(sim.dataDir(id))))
	return dir
}

func (sim *mistakeSim) rollBackRandomDisk() { sim.rollBackDisks(sim.randomMember()) }
func (sim *mistakeSim) rollBackLeaderDisk() { sim.rollBackDisks(sim.waitLeader().config.ID) }

func (sim *mistakeSim) rollBackMajority() {
	ids := sim.memberIDs()
	sim.rollBackDisks(ids[:len(ids)/2+1]...)
}

// rollBackDisks restores the disks of some nodes to an earlier copy, and lets them run for a while.
func (sim *mistakeSim) rollBackDisks(ids ...string) {
	copies := make(map[string]string)
	for _, id := range ids {
		copies[id] = sim.copyDataDir(id)
	}
	for range sim.rand.IntN(4) {
		// After the rollback, the nodes will reuse the terms that these restarts begin.
		sim.stop(ids[0])
		must(sim.t, sim.tryStart(ids[0]))
		sim.waitLeader()
	}
	for _, tenant := range sim.writeSome() {
		survives := slices.ContainsFunc(sim.memberIDs(), func(id string) bool {
			return copies[id] == "" && hasTenant(sim.nodes[id], tenant)
		})
		if !survives {
			delete(sim.mustRemain, tenant)
		}
	}
	sim.note("disks of %v are rolled back", ids)
	for _, id := range ids {
		sim.kill(id)
	}
	for _, id := range ids {
		must(sim.t, os.RemoveAll(sim.dataDir(id)))
		must(sim.t, os.Rename(copies[id], sim.dataDir(id)))
	}
	if sim.rand.IntN(2) == 0 {
		// The other nodes are away, so that a second history can grow.
		for _, id := range sim.memberIDs() {
			if copies[id] == "" {
				sim.isolate(id)
			}
		}
	}
	for _, id := range ids {
		must(sim.t, sim.tryStart(id))
	}
	time.Sleep(20 * time.Second)
	sim.writeSome()
	sim.addOrdinaryFault()
	sim.writeSome()
}

// divergeSilently gives one node a write that the others lack, as a bug would, and compares the
// states. The write must be kept, because the odd node out may be the one that is right.
func (sim *mistakeSim) divergeSilently() {
	leader := sim.waitLeader()
	others := sim.memberIDsExcept(leader.config.ID)
	if len(others) == 0 {
		return
	}
	n := sim.nodes[others[sim.rand.IntN(len(others))]]
	sim.numWrites++
	tenant := fmt.Sprintf("written-%04d", sim.numWrites)
	sim.note("%s alone gets %s", n.config.ID, tenant)
	synctest.Wait()
	corruptStateWithTenant(sim.t, n, tenant)
	must(sim.t, leader.WaitApplied(sim.t.Context(), addTenant(sim.t, leader, fmt.Sprintf("after-%d", sim.numWrites))))
	time.Sleep(time.Second)
	must(sim.t, n.takeSnapshot())
	sim.mustRemain[tenant] = true
	r, err := leader.checkConsistency(timeoutContext(sim.t, time.Minute))
	if err != nil || r.verdict == verdictAgreed {
		sim.t.Fatalf("checkConsistency() = %+v, %v; want a difference", r, err)
	}
	time.Sleep(time.Minute)
	sim.kill(n.config.ID)
}

// cloneNode starts a copy of a node on another host. The cluster must report that, and the two
// sides of a later partition must not both accept writes.
func (sim *mistakeSim) cloneNode() {
	id := sim.randomMember()
	if len(sim.memberIDs()) == 1 {
		return // no other node could notice
	}
	sim.startClone(id, sim.rand.IntN(2) == 0)
	sim.waitCloneDetected()
	sim.isolate(id)
	time.Sleep(30 * time.Second)
	if sim.trackedWrite(sim.clone, fmt.Sprintf("through-clone-%d", sim.numWrites), 10*time.Second) == nil {
		sim.t.Error("the clone acknowledged a write")
	}
	sim.writeSome()
}

// startClone starts a copy of a node on another host. If keepAddress is set, the copy advertises
// the original's address.
func (sim *mistakeSim) startClone(id string, keepAddress bool) {
	sim.note("%s is cloned", id)
	const host = "clone"
	sim.clocks[host] = new(skewedClock)
	config := sim.nodeConfig(id)
	config.DataDir, config.Bind = sim.copyDataDir(id), host+":7300"
	if keepAddress {
		config.Advertise = sim.member(id).Address
	}
	clone, err := sim.openOnHost(host, config)
	must(sim.t, err)
	sim.clone = clone
	must(sim.t, clone.Start())
	clone.QueryCatchUpIndex(sim.t.Context())
}

func (sim *mistakeSim) waitCloneDetected() {
	others := sim.memberIDsExcept(sim.clone.config.ID)
	sim.waitUntil("the clone to be fenced and reported", time.Minute, func() bool {
		must(sim.t, sim.clone.CheckMembership()) // as authd serve does every second
		return sim.clone.fence.divergence() != nil && slices.ContainsFunc(others, func(other string) bool {
			return reportsDiverged(sim.nodes[other], "the duplicate of "+sim.clone.config.ID)
		})
	})
}

func (sim *mistakeSim) stopClone() {
	if sim.clone != nil {
		sim.clone.Close(sim.t.Context())
		sim.clone = nil
	}
}

func (sim *mistakeSim) swapAddresses() {
	if len(sim.memberIDs()) < 2 {
		return
	}
	order := sim.rand.Perm(len(sim.memberIDs()))
	member := func(i int) *Member {
		return &sim.members[slices.Index(sim.members, sim.member(sim.memberIDs()[i]))]
	}
	a, b := member(order[0]), member(order[1])
	sim.note("%s and %s swap addresses", a.ID, b.ID)
	sim.stop(a.ID)
	sim.stop(b.ID)
	a.Address, b.Address = b.Address, a.Address
	must(sim.t, sim.tryStart(a.ID))
	must(sim.t, sim.tryStart(b.ID))
	sim.addOrdinaryFault()
	sim.writeSome()
}

// damageByte changes one byte in one of the files of a node.
func (sim *mistakeSim) damageByte() {
	sim.addOrdinaryFault()
	sim.writeSome()
	id := sim.randomMember()
	sim.stopIfRunning(id, sim.stop)
	if len(sim.memberIDs()) == 1 {
		sim.backupDir = sim.copyDataDir(id)
	}
	files := sim.readFiles(sim.dataDir(id), func(path string) bool { return !isSetAside(path) })
	paths := slices.Sorted(maps.Keys(files))
	path := paths[sim.rand.IntN(len(paths))]
	if sim.rand.IntN(2) == 0 {
		path = filepath.Join(sim.dataDir(id), "raft.db")
	}
	content := files[path]
	if len(content) == 0 {
		return
	}
	// Most of raft.db is unused, so choose a byte near one that is not zero.
	offset := sim.rand.IntN(len(bytes.TrimRight(content, "\x00")))
	for offset+8 < len(content) && bytes.Equal(content[offset:offset+8], make([]byte, 8)) {
		offset++
	}
	content[offset] ^= byte(1 + sim.rand.IntN(255))
	sim.note("byte %d of %s is damaged", offset, path)
	must(sim.t, os.WriteFile(path, content, 0o600))
	if len(sim.memberIDs()) == 1 {
		// The damage may have hit the only copy of a write.
		remaining := sim.readFiles(sim.dataDir(id), holdsReplicatedData)
		maps.DeleteFunc(sim.mustRemain, func(tenant string, _ bool) bool { return !anyContains(remaining, tenant) })
	}
}

func isSetAside(path string) bool {
	return strings.Contains(path, "/set-aside/") || strings.Contains(path, "/broken/")
}

func holdsReplicatedData(path string) bool {
	return filepath.Base(path) == "raft.db" || filepath.Base(path) == "state.bin"
}

// readFiles returns the contents of the files below dir that match, by path.
func (sim *mistakeSim) readFiles(dir string, match func(path string) bool) map[string][]byte {
	files := make(map[string][]byte)
	must(sim.t, filepath.WalkDir(dir, func(path string, e fs.DirEntry, err error) error {
		if err == nil && e.Type().IsRegular() && match(path) {
			files[path], err = os.ReadFile(path)
		}
		return err
	}))
	return files
}

func anyContains(files map[string][]byte, text string) bool {
	for _, content := range files {
		if bytes.Contains(content, []byte(text)) {
			return true
		}
	}
	return false
}

// verify checks the cluster after the operator has followed all advice.
func (sim *mistakeSim) verify() {
	sim.t.Helper()
	leader := sim.waitLeader()
	if r, err := leader.checkConsistency(timeoutContext(sim.t, time.Minute)); err != nil || r.verdict != verdictAgreed {
		sim.t.Fatalf("%s: checkConsistency() = %+v, %v; want agreement", sim.elapsed(), r, err)
	}
	var setAside map[string][]byte
	for tenant := range sim.mustRemain {
		if hasTenant(leader, tenant) {
			continue
		}
		if setAside == nil {
			setAside = sim.readFiles(sim.dir, func(path string) bool {
				return isSetAside(path) && holdsReplicatedData(path)
			})
		}
		if !anyContains(setAside, tenant) {
			sim.t.Fatalf("%s: the acknowledged write %s is neither in the state nor set aside", sim.elapsed(), tenant)
		}
		delete(sim.mustRemain, tenant)
	}
	if d, ok := leader.State().Domain(sim.domain); ok {
		if stage := d.Rings[0].Slots[0].Stage; stage != keys.Retired && stage != keys.Active {
			sim.t.Fatalf("%s: the retired key was revoked, three weeks early", sim.elapsed())
		}
	}
	if ahead := time.Until(leader.Now()); ahead > maxUnconfirmedJump+maxClockSkew || ahead < -maxClockSkew {
		sim.t.Fatalf("%s: cluster time is %s ahead of the true time", sim.elapsed(), ahead)
	}
}
