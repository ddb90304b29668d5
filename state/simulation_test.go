package state

import (
	"flag"
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/miekg/dns"
	"pgregory.net/rapid"

	"authd/internal/testenv"
	"authd/keys"
	"authd/zone"
	"authd/zone/dnsdata"
)

// The simulation models these actors:
//   - Nodes apply a shared log, each up to its own index.
//   - A leader that can reach a majority proposes the steps that are due by its clock.
//   - A signer reads each active key at the last moment, and uses it until the lease ends.
//   - Behind each node, a worst-case resolver queries continuously, caches every answer for twice
//     its TTL, and may return any answer that has not expired. After SERVFAIL, it asks another node.
//
// The customers' DNS is modeled by [simCustomerRecord], and secondaries by [simSecondary].
const (
	numSimDomains = 6
	// The last domains, one in each mode, start without any customer records.
	numSimPendingDomains   = 2
	simStepsPerRun         = 200
	maxAccurateClockOffset = 12 // largest offset of a leader's time, in seconds
	simStaleAfter          = 10 // seconds after which a node that lacks an entry is stale

	// These are the documented promises, in seconds, less what two leaders' clocks can differ by.
	simSkew    = 2 * maxAccurateClockOffset
	simLease   = 7*day - simSkew
	simTransit = 15*day - simSkew
	simTimeout = 5*60 - simSkew
)

// TestEverySignatureVerifiesThroughEveryCache runs the simulation with crashes, partitions, clock
// jumps, membership changes, rotations and emergencies. It draws 500 histories at its long size.
func TestEverySignatureVerifiesThroughEveryCache(t *testing.T) {
	if testenv.IsLong() {
		checks := flag.Lookup("rapid.checks").Value // rapid has no setting for one test
		defer checks.Set(checks.String())
		checks.Set("500")
	}
	// A domain's first key waits less for the nodes if there is no secondary.
	withoutSecondaries := newInitialSimState(t)
	withSecondaries := newInitialSimState(t, initialSecondaryCommands()...)
	total := map[string]int{}
	rapid.Check(t, func(t *rapid.T) {
		initial := withSecondaries
		if rapid.IntRange(0, 2).Draw(t, "secondaries") == 2 {
			initial = withoutSecondaries
		}
		sim := newSimulation(t, initial)
		sim.counts = total
		for range simStepsPerRun {
			sim.step()
		}
	})
	t.Logf("%+v", total)
	// Each case must occur once in the given number of steps.
	for name, steps := range map[string]int{
		"keySwitches": 100, "emergencies": 100, "revokedKeys": 200, "drainedKeys": 1000, "firstActivations": 1000,
		"cacheChecks": 1, "verifiableSignatures": 1, "excusedFailures": 5000, "servfails": 1000, "clockJumps": 200,
		"transfers": 5, "stops": 200, "markDowns": 2000, "removals": 2000, "nsListings": 2000, "lastResorts": 2000,
	} {
		if total[name]*steps < total["steps"] {
			t.Errorf("simulation exercised too few %s", name)
		}
	}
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
	lastNodeID           int
	jumps                int64              // how far cluster time is ahead of true time
	keys                 map[string]*simKey // by record
	decoded              map[storedDomain]*Domain
	keyNamesByDomain     map[ID][]dnsdata.Name // every name at which the domain has had a key
	customerRecords      map[ID][]*simCustomerRecord
	nsecTTLs             map[ID]int64   // negative TTL of each customer zone that is signed with NSEC
	firstActivationIndex map[ID]uint64  // log index at which the first key became active
	lastEditedDomain     ID             // the domain whose customer made the last edit
	counts               map[string]int // of the cases that have occurred
}

// A simKey is what the simulation has seen of a key. It takes no time and no mark from the ring.
type simKey struct {
	domain         *Domain      // as it was at the publication
	name           dnsdata.Name // of its record
	publishedAt    int64
	publishedIndex uint64
	verifyUntil    int64 // when its last possible message has been delivered; 0 if it never signed
	stolen         bool  // an operator has reported it, so its mail may fail
	isFirst        bool  // it was the domain's first key to sign, so a stale node may answer SERVFAIL
	// A late server may deny the key, if the key became active when no good key was. A server is late
	// if it lacked the key after five minutes, or if it had a revoked key when a first key began to sign.
	lateServers map[int]bool
	wasUrgent   bool
}

