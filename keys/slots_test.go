package keys

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"
	"time"
)

// slotGenerations is how many keys of each algorithm come to sign in the simulator.
const slotGenerations = 1000

// slotValue is what a slot answered, to whoever asked, up to a moment.
type slotAnswer struct {
	payload string
	ttl     int64
	until   int64 // its last answer by the leader's machine; other nodes may lag
}

// slotWorld is a ring in slots and, beside it, all that its names ever answered:
// the rules of ready times are checked against that and not against the ring.
type slotSimulation struct {
	*rand.Rand
	ring             Ring
	policy           Policy
	algorithms       []Algorithm
	now              int64
	unreachableUntil int64 // a node cannot be asked: nothing is confirmed
	history          map[string][]slotAnswer
	deliveredUntil   map[string]int64 // until when a node may have handed out the key before in a slot
	numReuses        int
	numActivations   map[Algorithm]int
}

// TestNoSlotIsRefilledBeforeItsReadyTime in a thousand generations of each set of
// algorithms, with nodes that don't answer for days and emergencies at any
// moment. Caches are taken to keep every answer for its TTL and an hour.
func TestSlotReuseWaitsForCachesAndSigners(t *testing.T) {
	for seed := range uint64(12) {
		algorithms := [][]Algorithm{{RSA2048}, {Ed25519}, {RSA2048, Ed25519}}[seed%3]
		t.Run(fmt.Sprint(seed, algorithms), func(t *testing.T) {
			sim := newSlotSimulation(t, seed, algorithms)
			for steps := 0; slices.ContainsFunc(algorithms, func(a Algorithm) bool { return sim.numActivations[a] < slotGenerations }); steps++ {
				if steps > 100*slotGenerations {
					t.Fatalf("after %d steps only %v keys have signed: %+v", steps, sim.numActivations, sim.ring)
				}
				sim.runRandomEvent(t)
			}
			if sim.numReuses < slotGenerations {
				t.Errorf("only %d slots were filled again", sim.numReuses)
			}
		})
	}
}

func newSlotSimulation(t *testing.T, seed uint64, algorithms []Algorithm) *slotSimulation {
	t.Helper()
	sim := &slotSimulation{
		Rand: rand.New(rand.NewPCG(seed, 4)), policy: DefaultPolicy(), algorithms: algorithms, now: testTime,
		history: map[string][]slotAnswer{}, deliveredUntil: map[string]int64{}, numActivations: map[Algorithm]int{},
	}
	sim.policy.Period = sim.policy.MaxRetireInterval + 24*time.Hour // the shortest that a pool may have in slots
	var first []Material
	for i, a := range algorithms {
		first = append(first, testMaterial(uint32(i+1), a, ""))
	}
	ring, err := NewRing(FixedSlots, 0, sim.now, first, nil)
	if err != nil {
		t.Fatal(err)
	}
	sim.transitionTo(t, ring)
	return sim
}

// step lets time pass, and one thing happen.
func (sim *slotSimulation) runRandomEvent(t *testing.T) {
	t.Helper()
	switch sim.IntN(20) {
	case 0:
		before := sim.unreachableUntil
		sim.unreachableUntil = max(sim.unreachableUntil, sim.now+sim.Int64N(20*86400))
		for slot, until := range sim.deliveredUntil {
			if until == before && sim.now < before { // the node that handed it out is still away
				sim.deliveredUntil[slot] = sim.unreachableUntil
			}
		}
		return
	case 1, 2:
		sim.now += sim.Int64N(2 * 86400)
		a := sim.algorithms[sim.IntN(len(sim.algorithms))]
		rotate := Ring.RotateEmergency
		if sim.IntN(2) == 0 {
			rotate = Ring.RotateAfterStoreCompromise
		}
		next, err := rotate(sim.ring, a, 0, []OldKeyAction{ActionRetire, ActionRevoke, ActionRevokeWhenSwitched}[sim.IntN(3)], sim.now, sim.policy)
		if err != nil {
			t.Fatalf("an emergency was refused: %v", err)
		}
		sim.transitionTo(t, next)
		return
	case 3:
		k := sim.ring.Keys[sim.IntN(len(sim.ring.Keys))]
		if next, err := sim.ring.Revoke(k.ID, sim.now); err == nil {
			sim.transitionTo(t, next)
		}
		return
	}
	for _, planned := range sim.ring.PlannedSteps(sim.policy) {
		due := max(sim.now, planned.Due)
		if planned.Kind == StepConfirm || planned.Kind == StepRevoke {
			due = max(due, sim.unreachableUntil)
		}
		// As soon as it is due, and also before: then it must be refused, or be in order.
		if sim.IntN(4) == 0 {
			due -= sim.Int64N(1 + due - sim.now)
		}
		if due < sim.unreachableUntil && planned.Kind == StepConfirm {
			continue
		}
		if sim.tryStep(t, planned.Step, due) {
			return
		}
	}
	sim.now += sim.Int64N(86400)
}

