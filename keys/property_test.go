package keys

import (
	"bytes"
	"fmt"
	"testing"
	"time"

	"pgregory.net/rapid"
)

// A ringSimulation applies random operations to a ring and checks its invariants.
type ringSimulation struct {
	ring              Ring
	policy            Policy
	algorithms        []Algorithm
	now               int64
	everUsedSelectors map[string]bool // unique selectors that were ever in the ring
	currentSelectors  map[string]bool // selectors in the ring after the last operation
	mayLackActiveKey  map[Algorithm]bool
}

// TestRingInvariantsHoldUnderRandomOperations applies scheduled and manual steps, whether due or
// not, under policies far outside the bounds of [Policy.Check].
func TestRingInvariantsHoldUnderRandomOperations(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		sim := newRingSimulation(t)
		for range rapid.IntRange(1, 120).Draw(t, "steps") {
			sim.advanceClock(t)
			sim.applyRandomOperation(t)
			sim.checkInvariants(t)
		}
	})
}

func newRingSimulation(t *rapid.T) *ringSimulation {
	hours := rapid.IntRange(0, 400)
	sim := &ringSimulation{now: testTime, everUsedSelectors: map[string]bool{}, mayLackActiveKey: map[Algorithm]bool{}}
	sim.policy = DefaultPolicy()
	sim.policy.Period = 5 * day
	for i, delay := range []*time.Duration{
		&sim.policy.ActivationMargin, &sim.policy.RollbackPeriod, &sim.policy.SignerCacheTTL,
		&sim.policy.MinRetireInterval, &sim.policy.RetireInterval, &sim.policy.RevokedPeriod,
	} {
		*delay = time.Duration(hours.Draw(t, fmt.Sprint("delay ", i))) * time.Hour
	}
	sim.algorithms = rapid.SampledFrom([][]Algorithm{{RSA2048}, {Ed25519}, {RSA2048, Ed25519}}).Draw(t, "algorithms")
	sim.policy.Algorithms = sim.algorithms
	sim.ring = Ring{Mode: rapid.SampledFrom([]SelectorMode{UniqueSelectors, FixedSlots}).Draw(t, "mode"), NextID: 1}
	var active, standby []Material
	for i, a := range sim.algorithms {
		active = append(active, sim.newMaterial(a, i, false))
	}
	if rapid.Bool().Draw(t, "with standby") {
		for i, a := range sim.algorithms {
			standby = append(standby, sim.newMaterial(a, len(active)+i, false))
		}
	}
	if rapid.IntRange(0, 3).Draw(t, "keys later") == 0 {
		active, standby = nil, nil
		for _, a := range sim.algorithms {
			sim.mayLackActiveKey[a] = true
		}
	}
	ring, err := NewRing(sim.ring.Mode, int16(rapid.IntRange(-1000, 1000).Draw(t, "jitter")), sim.now, active, standby)
	if err != nil {
		t.Fatal(err)
	}
	sim.ring = ring
	sim.checkInvariants(t)
	return sim
}

func (sim *ringSimulation) newMaterial(a Algorithm, idOffset int, reuseSelector bool) Material {
	id := sim.ring.NextID + uint32(idOffset)
	m := testMaterial(id, a, "")
	if sim.ring.Mode == UniqueSelectors {
		m.Selector = fmt.Sprintf("s%d", id)
		if reuseSelector {
			// The ring must reject a selector that was used before.
			m.Selector = fmt.Sprintf("s%d", max(1, id/2))
		}
	}
	return m
}

func (sim *ringSimulation) advanceClock(t *rapid.T) {
	if _, due, ok := sim.ring.NextStep(sim.policy); ok && rapid.Bool().Draw(t, "to the next step") {
		sim.now = max(sim.now, due)
		return
	}
	sim.now += int64(rapid.IntRange(0, 4*86400).Draw(t, "seconds"))
}

