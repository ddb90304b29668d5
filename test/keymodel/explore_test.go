package keymodel

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"authd/internal/testenv"
	. "authd/keys"
)

// A violation is a broken guarantee.
type violation uint8

const (
	signedEarly violation = iota + 1
	revokedEarly
	wrongSlot
	needlessPartial
	needlessStop
	noGrace
	noGoodKey
	leakPublished
	leakVerifies
	stuck
)

func (v violation) String() string {
	return [...]string{
		signedEarly:     "a key signs before all receivers see it",
		revokedEarly:    "a key is revoked before its mail has arrived",
		wrongSlot:       "an unusable slot is chosen",
		needlessPartial: "a slot that some receivers cannot find is chosen without need",
		needlessStop:    "signing stops without need",
		noGrace:         "a punctual signer uses a revoked key",
		noGoodKey:       "no good key signs in time",
		leakPublished:   "a leaked key is published for too long",
		leakVerifies:    "a leaked key verifies for too long",
		stuck:           "rotation or deletion never finishes",
	}[v]
}

// A fault is a set of things that may go wrong, at any moment and any number of
// times. In every scenario, the leader and the signer may lag without limit.
type fault uint16

const (
	leaks       fault = 1 << iota // any key is reported as leaked
	partitions                    // the node lags without limit, and still answers
	deadNode                      // the node never answers
	edits                         // the customer adds and removes CNAMEs
	deletions                     // the domain is deleted and undeleted
	outages                       // the cluster is down, and its clock then jumps
	restores                      // the cluster is rebuilt from a backup
	lostKEK                       // the private keys are lost
	staleServer                   // one of the customer's name servers loses a CNAME
)

type scenario struct {
	name   string
	links  []Reach // at the start
	faults fault
	Timing
}

func (s *scenario) has(f fault) bool { return s.faults&f != 0 }

var (
	three = []Reach{Reachable, Reachable, Reachable}

	// A wait of 0 lasts until the end of the tick.
	coarse = Timing{Cache: 1, PropagationTimeout: 0, Grace: 0, Lease: 1, Transit: 0}
	unit   = Timing{Cache: 1, PropagationTimeout: 1, Grace: 1, Lease: 1, Transit: 1}
	fine   = Timing{Cache: 2, PropagationTimeout: 1, Grace: 1, Lease: 2, Transit: 3}

	// As in production, a retired key holds its slot for longer than an emergency may take.
	longLease = Timing{Cache: 1, PropagationTimeout: 0, Grace: 0, Lease: 5, Transit: 0}
)

var scenarios = []scenario{
	{"one-cname", three[:1], leaks | partitions | edits | deletions | outages | restores, fine},
	{"two-cnames", three[:2], leaks, fine},
	{"lease", three, partitions | outages, unit},
	{"dead-node", three, leaks | deadNode, fine},
	{"pasted", []Reach{Pasted, Missing}, leaks | edits, unit},
	{"lost-kek", three[:2], leaks | lostKEK, longLease},
	{"emergencies", three, leaks, unit},
	{"all-partial", []Reach{Partial, Partial}, leaks, fine},
	{"stale-server", three[:2], leaks | edits | staleServer | lostKEK, coarse},
	{"pasted-partial", []Reach{Pasted, Reachable, Reachable}, leaks | staleServer, coarse},
}

var longScenarios = []scenario{
	{"long/partition", three, leaks | partitions, fine},
	{"long/imported", []Reach{Pasted, Reachable, Reachable, Reachable}, leaks | deletions, coarse},
	{"long/edits", three, leaks | edits, coarse},
	{"long/stale-server", three, leaks | staleServer, coarse},
	{"long/restores", three, leaks | partitions | deletions | restores, coarse},
	{"long/all", three[:2], ^(deadNode | lostKEK), coarse},
	{"long/lost-kek", three, leaks | restores | lostKEK, coarse},
}

type event struct {
	name string
	do   func()
}

// events returns all that can happen in m's scenario.
func (m *model) events() []event {
	list := []event{
		{"step", func() { m.step(false) }},
		{"rotate", func() { m.step(true) }},
		{"tick", func() { m.tick(false) }},
		{"fetch", m.fetchFromLeader},
	}
	if !m.has(deadNode) {
		list = append(list, event{"sync node", m.syncNode}, event{"fetch from node", m.fetchFromNode})
	}
	disturb := func(f fault, name string, do func()) {
		if m.has(f) {
			list = append(list, event{name, func() { do(); m.waited = 0 }})
		}
	}
	disturb(outages, "outage", func() { m.tick(true) })
	disturb(lostKEK, "lose KEK", m.loseKEK)
	disturb(deletions, "delete or undelete", func() { m.stopped = !m.stopped })
	for i := range m.links {
		s := &m.slots[i]
		disturb(leaks, fmt.Sprint("leak ", i), func() { s.stolen = true })
		disturb(edits, fmt.Sprint("link ", i), func() { s.link = Reachable })
		disturb(edits, fmt.Sprint("unlink ", i), func() { s.link = Missing })
		disturb(staleServer, fmt.Sprint("halve ", i), func() { s.link = Partial })
		disturb(restores, fmt.Sprint("restore ", i), func() { m.restore(i) })
	}
	return list
}

