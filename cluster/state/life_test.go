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

// The model: nodes apply one log, each as far as it got; a leader that reaches
// most of them proposes what is due by its clock; signers read the active key at
// any node; and at each node hangs a cache that asks all the time, keeps every
// answer for its full TTL, and may say any of those still valid. The customers' DNS, which leads there, is
// in life_customer_test.go, and name servers that others run are in life_secondary_test.go.
const (
	simDomains             = 6 // the last two are new, one of each mode: their customers have no record yet
	simPendingDomains      = 2
	simStepsPerRun         = 200 // steps of one history
	maxAccurateClockOffset = 12  // by how many seconds a clock may be off that is right
)

// TestEverySignatureVerifiesThroughEveryCache takes the model through crashes,
// partitions, clocks that leap, nodes that come and go, rotations and
// emergencies. AUTHD_LIFE_STEPS=1000000 makes it longer than it is for every day.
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
	if total.switches*100 < total.steps || total.emergencies*100 < total.steps || total.revoked*200 < total.steps || total.slotChecks*500 < total.steps || total.firstActivations*1000 < total.steps || !total.secondaryCounts.hasEnoughCoverage(total.steps) {
		t.Errorf("too little happened: %+v", total)
	}
}

type simCounts struct {
	steps, cacheChecks, switches, emergencies, revoked, slotChecks, crashes, partitions, clockJumps, nodeRemovals, untrustedClockRounds int
	edits, dnsChecks, changedDNSChecks, verifiable, unverifiable, inPlaceSwitches, firstActivations                                     int
	secondaryCounts
}

func (c *simCounts) add(o simCounts) {
	c.steps += o.steps
	c.cacheChecks += o.cacheChecks
	c.switches += o.switches
	c.emergencies += o.emergencies
	c.revoked += o.revoked
	c.slotChecks += o.slotChecks
	c.crashes += o.crashes
	c.partitions += o.partitions
	c.clockJumps += o.clockJumps
	c.nodeRemovals += o.nodeRemovals
	c.untrustedClockRounds += o.untrustedClockRounds
	c.edits += o.edits
	c.dnsChecks += o.dnsChecks
	c.changedDNSChecks += o.changedDNSChecks
	c.verifiable += o.verifiable
	c.unverifiable += o.unverifiable
	c.inPlaceSwitches += o.inPlaceSwitches
	c.firstActivations += o.firstActivations
	c.secondaryCounts.add(o.secondaryCounts)
}

// life is one history.
type simulation struct {
	t      *rapid.T
	log    []State // log[i] is the machine at index base+i
	base   uint64
	now    int64 // true time, which nobody knows
	nodes  []*simNode
	leader *simNode
	simSecondaries
	lastNodeID int
	// requested are keys whose revocation somebody asked for: mail signed with
	// them may fail.
	forcedRevocations    map[domainKeyID]bool
	keyNames             map[ID][]zone.Name // every key name the domain ever had
	customerRecords      map[ID][]*customerRecord
	nsecTTLs             map[ID]int64  // for how long caches deny new names in a customer's zone that is signed with NSEC
	firstActivationIndex map[ID]uint64 // the index at which a domain's first key signed
	lastEdited           ID            // whose customer changed something last
	counts               simCounts
}

type domainKeyID struct {
	domain ID
	id     uint32
}

// lifeNode is one node with the cache behind it.
type simNode struct {
	id              int
	applied         uint64
	synced          uint64 // what a crash leaves
	up, partitioned bool
	clockOffset     int64 // how far its clock is off
	cache           map[zone.Name]*cacheEntry
	cacheSources    map[ID]cacheSource    // what cache was filled from last
	lastDeliveryAt  map[domainKeyID]int64 // when it last said that a key signs
}

// drawnDomain is what a cache was filled from.
type cacheSource struct {
	answers     zone.Answers
	activeKeyID uint32 // ID of the active key
}

// remembered is what a cache may say of a name: what the node says, and what it
// said and is still valid.
type cacheEntry struct {
	value string
	ttl   int64
	stale []staleAnswer
}

type staleAnswer struct {
	value     string
	expiresAt int64
}

