package keymodel

import (
	"slices"

	. "authd/keys"
)

// This file models a ring's surroundings: the leader, a second name server that
// also delivers keys, a signer, the customer, and resolvers that keep every
// answer for as long as they may. Any number of events can happen within a tick.
// Times are relative to the present, so runs of any length have finitely many
// states.

const (
	now      = 64 // the key clock, in every world
	maxSlots = 4
	maxMarks = 4
)

// A world is one state of the model.
type world struct {
	// The cluster's data.
	slots         [maxSlots]slot
	used, stopped bool
	servers       [maxMarks]int8 // the watermark 1, 2, … ticks ago

	// The truth, which the rules cannot see.
	node, signer replica
	nodeUpTo     int8 // the key clock when the node's data left the leader
	nodeForges   bool // the node serves a leaked key that the leader has revoked
	queried      bool // receivers have had a reason to look up the selectors
	forgeable    int8 // ticks until no cache has a leaked key
	waited       int8 // ticks of trouble since the last disturbance
	broken       violation
}

type slot struct {
	// The cluster's data.
	stage  Stage
	since  int8
	stolen bool
	lost   bool // the private key is gone
	link   Reach

	// The truth.
	behind  int8 // ticks, including this one, in which the node has lacked the key
	stale   int8 // ticks until no cache has another answer
	mail    int8 // ticks until the key's last message has been verified
	late    bool // the key took longer than PropagationTimeout to reach the node
	excused bool // a documented exception applies until stale is 0
}

// A replica is the node's or the signer's copy of the cluster's data.
type replica struct {
	key int8 // the active slot, or one of the constants below
	age int8 // real ticks since the data left the leader
}

const (
	noKey = -1 - iota
	revokedKey
	revokedStolenKey
)

// A model is a world and the scenario in which it evolves.
type model struct {
	world
	*scenario

	// These buffers keep the search from allocating.
	slotBuf [maxSlots]Slot
	linkBuf [maxSlots]Reach
	markBuf [maxMarks]Mark
}

var lostKey = Key{Payload: "public"}

func (m *model) ring() Ring {
	for i, s := range m.slots {
		m.slotBuf[i] = Slot{Stage: s.stage, Since: Time(s.since), Stolen: s.stolen}
		if s.lost {
			m.slotBuf[i].Key = lostKey
		}
	}
	return Ring{Slots: m.slotBuf[:len(m.links)], Used: m.used}
}

func (m *model) store(r Ring) {
	for i, s := range r.Slots {
		m.slots[i].stage, m.slots[i].since, m.slots[i].stolen = s.Stage, int8(s.Since), s.Stolen
	}
	m.used = r.Used
}

// next calls [Ring.Next]. Since due is arbitrary, the search covers every
// schedule, manual rotation and bulk rotation.
func (m *model) next(due bool) (Step, bool) {
	for i, s := range m.slots {
		m.linkBuf[i] = s.link
	}
	f := Facts{Now: now, Servers: m.markBuf[:], Reach: m.linkBuf[:], Stopped: m.stopped}
	for i := range Time(maxMarks) {
		f.Servers[maxMarks-1-i] = Mark{At: now - 1 - i, UpTo: Time(m.servers[i])}
	}
	f.RotateBefore = -now
	if due {
		f.RotateBefore = now + 1
	}
	r := m.ring()
	return r.Next(&f, m.Timing)
}

// step performs the step that is due, and reports whether there was one.
func (m *model) step(due bool) bool {
	step, ok := m.next(due)
	if !ok {
		return false
	}
	s := &m.slots[step.Slot]
	switch step.To {
	case NextKey:
		m.require(s.stage == Empty && s.link != Pasted, wrongSlot)
		m.require(s.link != Partial || m.needsPartial(), needlessPartial)
		m.changeRecord(s)
	case Active:
		m.require(!s.stolen && !s.lost && s.link != Missing && !m.stopped, wrongSlot)
		m.require(s.link != Partial || m.needsPartial(), needlessPartial)
		s.excused = s.excused || s.late && !m.signsWell()
		m.queried = true
	case Retired:
		needsItsSlot := (s.stolen || s.lost) && s.link != Pasted && !m.hasLinkBesides(Reachable, step.Slot) &&
			!(m.needsPartial() && m.hasLinkBesides(Partial, step.Slot))
		m.require(m.stopped || needsItsSlot, needlessStop)
	case Empty:
		m.revoke(step.Slot)
	}
	r := m.ring()
	r.Apply(step, Key{}, now)
	m.store(r)
	m.observe()
	return true
}

