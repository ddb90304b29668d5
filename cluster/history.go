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
const maxHistory = 1000

// history has the machines that secondaries may have copies of. A machine never changes, so the difference between
// two of them is what a secondary needs, and no journal of differences is kept.
//
// It has the machine after each log entry, also of those entries that are published together: another node may have
// published them one by one.
type history struct {
	// wanted: there are secondaries. It and noted are of Raft's goroutine alone.
	wanted bool
	noted  []state.State // since the last publication

	mu      sync.Mutex // guards what follows
	all     []version
	domains int // how many changed since the first version
}

// version is a machine, and how many domains changed since the one before it. The old answers of these are all that the
// one before needs memory for.
type version struct {
	state.State
	domains int
}

// note takes the machine after one log entry.
func (h *history) note(m state.State) { h.noted = append(h.noted, m) }

// publish shows what was noted, before m is shown. domains is how many changed since the last publication.
func (h *history) publish(m state.State, domains int) {
	noted := append(h.noted, m)
	h.noted = nil
	h.wanted = false
	for range m.PlatformConfig().Secondaries() {
		h.wanted = true
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	if !h.wanted {
		h.all, h.domains = nil, 0
		return
	}
	for _, m := range noted {
		if last := len(h.all) - 1; last >= 0 && sameSerials(h.all[last].State, m) {
			h.all[last].State = m
		} else {
			h.all = append(h.all, version{State: m})
		}
	}
	h.all[len(h.all)-1].domains += domains
	h.domains += domains
	for len(h.all) > maxHistory || len(h.all) > 1 && h.domains-h.all[0].domains > state.MaxChangedDomains {
		h.domains -= h.all[0].domains
		h.all = slices.Delete(h.all, 0, 1)
	}
}

// restart forgets all, because m follows from none of them.
func (h *history) restart(m state.State) {
	h.mu.Lock()
	h.all, h.domains = nil, 0
	h.mu.Unlock()
	h.noted = nil
	h.publish(m, 0)
}

// sameSerials says whether neither a platform zone nor the catalog changed between two machines.
func sameSerials(a, b state.State) bool {
	return slices.Equal(serials(a), serials(b))
}

type zoneSerial struct{ number, serial uint32 }

func serials(m state.State) (all []zoneSerial) {
	all = append(all, zoneSerial{0, m.PlatformConfig().CatalogSerial()}) // no platform zone has the number 0
	for p := range m.PlatformConfig().AllZones() {
		all = append(all, zoneSerial{p.Number, p.Serial})
	}
	return all
}

// MachineWith is the machine in which a platform zone, or the catalog, had a serial, if this node still has it.
func (n *Node) StateAtSerial(apex zone.Name, serial uint32) (state.State, bool) {
	h := &n.fsm.history
	h.mu.Lock()
	defer h.mu.Unlock()
	for _, v := range slices.Backward(h.all) {
		if has, ok := v.PlatformConfig().SerialOf(apex); ok && has == serial {
			return v.State, true
		}
	}
	return state.State{}, false
}
