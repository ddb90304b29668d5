package cluster

import (
	"slices"
	"sync"

	"authd/cluster/state"
	"authd/zone"
)

// maxHistory is how many machines of before a node keeps, one for each change of a platform zone or of the catalog. They share nearly
// all memory with the present one. If many domains change, it keeps fewer (state.MaxChangedDomains). A secondary that is
// further behind gets the whole zone.
const maxHistoryStates = 1000

// history has the machines that secondaries may have copies of. A machine never changes, so the difference between
// two of them is what a secondary needs, and no journal of differences is kept.
//
// It has the machine after each log entry, also of those entries that are published together: another node may have
// published them one by one.
type ixfrHistory struct {
	// wanted: there are secondaries. It and noted are of Raft's goroutine alone.
	enabled bool
	pending []state.State // since the last publication

	mu             sync.Mutex // guards what follows
	entries        []historyEntry
	changedDomains int // how many changed since the first version
}

// version is a machine, and how many domains changed since the one before it. The old answers of these are all that the
// one before needs memory for.
type historyEntry struct {
	state.State
	changedDomains int
}

// note takes the machine after one log entry.
func (h *ixfrHistory) record(st state.State) { h.pending = append(h.pending, st) }

// publish shows what was noted, before m is shown. domains is how many changed since the last publication.
func (h *ixfrHistory) publish(st state.State, changedDomains int) {
	pending := append(h.pending, st)
	h.pending = nil
	h.enabled = false
	for range st.PlatformConfig().Secondaries() {
		h.enabled = true
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	if !h.enabled {
		h.entries, h.changedDomains = nil, 0
		return
	}
	for _, st := range pending {
		if last := len(h.entries) - 1; last >= 0 && sameSerials(h.entries[last].State, st) {
			h.entries[last].State = st
		} else {
			h.entries = append(h.entries, historyEntry{State: st})
		}
	}
	h.entries[len(h.entries)-1].changedDomains += changedDomains
	h.changedDomains += changedDomains
	for len(h.entries) > maxHistoryStates || len(h.entries) > 1 && h.changedDomains-h.entries[0].changedDomains > state.MaxChangedDomains {
		h.changedDomains -= h.entries[0].changedDomains
		h.entries = slices.Delete(h.entries, 0, 1)
	}
}

// restart forgets all, because m follows from none of them.
func (h *ixfrHistory) reset(st state.State) {
	h.mu.Lock()
	h.entries, h.changedDomains = nil, 0
	h.mu.Unlock()
	h.pending = nil
	h.publish(st, 0)
}

// sameSerials says whether neither a platform zone nor the catalog changed between two machines.
func sameSerials(a, b state.State) bool {
	return slices.Equal(zoneSerials(a), zoneSerials(b))
}

type zoneSerial struct{ number, serial uint32 }

func zoneSerials(st state.State) (list []zoneSerial) {
	list = append(list, zoneSerial{0, st.PlatformConfig().CatalogSerial()}) // no platform zone has the number 0
	for p := range st.PlatformConfig().AllZones() {
		list = append(list, zoneSerial{p.Number, p.Serial})
	}
	return list
}

// MachineWith is the machine in which a platform zone, or the catalog, had a serial, if this node still has it.
func (n *Node) StateAtSerial(apex zone.Name, serial uint32) (state.State, bool) {
	h := &n.fsm.history
	h.mu.Lock()
	defer h.mu.Unlock()
	for _, v := range slices.Backward(h.entries) {
		if current, ok := v.PlatformConfig().SerialOf(apex); ok && current == serial {
			return v.State, true
		}
	}
	return state.State{}, false
}
