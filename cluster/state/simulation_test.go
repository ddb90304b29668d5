package state

import (
	"fmt"
	"os"
	"slices"
	"strconv"
	"testing"

	"pgregory.net/rapid"

	"authd/keys"
	"authd/zone"
)

// The simulation models these actors:
//   - Nodes apply a shared log, each up to its own index.
//   - A leader that can reach a majority proposes the steps that are due by its clock.
//   - Signers read the active key from any node.
//   - Behind each node, a worst-case resolver queries continuously, caches every answer for its
//     full TTL, and may return any answer that has not expired.
//
// The customers' DNS is modeled by [simCustomerRecord], and secondaries by [simSecondary].
const (
	numSimDomains = 6
	// The last domains, one in each mode, start without any customer records.
	numSimPendingDomains   = 2
	simStepsPerRun         = 200
	maxAccurateClockOffset = 12 // largest offset of an accurate clock, in seconds
)

// TestEverySignatureVerifiesThroughEveryCache runs the simulation with crashes, partitions, clock
// jumps, membership changes, rotations and emergencies. For a longer run, set AUTHD_LIFE_STEPS, for
// example to 1000000.
func TestEverySignatureVerifiesThroughEveryCache(t *testing.T) {
	want := 20_000
	if testing.Short() {
		want /= 5
	}
	if v := os.Getenv("AUTHD_LIFE_STEPS"); v != "" {
		n, err := strconv.Atoi(v)
		if err != nil {
			t.Fatalf("AUTHD_LIFE_STEPS=%q: %v", v, err)
		}
		want = n
	}
	initial := newInitialSimState(t)
	var total simCounts
	for total.steps < want {
		rapid.Check(t, func(t *rapid.T) {
			sim := newSimulation(t, initial)
			for range simStepsPerRun {
				sim.step()
			}
			total.add(sim.counts)
		})
		if t.Failed() {
			return
		}
	}
	t.Logf("%+v", total)
	if total.keySwitches*100 < total.steps || total.emergencies*100 < total.steps || total.revokedKeys*200 < total.steps || total.slotUniquenessChecks*500 < total.steps || total.firstActivations*1000 < total.steps || !total.secondarySimCounts.hasEnoughCoverage(total.steps) {
		t.Errorf("simulation exercised too few cases: %+v", total)
	}
}

type simCounts struct {
	steps, cacheChecks, keySwitches, emergencies, revokedKeys, slotUniquenessChecks, crashes, partitions, clockJumps, nodeRemovals, untrustedClockRounds int
	customerDNSEdits, dnsChecks, changedDNSChecks, verifiableSignatures, unverifiableSignatures, sameSelectorSwitches, firstActivations                  int
	secondarySimCounts
}

func (c *simCounts) add(o simCounts) {
	c.steps += o.steps
	c.cacheChecks += o.cacheChecks
	c.keySwitches += o.keySwitches
	c.emergencies += o.emergencies
	c.revokedKeys += o.revokedKeys
	c.slotUniquenessChecks += o.slotUniquenessChecks
	c.crashes += o.crashes
	c.partitions += o.partitions
	c.clockJumps += o.clockJumps
	c.nodeRemovals += o.nodeRemovals
	c.untrustedClockRounds += o.untrustedClockRounds
	c.customerDNSEdits += o.customerDNSEdits
	c.dnsChecks += o.dnsChecks
	c.changedDNSChecks += o.changedDNSChecks
	c.verifiableSignatures += o.verifiableSignatures
	c.unverifiableSignatures += o.unverifiableSignatures
	c.sameSelectorSwitches += o.sameSelectorSwitches
	c.firstActivations += o.firstActivations
	c.secondarySimCounts.add(o.secondarySimCounts)
}

