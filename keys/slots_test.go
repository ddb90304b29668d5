package keys

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"
	"time"
)

// numSimulatedKeyGenerations is the number of keys per algorithm that the simulation activates.
const numSimulatedKeyGenerations = 1000

// A slotAnswer is a record that a slot served during some period.
type slotAnswer struct {
	payload     string
	ttl         int64
	servedUntil int64 // when the leader last served it; other nodes may lag
}

// A slotSimulation holds a ring with fixed slots and the history of all its DNS answers. The
// history is the oracle for the ring's ready times.
type slotSimulation struct {
	*rand.Rand
	ring                 Ring
	policy               Policy
	algorithms           []Algorithm
	now                  int64
	nodeUnreachableUntil int64 // a node is unreachable until then, so nothing is confirmed
	answersBySlot        map[string][]slotAnswer
	oldKeyDeliveredUntil map[string]int64 // by slot, the last time a node may have delivered its previous key
	numSlotReuses        int
	numActivations       map[Algorithm]int
}

// TestSlotReuseWaitsForCachesAndSigners simulates a thousand key generations for each set of
// algorithms, with random emergencies and nodes that are unreachable for days. It assumes that
// caches keep every answer for its TTL plus an hour.
func TestSlotReuseWaitsForCachesAndSigners(t *testing.T) {
	for seed := range uint64(12) {
		algorithms := [][]Algorithm{{RSA2048}, {Ed25519}, {RSA2048, Ed25519}}[seed%3]
		t.Run(fmt.Sprint(seed, algorithms), func(t *testing.T) {
			sim := newSlotSimulation(t, seed, algorithms)
			for steps := 0; slices.ContainsFunc(algorithms, func(a Algorithm) bool { return sim.numActivations[a] < numSimulatedKeyGenerations }); steps++ {
				if steps > 100*numSimulatedKeyGenerations {
					t.Fatalf("after %d steps, activations = %v, want numSimulatedKeyGenerations per algorithm; ring: %+v", steps, sim.numActivations, sim.ring)
				}
				sim.runRandomEvent(t)
			}
			if sim.numSlotReuses < numSimulatedKeyGenerations {
				t.Errorf("slots were reused %d times, want at least %d", sim.numSlotReuses, numSimulatedKeyGenerations)
			}
		})
	}
}