// A simNode is a node and the resolver cache behind it.
type simNode struct {
	id              int
	appliedIndex    uint64
	durableIndex    uint64 // the index that survives a crash
	up, partitioned bool
	clockOffset     int64 // in seconds, relative to true time
	resolverCache   map[dnsdata.Name]*resolverCacheEntry
	cacheSources    map[ID]zone.Answers // the data from which the cache was last filled
}

// A resolverCacheEntry holds every answer that a resolver may return for a name: the server's
// current answer, and earlier answers that have not expired.
type resolverCacheEntry struct {
	value               string
	ttl                 int64
	unexpiredOldAnswers []oldAnswer
}

type oldAnswer struct {
	value     string
	expiresAt int64
}

// newInitialSimState returns a state with the simulation's domains, after the given commands.
func newInitialSimState(t *testing.T, commands ...Command) State {
	f := newFixture(t)
	for i := range numSimDomains {
		mode := zone.ModeDelegated
		if i%2 == 1 {
			mode = zone.ModeCNAME
		}
		if i == numSimDomains-numSimPendingDomains {
			f.mustApplyBatch([]Entry{
				{At: startTime, Actor: "admin-1", Command: SetSettings{Settings: Settings{ClusterID: "test"}}},
			})
		}
		f.mustApplyBatch([]Entry{
			{
				At:      startTime,
				Actor:   "admin-1",
				Command: newAddDomain(testID(uint64(i+1)), fmt.Sprintf("send.c%d.test", i), mode, "acme"),
			},
		})
	}
	for _, c := range commands {
		f.mustApplyBatch([]Entry{{At: startTime, Actor: "admin-1", Command: c}})
	}
	return f.st
}

func newSimulation(t *rapid.T, initial State) *simulation {
	sim := &simulation{
		t:                    t,
		trueTime:             startTime,
		keys:                 map[string]*simKey{},
		keyNamesByDomain:     map[ID][]dnsdata.Name{},
		customerRecords:      map[ID][]*simCustomerRecord{},
		nsecTTLs:             map[ID]int64{},
		firstActivationIndex: map[ID]uint64{},
	}
	sim.decoded = map[storedDomain]*Domain{}
	sim.stateHistory = []State{initial}
	sim.historyBaseIndex = initial.Index()
	for d := range initial.Domains(ID{}) {
		if d.State == DomainPending {
			sim.nsecTTLs[d.ID] = rapid.SampledFrom([]int64{0, 60, 3600, 3 * hour}).Draw(t, "signed with NSEC")
		}
		for range max(1, len(d.Targets.Keys)) {
			value := simRecordValue{customerRecordCorrect, "", CustomerRecordTTL}
			if d.State == DomainPending {
				value = simRecordValue{customerRecordAbsent, "", sim.negativeTTL(d.ID, CustomerRecordTTL)}
			}
			sim.customerRecords[d.ID] = append(sim.customerRecords[d.ID], &simCustomerRecord{
				current:        value,
				observedValues: []valueObservation{{value, sim.historyBaseIndex, 0}},
			})
		}
	}
	for range rapid.SampledFrom([]int{3, 3, 5}).Draw(t, "nodes") {
		sim.addNode()
	}
	sim.initSecondaries()
	for d := range initial.Domains(ID{}) {
		sim.notePublications(d, d)
	}
	return sim
}

func (sim *simulation) latestState() State { return sim.stateHistory[len(sim.stateHistory)-1] }

func (sim *simulation) stateAt(index uint64) State {
	return sim.stateHistory[index-sim.historyBaseIndex]
}

// domainsOf returns the domains of st. It decodes each version of a domain only once.
func (sim *simulation) domainsOf(st State) (list []*Domain) {
	for _, r := range st.domains.Values() {
		if sim.decoded[r] == nil {
			sim.decoded[r] = st.decodeDomain(r)
		}
		list = append(list, sim.decoded[r])
	}
	return list
}