// A simulation is one random history of a cluster.
type simulation struct {
	t                *rapid.T
	stateHistory     []State // stateHistory[i] is the state at index historyBaseIndex+i
	historyBaseIndex uint64
	trueTime         int64 // true time, which no node knows
	nodes            []*simNode
	leader           *simNode
	simSecondaries
	lastNodeID int
	// forcedRevocations holds the keys that an operator revoked, directly or through an emergency
	// rotation. Their signatures are allowed to fail.
	forcedRevocations    map[domainKeyID]bool
	keyNamesByDomain     map[ID][]zone.Name // every name at which the domain has had a key
	customerRecords      map[ID][]*simCustomerRecord
	nsecTTLs             map[ID]int64  // negative TTL of each customer zone that is signed with NSEC
	firstActivationIndex map[ID]uint64 // log index at which the first key became active
	lastEditedDomain     ID            // the domain whose customer made the last edit
	counts               simCounts
}

type domainKeyID struct {
	domain ID
	keyID  uint32
}

// A simNode is a node and the resolver cache behind it.
type simNode struct {
	id                int
	appliedIndex      uint64
	durableIndex      uint64 // the index that survives a crash
	up, partitioned   bool
	clockOffset       int64 // in seconds, relative to true time
	resolverCache     map[zone.Name]*resolverCacheEntry
	cacheSources      map[ID]cachedDomainVersion // the data from which the cache was last filled
	lastDeliveryByKey map[domainKeyID]int64      // when the node last reported each key as active
}

// A cachedDomainVersion is the version of a domain from which a cache was filled.
type cachedDomainVersion struct {
	answers     zone.Answers
	activeKeyID uint32
}

// A resolverCacheEntry holds every answer that a resolver may return for a name: the server's
// current answer, and earlier answers that have not expired.
type resolverCacheEntry struct {
	value               string
	ttl                 int64
	unexpiredOldAnswers []staleAnswer
}

type staleAnswer struct {
	value     string
	expiresAt int64
}

// newInitialSimState returns the state with which every simulation starts.
func newInitialSimState(t *testing.T) State {
	f := newFixture(t)
	for i := range numSimDomains {
		mode := zone.ModeDelegated
		if i%2 == 1 {
			mode = zone.ModeCNAME
		}
		if i == numSimDomains-numSimPendingDomains {
			f.mustApplyBatch([]Entry{{At: startTime, Actor: "admin-1", Command: SetSettings{Settings: Settings{ClusterID: "test"}}}})
		}
		f.mustApplyBatch([]Entry{{At: startTime, Actor: "admin-1", Command: newAddDomain(testID(uint64(i+1)), fmt.Sprintf("send.c%d.test", i), mode, "acme")}})
	}
	for _, c := range initialSecondaryCommands() {
		f.mustApplyBatch([]Entry{{At: startTime, Actor: "admin-1", Command: c}})
	}
	return f.st
}

func newSimulation(t *rapid.T, initial State) *simulation {
	sim := &simulation{t: t, trueTime: startTime, forcedRevocations: map[domainKeyID]bool{}, keyNamesByDomain: map[ID][]zone.Name{}, customerRecords: map[ID][]*simCustomerRecord{}, nsecTTLs: map[ID]int64{}, firstActivationIndex: map[ID]uint64{}}
	sim.stateHistory = []State{initial}
	sim.historyBaseIndex = initial.Index()
	for d := range initial.Domains(ID{}) {
		if d.State == DomainPending {
			sim.nsecTTLs[d.ID] = rapid.SampledFrom([]int64{0, 60, 3600, maxAggressiveNSECTTL}).Draw(t, "signed with NSEC")
		}
		for range max(1, len(d.Targets.Keys)) {
			value := simRecordValue{customerRecordCorrect, "", CustomerRecordTTL}
			if d.State == DomainPending {
				value = simRecordValue{customerRecordAbsent, "", sim.negativeTTL(d.ID, CustomerRecordTTL)}
			}
			sim.customerRecords[d.ID] = append(sim.customerRecords[d.ID], &simCustomerRecord{current: value, observedValues: []valueObservation{{value, sim.historyBaseIndex, 0}}})
		}
	}
	for range rapid.SampledFrom([]int{3, 3, 5}).Draw(t, "nodes") {
		sim.addNode()
	}
	sim.initSecondaries()
	return sim
}

func (sim *simulation) latestState() State { return sim.stateHistory[len(sim.stateHistory)-1] }

