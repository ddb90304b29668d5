package cluster

import (
	"fmt"
	"slices"
	"time"

	"authd/cluster/state"
	"authd/cluster/state/apply"
	"authd/keys"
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
		for _, k := range d.Ring().Keys {
			sim.checkKeyStageTiming(id, st, d, k)
		}
	}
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

// checkKeyStageTiming records a key's stage on node id, and checks the timing of its confirmation,
// activation and revocation.
func (sim *simCluster) checkKeyStageTiming(id string, st state.State, d *state.Domain, k keys.Key) {
	ref := keyRef{d.ID, k.ID, k.CreatedAt}
	history := sim.keyHistories[ref]
	if history == nil {
		history = newKeyHistory()
		sim.keyHistories[ref] = history
	}
	now := time.Now()
	if history.servedSinceByNode[id].IsZero() && k.Stage != keys.Revoked {
		history.servedSinceByNode[id] = now
		if !slices.Contains(sim.expectedMembers, id) {
			history.servedSinceByNode[id] = sim.startTime // the node has not been queried yet, so no cache has a negative answer
		}
	}
	violation := func(format string, args ...any) {
		sim.t.Errorf("%s: %s, key %s of %s: %s", sim.elapsed(), id, k.Selector, d.Name, fmt.Sprintf(format, args...))
		sim.logViolationOnce.Do(func() { sim.t.Logf("before that:\n%s", sim.log.linesSince(now.Add(-time.Hour))) })
	}
	if k.ServedByAllAt != 0 && !history.propagationConfirmed && !history.restoredFromBackup {
		history.propagationConfirmed = true
		for _, member := range sim.expectedMembers {
			if _, down := st.Nodes().MarkedDown(member); down {
				history.servedSinceByNode[member] = sim.startTime // an operator has stated that the node receives no queries
			} else if history.servedSinceByNode[member].IsZero() {
				violation("confirmed, but %s has never served it", member)
			}
		}
	}
	if k.Stage == keys.Active && !history.retiredSinceByNode[id].IsZero() {
		// A restore has reactivated the key.
		delete(history.retiredSinceByNode, id)
		history.revoked = false
	}
	switch {
	case k.Stage == keys.Active && history.activeSince.IsZero():
		history.activeSince = now
		sim.counts.keysActivated++
		if k.PublishInterval == 0 || history.restoredFromBackup {
			return // the domain's first key is active from the start
		}
		for _, member := range sim.expectedMembers {
			if since := history.servedSinceByNode[member]; since.IsZero() || now.Sub(since) < time.Duration(k.PublishInterval-keys.ClockSkewMargin)*time.Second {
				violation("activated too early: %s has served it only since %s", member, since)
			}
		}
	case k.Stage == keys.Retired && history.retiredSinceByNode[id].IsZero():
		history.retiredSinceByNode[id] = now
	case k.Stage == keys.Revoked && !history.revoked && k.RetiredAt != 0:
		history.revoked = true
		sim.counts.keysRevoked++
		if history.restoredFromBackup {
			return
		}
		pool, _ := st.PlatformConfig().Pool(d.Pool)
		// An entry's timestamp is the time of its proposal. It reaches the other nodes within one
		// leader lease.
		minRetired := pool.RotationPolicy.SignerCacheTTL + pool.RotationPolicy.RetireInterval - maxClockSkew - sim.tuning.leaderLeaseTimeout
		first := now
		for _, member := range sim.expectedMembers {
			since := history.retiredSinceByNode[member]
			if since.IsZero() {
				violation("revoked before %s knew that it was retired", member)
			} else if since.Before(first) {
				first = since
			}
		}
		if now.Sub(first) < minRetired {
			violation("revoked %s after it was retired, want at least %s", now.Sub(first), minRetired)
		}
	}
}

// wantRetiredKeysNotOverdue checks that no retired key is kept for longer than any past key usage
// could justify.
func (sim *simCluster) wantRetiredKeysNotOverdue(id string, n *Node) {
	sim.t.Helper()
	st := n.State()
	for d := range st.Domains(state.ID{}) {
		pool, _ := st.PlatformConfig().Pool(d.Pool)
		limit := time.Now().Add(pool.RotationPolicy.SignerCacheTTL + pool.RotationPolicy.RetireInterval + time.Minute)
		for _, k := range d.Ring().Keys {
			if until := time.Unix(k.RevocationPostponedUntil, 0); k.Stage == keys.Retired && until.After(limit) {
				sim.t.Errorf("%s: %s, key %s of %s: stays retired until %s, %s from now, want at most the policy's maximum", sim.elapsed(), id, k.Selector, d.Name, until.UTC(), time.Until(until))
			}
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
		for _, k := range d.Ring().Keys {
			name, err := d.KeyRecordName(k)
			must(sim.t, err)
			want := k.Payload
			if k.Stage == keys.Revoked {
				continue // wantZoneIndexConsistent covers the record with an empty p= tag
			}
			if got := lookupTXT(dns, name); got.Text != want {
				sim.t.Errorf("%s: %s answers %+v for %s, want %q", sim.elapsed(), id, got, name, want)
			}
			sim.counts.answersChecked++
		}
	}
}
