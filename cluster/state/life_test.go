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
	lifeDomains = 6 // the last two are new, one of each mode: their customers have no record yet
	lifeNew     = 2
	lifeRun     = 200 // steps of one history
	rightClock  = 12  // by how many seconds a clock may be off that is right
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
	founded := lifeFounded(t)
	var total lifeCounts
	for total.steps < want {
		rapid.Check(t, func(t *rapid.T) {
			l := newLife(t, founded)
			for range lifeRun {
				l.step()
			}
			total.add(l.counts)
		})
		if t.Failed() {
			return
		}
	}
	t.Logf("%+v", total)
	if total.switches*100 < total.steps || total.emergencies*100 < total.steps || total.revoked*200 < total.steps || total.slots*500 < total.steps || total.first*1000 < total.steps || !total.secondaryCounts.enough(total.steps) {
		t.Errorf("too little happened: %+v", total)
	}
}

type lifeCounts struct {
	steps, checks, switches, emergencies, revoked, slots, crashes, partitions, leaps, joins, stands int
	edits, dnsChecks, changed, claimed, unclaimed, inPlace, first                                   int
	secondaryCounts
}

func (c *lifeCounts) add(o lifeCounts) {
	c.steps += o.steps
	c.checks += o.checks
	c.switches += o.switches
	c.emergencies += o.emergencies
	c.revoked += o.revoked
	c.slots += o.slots
	c.crashes += o.crashes
	c.partitions += o.partitions
	c.leaps += o.leaps
	c.joins += o.joins
	c.stands += o.stands
	c.edits += o.edits
	c.dnsChecks += o.dnsChecks
	c.changed += o.changed
	c.claimed += o.claimed
	c.unclaimed += o.unclaimed
	c.inPlace += o.inPlace
	c.first += o.first
	c.secondaryCounts.add(o.secondaryCounts)
}

// life is one history.
type life struct {
	t      *rapid.T
	log    []State // log[i] is the machine at index base+i
	base   uint64
	now    int64 // true time, which nobody knows
	nodes  []*lifeNode
	leader *lifeNode
	lifeSecondaries
	born int
	// requested are keys whose revocation somebody asked for: mail signed with
	// them may fail.
	requested map[lifeKey]bool
	names     map[ID][]zone.Name // every key name the domain ever had
	customers map[ID][]*shownRecord
	denied    map[ID]int64  // for how long caches deny new names in a customer's zone that is signed with NSEC
	first     map[ID]uint64 // the index at which a domain's first key signed
	edited    ID            // whose customer changed something last
	counts    lifeCounts
}

type lifeKey struct {
	domain ID
	id     uint32
}

// lifeNode is one node with the cache behind it.
type lifeNode struct {
	id      int
	applied uint64
	synced  uint64 // what a crash leaves
	up, cut bool
	clock   int64 // how far its clock is off
	cache   map[zone.Name]*remembered
	drawn   map[ID]drawnDomain // what cache was filled from last
	said    map[lifeKey]int64  // when it last said that a key signs
}

// drawnDomain is what a cache was filled from.
type drawnDomain struct {
	branch zone.Answers
	signs  uint32 // ID of the active key
}

// remembered is what a cache may say of a name: what the node says, and what it
// said and is still valid.
type remembered struct {
	value string
	ttl   int64
	old   []aged
}

type aged struct {
	value string
	until int64
}

// lifeFounded is the machine that every history begins with.
func lifeFounded(t *testing.T) State {
	w := newWorld(t)
	for i := range lifeDomains {
		mode := zone.ModeDelegated
		if i%2 == 1 {
			mode = zone.ModeCNAME
		}
		if i == lifeDomains-lifeNew {
			w.all([]Entry{{At: start, Actor: "admin-1", Command: SetSettings{Settings: Settings{ClusterID: "test"}}}})
		}
		w.all([]Entry{{At: start, Actor: "admin-1", Command: domainOf(tok(uint64(i+1)), fmt.Sprintf("send.c%d.test", i), mode, "acme")}})
	}
	for _, c := range addedSecondaries() {
		w.all([]Entry{{At: start, Actor: "admin-1", Command: c}})
	}
	return w.m
}

func newLife(t *rapid.T, founded State) *life {
	l := &life{t: t, now: start, requested: map[lifeKey]bool{}, names: map[ID][]zone.Name{}, customers: map[ID][]*shownRecord{}, denied: map[ID]int64{}, first: map[ID]uint64{}}
	l.log, l.base = []State{founded}, founded.Index()
	for d := range founded.Domains(ID{}) {
		if d.State == DomainPending {
			l.denied[d.ID] = rapid.SampledFrom([]int64{0, 60, 3600, maxDenied}).Draw(t, "signed with NSEC")
		}
		for range max(1, len(d.Targets.Keys)) {
			led := shownValue{leadsHere, "", CustomerTTL}
			if d.State == DomainPending {
				led = shownValue{isAbsent, "", l.absentFor(d.ID, CustomerTTL)}
			}
			l.customers[d.ID] = append(l.customers[d.ID], &shownRecord{is: led, seen: []sighting{{led, l.base, 0}}})
		}
	}
	for range rapid.SampledFrom([]int{3, 3, 5}).Draw(t, "nodes") {
		l.join()
	}
	l.foundSecondaries()
	return l
}