func newSlotSimulation(t *testing.T, seed uint64, algorithms []Algorithm) *slotSimulation {
	t.Helper()
	sim := &slotSimulation{
		Rand: rand.New(rand.NewPCG(seed, 4)), policy: DefaultPolicy(), algorithms: algorithms, now: testTime,
		answersBySlot: map[string][]slotAnswer{}, oldKeyDeliveredUntil: map[string]int64{}, numActivations: map[Algorithm]int{},
	}
	sim.policy.Period = sim.policy.RetireInterval + 24*time.Hour // the shortest period allowed with fixed slots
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

// runRandomEvent advances the clock and simulates an outage, an emergency, a revocation or a
// planned step.
func (sim *slotSimulation) runRandomEvent(t *testing.T) {
	t.Helper()
	switch sim.IntN(20) {
	case 0:
		before := sim.nodeUnreachableUntil
		sim.nodeUnreachableUntil = max(sim.nodeUnreachableUntil, sim.now+sim.Int64N(20*86400))
		for slot, until := range sim.oldKeyDeliveredUntil {
			if until == before && sim.now < before {
				// The node that may deliver the key is still unreachable.
				sim.oldKeyDeliveredUntil[slot] = sim.nodeUnreachableUntil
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
		next, err := rotate(sim.ring, a, 0, []OldKeyAction{ActionRetire, ActionRevoke, ActionRevokeAfterSignersSwitch}[sim.IntN(3)], sim.now, sim.policy)
		if err != nil {
			t.Fatalf("emergency rotation = %v, want nil", err)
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
			due = max(due, sim.nodeUnreachableUntil)
		}
		// Sometimes try the step before it is due. The ring must then reject it unless it is safe.
		if sim.IntN(4) == 0 {
			due -= sim.Int64N(1 + due - sim.now)
		}
		if due < sim.nodeUnreachableUntil && planned.Kind == StepConfirm {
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
		step.Usage = &RetiredKeyUsage{AllNodesReported: at >= sim.nodeUnreachableUntil, SignersSwitched: true, LastDeliveryAt: sim.oldKeyDeliveredUntil[k.Selector]}
	}
	next, err := sim.ring.ApplyStep(step, at, sim.policy, m)
	if err != nil {
		return false
	}
	sim.now = at
	sim.transitionTo(t, next)
	return true
}

// transitionTo checks the change from the current ring to next, records each slot's answer, and
// makes next current.
func (sim *slotSimulation) transitionTo(t *testing.T, next Ring) {
	t.Helper()
	records := next.Records(sim.algorithms)
	if len(records) != maxSlotsPerAlgorithm*len(sim.algorithms) {
		t.Fatalf("Records() has %d entries, want one per slot", len(records))
	}
	for _, r := range records {
		ttl := int64(TTLLong)
		if r.ShortTTL {
			ttl = TTLShort
		}
		list := sim.answersBySlot[r.Selector]
		if len(list) > 0 {
			prev := &list[len(list)-1]
			prev.servedUntil = sim.now
			if prev.payload != r.Payload {
				sim.checkSlotReuse(t, r, list)
			}
		}
		if len(list) == 0 || list[len(list)-1].payload != r.Payload || list[len(list)-1].ttl != ttl {
			sim.answersBySlot[r.Selector] = append(list, slotAnswer{r.Payload, ttl, sim.now})
		}
	}
	for _, k := range next.Keys {
		switch prev, _ := sim.ring.KeyByID(k.ID); {
		case k.Stage == Active && prev.Stage != Active:
			sim.checkActivation(t, k)
		case k.Stage != Active && prev.Stage == Active:
			sim.oldKeyDeliveredUntil[k.Selector] = max(sim.now, sim.nodeUnreachableUntil)
		}
	}
	sim.ring = next
}

// checkSlotReuse checks that no cache can still hold a slot's previous key when the slot gets a new
// one.
func (sim *slotSimulation) checkSlotReuse(t *testing.T, r Record, history []slotAnswer) {
	t.Helper()
	if r.Payload == RevokedPayload(RSA2048) || r.Payload == RevokedPayload(Ed25519) {
		return
	}
	for i, v := range history {
		if v.payload == RevokedPayload(RSA2048) || v.payload == RevokedPayload(Ed25519) {
			continue
		}
		if free := v.servedUntil + v.ttl + TTLOverrunMargin; sim.now < free {
			t.Fatalf("slot %s was reused at %d, but caches may hold an earlier key (answer %d of %d), want no sooner than %d", r.Selector, sim.now, i+1, len(history), free)
		}
	}
	if len(history) > 1 {
		sim.numSlotReuses++
	}
}

// checkActivation checks that k is not activated too early. A node may have served the slot's
// previous record until all nodes confirmed k.
func (sim *slotSimulation) checkActivation(t *testing.T, k Key) {
	t.Helper()
	sim.numActivations[k.Algorithm]++
	if sim.numActivations[k.Algorithm] == 1 || k.RetiredAt != 0 {
		return // skip the first activation and rollbacks
	}
	// A signer that caches keys by selector may still have the slot's previous key.
	if until, ok := sim.oldKeyDeliveredUntil[k.Selector]; ok && sim.now < until+seconds(sim.policy.SignerCacheTTL) {
		t.Fatalf("key %d in slot %s was activated at %d while a signer may have the previous key, want no sooner than %d", k.ID, k.Selector, sim.now, until+seconds(sim.policy.SignerCacheTTL))
	}
	for _, v := range sim.answersBySlot[k.Selector] {
		if v.payload == k.Payload {
			continue
		}
		if ready := max(v.servedUntil, k.ServedByAllAt) + v.ttl + TTLOverrunMargin; sim.now < ready {
			t.Fatalf("key %d in slot %s was activated at %d while caches may hold another answer, want no sooner than %d", k.ID, k.Selector, sim.now, ready)
		}
	}
}

func TestNextStandbyUsesEarliestFreeSlot(t *testing.T) {
	r, err := NewRing(FixedSlots, 0, testTime, []Material{testMaterial(1, RSA2048, "")}, nil)
	if err != nil {
		t.Fatal(err)
	}
	r.SlotFreeAt = map[string]int64{"k2": testTime + 9000, "k3": testTime + 5000}
	if _, due, ok := r.NextStep(DefaultPolicy()); !ok || due != testTime+5000 {
		t.Errorf("NextStep() is due at +%d s, ok %v; want +5000 s", due-testTime, ok)
	}
	r.SlotFreeAt = map[string]int64{"k2": testTime + 5000, "k3": testTime + 9000}
	if _, due, ok := r.NextStep(DefaultPolicy()); !ok || due != testTime+5000 {
		t.Errorf("NextStep() is due at +%d s, ok %v; want +5000 s", due-testTime, ok)
	}
}