func (sim *simulation) stateAt(index uint64) State {
	return sim.stateHistory[index-sim.historyBaseIndex]
}

// addNode adds a node that has caught up with the log.
func (sim *simulation) addNode() {
	sim.lastNodeID++
	n := &simNode{id: sim.lastNodeID, up: true, resolverCache: map[zone.Name]*resolverCacheEntry{}, cacheSources: map[ID]cachedDomainVersion{}, lastDeliveryByKey: map[domainKeyID]int64{}}
	n.clockOffset = int64(rapid.IntRange(-maxAccurateClockOffset, maxAccurateClockOffset).Draw(sim.t, "clock"))
	n.appliedIndex = sim.latestState().Index()
	n.durableIndex = sim.latestState().Index()
	sim.nodes = append(sim.nodes, n)
	// The node has never answered before, so its cache has no stale answers.
	for d := range sim.latestState().Domains(ID{}) {
		sim.fillResolverCache(n, sim.latestState(), d)
	}
	for _, r := range n.resolverCache {
		r.unexpiredOldAnswers = nil
	}
}

func (sim *simulation) step() {
	sim.counts.steps++
	sim.advanceTime()
	sim.refreshResolverCaches() // caches the answers served while time passed
	switch action := rapid.IntRange(0, 99).Draw(sim.t, "what"); {
	case action < 2: // rapid draws small numbers more often
		sim.rotateEmergency()
	case action < 4:
		sim.manualKeyChange()
	case action < 5:
		sim.jumpClocks()
	case action < 7:
		sim.crashNode()
	case action < 12:
		sim.restartNodes()
	case action < 16:
		sim.partitionNode()
	case action < 30:
		sim.healPartitions()
	case action < 40:
		sim.addOrRemoveNode()
	}
	if rapid.IntRange(0, 7).Draw(sim.t, "customer edits") == 0 {
		sim.editCustomerDNS()
	}
	sim.disturbRandomSecondary()
	sim.electLeader()
	sim.runDNSChecks()
	sim.replicate()
	sim.transferZones()
	sim.refreshResolverCaches()
	sim.manageSecondaries()
	sim.runKeySteps()
	sim.replicate()
	sim.refreshResolverCaches()
	sim.checkInvariants()
	sim.compactLog()
}

// advanceTime advances the clock by seconds, by hours, or to the next due key step.
func (sim *simulation) advanceTime() {
	before := sim.trueTime
	switch choice := rapid.IntRange(0, 9).Draw(sim.t, "time"); {
	case choice < 6:
		sim.trueTime += int64(rapid.IntRange(0, 400).Draw(sim.t, "seconds"))
	case choice < 8:
		sim.trueTime += int64(rapid.IntRange(0, 48).Draw(sim.t, "hours")) * 3600
	default:
		soonest := int64(0)
		for d := range sim.latestState().Domains(ID{}) {
			if _, due, ok := d.Ring().NextStep(sim.latestState().RotationPolicy(d)); ok && due > sim.trueTime && (soonest == 0 || due < soonest) {
				soonest = due
			}
		}
		sim.trueTime = max(sim.trueTime, soonest)
	}
	for _, n := range sim.allServers() {
		for _, r := range n.resolverCache {
			r.unexpiredOldAnswers = slices.DeleteFunc(r.unexpiredOldAnswers, func(a staleAnswer) bool { return a.expiresAt < before })
		}
	}
}

func (sim *simulation) randomNode(label string) *simNode {
	return sim.nodes[rapid.IntRange(0, len(sim.nodes)-1).Draw(sim.t, label)]
}

// crashNode stops a random node, which loses the entries that it has not synced.
func (sim *simulation) crashNode() {
	n := sim.randomNode("crash")
	if !n.up {
		return
	}
	for _, r := range n.resolverCache {
		r.unexpiredOldAnswers = append(r.unexpiredOldAnswers, staleAnswer{r.value, sim.trueTime + r.ttl})
	}
	n.up, n.appliedIndex = false, n.durableIndex
	n.cacheSources = map[ID]cachedDomainVersion{}
	sim.counts.crashes++
}