func (l *life) last() State { return l.log[len(l.log)-1] }

func (l *life) at(index uint64) State { return l.log[index-l.base] }

// join adds a node, which serves once it is as far as the others.
func (l *life) join() {
	l.born++
	n := &lifeNode{id: l.born, up: true, cache: map[zone.Name]*remembered{}, drawn: map[ID]drawnDomain{}, said: map[lifeKey]int64{}}
	n.clock = int64(rapid.IntRange(-rightClock, rightClock).Draw(l.t, "clock"))
	n.applied, n.synced = l.last().Index(), l.last().Index()
	l.nodes = append(l.nodes, n)
	// It answers for the first time: there is nothing that it said before.
	for d := range l.last().Domains(ID{}) {
		l.draw(n, l.last(), d)
	}
	for _, r := range n.cache {
		r.old = nil
	}
}

func (l *life) step() {
	l.counts.steps++
	l.pass()
	l.observe() // what was answered until now
	switch what := rapid.IntRange(0, 99).Draw(l.t, "what"); {
	case what < 2: // small numbers are drawn more often
		l.emergency()
	case what < 4:
		l.byHand()
	case what < 5:
		l.leap()
	case what < 7:
		l.crash()
	case what < 12:
		l.restart()
	case what < 16:
		l.partition()
	case what < 30:
		l.heal()
	case what < 40:
		l.replaceNode()
	}
	if rapid.IntRange(0, 7).Draw(l.t, "customer edits") == 0 {
		l.editDNS()
	}
	l.changeSecondary()
	l.elect()
	l.dnsCheck()
	l.replicate()
	l.copyZones()
	l.observe()
	l.followSecondaries()
	l.rotate()
	l.replicate()
	l.observe()
	l.check()
	l.forget()
}

// pass lets time go on: some seconds, or to what is due next.
func (l *life) pass() {
	before := l.now
	switch how := rapid.IntRange(0, 9).Draw(l.t, "time"); {
	case how < 6:
		l.now += int64(rapid.IntRange(0, 400).Draw(l.t, "seconds"))
	case how < 8:
		l.now += int64(rapid.IntRange(0, 48).Draw(l.t, "hours")) * 3600
	default:
		soonest := int64(0)
		for d := range l.last().Domains(ID{}) {
			if _, due, ok := d.Ring().NextStep(l.last().Policy(d)); ok && due > l.now && (soonest == 0 || due < soonest) {
				soonest = due
			}
		}
		l.now = max(l.now, soonest)
	}
	for _, n := range l.servers() {
		for _, r := range n.cache {
			r.old = slices.DeleteFunc(r.old, func(a aged) bool { return a.until < before })
		}
	}
}

func (l *life) some(what string) *lifeNode {
	return l.nodes[rapid.IntRange(0, len(l.nodes)-1).Draw(l.t, what)]
}

// crash ends a node; what it had not synced is gone.
func (l *life) crash() {
	n := l.some("crash")
	if !n.up {
		return
	}
	for _, r := range n.cache {
		r.old = append(r.old, aged{r.value, l.now + r.ttl})
	}
	n.up, n.applied = false, n.synced
	n.drawn = map[ID]drawnDomain{}
	l.counts.crashes++
}

// restart brings a node back, dark or not: it answers from its own disk.
func (l *life) restart() {
	for _, n := range l.nodes {
		n.up = n.up || rapid.Bool().Draw(l.t, "restart")
	}
}

func (l *life) partition() {
	l.some("partition").cut = true
	l.counts.partitions++
}

func (l *life) heal() {
	for _, n := range l.nodes {
		n.cut = n.cut && rapid.Bool().Draw(l.t, "stays cut")
	}
}

// leap puts the clocks of a minority wrong, and the others' right.
func (l *life) leap() {
	wrong := rapid.IntRange(0, (len(l.nodes)-1)/2).Draw(l.t, "wrong clocks")
	by := rapid.SampledFrom([]int64{3600, -3600, 40, -40, 10 * 365 * 86400, -10 * 365 * 86400}).Draw(l.t, "leap")
	first := rapid.IntRange(0, len(l.nodes)-1).Draw(l.t, "from")
	for i := range l.nodes {
		n := l.nodes[(first+i)%len(l.nodes)]
		n.clock = int64(rapid.IntRange(-rightClock, rightClock).Draw(l.t, "clock"))
		if i < wrong {
			n.clock += by
		}
	}
	l.counts.leaps++
}

