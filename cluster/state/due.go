package state

import (
	"encoding/binary"
	"slices"

	"authd/keys"
)

// A TaskPriority selects a section of the queue of due tasks. Generating the keys for an import of
// 100,000 domains takes hours, so those tasks are queued behind all others.
type TaskPriority uint8

const (
	PriorityNormal        TaskPriority = iota // all other tasks, in order of due time
	PriorityStandbyKey                        // generating a standby for a domain that already has a working key
	PriorityPendingDomain                     // generating keys for a domain whose records have not been added yet
	numPriorities
)

// queueTimeOffsetPerPriority is added to a due time once for each priority level. It exceeds any
// real time, so the sections of the queue do not overlap.
const queueTimeOffsetPerPriority = 1 << 40

// A DueTask is a scheduled key step or domain expiry, as returned by [State.DueTasksAfter].
type DueTask struct {
	Domain         ID
	Tenant         string    // the domain's tenant
	IsDomainExpiry bool      // the task is an ExpireDomain
	Step           keys.Step // the key step, unless IsDomainExpiry is set

	queueTime int64 // position in the queue
}

// IsLowPriority reports whether t generates a key that is not needed yet.
func (t DueTask) IsLowPriority() bool { return t.queueTime >= queueTimeOffsetPerPriority }

// IsQueuedAfter reports whether the domain of t comes after that of other in the queue.
func (t DueTask) IsQueuedAfter(other DueTask) bool {
	return timeIndexKey(t.queueTime, t.Domain) > timeIndexKey(other.queueTime, other.Domain)
}

// DueTasksAfter returns the tasks that are due at the given time, ordered by priority and then by
// due time. It starts after the domain of last, so that the caller can skip tasks that must wait;
// the zero DueTask starts at the beginning. It may exceed limit in order to include all tasks of
// the final domain.
func (st State) DueTasksAfter(last DueTask, limit int, at int64) (list []DueTask) {
	t := st.tables()
	from := ""
	if last != (DueTask{}) {
		from = timeIndexKey(last.queueTime, last.Domain) + "\x00"
	}
	for priority := TaskPriority(last.queueTime / queueTimeOffsetPerPriority); priority < numPriorities; priority++ {
		t.indexes[indexByDueTime].Ascend(max(from, timeIndexKey(int64(priority)*queueTimeOffsetPerPriority, ID{})), func(key string, _ struct{}) bool {
			queueTime := timeFromIndexKey(key)
			if queueTime > at+int64(priority)*queueTimeOffsetPerPriority || len(list) >= limit {
				return false
			}
			list = append(list, t.dueTasks(idFromTableKey(key[8:]), queueTime, at)...)
			return true
		})
	}
	return list
}

// timeFromIndexKey returns the time at the start of an index key.
func timeFromIndexKey(key string) int64 { return int64(binary.BigEndian.Uint64([]byte(key[:8]))) }

// AwaitsFirstKey reports whether d is waiting for its first key to be generated.
func (st State) AwaitsFirstKey(d *Domain) bool {
	ring := d.Ring()
	step, _, ok := ring.NextStep(st.tables().rotationPolicy(d))
	_, hasActive := ring.ActiveKey(step.Algorithm)
	return ok && !hasActive && step.Kind == keys.StepPublish && !d.isAddingAlgorithm(ring, step.Algorithm)
}

// FirstKeyQueuePosition returns the number of low-priority domains whose keys will be generated
// before the first key of d. It reports false if d is not waiting for its first key.
func (st State) FirstKeyQueuePosition(d *Domain) (n int, ok bool) {
	t := st.tables()
	if !st.AwaitsFirstKey(d) {
		return 0, false
	}
	if d.Priority == PriorityNormal {
		return 0, true
	}
	ownKey := timeIndexKey(d.dueQueueTime(), d.ID)
	for priority := PriorityStandbyKey; priority <= d.Priority; priority++ {
		t.indexes[indexByDueTime].Ascend(timeIndexKey(int64(priority)*queueTimeOffsetPerPriority, ID{}), func(key string, _ struct{}) bool {
			if key >= ownKey || timeFromIndexKey(key) > t.time+int64(priority)*queueTimeOffsetPerPriority {
				return false
			}
			n++
			return true
		})
	}
	return n, true
}