// addNode adds a node that has caught up with the log.
func (sim *simulation) addNode() {
	sim.lastNodeID++
	n := &simNode{
		id:            sim.lastNodeID,
		up:            true,
		resolverCache: map[dnsdata.Name]*resolverCacheEntry{},
		cacheSources:  map[ID]zone.Answers{},
	}
	n.clockOffset = int64(rapid.IntRange(-maxAccurateClockOffset, maxAccurateClockOffset).Draw(sim.t, "clock"))
	n.appliedIndex = sim.latestState().Index()
	n.durableIndex = sim.latestState().Index()
	sim.nodes = append(sim.nodes, n)
	// The node has never answered before, so its cache has no old answers.
	for d := range sim.latestState().Domains(ID{}) {
		sim.fillResolverCache(n, sim.latestState(), d)
	}
	for _, r := range n.resolverCache {
		r.unexpiredOldAnswers = nil
	}
}

func (sim *simulation) step() {
	sim.counts["steps"]++
	sim.advanceTime()
	sim.noteElapsedTime()
	sim.refreshResolverCaches() // caches the answers served while time passed
	switch action := rapid.IntRange(0, 99).Draw(sim.t, "what"); {
	case action < 2: // rapid draws small numbers more often
		sim.rotateEmergency()
	case action < 4:
		sim.rotatePlanned()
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
		sim.trueTime = max(sim.trueTime, sim.nextDueTime())
	}
	for _, n := range sim.allServers() {
		for _, r := range n.resolverCache {
			r.unexpiredOldAnswers = slices.DeleteFunc(r.unexpiredOldAnswers, func(a oldAnswer) bool {
				return a.expiresAt < before
			})
		}
	}
}

// nextDueTime returns the earliest future time for which a domain is queued, or a negative one.
func (sim *simulation) nextDueTime() int64 {
	soonest := keys.Never
	for d := range sim.latestState().Domains(ID{}) {
		for _, due := range d.due {
			if due > sim.latestState().KeyTimeAt(sim.trueTime+sim.jumps) {
				soonest = min(soonest, due)
			}
		}
	}
	return sim.latestState().UnixTime(soonest) - sim.jumps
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
		r.unexpiredOldAnswers = append(r.unexpiredOldAnswers, oldAnswer{r.value, sim.trueTime + r.ttl})
	}
	n.up, n.appliedIndex = false, n.durableIndex
	n.cacheSources = map[ID]zone.Answers{}
	sim.counts["crashes"]++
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
	sim.counts["partitions"]++
}

func (sim *simulation) healPartitions() {
	for _, n := range sim.nodes {
		n.partitioned = n.partitioned && rapid.Bool().Draw(sim.t, "stays cut")
	}
}