// applyRandomOperation performs one random operation. The ring may reject it, unless it is a
// planned step that is due.
func (sim *ringSimulation) applyRandomOperation(t *rapid.T) {
	var next Ring
	var err error
	emergency := false
	switch op := rapid.IntRange(0, 25).Draw(t, "operation"); {
	case op < 9:
		step, due, ok := sim.ring.NextStep(sim.policy)
		if !ok {
			return
		}
		if next, err = sim.applyStep(step, false); err != nil && due <= sim.now {
			t.Fatalf("ApplyStep(%s) = %v for a planned step that is due, want nil", step.Kind, err)
		} else if err == nil {
			sim.checkNoEarlyRevocation(t, next)
		}
	case op < 11:
		step := Step{Kind: StepKind(rapid.IntRange(1, 5).Draw(t, "kind"))}
		step.Usage = &RetiredKeyUsage{
			AllNodesReported: rapid.Bool().Draw(t, "complete"), SignersSwitched: rapid.Bool().Draw(t, "switched"),
			LastDeliveryAt: sim.now - int64(rapid.IntRange(0, 30*86400).Draw(t, "handed out")),
		}
		if step.Kind == StepPublish {
			step.Algorithm = rapid.SampledFrom(sim.algorithms).Draw(t, "algorithm")
		} else {
			step.KeyID = uint32(rapid.IntRange(1, int(sim.ring.NextID)).Draw(t, "key"))
		}
		next, err = sim.applyStep(step, rapid.Bool().Draw(t, "old selector"))
	case op < 13:
		next, err = sim.ring.Revoke(uint32(rapid.IntRange(1, int(sim.ring.NextID)).Draw(t, "key")), sim.now)
	case op < 14:
		id := uint32(rapid.IntRange(1, int(sim.ring.NextID)).Draw(t, "key"))
		if k, ok := sim.ring.KeyByID(id); ok && k.Stage == Active && sim.ring.standbyIndex(k.Algorithm) < 0 {
			sim.mayLackActiveKey[k.Algorithm] = true // no key signs until the next one is ready
		}
		if next, err = sim.ring.ForceRevoke(id, sim.now); err == nil {
			sim.ring = next // a forced revocation may activate an unresolvable key
		}
		return
	case op < 15:
		next = sim.ring.BeginDeletion(sim.now, sim.policy)
	case op < 18:
		next, emergency = sim.rotateEmergency(t), true
	case op < 20:
		sim.ring = sim.ring.JoinBulkRotation(uint32(op), sim.ring)
		next, err = sim.ring.RequestRotation(rapid.SampledFrom(sim.algorithms).Draw(t, "algorithm"))
		if err == nil {
			sim.checkNoEarlyRevocation(t, next)
		}
	case op < 21:
		if next, err = sim.ring.RotateDrill(rapid.SampledFrom(sim.algorithms).Draw(t, "algorithm"), 0, sim.now, sim.policy); err == nil {
			sim.checkNoEarlyRevocation(t, next)
		}
	case op < 25:
		sim.changeCustomerDNS(t)
		return
	default:
		var material []Material
		for i, a := range sim.ring.AlgorithmsNeedingUndeleteKey(sim.algorithms) {
			material = append(material, sim.newMaterial(a, i, false))
			sim.mayLackActiveKey[a] = true
		}
		next, err = sim.ring.Undelete(sim.now, sim.algorithms, material)
	}
	if err == nil {
		sim.checkFollowsCustomerDNS(t, next, emergency)
		sim.ring = next
	}
}

// changeCustomerDNS randomly changes the observed records. The customer may paste any key that is
// in a slot.
func (sim *ringSimulation) changeCustomerDNS(t *rapid.T) {
	observed := &sim.ring.CustomerDNS
	observed.Checked = rapid.IntRange(0, 9).Draw(t, "known") > 0
	observed.ChangedAt = sim.now
	for _, a := range sim.algorithms {
		for slot := range maxSlotsPerAlgorithm {
			record := &observed.Records[a-1][slot]
			switch rapid.IntRange(0, 5).Draw(t, "record") {
			case 0, 1:
				*record = ObservedRecord{Found: true}
			case 2:
				*record = ObservedRecord{}
			case 3:
				if k, ok := sim.ring.KeyBySelector(SlotLabel(a, uint8(slot+1))); ok && sim.ring.Mode == FixedSlots {
					*record = ObservedRecord{Found: true, TXTKeyID: k.ID}
				}
			default:
				continue
			}
			record.OldAnswerExpiresAt = sim.now + int64(rapid.IntRange(0, 2*86400).Draw(t, "clear"))
		}
	}
}