// dueTasks returns the tasks of one domain that are due at the given time.
func (t *tables) dueTasks(id ID, queueTime, at int64) []DueTask {
	d, ok := t.findDomain(id)
	if !ok {
		panic("due queue refers to missing domain " + id.String() + ": stop this node and restore it from a snapshot")
	}
	if d.DeleteAt != 0 && d.DeleteAt <= at {
		return []DueTask{{Domain: id, IsDomainExpiry: true, queueTime: queueTime}}
	}
	var list []DueTask
	planned := d.Ring().PlannedSteps(t.rotationPolicy(d))
	for _, p := range planned {
		if p.Due <= at {
			list = append(list, DueTask{Domain: id, Tenant: d.Tenant, Step: p.Step, queueTime: queueTime})
		}
	}
	if len(list) == 0 && len(planned) > 0 {
		// The pool's policy has postponed the step. Proposing it anyway gets it rejected as too
		// early, which moves the domain to its new position in the queue.
		list = append(list, DueTask{Domain: id, Tenant: d.Tenant, Step: planned[0].Step, queueTime: queueTime})
	}
	return list
}

// nextKeyStepDue returns the due time and priority of the next step in ring, the ring of d. The
// time is 0 if no step is scheduled.
func (t *tables) nextKeyStepDue(d *Domain, ring keys.Ring) (int64, TaskPriority) {
	step, due, ok := ring.NextStep(t.rotationPolicy(d))
	if !ok {
		return 0, PriorityNormal
	}
	return max(due, 1), stepPriority(d, ring, step)
}

// stepPriority returns the priority with which d waits for step.
func stepPriority(d *Domain, ring keys.Ring, step keys.Step) TaskPriority {
	_, urgent := ring.PendingSwitch[step.Algorithm]
	active, hasActive := ring.ActiveKey(step.Algorithm)
	switch {
	case step.Kind != keys.StepPublish:
		return PriorityNormal
	case d.State == DomainPending:
		// A pending domain signs nothing, so even an emergency is not urgent.
		return PriorityPendingDomain
	case urgent:
		return PriorityNormal
	case hasActive && ring.IsResolvable(active), step.Algorithm == keys.Ed25519 && d.isAddingAlgorithm(ring, step.Algorithm):
		return PriorityStandbyKey
	}
	return PriorityNormal // receivers can verify nothing until this key exists
}

// maxDomainsPerReschedule limits the domains that one Reschedule examines to a few milliseconds of
// work.
const maxDomainsPerReschedule = 1000

// rescheduleAllPools is used in place of a pool number to reschedule all domains.
const rescheduleAllPools = 0

// queueReschedule arranges for the due times of a pool's domains to be recomputed, restarting any
// scan of that pool that is in progress.
func (w *writer) queueReschedule(pool uint32) {
	w.rescheduleScans = slices.DeleteFunc(slices.Clone(w.rescheduleScans), func(s rescheduleScan) bool { return s.Pool == pool })
	w.rescheduleScans = append(w.rescheduleScans, rescheduleScan{Pool: pool})
}

// reschedule recomputes the due times of the next batch of domains in the oldest queued scan.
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
	var lagging []ID // domains whose algorithms differ from their pool's
	w.domains.Ascend(s.Cursor, func(key string, r storedDomain) bool {
		if scanned == maxDomainsPerReschedule {
			next = key
			return false
		}
		scanned++
		d := w.decodeDomain(r)
		if s.Pool != rescheduleAllPools && d.Pool != id {
			return true
		}
		if w.lagsPoolAlgorithms(d) {
			lagging = append(lagging, d.ID)
		}
		ring := d.Ring()
		if due, priority := w.nextKeyStepDue(d, ring); due != d.NextKeyStepAt || priority != d.Priority || w.computeExposureRank(d, ring) != d.exposureRank {
			moved = append(moved, d)
		}
		return true
	})
	for _, d := range moved {
		old := *d
		w.scheduleAndStore(&old, d, d.Ring())
	}
	for _, id := range lagging {
		w.followPoolAlgorithms(id)
	}
	if next != "" {
		rest = append([]rescheduleScan{{Pool: s.Pool, Cursor: next}}, rest...)
	}
	w.rescheduleScans = rest
	return resultChanged
}