// lifeFounded is the machine that every history begins with.
func newInitialSimState(t *testing.T) State {
	f := newFixture(t)
	for i := range simDomains {
		mode := zone.ModeDelegated
		if i%2 == 1 {
			mode = zone.ModeCNAME
		}
		if i == simDomains-simPendingDomains {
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
	sim := &simulation{t: t, now: startTime, forcedRevocations: map[domainKeyID]bool{}, keyNames: map[ID][]zone.Name{}, customerRecords: map[ID][]*customerRecord{}, nsecTTLs: map[ID]int64{}, firstActivationIndex: map[ID]uint64{}}
	sim.log, sim.base = []State{initial}, initial.Index()
	for d := range initial.Domains(ID{}) {
		if d.State == DomainPending {
			sim.nsecTTLs[d.ID] = rapid.SampledFrom([]int64{0, 60, 3600, maxAggressiveNSECTTL}).Draw(t, "signed with NSEC")
		}
		for range max(1, len(d.Targets.Keys)) {
			value := recordValue{valueCorrect, "", CustomerTTL}
			if d.State == DomainPending {
				value = recordValue{valueAbsent, "", sim.negativeTTL(d.ID, CustomerTTL)}
			}
			sim.customerRecords[d.ID] = append(sim.customerRecords[d.ID], &customerRecord{current: value, history: []valueObservation{{value, sim.base, 0}}})
		}
	}
	for range rapid.SampledFrom([]int{3, 3, 5}).Draw(t, "nodes") {
		sim.addNode()
	}
	sim.initSecondaries()
	return sim
}

func (sim *simulation) latestState() State { return sim.log[len(sim.log)-1] }

func (sim *simulation) stateAt(index uint64) State { return sim.log[index-sim.base] }

// join adds a node, which serves once it is as far as the others.
func (sim *simulation) addNode() {
	sim.lastNodeID++
	n := &simNode{id: sim.lastNodeID, up: true, cache: map[zone.Name]*cacheEntry{}, cacheSources: map[ID]cacheSource{}, lastDeliveryAt: map[domainKeyID]int64{}}
	n.clockOffset = int64(rapid.IntRange(-maxAccurateClockOffset, maxAccurateClockOffset).Draw(sim.t, "clock"))
	n.applied, n.synced = sim.latestState().Index(), sim.latestState().Index()
	sim.nodes = append(sim.nodes, n)
	// It answers for the first time: there is nothing that it said before.
	for d := range sim.latestState().Domains(ID{}) {
		sim.fillCache(n, sim.latestState(), d)
	}
	for _, r := range n.cache {
		r.stale = nil
	}
}

func (sim *simulation) step() {
	sim.counts.steps++
	sim.advanceTime()
	sim.refreshCaches() // what was answered until now
	switch action := rapid.IntRange(0, 99).Draw(sim.t, "what"); {
	case action < 2: // small numbers are drawn more often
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
	sim.changeSecondary()
	sim.electLeader()
	sim.runDNSChecks()
	sim.replicate()
	sim.transferZones()
	sim.refreshCaches()
	sim.manageSecondaries()
	sim.runKeySteps()
	sim.replicate()
	sim.refreshCaches()
	sim.checkInvariants()
	sim.compactLog()
}

// pass lets time go on: some seconds, or to what is due next.
func (sim *simulation) advanceTime() {
	before := sim.now
	switch choice := rapid.IntRange(0, 9).Draw(sim.t, "time"); {
	case choice < 6:
		sim.now += int64(rapid.IntRange(0, 400).Draw(sim.t, "seconds"))
	case choice < 8:
		sim.now += int64(rapid.IntRange(0, 48).Draw(sim.t, "hours")) * 3600
	default:
		soonest := int64(0)
		for d := range sim.latestState().Domains(ID{}) {
			if _, due, ok := d.Ring().NextStep(sim.latestState().Policy(d)); ok && due > sim.now && (soonest == 0 || due < soonest) {
				soonest = due
			}
		}
		sim.now = max(sim.now, soonest)
	}
	for _, n := range sim.allServers() {
		for _, r := range n.cache {
			r.stale = slices.DeleteFunc(r.stale, func(a staleAnswer) bool { return a.expiresAt < before })
		}
	}
}

func (sim *simulation) randomNode(label string) *simNode {
	return sim.nodes[rapid.IntRange(0, len(sim.nodes)-1).Draw(sim.t, label)]
}

// crash ends a node; what it had not synced is gone.
func (sim *simulation) crashNode() {
	n := sim.randomNode("crash")
	if !n.up {
		return
	}
	for _, r := range n.cache {
		r.stale = append(r.stale, staleAnswer{r.value, sim.now + r.ttl})
	}
	n.up, n.applied = false, n.synced
	n.cacheSources = map[ID]cacheSource{}
	sim.counts.crashes++
}

// restart brings a node back, dark or not: it answers from its own disk.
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

// leap puts the clocks of a minority wrong, and the others' right.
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

// replaceNode takes a node out, which its operator says is out of every address
// list, and adds another, while a leader is there to do so.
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

// mostAreRight says whether most clocks are right without a node. If most were wrong alike, nobody could know.
func (sim *simulation) majorityClocksAccurate(without *simNode) bool {
	accurate := 0
	for _, n := range sim.nodes {
		if n != without && max(n.clockOffset, -n.clockOffset) <= maxAccurateClockOffset {
			accurate++
		}
	}
	return accurate > (len(sim.nodes)-1)/2
}

// reaches says whether two nodes hear each other.
func (sim *simulation) canReach(n, o *simNode) bool {
	return n == o || n.up && o.up && !n.partitioned && !o.partitioned
}

// elect finds a leader that reaches most of the nodes and has the whole log.
func (sim *simulation) electLeader() {
	if sim.leader != nil && sim.hasQuorum(sim.leader) && rapid.IntRange(0, 9).Draw(sim.t, "stays") > 0 {
		return
	}
	sim.leader = nil
	first := rapid.IntRange(0, len(sim.nodes)-1).Draw(sim.t, "leader")
	for i := range sim.nodes {
		if n := sim.nodes[(first+i)%len(sim.nodes)]; n.up && sim.hasQuorum(n) {
			sim.leader = n
			n.applied = sim.latestState().Index()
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

// replicate takes the nodes that hear the leader some way on.
func (sim *simulation) replicate() {
	if sim.leader == nil {
		return
	}
	for _, n := range sim.nodes {
		if !sim.canReach(sim.leader, n) {
			continue
		}
		lag := int(sim.latestState().Index() - n.applied)
		if n == sim.leader {
			n.applied += uint64(lag)
		} else if lag > 0 {
			n.applied += uint64(rapid.IntRange(0, lag).Draw(sim.t, "applied"))
		}
		if rapid.Bool().Draw(sim.t, "synced") {
			n.synced = n.applied
		}
	}
}

// stamp is what the leader's clock gives a proposal: as cluster/clock has it.
func (sim *simulation) proposalTime() (at int64, trusted bool) {
	stateTime, leaderTime := sim.latestState().Time(), sim.now+sim.leader.clockOffset
	agree := 0
	for _, n := range sim.nodes {
		if skew := n.clockOffset - sim.leader.clockOffset; sim.canReach(sim.leader, n) && skew <= keys.ClockMargin/2 && skew >= -keys.ClockMargin/2 {
			agree++
		}
	}
	if agree <= len(sim.nodes)/2 {
		return stateTime, false
	}
	return max(leaderTime, stateTime), leaderTime >= stateTime-5
}

// commit applies a command as the leader.
func (sim *simulation) commit(at int64, actor string, c Command) Result {
	before := sim.latestState()
	next, results, _ := before.Apply(before.Index()+1, []Entry{{At: at, Actor: actor, Command: c}})
	sim.log = append(sim.log, next)
	sim.checkKeySwitches(before, next, c)
	sim.leader.applied = next.Index()
	return results[0]
}

// served says whether every node answers with all that is committed, and has it on
// its disk: the barrier.
func (sim *simulation) propagationCheck() bool {
	for _, n := range sim.nodes {
		if !sim.canReach(sim.leader, n) || n.applied != sim.latestState().Index() {
			return false
		}
	}
	for _, n := range sim.nodes {
		n.synced = n.applied
	}
	return true
}

// rotate does what the leader's rotator would.
func (sim *simulation) runKeySteps() {
	if sim.leader == nil {
		return
	}
	at, trusted := sim.proposalTime()
	if !trusted {
		sim.counts.untrustedClockRounds++
		return
	}
	propagated := sim.propagationCheck()
	for _, task := range sim.latestState().Due(64, at) {
		if d, _ := sim.latestState().Domain(task.Domain); task.Expire {
			if d.State != DomainPending {
				sim.t.Fatalf("domain %s expires", task.Domain)
			}
			continue // its customer may still come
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
			continue // the tasks before it changed the ring
		}
		switch c.Step.Kind {
		case keys.StepActivate:
			sim.counts.switches++
		case keys.StepRevoke:
			sim.counts.revoked++
		}
		// What was published in this round is served by nobody yet.
		propagated = propagated && c.Step.Kind != keys.StepPublish && c.Step.Kind != keys.StepActivate
	}
}

func (sim *simulation) keyUsage(task DueTask) *keys.Usage {
	usage := &keys.Usage{Complete: true, SignersSwitched: rapid.Bool().Draw(sim.t, "switched")}
	usage.LastQueryAt = sim.now - int64(rapid.IntRange(0, 6*86400).Draw(sim.t, "asked"))
	if d, _ := sim.latestState().Domain(task.Domain); sim.latestState().HasUncountedQueries(d) {
		usage.LastQueryAt = sim.now
	}
	for _, n := range sim.nodes {
		usage.LastDeliveryAt = max(usage.LastDeliveryAt, n.lastDeliveryAt[domainKeyID{task.Domain, task.Step.KeyID}])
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
	return fakeMaterial(ring.NextID, selector, fmt.Sprintf("P%dx%s", ring.NextID, id))
}

func (sim *simulation) randomDomain() *Domain {
	d, _ := sim.latestState().Domain(testID(uint64(rapid.IntRange(1, simDomains).Draw(sim.t, "claim"))))
	return d
}

// emergency replaces a key, which is never refused.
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
	c.OldKeyAction = rapid.SampledFrom([]keys.OldKeyAction{keys.ActionRetire, keys.ActionRevoke, keys.ActionRevokeWhenSwitched}).Draw(sim.t, "action")
	c.StoreCompromised = rapid.IntRange(0, 3).Draw(sim.t, "store") == 0
	before := d.Ring()
	if r := sim.commit(at, "admin-1", c); r.Rejection != nil {
		sim.t.Fatalf("an emergency of %s was refused: %s", d.Name, r.Rejection.Message)
	}
	sim.counts.emergencies++
	if c.OldKeyAction != keys.ActionRetire {
		sim.forcedRevocations[domainKeyID{d.ID, active.ID}] = true
	}
	after, _ := sim.latestState().Domain(d.ID)
	for _, k := range before.Keys { // revoked with the store, or to make room
		current, ok := after.Ring().KeyByID(k.ID)
		// In slots a retired key makes room for the next, now or when that is made;
		// one that leaked with the store waits for its signers at most.
		if !ok || current.Stage == keys.Revoked || current.RevokeDeadline != 0 || after.Ring().Mode == keys.FixedSlots && current.Stage == keys.Retired {
			sim.forcedRevocations[domainKeyID{d.ID, k.ID}] = true
		}
	}
}

// byHand rotates, or revokes a key that does not sign; either may be refused.
func (sim *simulation) manualKeyChange() {
	if sim.leader == nil {
		return
	}
	at, _ := sim.proposalTime()
	d := sim.randomDomain()
	switch rapid.IntRange(0, 3).Draw(sim.t, "by hand") {
	case 0: // as many domains are: where its standby is not ready the ring keeps the wish
		id := testID(1<<40 + sim.latestState().Index())
		spec := RotationSpec{Scope: RotationScope{Domains: []ID{d.ID}}, OldKeyAction: keys.ActionRetire, Drill: rapid.Bool().Draw(sim.t, "drill")}
		if r := sim.commit(at, "admin-1", StartRotation{id, spec}); r.Rejection != nil {
			sim.t.Fatalf("a planned rotation of %s was refused: %s", d.Name, r.Rejection.Message)
		}
		sim.commit(at, "rotator", AdvanceRotation{ID: id})
		return
	case 1:
		sim.commit(at, "admin-1", RotateKeys{Domain: d.ID, To: RotateToNext})
		return
	}
	list := d.Ring().Keys
	if len(list) == 0 {
		return // the store leaked before the first key signed
	}
	k := list[rapid.IntRange(0, len(list)-1).Draw(sim.t, "key")]
	if r := sim.commit(at, "admin-1", RevokeKey{Domain: d.ID, Selector: d.Selector(k)}); r.Rejection == nil {
		sim.forcedRevocations[domainKeyID{d.ID, k.ID}] = true
	}
}
