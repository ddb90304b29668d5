package state

import (
	"encoding/binary"
	"slices"

	"authd/keys"
)

// Turn is a part of the queue of due steps. An import of 100,000 customers needs keys that take
// hours to make. So these keys stand behind everything else that is due.
type Priority uint8

const (
	PriorityNormal        Priority = iota // everything else, in order of time
	PriorityStandbyKey                    // the next key of a domain that has one already
	PriorityPendingDomain                 // keys of a domain whose customer has not added the records yet
	numPriorities
)

// turnAfter separates the parts of the queue. It is later than any time.
const priorityOffset = 1 << 40

// Task is one step that is due, as DueAfter found it.
type DueTask struct {
	Domain ID
	Tenant string    // of the domain
	Expire bool      // the domain itself ends (ExpireDomain)
	Step   keys.Step // otherwise

	queueTime int64 // where the domain stands in the queue
}

// CanWait says that a task's domain waits for a key that nobody misses yet.
func (t DueTask) IsLowPriority() bool { return t.queueTime >= priorityOffset }

// Behind says whether a task's domain stands behind another's in the queue.
func (t DueTask) IsQueuedAfter(other DueTask) bool {
	return timeKey(t.queueTime, t.Domain) > timeKey(other.queueTime, other.Domain)
}

// DueAfter lists tasks that are due at a time, the earliest first, and keys that can wait after all
// others. It begins behind the domain of
// the given task, so that a caller can get past tasks that have to wait. The zero Task is the
// beginning. The list has at most limit tasks, and the remaining tasks of its last domain.
func (st State) DueTasksAfter(last DueTask, limit int, at int64) (list []DueTask) {
	t := st.tables()
	from := ""
	if last != (DueTask{}) {
		from = timeKey(last.queueTime, last.Domain) + "\x00"
	}
	for priority := Priority(last.queueTime / priorityOffset); priority < numPriorities; priority++ {
		t.indexes[byDueTime].Ascend(max(from, timeKey(int64(priority)*priorityOffset, ID{})), func(key string, _ struct{}) bool {
			queueTime := timeOfKey(key)
			if queueTime > at+int64(priority)*priorityOffset || len(list) >= limit {
				return false
			}
			list = append(list, t.dueTasks(idFromKey(key[8:]), queueTime, at)...)
			return true
		})
	}
	return list
}

// wakeOf is the time in a key of the queue.
func timeOfKey(key string) int64 { return int64(binary.BigEndian.Uint64([]byte(key[:8]))) }

// AwaitsFirstKey says whether the first key of a domain is not made yet.
func (st State) AwaitsFirstKey(d *Domain) bool {
	ring := d.Ring()
	step, _, ok := ring.NextStep(st.tables().policy(d))
	_, hasActive := ring.ActiveKey(step.Algorithm)
	return ok && !hasActive && step.Kind == keys.StepPublish
}

// KeysBefore is how many keys are made before the first one of a domain. False: the domain does not
// wait for its first key.
func (st State) FirstKeyQueuePosition(d *Domain) (n int, ok bool) {
	t := st.tables()
	if !st.AwaitsFirstKey(d) {
		return 0, false
	}
	if d.Priority == PriorityNormal {
		return 0, true
	}
	ownKey := timeKey(d.dueQueueTime(), d.ID)
	for priority := PriorityStandbyKey; priority <= d.Priority; priority++ {
		t.indexes[byDueTime].Ascend(timeKey(int64(priority)*priorityOffset, ID{}), func(key string, _ struct{}) bool {
			if key >= ownKey || timeOfKey(key) > t.time+int64(priority)*priorityOffset {
				return false
			}
			n++
			return true
		})
	}
	return n, true
}

// tasks are what is due for one domain.
func (t *tables) dueTasks(id ID, queueTime, at int64) []DueTask {
	d, ok := t.find(id)
	if !ok {
		panic("the queue names domain " + id.String() + " which is not there: stop this node and restore it from a snapshot")
	}
	if d.DeleteAt != 0 && d.DeleteAt <= at {
		return []DueTask{{Domain: id, Expire: true, queueTime: queueTime}}
	}
	var list []DueTask
	planned := d.Ring().PlannedSteps(t.policy(d))
	for _, p := range planned {
		if p.Due <= at {
			list = append(list, DueTask{Domain: id, Tenant: d.Tenant, Step: p.Step, queueTime: queueTime})
		}
	}
	if len(list) == 0 && len(planned) > 0 {
		// The pool's policy was slowed down meanwhile. The command is refused as too
		// early and puts the domain where it belongs now.
		list = append(list, DueTask{Domain: id, Tenant: d.Tenant, Step: planned[0].Step, queueTime: queueTime})
	}
	return list
}

// dueAt is when the next step of a domain's ring is due, and its part of the queue; 0: none.
func (t *tables) dueAt(d *Domain, ring keys.Ring) (int64, Priority) {
	step, due, ok := ring.NextStep(t.policy(d))
	if !ok {
		return 0, PriorityNormal
	}
	return max(due, 1), stepPriority(d, ring, step)
}

// turnOf is the part of the queue in which a domain waits for a step.
func stepPriority(d *Domain, ring keys.Ring, step keys.Step) Priority {
	_, urgent := ring.PendingSwitch[step.Algorithm]
	active, hasActive := ring.ActiveKey(step.Algorithm)
	switch {
	case step.Kind != keys.StepPublish:
		return PriorityNormal
	case d.State == DomainPending: // it signs nothing, so nothing of it is urgent, whatever its tenant says
		return PriorityPendingDomain
	case urgent:
		return PriorityNormal
	case hasActive && ring.IsResolvable(active):
		return PriorityStandbyKey
	}
	return PriorityNormal // receivers can verify nothing before
}

// sweepShare is how many domains one Reschedule looks at: some milliseconds' work.
const maxDomainsPerReschedule = 1000

// sweepAll, in place of a pool's number, has all domains rescheduled.
const allPools = 0

// sweep notes that a pool's domains have to be rescheduled.
func (w *writer) queueReschedule(pool uint32) {
	w.rescheduleScans = slices.DeleteFunc(slices.Clone(w.rescheduleScans), func(s rescheduleScan) bool { return s.Pool == pool })
	w.rescheduleScans = append(w.rescheduleScans, rescheduleScan{Pool: pool})
}

// reschedule goes on with the oldest sweep.
func (w clusterRules) reschedule(Reschedule) Result {
	if len(w.rescheduleScans) == 0 {
		return resultUnchanged
	}
	s := w.rescheduleScans[0]
	rest := slices.Clone(w.rescheduleScans[1:])
	id := ""
	if pool, ok := w.platformConfig.PoolByNumber(s.Pool); ok {
		id = pool.ID
	}
	scanned, next := 0, ""
	var moved []*Domain
	w.domains.Ascend(s.Cursor, func(key string, r storedDomain) bool {
		if scanned == maxDomainsPerReschedule {
			next = key
			return false
		}
		scanned++
		d := w.decodeDomain(r)
		if s.Pool != allPools && d.Pool != id {
			return true
		}
		ring := d.Ring()
		if due, priority := w.dueAt(d, ring); due != d.DueAt || priority != d.Priority || w.rankExposure(d, ring) != d.exposureRank {
			moved = append(moved, d)
		}
		return true
	})
	for _, d := range moved {
		old := *d
		w.scheduleAndStore(&old, d, d.Ring())
	}
	if next != "" {
		rest = append([]rescheduleScan{{Pool: s.Pool, Cursor: next}}, rest...)
	}
	w.rescheduleScans = rest
	return resultChanged
}