// replaceNode takes a node out, which its operator says is out of every address
// list, and adds another, while a leader is there to do so.
func (l *life) replaceNode() {
	if l.leader == nil || len(l.nodes) <= 3 && rapid.Bool().Draw(l.t, "add first") {
		if l.leader != nil && len(l.nodes) < 5 {
			l.join()
		}
		return
	}
	if gone := l.some("gone"); len(l.nodes) > 3 && gone != l.leader && l.mostAreRight(gone) {
		l.nodes = slices.DeleteFunc(l.nodes, func(n *lifeNode) bool { return n == gone })
		l.counts.joins++
	}
}

// mostAreRight says whether most clocks are right without a node. If most were wrong alike, nobody could know.
func (l *life) mostAreRight(without *lifeNode) bool {
	right := 0
	for _, n := range l.nodes {
		if n != without && max(n.clock, -n.clock) <= rightClock {
			right++
		}
	}
	return right > (len(l.nodes)-1)/2
}

// reaches says whether two nodes hear each other.
func (l *life) reaches(n, o *lifeNode) bool { return n == o || n.up && o.up && !n.cut && !o.cut }

// elect finds a leader that reaches most of the nodes and has the whole log.
func (l *life) elect() {
	if l.leader != nil && l.majority(l.leader) && rapid.IntRange(0, 9).Draw(l.t, "stays") > 0 {
		return
	}
	l.leader = nil
	first := rapid.IntRange(0, len(l.nodes)-1).Draw(l.t, "leader")
	for i := range l.nodes {
		if n := l.nodes[(first+i)%len(l.nodes)]; n.up && l.majority(n) {
			l.leader = n
			n.applied = l.last().Index()
			return
		}
	}
}

func (l *life) majority(n *lifeNode) bool {
	with := 0
	for _, o := range l.nodes {
		if n.up && l.reaches(n, o) {
			with++
		}
	}
	return with > len(l.nodes)/2 && slices.Contains(l.nodes, n)
}

// replicate takes the nodes that hear the leader some way on.
func (l *life) replicate() {
	if l.leader == nil {
		return
	}
	for _, n := range l.nodes {
		if !l.reaches(l.leader, n) {
			continue
		}
		behind := int(l.last().Index() - n.applied)
		if n == l.leader {
			n.applied += uint64(behind)
		} else if behind > 0 {
			n.applied += uint64(rapid.IntRange(0, behind).Draw(l.t, "applied"))
		}
		if rapid.Bool().Draw(l.t, "synced") {
			n.synced = n.applied
		}
	}
}

// stamp is what the leader's clock gives a proposal: as cluster/clock has it.
func (l *life) stamp() (at int64, trusted bool) {
	machine, own := l.last().Time(), l.now+l.leader.clock
	agree := 0
	for _, n := range l.nodes {
		if apart := n.clock - l.leader.clock; l.reaches(l.leader, n) && apart <= keys.ClockMargin/2 && apart >= -keys.ClockMargin/2 {
			agree++
		}
	}
	if agree <= len(l.nodes)/2 {
		return machine, false
	}
	return max(own, machine), own >= machine-5
}

// commit applies a command as the leader.
func (l *life) commit(at int64, actor string, c Command) Result {
	before := l.last()
	next, results, _ := before.Apply(before.Index()+1, []Entry{{At: at, Actor: actor, Command: c}})
	l.log = append(l.log, next)
	l.checkMoves(before, next, c)
	l.leader.applied = next.Index()
	return results[0]
}

// served says whether every node answers with all that is committed, and has it on
// its disk: the barrier.
func (l *life) served() bool {
	for _, n := range l.nodes {
		if !l.reaches(l.leader, n) || n.applied != l.last().Index() {
			return false
		}
	}
	for _, n := range l.nodes {
		n.synced = n.applied
	}
	return true
}

// rotate does what the leader's rotator would.
func (l *life) rotate() {
	if l.leader == nil {
		return
	}
	at, trusted := l.stamp()
	if !trusted {
		l.counts.stands++
		return
	}
	barrier := l.served()
	for _, task := range l.last().Due(64, at) {
		if d, _ := l.last().Domain(task.Domain); task.Expire {
			if d.State != DomainPending {
				l.t.Fatalf("domain %s expires", task.Domain)
			}
			continue // its customer may still come
		}
		c := StepKey{Domain: task.Domain, Step: task.Step}
		switch task.Step.Kind {
		case keys.StepConfirm:
			if !barrier || !l.secondariesAnswer(task, at) {
				continue
			}
		case keys.StepRevoke:
			if !barrier {
				continue
			}
			c.Step.Usage = l.usage(task)
		case keys.StepPublish:
			m := l.material(task.Domain)
			c.Material = &m
		}
		if r := l.commit(at, "rotator", c); r.Rejection != nil {
			continue // the tasks before it changed the ring
		}
		switch c.Step.Kind {
		case keys.StepActivate:
			l.counts.switches++
		case keys.StepRevoke:
			l.counts.revoked++
		}
		// What was published in this round is served by nobody yet.
		barrier = barrier && c.Step.Kind != keys.StepPublish && c.Step.Kind != keys.StepActivate
	}
}