func (m *model) changeRecord(s *slot) {
	if !m.has(deadNode) {
		s.behind = 1
	}
	if m.queried {
		s.stale = int8(m.Cache) + 1
	}
}

func (m *model) revoke(i int) {
	s := &m.slots[i]
	gone := int8(revokedKey)
	if s.stolen {
		gone = revokedStolenKey
		m.nodeForges = !m.has(deadNode | partitions)
	}
	if s.lost && s.stage == NextKey {
		// It can have signed only after a backup, and such mail is a documented exception.
		gone, s.mail = noKey, 0
	}
	if s.isDraining() {
		m.waited = 0 // the bounds assume an available slot
	}
	m.require(s.mail == 0 || s.stolen, revokedEarly)
	for _, r := range []*replica{&m.node, &m.signer} {
		if int(r.key) == i {
			r.key = gone
		}
	}
	*s = slot{stage: s.stage, stolen: s.stolen, link: s.link}
}

func (m *model) current() replica {
	r := m.ring()
	return replica{key: int8(r.Active())}
}

func (m *model) syncNode() {
	m.node, m.nodeUpTo, m.nodeForges = m.current(), now, false
	for i := range m.slots {
		m.slots[i].behind = 0
	}
}

func (m *model) fetchFromLeader() { m.signer = m.current() }

func (m *model) fetchFromNode() { m.signer = m.node }

// restore treats the present ring as the backup of a lost cluster. Since then,
// every record may have changed, every key has signed, and the signer was left
// with the key in slot i. Mail of keys that the backup lacks is lost.
func (m *model) restore(i int) {
	m.queried = true
	m.node, m.signer = replica{key: noKey}, replica{key: noKey}
	m.servers, m.nodeUpTo = [maxMarks]int8{}, 0
	for j := range m.slots {
		if s := &m.slots[j]; s.stage != Empty {
			m.changeRecord(s)
			s.mail, s.late, s.excused = int8(m.Transit)+1, false, s.stage != NextKey || j == i
			if j == i {
				m.signer.key = int8(i)
			}
		}
	}
	r := m.ring()
	r.Recover(now)
	m.store(r)
}

// loseKEK makes all private keys unreadable. The signer keeps the one that it has.
func (m *model) loseKEK() {
	for i := range m.slots {
		m.slots[i].lost = m.slots[i].stage != Empty
	}
}

// tick lets time pass. While the cluster is down, the key clock stands still.
func (m *model) tick(down bool) {
	if !m.has(partitions|deadNode) && m.node.age >= int8(m.PropagationTimeout) {
		m.syncNode()
	}
	m.waited++
	if _, due := m.next(false); due || down {
		m.waited = 0 // the bounds assume a working leader
	}
	for i := range m.slots {
		s := &m.slots[i]
		s.stale, s.mail = max(s.stale-1, 0), max(s.mail-1, 0)
		if s.behind > int8(m.PropagationTimeout) {
			s.late = m.has(partitions)
		} else if s.behind > 0 {
			s.behind++
		}
	}
	m.forgeable = max(m.forgeable-1, 0)
	m.node.age = min(m.node.age, int8(m.Lease)) + 1
	m.signer.age = min(m.signer.age, int8(m.Lease)) + 1
	if !down {
		m.advanceClock()
	}
}

func (m *model) advanceClock() {
	copy(m.servers[1:m.Cache+1], m.servers[:])
	m.servers[0] = m.nodeUpTo
	for i := range maxMarks {
		m.servers[i]--
	}
	for i := range m.slots {
		m.slots[i].since--
	}
	m.nodeUpTo--
}

