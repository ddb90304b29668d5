package cluster

import (
	"slices"
	"sync"

	"authd/state"
	"authd/zone/dnsdata"
)

// maxIXFRHistoryStates limits the earlier states that a node keeps, one for each change of a
// platform zone or of the catalog. They share nearly all their memory with the current state. If
// many domains change, fewer are kept (see [state.MaxDomainsPerIXFR]). A secondary that is further
// behind receives a full zone transfer.
const maxIXFRHistoryStates = 1000

// An ixfrHistory keeps the earlier states that secondaries may have transferred. States are
// immutable, so an incremental zone transfer (IXFR) is the difference between two of them, and no
// journal is needed.
//
// It records the state after each log entry, even within a batch, because another node may have
// published the same entries one by one.
type ixfrHistory struct {
	// hasSecondaries is set if the state has any secondaries. Only Raft's FSM goroutine uses
	// hasSecondaries and unpublishedStates.
	hasSecondaries    bool
	unpublishedStates []state.State // recorded since the last call of publish

	mu                  sync.Mutex // guards the fields below
	entries             []ixfrHistoryEntry
	totalChangedDomains int // sum over entries
}

// An ixfrHistoryEntry is an earlier state that a node keeps for incremental zone transfers, with
// the number of domains that changed since the entry before it. States share the memory of
// unchanged domains, so that number estimates what it costs to keep the entry before it.
type ixfrHistoryEntry struct {
	state.State
	numChangedDomains int
}

// record adds the state after one log entry. It becomes visible with the next call of publish.
func (h *ixfrHistory) record(st state.State) { h.unpublishedStates = append(h.unpublishedStates, st) }

// publish adds the recorded states and st to the history, and drops the oldest entries beyond the
// limits. It must be called before st becomes the current state. changedDomains is the number of
// domains that changed since the last call.
func (h *ixfrHistory) publish(st state.State, changedDomains int) {
	pending := append(h.unpublishedStates, st)
	h.unpublishedStates = nil
	h.hasSecondaries = false
	for range st.PlatformConfig().Secondaries() {
		h.hasSecondaries = true
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	if !h.hasSecondaries {
		h.entries, h.totalChangedDomains = nil, 0
		return
	}
	for _, st := range pending {
		if last := len(h.entries) - 1; last >= 0 && sameSerials(h.entries[last].State, st) {
			h.entries[last].State = st
		} else {
			h.entries = append(h.entries, ixfrHistoryEntry{State: st})
		}
	}
	h.entries[len(h.entries)-1].numChangedDomains += changedDomains
	h.totalChangedDomains += changedDomains
	for len(h.entries) > maxIXFRHistoryStates ||
		(len(h.entries) > 1 && h.totalChangedDomains-h.entries[0].numChangedDomains > state.MaxDomainsPerIXFR) {
		h.totalChangedDomains -= h.entries[0].numChangedDomains
		h.entries = slices.Delete(h.entries, 0, 1)
	}
}

// reset replaces the history with st, which does not derive from any earlier state.
func (h *ixfrHistory) reset(st state.State) {
	h.mu.Lock()
	h.entries, h.totalChangedDomains = nil, 0
	h.mu.Unlock()
	h.unpublishedStates = nil
	h.publish(st, 0)
}

// sameSerials reports whether the catalog and all platform zones have the same SOA serials in a and
// b.
func sameSerials(a, b state.State) bool {
	return slices.Equal(zoneSerials(a), zoneSerials(b))
}

type zoneSerial struct{ zoneNumber, serial uint32 }

func zoneSerials(st state.State) (list []zoneSerial) {
	list = append(list, zoneSerial{0, st.PlatformConfig().CatalogSerial()}) // no platform zone has the number 0
	for p := range st.PlatformConfig().AllZones() {
		list = append(list, zoneSerial{p.Number, p.Serial})
	}
	return list
}

// StateAtSerial returns the state in which the platform zone or catalog at apex had the given SOA
// serial. It returns false if this node does not have that state.
func (n *Node) StateAtSerial(apex dnsdata.Name, serial uint32) (state.State, bool) {
	h := &n.fsm.ixfrHistory
	h.mu.Lock()
	defer h.mu.Unlock()
	for _, v := range slices.Backward(h.entries) {
		if current, ok := v.PlatformConfig().SerialOf(apex); ok && current == serial {
			return v.State, true
		}
	}
	return state.State{}, false
}