// checkFollowsCustomerDNS checks that next activates only resolvable keys, and does not reuse the
// slot of a pasted key.
func (sim *ringSimulation) checkFollowsCustomerDNS(t *rapid.T, next Ring, emergency bool) {
	for _, k := range next.Keys {
		prev, _ := sim.ring.KeyByID(k.ID)
		before, _ := sim.ring.KeyBySelector(k.Selector)
		inPlace := before.ID != k.ID && before.Stage == Active && sim.ring.PendingSwitch[k.Algorithm].IsEmergency()
		if undeleted := sim.ring.DeletingSince != 0 && next.DeletingSince == 0; k.Stage != Active || prev.Stage == Active || inPlace || undeleted {
			continue
		}
		if !sim.ring.IsResolvable(k) && !sim.ring.mayActivateUnresolvable(&k) && !(emergency && sim.ring.Mode == UniqueSelectors) {
			t.Fatalf("%s was activated while unresolvable, want only resolvable keys activated", k.Selector)
		}
	}
	for _, k := range sim.ring.Keys {
		if after, _ := next.KeyBySelector(k.Selector); sim.ring.hasCustomerTXTCopy(&k) && after.ID != k.ID {
			t.Fatalf("pasted key %d at %s was replaced by key %d, want it kept", k.ID, k.Selector, after.ID)
		}
	}
}

// checkNoEarlyRevocation checks that next revokes no key within the minimum retire interval, except
// for an emergency.
func (sim *ringSimulation) checkNoEarlyRevocation(t *rapid.T, next Ring) {
	for _, k := range sim.ring.Keys {
		pending := sim.ring.PendingSwitch[k.Algorithm]
		if after, ok := next.KeyByID(k.ID); !ok || after.Stage != Revoked || k.Stage == Revoked || k.RevokeDeadline != 0 || pending.IsEmergency() {
			continue
		}
		if k.Stage != Retired || sim.now < earliestRevocationAt(&k, sim.policy) {
			t.Fatalf("%s (%s, retired at %d) was revoked at %d without an emergency, want the minimum retire interval kept", k.Selector, k.Stage, k.RetiredAt, sim.now)
		}
	}
}

// rotateEmergency performs a random emergency rotation. It checks that only a domain scheduled for
// deletion rejects it, that a key still signs afterwards, and that repeating it changes nothing.
func (sim *ringSimulation) rotateEmergency(t *rapid.T) Ring {
	a := rapid.SampledFrom(sim.algorithms).Draw(t, "algorithm")
	action := rapid.SampledFrom([]OldKeyAction{ActionRetire, ActionRevoke, ActionRevokeAfterSignersSwitch}).Draw(t, "action")
	before, hadActive := sim.ring.ActiveKey(a)
	var from uint32
	if hadActive && rapid.Bool().Draw(t, "from") {
		from = before.ID
	}
	rotate := Ring.RotateEmergency
	if rapid.Bool().Draw(t, "leaked") {
		rotate = Ring.RotateAfterStoreCompromise
	}
	next, err := rotate(sim.ring, a, from, action, sim.now, sim.policy)
	if sim.ring.DeletingSince != 0 {
		if err == nil {
			t.Fatal("emergency rotation succeeded during deletion, want an error")
		}
		return sim.ring
	}
	if err != nil {
		t.Fatalf("emergency rotation = %v, want nil", err)
	}
	after, hasActive := next.ActiveKey(a)
	switch k, _ := next.KeyByID(before.ID); {
	case !hadActive:
	case !hasActive:
		t.Fatal("no active key after an emergency rotation, want one")
	case after.ID == before.ID && (next.PendingSwitch[a].OldKeyID != before.ID || next.PendingSwitch[a].OldKeyAction != action || !next.PendingSwitch[a].IsEmergency()):
		t.Fatalf("%s is still active with PendingSwitch %+v, want a pending emergency for it", after.Selector, next.PendingSwitch[a])
	case after.ID != before.ID && (k.Stage == Revoked) != (action == ActionRevoke):
		t.Fatalf("%s is %s, want the result of action %s", k.Selector, k.Stage, action)
	}
	again, err := rotate(next, a, before.ID, action, sim.now, sim.policy)
	if hadActive && (err != nil || !bytes.Equal(again.AppendEncoded(nil), next.AppendEncoded(nil))) {
		t.Fatalf("repeating the emergency rotation: error %v, want nil and an unchanged ring", err)
	}
	return next
}