func (sim *slotSimulation) tryStep(t *testing.T, step Step, at int64) bool {
	t.Helper()
	var m *Material
	switch step.Kind {
	case StepPublish:
		material := testMaterial(sim.ring.NextID, step.Algorithm, "")
		m = &material
	case StepRevoke:
		k, _ := sim.ring.KeyByID(step.KeyID)
		step.Usage = &Usage{Complete: at >= sim.unreachableUntil, SignersSwitched: true, LastQueryAt: at - sim.Int64N(5*86400), LastDeliveryAt: sim.deliveredUntil[k.Selector]}
	}
	next, err := sim.ring.ApplyStep(step, at, sim.policy, m)
	if err != nil {
		return false
	}
	sim.now = at
	sim.transitionTo(t, next)
	return true
}

// become checks what a change does to every slot, and notes what each answers.
func (sim *slotSimulation) transitionTo(t *testing.T, next Ring) {
	t.Helper()
	records := next.Records(sim.algorithms)
	if len(records) != maxSlots*len(sim.algorithms) {
		t.Fatalf("%d slots answer, want every one", len(records))
	}
	for _, r := range records {
		ttl := int64(TTLLong)
		if r.ShortTTL {
			ttl = TTLShort
		}
		list := sim.history[r.Selector]
		if len(list) > 0 {
			prev := &list[len(list)-1]
			prev.until = sim.now
			if prev.payload != r.Payload {
				sim.checkSlotReuse(t, r, list)
			}
		}
		if len(list) == 0 || list[len(list)-1].payload != r.Payload || list[len(list)-1].ttl != ttl {
			sim.history[r.Selector] = append(list, slotAnswer{r.Payload, ttl, sim.now})
		}
	}
	for _, k := range next.Keys {
		switch prev, _ := sim.ring.KeyByID(k.ID); {
		case k.Stage == Active && prev.Stage != Active:
			sim.checkActivation(t, k)
		case k.Stage != Active && prev.Stage == Active:
			sim.deliveredUntil[k.Selector] = max(sim.now, sim.unreachableUntil)
		}
	}
	sim.ring = next
}

// changes checks a slot that is to hold a key: no cache may have the key before it.
func (sim *slotSimulation) checkSlotReuse(t *testing.T, r Record, history []slotAnswer) {
	t.Helper()
	if r.Payload == RevokedPayload(RSA2048) || r.Payload == RevokedPayload(Ed25519) {
		return
	}
	for i, v := range history {
		if v.payload == RevokedPayload(RSA2048) || v.payload == RevokedPayload(Ed25519) {
			continue
		}
		if free := v.until + v.ttl + TTLOverrunMargin; sim.now < free {
			t.Fatalf("slot %s is filled again at %d, though caches may have its key before (value %d of %d) until %d", r.Selector, sim.now, i+1, len(history), free)
		}
	}
	if len(history) > 1 {
		sim.numReuses++
	}
}

// signs checks a key that begins to sign: a node may have answered whatever the
// slot held before until the moment in which all confirmed the key.
func (sim *slotSimulation) checkActivation(t *testing.T, k Key) {
	t.Helper()
	sim.numActivations[k.Algorithm]++
	if sim.numActivations[k.Algorithm] == 1 || k.RetiredAt != 0 {
		return // the domain's own, and one that signs again
	}
	// A signer that keeps keys by their selectors may have the one before.
	if until, ok := sim.deliveredUntil[k.Selector]; ok && sim.now < until+seconds(sim.policy.SignerCacheTTL) {
		t.Fatalf("key %d in slot %s signs at %d, though a signer may have the key before until %d", k.ID, k.Selector, sim.now, until+seconds(sim.policy.SignerCacheTTL))
	}
	for _, v := range sim.history[k.Selector] {
		if v.payload == k.Payload {
			continue
		}
		if ready := max(v.until, k.ConfirmedAt) + v.ttl + TTLOverrunMargin; sim.now < ready {
			t.Fatalf("key %d in slot %s signs at %d, though caches may have another answer until %d", k.ID, k.Selector, sim.now, ready)
		}
	}
}

// Of several empty slots the next standby goes to the one that is free first.
func TestNextStandbyUsesEarliestFreeSlot(t *testing.T) {
	r, err := NewRing(FixedSlots, 0, testTime, []Material{testMaterial(1, RSA2048, "")}, nil)
	if err != nil {
		t.Fatal(err)
	}
	r.SlotFreeAt = map[string]int64{"k2": testTime + 9000, "k3": testTime + 5000}
	if _, due, ok := r.NextStep(DefaultPolicy()); !ok || due != testTime+5000 {
		t.Errorf("due at %d, %v", due-testTime, ok)
	}
	r.SlotFreeAt = map[string]int64{"k2": testTime + 5000, "k3": testTime + 9000}
	if _, due, ok := r.NextStep(DefaultPolicy()); !ok || due != testTime+5000 {
		t.Errorf("due at %d, %v", due-testTime, ok)
	}
}
