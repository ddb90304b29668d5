package cluster

import (
	"fmt"
	"slices"
	"time"

	"authd/keys"
	"authd/state"
	"authd/state/apply"
	"authd/zone"
)

// watchInvariants checks the invariants whenever n publishes a state, until n closes.
func (sim *simCluster) watchInvariants(n *Node) {
	for {
		changed := n.fsm.nextChange()
		sim.checkStateInvariants(n, n.State())
		select {
		case <-changed:
		case <-n.ctx.Done():
			return
		}
	}
}

func (sim *simCluster) checkStateInvariants(n *Node, st state.State) {
	sim.mu.Lock()
	defer sim.mu.Unlock()
	id, index := n.config.ID, st.Index()
	sim.counts.statesChecked++
	sim.highestIndexByNode[id] = max(sim.highestIndexByNode[id], index)
	if sim.splitBrain {
		return
	}
	if sim.checksumsByIndexAndNode[index] == nil {
		sim.checksumsByIndexAndNode[index] = make(map[string]apply.Checksum)
	}
	sim.checksumsByIndexAndNode[index][id] = st.Checksum()
	for other, sum := range sim.checksumsByIndexAndNode[index] {
		if sum != st.Checksum() {
			sim.t.Errorf("%s: checksums of %s and %s differ at index %d", sim.elapsed(), id, other, index)
		}
	}
	if ahead := time.Duration(st.Time()-time.Now().Unix()) * time.Second; ahead > maxClockSkew+sim.maxTimeAhead {
		sim.t.Errorf("%s: cluster time is %s ahead of the true time, want at most maxClockSkew", sim.elapsed(), ahead)
	}
	for d := range st.Domains(state.ID{}) {
		pool, _ := st.PlatformConfig().Pool(d.Pool)
		if d.Mode == zone.ModeDelegated && d.State != state.DomainPending {
			// Only these domains have a zone that is served.
			sim.checkSerialNeverDecreases(nodeZone{id, d.Name}, d.Serial+pool.Serial)
		}
		for s := range d.Slots() {
			sim.checkActivation(id, st, d, s)
		}
	}
	sim.checkRevocations(st)
	for p := range st.PlatformConfig().AllZones() {
		sim.checkSerialNeverDecreases(nodeZone{id, p.Apex}, p.Serial)
	}
}

// checkSerialNeverDecreases checks that a zone's serial never decreases on a node (RFC 1982). A
// secondary would otherwise stop transferring the zone.
func (sim *simCluster) checkSerialNeverDecreases(key nodeZone, serial uint32) {
	if last, ok := sim.lastSerials[key]; ok && int32(serial-last) < 0 {
		sim.t.Errorf("%s: %s: serial of %s decreased from %d to %d", sim.elapsed(), key.node, key.zone, last, serial)
	}
	sim.lastSerials[key] = serial
}

func (sim *simCluster) reportKeyViolation(d *state.Domain, format string, args ...any) {
	sim.t.Errorf("%s: a key of %s %s", sim.elapsed(), d.Name, fmt.Sprintf(format, args...))
	sim.logViolationOnce.Do(func() { sim.t.Logf("before that:\n%s", sim.log.linesSince(time.Now().Add(-time.Hour))) })
}

// checkActivation records that node id serves the key in s. If a planned switch has activated it,
// all members must have served it for as long as caches keep an answer.
func (sim *simCluster) checkActivation(id string, st state.State, d *state.Domain, s keys.Slot) {
	history := sim.keyHistory(s.Key)
	history.domain = d.ID
	history.stolen = history.stolen || s.Stolen
	history.lastIndex = max(history.lastIndex, st.Index())
	if history.servedSinceByNode[id].IsZero() {
		history.servedSinceByNode[id] = time.Now()
	}
	for _, m := range sim.members {
		if _, down := st.Nodes().MarkedDown(m.ID); down || !slices.Contains(sim.expectedMembers, m.ID) {
			history.servedSinceByNode[m.ID] = sim.startTime // it receives no queries
		}
	}
	if s.Stage != keys.Active || history.activated {
		return
	}
	history.activated = true
	sim.counts.keysActivated++
	isPlanned := slices.ContainsFunc(slices.Collect(d.Slots()), func(old keys.Slot) bool {
		return old.Stage == keys.Retired && old.Since == s.Since && !old.Stolen
	})
	if !isPlanned || history.restoredFromBackup {
		return
	}
	cache := time.Duration(st.KeyTiming().Cache)*time.Second - clockTolerance
	for _, member := range sim.expectedMembers {
		if since := history.servedSinceByNode[member]; since.IsZero() || time.Since(since) < cache {
			sim.reportKeyViolation(d, "signs too early: %s has served it only since %s", member, since)
		}
	}
}

// checkRevocations checks that the mail of each key that st has dropped has had time to arrive.
//
// It measures from the last lease, because that bounds the last signature. When nodes learned of the
// retirement proves nothing: a quorum can be lost for days between a proposal and its commit.
func (sim *simCluster) checkRevocations(st state.State) {
	want := time.Duration(st.KeyTiming().Lease+st.KeyTiming().Transit)*time.Second - maxClockSkew
	for _, history := range sim.keyHistories {
		if history.revoked || history.lastIndex >= st.Index() {
			continue
		}
		history.revoked = true
		d, ok := st.Domain(history.domain)
		if !ok || !history.activated {
			continue // the whole domain is gone, or the key never signed
		}
		sim.counts.keysRevoked++
		if got := time.Since(history.lastLeaseStart); got < want && !history.stolen {
			sim.reportKeyViolation(d, "was revoked %s after its last lease began, want at least %s", got, want)
		}
	}
}

// useKeysHourly acts as a signer that takes a lease from n every hour, until n closes.
func (sim *simCluster) useKeysHourly(n *Node) {
	for {
		select {
		case <-time.After(time.Hour):
		case <-n.ctx.Done():
			return
		}
		n.TryCatchUp(n.ctx)
		start := n.LastCaughtUp()
		sim.mu.Lock()
		for d := range n.State().Domains(state.ID{}) {
			for _, s := range d.SigningKeys() {
				if history := sim.keyHistories[s.Key.Payload]; history != nil && start.After(history.lastLeaseStart) {
					history.lastLeaseStart = start
				}
			}
		}
		sim.mu.Unlock()
		if sim.rotatesOften.Load() && n.isLeader() {
			requestRotations(n)
		}
	}
}

// wantKeysServed checks that n answers the TXT query for every unrevoked key in its state.
func (sim *simCluster) wantKeysServed(id string, n *Node) {
	sim.t.Helper()
	st := n.State()
	dns := zone.NewResponder(n.ZoneIndex(), id)
	for d := range st.Domains(state.ID{}) {
		if d.State == state.DomainPending {
			continue
		}
		for s := range d.Slots() {
			name, _ := d.KeyRecordName(s.Selector)
			want := s.Key.Payload
			if got := lookupTXT(dns, name); got != want {
				sim.t.Errorf("%s: %s answers %+v for %s, want %q", sim.elapsed(), id, got, name, want)
			}
			sim.counts.answersChecked++
		}
	}
}