// restartNodes restarts random crashed nodes. They answer from their own disk even if they are
// partitioned.
func (sim *simulation) restartNodes() {
	for _, n := range sim.nodes {
		n.up = n.up || rapid.Bool().Draw(sim.t, "restart")
	}
}

func (sim *simulation) partitionNode() {
	sim.randomNode("partition").partitioned = true
	sim.counts.partitions++
}

func (sim *simulation) healPartitions() {
	for _, n := range sim.nodes {
		n.partitioned = n.partitioned && rapid.Bool().Draw(sim.t, "stays cut")
	}
}

// jumpClocks skews the clocks of a minority of nodes, and corrects the others.
func (sim *simulation) jumpClocks() {
	numSkewed := rapid.IntRange(0, (len(sim.nodes)-1)/2).Draw(sim.t, "wrong clocks")
	offset := rapid.SampledFrom([]int64{3600, -3600, 40, -40, 10 * 365 * 86400, -10 * 365 * 86400}).Draw(sim.t, "leap")
	first := rapid.IntRange(0, len(sim.nodes)-1).Draw(sim.t, "from")
	for i := range sim.nodes {
		n := sim.nodes[(first+i)%len(sim.nodes)]
		n.clockOffset = int64(rapid.IntRange(-maxAccurateClockOffset, maxAccurateClockOffset).Draw(sim.t, "clock"))
		if i < numSkewed {
			n.clockOffset += offset
		}
	}
	sim.counts.clockJumps++
}

// addOrRemoveNode changes the membership if there is a leader. The model assumes that the operator
// has taken a removed node out of all address records.
func (sim *simulation) addOrRemoveNode() {
	if sim.leader == nil || len(sim.nodes) <= 3 && rapid.Bool().Draw(sim.t, "add first") {
		if sim.leader != nil && len(sim.nodes) < 5 {
			sim.addNode()
		}
		return
	}
	if victim := sim.randomNode("gone"); len(sim.nodes) > 3 && victim != sim.leader && sim.majorityClocksAccurate(victim) {
		sim.nodes = slices.DeleteFunc(sim.nodes, func(n *simNode) bool { return n == victim })
		sim.counts.nodeRemovals++
	}
}

// majorityClocksAccurate reports whether a majority of the nodes other than without have accurate
// clocks. The cluster cannot detect a majority with the same wrong time.
func (sim *simulation) majorityClocksAccurate(without *simNode) bool {
	accurate := 0
	for _, n := range sim.nodes {
		if n != without && max(n.clockOffset, -n.clockOffset) <= maxAccurateClockOffset {
			accurate++
		}
	}
	return accurate > (len(sim.nodes)-1)/2
}

// canReach reports whether two nodes can communicate.
func (sim *simulation) canReach(n, o *simNode) bool {
	return n == o || n.up && o.up && !n.partitioned && !o.partitioned
}

// electLeader usually keeps a leader that has a quorum. Otherwise it elects a node that has one, if
// any, and brings that node up to date.
func (sim *simulation) electLeader() {
	if sim.leader != nil && sim.hasQuorum(sim.leader) && rapid.IntRange(0, 9).Draw(sim.t, "stays") > 0 {
		return
	}
	sim.leader = nil
	first := rapid.IntRange(0, len(sim.nodes)-1).Draw(sim.t, "leader")
	for i := range sim.nodes {
		if n := sim.nodes[(first+i)%len(sim.nodes)]; n.up && sim.hasQuorum(n) {
			sim.leader = n
			n.appliedIndex = sim.latestState().Index()
			return
		}
	}
}

func (sim *simulation) hasQuorum(n *simNode) bool {
	reachable := 0
	for _, o := range sim.nodes {
		if n.up && sim.canReach(n, o) {
			reachable++
		}
	}
	return reachable > len(sim.nodes)/2 && slices.Contains(sim.nodes, n)
}