func (sim *ringSimulation) applyStep(step Step, reuseSelector bool) (Ring, error) {
	var m *Material
	if step.Kind == StepPublish {
		material := sim.newMaterial(step.Algorithm, 0, reuseSelector)
		m = &material
	}
	if step.Usage == nil {
		step.Usage = &RetiredKeyUsage{AllNodesReported: true, SignersSwitched: true}
	}
	return sim.ring.ApplyStep(step, sim.now, sim.policy, m)
}

func (sim *ringSimulation) checkInvariants(t *rapid.T) {
	r := sim.ring
	if err := r.validate(); err != nil {
		t.Fatal(err)
	}
	for _, k := range r.Keys {
		if err := r.RequireReconfirmation(k.CreatedAt, sim.now).validate(); err != nil {
			t.Fatalf("RequireReconfirmation(%d).validate() = %v, want nil", k.CreatedAt, err)
		}
	}
	encoded := r.AppendEncoded(nil)
	again, err := DecodeRing(string(encoded), payloadLookup(r))
	if err != nil {
		t.Fatal(err)
	}
	if !bytes.Equal(again.AppendEncoded(nil), encoded) {
		t.Fatal("the decoded ring encodes differently, want the same bytes")
	}
	sim.checkRecords(t)
	for _, p := range r.PlannedSteps(sim.policy) {
		if k, _ := r.KeyByID(p.KeyID); p.Kind == StepActivate && !r.IsResolvable(k) && !r.mayActivateUnresolvable(&k) {
			t.Fatalf("activation of the unresolvable key %s is planned, want none", k.Selector)
		}
		if k, _ := r.KeyByID(p.KeyID); p.Kind == StepActivate && k.Stage == Standby && r.PendingSwitch[k.Algorithm].OldKeyID != 0 && !r.PendingSwitch[k.Algorithm].Planned && p.Due != r.ActivatableAt(k) {
			t.Fatalf("emergency activation of %s is due at %d, want its ready time %d", k.Selector, p.Due, r.ActivatableAt(k))
		}
	}
	for _, a := range sim.algorithms {
		count := map[Stage]int{}
		for _, k := range r.Keys {
			if k.Algorithm == a {
				count[k.Stage]++
			}
		}
		if count[Active] == 1 {
			sim.mayLackActiveKey[a] = false
		}
		if want := 1; r.DeletingSince == 0 && !sim.mayLackActiveKey[a] && count[Active] != want {
			t.Fatalf("ring has %d active %s keys, want 1", count[Active], a)
		}
		if signed := !sim.mayLackActiveKey[a]; r.DeletingSince != 0 && (count[Active] > 0 || signed && count[Standby] > 0) {
			t.Fatalf("keys by stage during deletion = %v, want no active or standby key", count)
		}
		if total := count[Standby] + count[Active] + count[Retired] + count[Revoked]; r.Mode == FixedSlots && total > maxSlotsPerAlgorithm || total > MaxKeysPerAlgorithm {
			t.Fatalf("ring has %d %s keys, want no more than the mode's limit", total, a)
		}
	}
	sim.checkSelectors(t)
}