// observe lets resolvers cache all that is served, and the signer sign if it
// may. It then checks the guarantees.
func (m *model) observe() {
	if k := m.signer.key; m.signer.age <= int8(m.Lease) {
		m.require(k != revokedKey, revokedEarly)
		m.require(k != revokedStolenKey || m.signer.age > int8(m.Grace), noGrace)
		if k >= 0 {
			m.slots[k].mail = int8(m.Transit) + 1
		}
	}
	exposed := false
	for i := range m.slots {
		s := &m.slots[i]
		if s.behind > 0 && m.queried {
			s.stale = int8(m.Cache) + 1
		}
		if s.behind == 0 && s.stale == 0 {
			s.late, s.excused = false, false
		}
		signed := s.stage == Active || s.stage == Retired
		m.require(!signed || s.stale == 0 || s.excused, signedEarly)
		exposed = exposed || s.stolen && s.stage != Empty && s.link != Pasted
	}
	if exposed || m.nodeForges {
		m.forgeable = int8(m.Cache) + 1
	}

	// Each wait takes one more tick, because comparisons are strict.
	grace, spread := int8(m.Grace+1), int8(m.PropagationTimeout+m.Cache+1)
	mute := !m.stopped && (m.hasLinkBesides(Reachable, -1) || m.hasLinkBesides(Partial, -1)) && !m.signsWell()
	m.require(!mute || m.waited <= grace+spread, noGoodKey)
	m.require(!exposed || m.waited <= 2*grace+spread, leakPublished)
	m.require(m.forgeable == 0 || m.waited < 2*grace+2*spread, leakVerifies)
	if !mute && m.forgeable == 0 {
		m.waited = 0
	}
}

func (m *model) require(ok bool, v violation) {
	if !ok && m.broken == 0 {
		m.broken = v
	}
}

// signsWell reports whether the active key is secret and can be found.
func (m *model) signsWell() bool {
	return slices.ContainsFunc(m.slots[:], func(s slot) bool {
		return s.stage == Active && !s.stolen && !s.lost && s.link != Missing
	})
}

// isDraining reports whether s holds a key that cannot sign again, but whose mail must verify.
func (s slot) isDraining() bool { return s.lost && !s.stolen && s.stage >= Active }

// needsPartial reports whether mail has no better way than a link that some name servers lack.
func (m *model) needsPartial() bool {
	hasGoodCopy := slices.ContainsFunc(m.slots[:], func(s slot) bool {
		return s.link == Pasted && s.stage != Empty && !s.stolen && !s.lost
	})
	return !m.signsWell() && !hasGoodCopy && !m.hasLinkBesides(Reachable, -1)
}

// hasLinkBesides reports whether a slot other than i has the link, and is available for signing.
func (m *model) hasLinkBesides(link Reach, i int) bool {
	for j, s := range m.slots {
		if j != i && s.link == link && !s.isDraining() {
			return true
		}
	}
	return false
}

// normalize merges worlds that behave alike. Of a time that is older than all
// waits, only its order matters; of a watermark, only which keys it has passed.
func (m *model) normalize() {
	old := m.slots
	oldest := now - int8(max(m.Cache+m.PropagationTimeout, m.Transit+m.Lease, m.Grace))
	waiting := func(s slot) bool { return s.stage == NextKey || s.stage == Retired }
	for i := range m.slots {
		s := &m.slots[i]
		if s.stolen {
			s.mail, s.stolen = 0, s.stage != Empty
		}
		if !waiting(*s) {
			s.since = now
		} else if s.since < oldest {
			s.since = 1
			for _, o := range old {
				if waiting(o) && o.since < old[i].since {
					s.since++
				}
			}
		}
	}
	round := func(mark int8) (rounded int8) {
		for i, o := range old {
			if o.since < mark && o.stage == NextKey {
				rounded = max(rounded, m.slots[i].since+1)
			}
		}
		return rounded
	}
	for i := range maxMarks {
		m.servers[i] = round(m.servers[i])
	}
	m.nodeUpTo = round(m.nodeUpTo)
	if m.signer.age > int8(m.Lease) {
		m.signer.key = noKey
	}
}