// replicate advances each node that the leader can reach by a random number of entries.
func (sim *simulation) replicate() {
	if sim.leader == nil {
		return
	}
	for _, n := range sim.nodes {
		if !sim.canReach(sim.leader, n) {
			continue
		}
		lag := int(sim.latestState().Index() - n.appliedIndex)
		if n == sim.leader {
			n.appliedIndex += uint64(lag)
		} else if lag > 0 {
			n.appliedIndex += uint64(rapid.IntRange(0, lag).Draw(sim.t, "applied"))
		}
		if rapid.Bool().Draw(sim.t, "synced") {
			n.durableIndex = n.appliedIndex
		}
	}
}

// proposalTime returns the timestamp for the leader's next proposal, and whether the leader's clock
// is trusted. It mirrors the clock logic of package cluster.
func (sim *simulation) proposalTime() (at int64, trusted bool) {
	stateTime := sim.latestState().Time()
	leaderTime := sim.trueTime + sim.leader.clockOffset
	agree := 0
	for _, n := range sim.nodes {
		if skew := n.clockOffset - sim.leader.clockOffset; sim.canReach(sim.leader, n) && skew <= keys.ClockSkewMargin/2 && skew >= -keys.ClockSkewMargin/2 {
			agree++
		}
	}
	if agree <= len(sim.nodes)/2 {
		return stateTime, false
	}
	return max(leaderTime, stateTime), leaderTime >= stateTime-5
}

// commit applies c on the leader and appends the new state to the log.
func (sim *simulation) commit(at int64, actor string, c Command) Result {
	before := sim.latestState()
	next, results, _ := before.Apply(before.Index()+1, []Entry{{At: at, Actor: actor, Command: c}})
	sim.stateHistory = append(sim.stateHistory, next)
	sim.checkKeySwitches(before, next, c)
	sim.leader.appliedIndex = next.Index()
	return results[0]
}

// allNodesCaughtUp reports whether the leader can reach every node and all of them have applied the
// whole log. If so, the nodes also sync it to disk.
func (sim *simulation) allNodesCaughtUp() bool {
	for _, n := range sim.nodes {
		if !sim.canReach(sim.leader, n) || n.appliedIndex != sim.latestState().Index() {
			return false
		}
	}
	for _, n := range sim.nodes {
		n.durableIndex = n.appliedIndex
	}
	return true
}

// runKeySteps proposes the key steps that are due, as the leader's rotator would.
func (sim *simulation) runKeySteps() {
	if sim.leader == nil {
		return
	}
	at, trusted := sim.proposalTime()
	if !trusted {
		sim.counts.untrustedClockRounds++
		return
	}
	propagated := sim.allNodesCaughtUp()
	for _, task := range sim.latestState().Due(64, at) {
		d, _ := sim.latestState().Domain(task.Domain)
		if task.IsDomainExpiry {
			if d.State != DomainPending {
				sim.t.Fatalf("domain %s is due to expire, but is not pending", task.Domain)
			}
			continue // the customer may still create the records
		}
		c := StepKey{Domain: task.Domain, Step: task.Step}
		switch task.Step.Kind {
		case keys.StepConfirm:
			if !propagated || !sim.secondariesServeKey(task, at) {
				continue
			}
		case keys.StepRevoke:
			if !propagated {
				continue
			}
			c.Step.Usage = sim.keyUsage(task)
		case keys.StepPublish:
			m := sim.nextKeyMaterial(task.Domain)
			c.Material = &m
		}
		if r := sim.commit(at, "rotator", c); r.Rejection != nil {
			continue // an earlier task changed the ring
		}
		switch c.Step.Kind {
		case keys.StepActivate:
			sim.counts.keySwitches++
		case keys.StepRevoke:
			sim.counts.revokedKeys++
		}
		// Changes made in this round have not propagated yet.
		propagated = propagated && c.Step.Kind != keys.StepPublish && c.Step.Kind != keys.StepActivate
	}
}

func (sim *simulation) keyUsage(task DueTask) *keys.RetiredKeyUsage {
	usage := &keys.RetiredKeyUsage{AllNodesReported: true, SignersSwitched: rapid.Bool().Draw(sim.t, "switched")}
	for _, n := range sim.nodes {
		usage.LastDeliveryAt = max(usage.LastDeliveryAt, n.lastDeliveryByKey[domainKeyID{task.Domain, task.Step.KeyID}])
	}
	return usage
}