// checkRecords checks that every key has a record with the right payload and TTL, and that every
// fixed slot has a record.
func (sim *ringSimulation) checkRecords(t *rapid.T) {
	answers := map[string]Record{}
	for _, record := range sim.ring.Records(sim.algorithms) {
		if _, dup := answers[record.Selector]; dup {
			t.Fatalf("%s has two records, want one", record.Selector)
		}
		answers[record.Selector] = record
	}
	if want := maxSlotsPerAlgorithm * len(sim.algorithms); sim.ring.Mode == FixedSlots && len(answers) != want {
		t.Fatalf("%d slots have a record, want %d", len(answers), want)
	}
	for _, k := range sim.ring.Keys {
		record, ok := answers[k.Selector]
		want := k.Payload
		if k.Stage == Revoked {
			want = RevokedPayload(k.Algorithm)
			if len(k.SealedPrivateKey) > 0 {
				t.Fatalf("revoked key %s still has its private key, want it discarded", k.Selector)
			}
		}
		if !ok || record.Payload != want || record.Payload == "" {
			t.Fatalf("%s key %s has payload %q, want %q", k.Stage, k.Selector, record.Payload, want)
		}
		if (k.Stage == Retired) != (k.RetiredAt != 0 && k.RevokedAt == 0) || (k.Stage == Revoked) != (k.RevokedAt != 0) {
			t.Fatalf("%s key %s has RetiredAt %d and RevokedAt %d, want times that match its stage", k.Stage, k.Selector, k.RetiredAt, k.RevokedAt)
		}
		if long := k.Stage == Active || k.Stage == Retired; record.ShortTTL == long {
			t.Fatalf("%s key %s has ShortTTL = %t, want %t", k.Stage, k.Selector, record.ShortTTL, !long)
		}
	}
}

// checkSelectors checks that a removed unique selector never returns, and that a slot is reused
// only after its old record has expired from caches.
func (sim *ringSimulation) checkSelectors(t *rapid.T) {
	live := map[string]bool{}
	for _, k := range sim.ring.Keys {
		if sim.ring.Mode == UniqueSelectors && sim.everUsedSelectors[k.Selector] && !sim.currentSelectors[k.Selector] {
			t.Fatalf("removed selector %s is in the ring again, want it never reused", k.Selector)
		}
		if sim.ring.Mode == FixedSlots && k.Stage != Revoked && sim.ring.SlotFreeAt[k.Selector] > k.CreatedAt {
			t.Fatalf("slot %s was reused at %d, want no sooner than %d", k.Selector, k.CreatedAt, sim.ring.SlotFreeAt[k.Selector])
		}
		live[k.Selector] = true
		sim.everUsedSelectors[k.Selector] = true
	}
	sim.currentSelectors = live
}

// TestScheduleNeverFallsBehind checks that every key signs for exactly its period, under any valid
// period and retire interval, if nodes respond at once.
func TestScheduleNeverFallsBehind(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		sim := &ringSimulation{policy: shortRetirePolicy(), now: testTime, ring: Ring{Mode: UniqueSelectors, NextID: 1}}
		shortest := 5
		if rapid.Bool().Draw(t, "slots") {
			sim.ring.Mode = FixedSlots
			shortest = 22
		}
		sim.policy.Period = day * time.Duration(rapid.IntRange(shortest, 200).Draw(t, "period in days"))
		sim.policy.RetireInterval = day * time.Duration(rapid.IntRange(7, 21).Draw(t, "retire in days"))
		if err := sim.policy.Check(sim.ring.Mode); err != nil {
			t.Fatal(err)
		}
		jitter := int16(rapid.IntRange(0, 1000).Draw(t, "jitter"))
		ring, err := NewRing(sim.ring.Mode, jitter, sim.now, []Material{sim.newMaterial(RSA2048, 0, false)}, nil)
		if err != nil {
			t.Fatal(err)
		}
		sim.ring = ring
		for range 100 {
			before, _ := sim.ring.ActiveKey(RSA2048)
			step, due, ok := sim.ring.NextStep(sim.policy)
			if !ok {
				t.Fatal("NextStep() found no step, want one")
			}
			sim.now = max(sim.now, due)
			if sim.ring, err = sim.applyStep(step, false); err != nil {
				t.Fatal(err)
			}
			if step.Kind != StepActivate {
				continue
			}
			if lifetime := sim.now - before.ActivatedAt; lifetime != sim.ring.jitteredPeriod(sim.policy) {
				t.Fatalf("a key signed for %d s, want %d", lifetime, sim.ring.jitteredPeriod(sim.policy))
			}
		}
	})
}