func (l *life) usage(task DueTask) *keys.Usage {
	e := &keys.Usage{Complete: true, SignersSwitched: rapid.Bool().Draw(l.t, "switched")}
	e.LastQueryAt = l.now - int64(rapid.IntRange(0, 6*86400).Draw(l.t, "asked"))
	if d, _ := l.last().Domain(task.Domain); l.last().HasUncountedQueries(d) {
		e.LastQueryAt = l.now
	}
	for _, n := range l.nodes {
		e.LastDeliveryAt = max(e.LastDeliveryAt, n.said[lifeKey{task.Domain, task.Step.KeyID}])
	}
	return e
}

func (l *life) material(id ID) keys.Material {
	d, _ := l.last().Domain(id)
	ring := d.Ring()
	selector := ""
	if ring.Mode == keys.UniqueSelectors {
		selector = mintSelector(l.last().Time(), ring.NextID)
	}
	return material(ring.NextID, selector, fmt.Sprintf("P%dx%s", ring.NextID, id))
}

func (l *life) claim() *Domain {
	d, _ := l.last().Domain(tok(uint64(rapid.IntRange(1, lifeDomains).Draw(l.t, "claim"))))
	return d
}

// emergency replaces a key, which is never refused.
func (l *life) emergency() {
	if l.leader == nil {
		return
	}
	at, _ := l.stamp()
	d := l.claim()
	active, ok := d.Ring().ActiveKey(keys.RSA2048)
	c := RotateKeys{Domain: d.ID, To: RotateEmergency}
	if ok {
		c.FromSelector = d.Selector(active)
	}
	c.OldKeyAction = rapid.SampledFrom([]keys.OldKeyAction{keys.ActionRetire, keys.ActionRevoke, keys.ActionRevokeWhenSwitched}).Draw(l.t, "action")
	c.StoreCompromised = rapid.IntRange(0, 3).Draw(l.t, "store") == 0
	before := d.Ring()
	if r := l.commit(at, "admin-1", c); r.Rejection != nil {
		l.t.Fatalf("an emergency of %s was refused: %s", d.Name, r.Rejection.Message)
	}
	l.counts.emergencies++
	if c.OldKeyAction != keys.ActionRetire {
		l.requested[lifeKey{d.ID, active.ID}] = true
	}
	after, _ := l.last().Domain(d.ID)
	for _, k := range before.Keys { // revoked with the store, or to make room
		now, ok := after.Ring().KeyByID(k.ID)
		// In slots a retired key makes room for the next, now or when that is made;
		// one that leaked with the store waits for its signers at most.
		if !ok || now.Stage == keys.Revoked || now.RevokeDeadline != 0 || after.Ring().Mode == keys.FixedSlots && now.Stage == keys.Retired {
			l.requested[lifeKey{d.ID, k.ID}] = true
		}
	}
}

// byHand rotates, or revokes a key that does not sign; either may be refused.
func (l *life) byHand() {
	if l.leader == nil {
		return
	}
	at, _ := l.stamp()
	d := l.claim()
	switch rapid.IntRange(0, 3).Draw(l.t, "by hand") {
	case 0: // as many domains are: where its standby is not ready the ring keeps the wish
		id := tok(1<<40 + l.last().Index())
		spec := RotationSpec{Scope: RotationScope{Domains: []ID{d.ID}}, OldKeyAction: keys.ActionRetire, Drill: rapid.Bool().Draw(l.t, "drill")}
		if r := l.commit(at, "admin-1", StartRotation{id, spec}); r.Rejection != nil {
			l.t.Fatalf("a planned rotation of %s was refused: %s", d.Name, r.Rejection.Message)
		}
		l.commit(at, "rotator", AdvanceRotation{ID: id})
		return
	case 1:
		l.commit(at, "admin-1", RotateKeys{Domain: d.ID, To: RotateToNext})
		return
	}
	list := d.Ring().Keys
	if len(list) == 0 {
		return // the store leaked before the first key signed
	}
	k := list[rapid.IntRange(0, len(list)-1).Draw(l.t, "key")]
	if r := l.commit(at, "admin-1", RevokeKey{Domain: d.ID, Selector: d.Selector(k)}); r.Rejection == nil {
		l.requested[lifeKey{d.ID, k.ID}] = true
	}
}