// newModel returns a domain that was just created, with a key in its first slot.
func newModel(sc *scenario) *model {
	m := &model{scenario: sc}
	m.node.key, m.signer.key = noKey, noKey
	for i, link := range sc.links {
		m.slots[i].link = link
	}
	if first := &m.slots[0]; first.link == Pasted {
		first.stage, m.used, m.queried = Active, true, true
	} else {
		first.stage, first.since = NextKey, now
		m.changeRecord(first)
	}
	m.normalize()
	return m
}

// progresses reports whether, once all faults end, a deleted domain revokes the
// keys that have signed, and any other with a second CNAME activates a new key.
// The signer fetches nothing meanwhile.
func (m *model) progresses() bool {
	for range m.Lease + m.Transit + m.Cache + 6 {
		for n := 0; ; n++ {
			step, ok := m.next(true)
			if !ok {
				break
			}
			if step.To == Active && m.slots[step.Slot].stage == NextKey {
				return true
			}
			if n > 4*maxSlots {
				return false
			}
			m.step(true)
		}
		signed := slices.ContainsFunc(m.slots[:], func(s slot) bool { return s.stage >= Active })
		if m.stopped && !signed || !m.stopped && !m.hasLinkBesides(Reachable, int(m.current().key)) {
			return true
		}
		m.syncNode()
		m.tick(false)
	}
	return false
}

// explore visits every reachable world, breadth first, and returns their number.
// An error has a shortest sequence of events that breaks a guarantee.
func explore(sc *scenario) (int, error) {
	type origin struct{ parent, event int32 }
	m := newModel(sc)
	events := m.events()
	seen := map[world]struct{}{m.world: {}}
	queue, origins := []world{m.world}, []origin{{}}
	for n := int32(0); len(queue) > 0; n, queue = n+1, queue[1:] {
		w := queue[0]
		if m.world = w; w.broken == 0 && !m.progresses() {
			w.broken = stuck
		}
		if w.broken != 0 {
			var trace []string
			for ; n > 0; n = origins[n].parent {
				trace = append(trace, events[origins[n].event].name)
			}
			slices.Reverse(trace)
			return len(seen), fmt.Errorf("violation: %v: %s", w.broken, strings.Join(trace, ", "))
		}
		for i, e := range events {
			m.world = w
			if e.do(); m.world == w {
				continue
			}
			m.observe()
			m.normalize()
			if _, ok := seen[m.world]; !ok {
				seen[m.world] = struct{}{}
				queue, origins = append(queue, m.world), append(origins, origin{n, int32(i)})
			}
		}
	}
	return len(seen), nil
}

func TestExplore(t *testing.T) {
	list := scenarios
	if testenv.IsLong() {
		list = slices.Concat(scenarios, longScenarios)
	}
	for _, sc := range list {
		t.Run(sc.name, func(t *testing.T) {
			n, err := explore(&sc)
			if err != nil {
				t.Fatal(err)
			}
			t.Logf("%d states", n)
		})
	}
}

// TestRandomWalks combines more faults than TestExplore can afford. It runs each
// walk twice, to check that normalization changes no decision.
func TestRandomWalks(t *testing.T) {
	walks := testenv.Size[uint64](1000, 50_000)
	first := testenv.Get(t, 0)
	for seed := first; seed < first+walks; seed++ {
		rng := rand.New(rand.NewPCG(seed, 0))
		sc := &scenario{links: three, faults: fault(rng.Uint32() | rng.Uint32()&^uint32(deadNode)), Timing: fine}
		if seed%2 == 0 {
			sc.links = []Reach{Pasted, Reachable, Reachable, Missing}
		}
		exact, merged := newModel(sc), newModel(sc)
		exactEvents, mergedEvents := exact.events(), merged.events()
		for ticks := 0; ticks < now-1; {
			i := rng.IntN(len(exactEvents))
			if rng.IntN(4) > 0 {
				i %= 5 // mostly ordinary events, so that waits can end
			}
			if exactEvents[i].name == "tick" {
				ticks++
			}
			exactEvents[i].do()
			exact.observe()
			mergedEvents[i].do()
			merged.observe()
			merged.normalize()
			if v := max(exact.broken, merged.broken); v != 0 {
				t.Fatalf("seed %d: %v", seed, v)
			}
			for j, s := range exact.slots {
				if got := merged.slots[j].stage; got != s.stage {
					t.Fatalf("seed %d: slot %d has stage %d after normalization, want %d", seed, j, got, s.stage)
				}
			}
		}
	}
}