func (sim *simulation) nextKeyMaterial(id ID) keys.Material {
	d, _ := sim.latestState().Domain(id)
	ring := d.Ring()
	selector := ""
	if ring.Mode == keys.UniqueSelectors {
		selector = fakeSelector(sim.latestState().Time(), ring.NextID)
	}
	return fakeKeyMaterial(ring.NextID, selector, fmt.Sprintf("P%dx%s", ring.NextID, id))
}

func (sim *simulation) randomDomain() *Domain {
	d, _ := sim.latestState().Domain(testID(uint64(rapid.IntRange(1, numSimDomains).Draw(sim.t, "domain"))))
	return d
}

// rotateEmergency starts an emergency rotation of a random domain, which must never be rejected.
func (sim *simulation) rotateEmergency() {
	if sim.leader == nil {
		return
	}
	at, _ := sim.proposalTime()
	d := sim.randomDomain()
	active, ok := d.Ring().ActiveKey(keys.RSA2048)
	c := RotateKeys{Domain: d.ID, To: RotateEmergency}
	if ok {
		c.FromSelector = d.Selector(active)
	}
	c.OldKeyAction = rapid.SampledFrom([]keys.OldKeyAction{keys.ActionRetire, keys.ActionRevoke, keys.ActionRevokeAfterSignersSwitch}).Draw(sim.t, "action")
	c.KeyStoreCompromised = rapid.IntRange(0, 3).Draw(sim.t, "store") == 0
	before := d.Ring()
	if r := sim.commit(at, "admin-1", c); r.Rejection != nil {
		sim.t.Fatalf("emergency rotation of %s was rejected: %s", d.Name, r.Rejection.Message)
	}
	sim.counts.emergencies++
	if c.OldKeyAction != keys.ActionRetire {
		sim.forcedRevocations[domainKeyID{d.ID, active.ID}] = true
	}
	after, _ := sim.latestState().Domain(d.ID)
	for _, k := range before.Keys {
		// Record the keys that were revoked because the store leaked, or to free a slot.
		current, ok := after.Ring().KeyByID(k.ID)
		// In CNAME mode, a retired key loses its slot to the next key, either now or when that key
		// is generated. A key that leaked with the store stays only until its signers have
		// switched.
		if !ok || current.Stage == keys.Revoked || current.RevokeDeadline != 0 || after.Ring().Mode == keys.FixedSlots && current.Stage == keys.Retired {
			sim.forcedRevocations[domainKeyID{d.ID, k.ID}] = true
		}
	}
}

// manualKeyChange starts a rotation or revokes a key without force. The state machine may reject a
// single rotation or a revocation.
func (sim *simulation) manualKeyChange() {
	if sim.leader == nil {
		return
	}
	at, _ := sim.proposalTime()
	d := sim.randomDomain()
	switch rapid.IntRange(0, 3).Draw(sim.t, "manual change") {
	case 0:
		// In a bulk rotation, the ring keeps a pending switch until its standby key is ready.
		id := testID(1<<40 + sim.latestState().Index())
		spec := RotationSpec{Scope: RotationScope{Domains: []ID{d.ID}}, OldKeyAction: keys.ActionRetire, Drill: rapid.Bool().Draw(sim.t, "drill")}
		if r := sim.commit(at, "admin-1", StartRotation{id, spec}); r.Rejection != nil {
			sim.t.Fatalf("planned rotation of %s was rejected: %s", d.Name, r.Rejection.Message)
		}
		sim.commit(at, "rotator", AdvanceRotation{ID: id})
		return
	case 1:
		sim.commit(at, "admin-1", RotateKeys{Domain: d.ID, To: RotateToNext})
		return
	}
	list := d.Ring().Keys
	if len(list) == 0 {
		return // the store leaked before the first key was activated
	}
	k := list[rapid.IntRange(0, len(list)-1).Draw(sim.t, "key")]
	if r := sim.commit(at, "admin-1", RevokeKey{Domain: d.ID, Selector: d.Selector(k)}); r.Rejection == nil {
		sim.forcedRevocations[domainKeyID{d.ID, k.ID}] = true
	}
}
