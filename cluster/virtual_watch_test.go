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

// watch holds every machine that a node publishes against what must never be.
func (sim *simCluster) watchStates(n *Node) {
	for {
		changed := n.fsm.nextChange()
		sim.checkState(n, n.State())
		select {
		case <-changed:
		case <-n.ctx.Done():
			return
		}
	}
}

func (sim *simCluster) checkState(n *Node, st state.State) {
	sim.mu.Lock()
	defer sim.mu.Unlock()
	id, index := n.config.ID, st.Index()
	sim.counts.states++
	sim.highestIndex[id] = max(sim.highestIndex[id], index)
	if sim.splitBrain {
		return
	}
	if sim.checksums[index] == nil {
		sim.checksums[index] = make(map[string]apply.Checksum)
	}
	sim.checksums[index][id] = st.Checksum()
	for other, sum := range sim.checksums[index] {
		if sum != st.Checksum() {
			sim.t.Errorf("%s: %s and %s differ at index %d", sim.elapsed(), id, other, index)
		}
	}
	if ahead := time.Duration(st.Time()-time.Now().Unix()) * time.Second; ahead > maxClockSkew {
		sim.t.Errorf("%s: machine time is %s ahead", sim.elapsed(), ahead)
	}
	for d := range st.Domains(state.ID{}) {
		pool, _ := st.PlatformConfig().Pool(d.Pool)
		if d.Mode == zone.ModeDelegated && d.State != state.DomainPending { // else no zone is answered
			sim.checkSerial(nodeZone{id, d.Name}, d.Serial+pool.Serial)
		}
		for _, k := range d.Ring().Keys {
			sim.checkKey(id, st, d, k)
		}
	}
	for p := range st.PlatformConfig().AllZones() {
		sim.checkSerial(nodeZone{id, p.Apex}, p.Serial)
	}
}

// sawSerial follows a zone at a node: to a secondary a serial that goes back (RFC 1982)
// is a zone that does not change any more.
func (sim *simCluster) checkSerial(key nodeZone, serial uint32) {
	if last, ok := sim.serials[key]; ok && int32(serial-last) < 0 {
		sim.t.Errorf("%s: %s: serial of %s went from %d to %d", sim.elapsed(), key.node, key.zone, last, serial)
	}
	sim.serials[key] = serial
}

// sawKey follows a key through its stages.
func (sim *simCluster) checkKey(id string, st state.State, d *state.Domain, k keys.Key) {
	ref := keyRef{d.ID, k.ID, k.CreatedAt}
	history := sim.keyHistories[ref]
	if history == nil {
		history = newKeyHistory()
		sim.keyHistories[ref] = history
	}
	now := time.Now()
	if history.servedSince[id].IsZero() && k.Stage != keys.Revoked {
		history.servedSince[id] = now
		if !slices.Contains(sim.participants, id) {
			history.servedSince[id] = sim.startTime // nobody has asked it yet, so nobody remembers that there was none
		}
	}
	violation := func(format string, args ...any) {
		sim.t.Errorf("%s: %s, key %s of %s: %s", sim.elapsed(), id, k.Selector, d.Name, fmt.Sprintf(format, args...))
		sim.logContextOnce.Do(func() { sim.t.Logf("before that:\n%s", sim.log.since(now.Add(-time.Hour))) })
	}
	if k.ConfirmedAt != 0 && !history.confirmed && !history.restored {
		history.confirmed = true
		for _, member := range sim.participants {
			if _, down := st.Nodes().MarkedDown(member); down {
				history.servedSince[member] = sim.startTime // nobody asks it, as an operator has stated
			} else if history.servedSince[member].IsZero() {
				violation("confirmed, and %s has never answered it", member)
			}
		}
	}
	if k.Stage == keys.Active && !history.retiredSince[id].IsZero() { // once more, by a restore
		delete(history.retiredSince, id)
		history.revoked = false
	}
	switch {
	case k.Stage == keys.Active && history.activeSince.IsZero():
		history.activeSince = now
		sim.counts.activated++
		if k.PublishInterval == 0 || history.restored {
			return // it came with the domain
		}
		for _, member := range sim.participants {
			if since := history.servedSince[member]; since.IsZero() || now.Sub(since) < time.Duration(k.PublishInterval-keys.ClockMargin)*time.Second {
				violation("active, and %s answers it since %s", member, since)
			}
		}
	case k.Stage == keys.Retired && history.retiredSince[id].IsZero():
		history.retiredSince[id] = now
	case k.Stage == keys.Revoked && !history.revoked && k.RetiredAt != 0:
		history.revoked = true
		sim.counts.revoked++
		if history.restored {
			return
		}
		pool, _ := st.PlatformConfig().Pool(d.Pool)
		// The time of an entry is that of its proposal: it is with the others while its
		// leader leads, at the latest.
		minRetired := pool.Policy.SignerCacheTTL + pool.Policy.RetireInterval - maxClockSkew - sim.tuning.leaderLeaseTimeout
		first := now
		for _, member := range sim.participants {
			since := history.retiredSince[member]
			if since.IsZero() {
				violation("revoked before %s knew that it is retired", member)
			} else if since.Before(first) {
				first = since
			}
		}
		if now.Sub(first) < minRetired {
			violation("revoked %s after it was retired", now.Sub(first))
		}
	}
}

// wantNoneRetiredLong looks for retired keys that wait for a time that no key usage from
// the past can have led to.
func (sim *simCluster) wantBoundedRetirement(id string, n *Node) {
	sim.t.Helper()
	st := n.State()
	for d := range st.Domains(state.ID{}) {
		pool, _ := st.PlatformConfig().Pool(d.Pool)
		limit := time.Now().Add(pool.Policy.SignerCacheTTL + max(pool.Policy.MinRetireInterval, pool.Policy.MaxRetireInterval) + time.Minute)
		for _, k := range d.Ring().Keys {
			if until := time.Unix(k.InUseUntil, 0); k.Stage == keys.Retired && until.After(limit) {
				sim.t.Errorf("%s: %s, key %s of %s: is retired until %s, %s from now", sim.elapsed(), id, k.Selector, d.Name, until.UTC(), time.Until(until))
			}
		}
	}
}

// wantAnswers asks a node for all keys that its machine has.
func (sim *simCluster) wantKeysServed(id string, n *Node) {
	sim.t.Helper()
	st, dns := n.State(), zone.NewResponder(n.ZoneIndex(), id)
	for d := range st.Domains(state.ID{}) {
		if d.State == state.DomainPending {
			continue
		}
		for _, k := range d.Ring().Keys {
			name, err := d.KeyName(k)
			must(sim.t, err)
			want := k.Payload
			if k.Stage == keys.Revoked {
				continue // an empty p=, which the index compared has
			}
			if got := lookupTXT(dns, name); got.Text != want {
				sim.t.Errorf("%s: %s answers %+v for %s, want %q", sim.elapsed(), id, got, name, want)
			}
			sim.counts.answersChecked++
		}
	}
}