// jumpClocks makes the cluster follow wall clocks that have leapt forward.
func (sim *simulation) jumpClocks() {
	if sim.leader == nil {
		return
	}
	leap := rapid.SampledFrom([]int64{40, hour, 30 * day, 365 * day}).Draw(sim.t, "leap")
	sim.mustCommit(AdvanceTime{To: sim.proposalTime() + leap})
	sim.jumps += leap
	sim.counts["clockJumps"]++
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
	if victim := sim.randomNode("gone"); len(sim.nodes) > 3 && victim != sim.leader {
		sim.nodes = slices.DeleteFunc(sim.nodes, func(n *simNode) bool { return n == victim })
		sim.counts["nodeRemovals"]++
	}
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

// proposalTime returns the leader's cluster time.
func (sim *simulation) proposalTime() int64 {
	return max(sim.trueTime+sim.jumps+sim.leader.clockOffset, sim.latestState().Time())
}

// mustCommit applies c on the leader and appends the new state to the log.
func (sim *simulation) mustCommit(c Command) {
	before := sim.latestState()
	next, results, _ := before.Apply(before.Index()+1, []Entry{{At: sim.proposalTime(), Command: c}})
	if r := results[0].Rejection; r != nil {
		sim.t.Fatalf("%T was rejected: %s", c, r.Message)
	}
	sim.stateHistory = append(sim.stateHistory, next)
	sim.leader.appliedIndex = next.Index()
	next.domains.scanChanged(&before.domains, func(key string, r storedDomain) {
		if prev, _ := before.domains.Get(key); prev != r {
			old, d := before.decodeDomain(prev), next.decodeDomain(r)
			sim.notePublications(old, d)
			sim.checkKeySwitch(old, d, c)
		}
	})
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

// runKeySteps records the watermarks and proposes the tasks that are due, as the leader would.
func (sim *simulation) runKeySteps() {
	if sim.leader == nil {
		return
	}
	servers := sim.secondariesUpTo()
	for _, n := range sim.nodes {
		if !sim.canReach(sim.leader, n) {
			servers = 0
			break
		}
		n.durableIndex = n.appliedIndex
		servers = min(servers, sim.stateAt(n.appliedIndex).KeyTime())
	}
	sim.mustCommit(RecordWatermarks{Servers: servers})
	for sim.latestState().RotationsNeedAdvance() {
		sim.mustCommit(AdvanceRotations{})
	}
	for _, task := range dueTasks(sim.latestState(), sim.proposalTime()) {
		if task.Domain.State != DomainPending { // The customer may still create the records.
			sim.mustCommit(newAdvance(task, sim.latestState().Index()))
		}
	}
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
	d := sim.randomDomain()
	slots := slices.Collect(d.Slots())
	if len(slots) == 0 {
		return
	}
	spec := emergencyFor(d.ID, rapid.SampledFrom([]StolenKeys{StolenOne, StolenSigned, StolenAll}).Draw(sim.t, "leak"))
	if spec.StolenKeys == StolenOne {
		spec.Selector = rapid.SampledFrom(slots).Draw(sim.t, "key").Selector
	}
	for _, s := range slots {
		k := sim.keys[s.Key.Payload]
		if spec.StolenKeys == StolenAll || spec.StolenKeys == StolenSigned && k.verifyUntil != 0 || spec.Selector == s.Selector {
			k.stolen = true
		}
	}
	sim.mustCommit(StartRotation{testID(1<<40 + sim.latestState().Index()), spec})
	sim.counts["emergencies"]++
}

// rotatePlanned requests the rotation of one domain, or sometimes of all.
func (sim *simulation) rotatePlanned() {
	switch d := sim.randomDomain(); {
	case sim.leader == nil:
	case len(sim.latestState().Rotations()) < maxPlannedRotations && rapid.Bool().Draw(sim.t, "all"):
		sim.mustCommit(StartRotation{testID(1<<40 + sim.latestState().Index()), rotationOfAll(StolenNone)})
	case len(d.SigningKeys()) > 0:
		sim.mustCommit(RequestRotation{d.ID})
	}
}

// refreshResolverCaches has every resolver query its server for every key name.
func (sim *simulation) refreshResolverCaches() {
	for _, n := range sim.nodes {
		if !n.up {
			continue
		}
		st := sim.stateAt(n.appliedIndex)
		for _, d := range sim.domainsOf(st) {
			if zoneAnswersRefused(d) {
				continue
			}
			if n.cacheSources[d.ID] != d.Answers || len(sim.keyNamesByDomain[d.ID]) != n.numCachedNames(d.ID, sim) {
				n.cacheSources[d.ID] = d.Answers
				firstAnswer := d.Mode == zone.ModeDelegated && n.numCachedNames(d.ID, sim) == 0
				sim.fillResolverCache(n, st, d)
				for _, name := range sim.keyNamesByDomain[d.ID] {
					if firstAnswer {
						// Until now the node answered REFUSED, which resolvers do not cache.
						n.resolverCache[name].unexpiredOldAnswers = nil
					}
				}
			}
		}
	}
	sim.refreshSecondaryCaches()
}

// zoneAnswersRefused reports whether a node answers REFUSED for the domain's zone. A resolver then
// queries another node.
func zoneAnswersRefused(d *Domain) bool { return d.Mode == zone.ModeDelegated && d.VerifiedAt == 0 }

// numCachedNames returns how many of the domain's key names are in the node's cache.
func (n *simNode) numCachedNames(id ID, sim *simulation) (count int) {
	for _, name := range sim.keyNamesByDomain[id] {
		if n.resolverCache[name] != nil {
			count++
		}
	}
	return count
}

// fillResolverCache updates the cache behind n with the domain's key records in st.
func (sim *simulation) fillResolverCache(n *simNode, st State, d *Domain) {
	answers := map[dnsdata.Name]resolverCacheEntry{}
	for _, set := range st.ServedRRsets(d) {
		if set.Type != dnsdata.TypeTXT ||
			!strings.Contains(set.Owner.String(), "_domainkey") && !strings.Contains(set.Owner.String(), ".dkim.") {
			continue
		}
		answers[set.Owner] = resolverCacheEntry{value: string(set.Data[0]), ttl: 2*int64(set.TTL) - simSkew}
		if !slices.Contains(sim.keyNamesByDomain[d.ID], set.Owner) {
			sim.keyNamesByDomain[d.ID] = append(sim.keyNamesByDomain[d.ID], set.Owner)
		}
	}
	for _, name := range sim.keyNamesByDomain[d.ID] {
		current, ok := answers[name]
		if !ok {
			current = resolverCacheEntry{ttl: zone.TTLNegative} // a negative answer
		}
		r := n.resolverCache[name]
		if r == nil {
			// Resolvers also query a name before it exists.
			r = &resolverCacheEntry{ttl: zone.TTLNegative}
			n.resolverCache[name] = r
		}
		if r.value != current.value || r.ttl != current.ttl {
			r.unexpiredOldAnswers = append(r.unexpiredOldAnswers, oldAnswer{r.value, sim.trueTime + r.ttl})
			r.value, r.ttl = current.value, current.ttl
		}
	}
}

// notePublications updates sim.keys after old has become d in the latest state.
func (sim *simulation) notePublications(old, d *Domain) {
	for s := range d.Slots() {
		k := sim.keys[s.Key.Payload]
		if k == nil {
			k = &simKey{domain: d}
			k.name, _ = d.KeyRecordName(s.Selector)
			sim.keys[s.Key.Payload] = k
		}
		reachesSecondaryNow := zoneAnswersRefused(old) &&
			sim.latestState().PlatformConfig().HasSecondaryForDelegatedZones()
		if k.lateServers == nil || reachesSecondaryNow {
			k.publishedAt, k.publishedIndex = sim.trueTime, sim.latestState().Index()
			k.lateServers = map[int]bool{}
		}
		if s.Stage == keys.Active {
			k.verifyUntil = sim.trueTime + simLease + simTransit
		}
	}
	for s := range old.Slots() {
		if d.slotWithKey(s.Key.Payload) == nil {
			sim.counts["revokedKeys"]++
			if !s.Stolen {
				sim.counts["drainedKeys"]++
			}
		}
	}
}

// noteElapsedTime records what signers and servers did while time passed.
func (sim *simulation) noteElapsedTime() {
	for _, d := range sim.domainsOf(sim.latestState()) {
		for _, s := range d.SigningKeys() {
			k := sim.keys[s.Key.Payload]
			k.verifyUntil = max(k.verifyUntil, sim.trueTime+simLease+simTransit)
		}
	}
	for _, s := range sim.secondaries {
		s.durableIndex = s.appliedIndex
	}
	for _, n := range sim.allServers() {
		for _, k := range sim.keys {
			if n.durableIndex < k.publishedIndex && sim.trueTime > k.publishedAt+simTimeout {
				k.lateServers[n.id] = true
			}
		}
	}
}

// checkInvariants checks all mail in transit, and the claims that nodes make about new mail.
func (sim *simulation) checkInvariants() {
	for _, payload := range slices.Sorted(maps.Keys(sim.keys)) {
		if k := sim.keys[payload]; !k.stolen && k.verifyUntil > sim.trueTime {
			sim.checkSignature(k, payload)
		}
	}
	for _, reader := range sim.nodes {
		for _, d := range sim.domainsOf(sim.stateAt(reader.appliedIndex)) {
			if reader.up && d.SignaturesVerifiable() {
				sim.counts["verifiableSignatures"]++
				sim.checkCustomerRecord(reader, d, d.SigningKeys()[0])
			}
		}
	}
	for _, d := range sim.domainsOf(sim.latestState()) {
		sim.checkSwitchPlanned(d)
	}
	checkQueues(sim.t, sim.latestState())
}

// checkSignature checks that a signature with k verifies through every cache.
func (sim *simulation) checkSignature(k *simKey, payload string) {
	d := k.domain
	servers := slices.DeleteFunc(slices.Clone(sim.nodes), func(n *simNode) bool {
		stored, _ := sim.stateAt(n.appliedIndex).domains.Get(d.ID.tableKey())
		return d.Mode == zone.ModeDelegated && stored.answers.Zone() == "" // it answers REFUSED
	})
	for _, s := range sim.secondaries {
		isQueried := s.servesDomain(d) && s.nsCachedUntil > sim.trueTime
		if isQueried && (s.up || s.resolverCache[k.name] != nil) {
			servers = append(servers, &s.simNode)
		}
	}
	for _, n := range servers {
		switch err := sim.checkVerifiable(n, k, payload); {
		case err == nil:
		case k.wasUrgent && k.lateServers[n.id]:
			sim.counts["excusedFailures"]++
		default:
			sim.t.Fatalf("mail signed with %s must verify for another %d s, but %v",
				k.name, k.verifyUntil-sim.trueTime, err)
		}
	}
}

// checkVerifiable returns an error if a receiver behind server n may fail to verify a signature
// made with k, whose record is payload.
func (sim *simulation) checkVerifiable(n *simNode, k *simKey, payload string) error {
	r := n.resolverCache[k.name]
	if r == nil {
		return fmt.Errorf("the cache behind server %d has no entry for the name", n.id)
	}
	sim.counts["cacheChecks"]++
	if n.up && !strings.Contains(r.value, payload) {
		if !k.isFirst || !sim.failsAsStale(n, k.name) {
			return fmt.Errorf("server %d answers %.40q", n.id, r.value)
		}
		sim.counts["servfails"]++
	}
	for _, a := range r.unexpiredOldAnswers {
		if a.expiresAt > sim.trueTime && !strings.Contains(a.value, payload) {
			return fmt.Errorf("the cache behind server %d may return %.40q for another %d s",
				n.id, a.value, a.expiresAt-sim.trueTime)
		}
	}
	return nil
}

// failsAsStale reports whether server n is stale, and answers SERVFAIL for the key at name. It asks
// a real index, because [State.staleAfter] must agree with package zone about those answers.
//
// A secondary is never stale. The model measures a node's lag by the times in the log. It therefore
// omits one case: a new leader whose clock is over ten seconds ahead can activate a first key before
// a real node would be stale.
func (sim *simulation) failsAsStale(n *simNode, name dnsdata.Name) bool {
	latest := sim.latestState()
	if !slices.Contains(sim.nodes, n) || n.appliedIndex == latest.Index() {
		return false
	}
	if lag := latest.KeyTime() - sim.stateAt(n.appliedIndex+1).KeyTime(); lag <= simStaleAfter {
		return false
	}
	index := sim.stateAt(n.appliedIndex).BuildDNSIndex()
	index.SetStaleAt(time.Time{})
	responder := zone.NewResponder(index, "")
	responder.BeginBatch(time.Unix(sim.trueTime, 0))
	return queryResponder(sim.t, responder, name, dnsdata.TypeTXT).Rcode == dns.RcodeServerFailure
}

// compactLog drops the states that no node or secondary can serve any more.
func (sim *simulation) compactLog() {
	minIndex := sim.latestState().Index()
	for _, n := range sim.nodes {
		minIndex = min(minIndex, n.appliedIndex, n.durableIndex)
	}
	for _, s := range sim.secondaries {
		minIndex = min(minIndex, s.appliedIndex)
	}
	sim.stateHistory = slices.Clone(sim.stateHistory[minIndex-sim.historyBaseIndex:])
	sim.historyBaseIndex = minIndex
}
