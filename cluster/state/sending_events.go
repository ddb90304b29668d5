package state

import (
	"math"

	"authd/cluster/state/apply"
)

// afterAllCacheExpiries is a time by which every cached answer has expired.
const afterAllCacheExpiries = math.MaxInt64

// emitSendingChanges emits domain.sending_changed for each domain that the current command made
// able or unable to send. No command runs when a cache expires, so the comparison ignores caches.
//
// Changes to a pool or a tenant do not store the domains, and emit only their own event.
func (w *writer) emitSendingChanges() {
	st := State{t: w.tables}
	seen := map[ID]bool{}
	for _, old := range w.replacedDomains {
		d, ok := w.findDomain(old.ID)
		if !ok || seen[old.ID] {
			continue
		}
		seen[old.ID] = true
		couldSend := st.sendProblem(old, old.Name, afterAllCacheExpiries).Code == ""
		problem := st.sendProblem(d, d.Name, afterAllCacheExpiries)
		canSend := problem.Code == ""
		if canSend == couldSend {
			continue
		}
		data := apply.NewEventData()
		data.AddBool("can_send", canSend)
		data.AddString("problem", string(problem.Code))
		w.emitDataForDomain("domain.sending_changed", d, data)
	}
}
