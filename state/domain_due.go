package state

import (
	"slices"

	"authd/keys"
	"authd/state/apply"
)

// A Queue lists the domains that need an [AdvanceDomain] of one kind, by due time. The kinds are
// separate because generating the keys for 100,000 domains takes hours, and must delay nothing
// else. A domain can be in several queues.
//
// A due time assumes that name servers keep up, so a new watermark changes no queue. If they do not
// keep up, the domain is queued again.
type Queue uint8

const (
	QueueUrgent    Queue = iota // a step of a ring that has leaked keys, or needs a good active one
	QueueUrgentKey              // a fresh key for a ring without a good active one
	QueueRoutine                // a first switch, any other revocation, a problem's deadline, or a purge
	QueueRotation               // a planned switch
	QueueKey                    // a fresh standby
	QueueFirstKey               // like QueueUrgentKey, for a new domain that was not imported
	NumQueues
)

// queueSpan is the distance between two queues in indexByDueTime. It exceeds any real time.
const queueSpan = 1 << 56

func (q Queue) position(at keys.Time) int64 { return int64(q)*queueSpan + int64(at) }

// dueTimes returns when d is due in each queue, as seen at now, or 0 if it is not. It also returns
// the algorithms that need a fresh key.
func (st State) dueTimes(d *Domain, now keys.Time) (due [NumQueues]keys.Time, fresh []keys.Algorithm) {
	enqueue := func(q Queue, at keys.Time) {
		at = max(at, now)
		if at == now && d.due[q] != 0 {
			at = min(at, d.due[q]) // The domain keeps its place.
		}
		if at < queueSpan && (due[q] == 0 || at < due[q]) {
			due[q] = at
		}
	}
	enqueue(QueueRoutine, st.keyDeadline(d.DeleteAt))
	enqueue(QueueRoutine, st.keyDeadline(d.Problems().Deadline()))
	if d.State == DomainVerified {
		enqueue(QueueRoutine, st.keyDeadline(d.health.ProofDeadline()))
	}
	marks, timing := st.watermarks.caughtUp(now), st.KeyTiming()
	for i := range d.Rings {
		r := &d.Rings[i]
		f, linksChangeAt := st.keyFacts(d, r, &marks, now)
		// Mail does not wait for an algorithm that is being added.
		isAdded := r.Active() < 0 && d.exposedSince == 0 && len(d.SigningKeys()) > 0
		stepQueue, keyQueue := QueueRoutine, QueueKey
		isUrgent := r.IsUrgent(&f) && !f.Stopped && !isAdded
		switch {
		case isUrgent && !r.Used && !d.Imported && d.exposedSince == 0:
			// A customer is watching, and must not wait for an import or an emergency.
			keyQueue = QueueFirstKey
		case isUrgent:
			stepQueue, keyQueue = QueueUrgent, QueueUrgentKey
		case d.exposedSince != 0:
			stepQueue = QueueUrgent
		}
		if step, ok := r.Next(&f, timing); ok && step.To == keys.Standby {
			enqueue(keyQueue, now)
			fresh = append(fresh, r.Algorithm)
		}
		stepAt := min(r.Due(f, timing), linksChangeAt)
		enqueue(stepQueue, stepAt)
		// A later switch is queued when that step is taken.
		if f.RotateBefore = st.rotationDueAt(d, r); f.RotateBefore < stepAt {
			f.Now = max(now, f.RotateBefore)
			if switchAt := r.Due(f, timing); switchAt < stepAt {
				enqueue(QueueRotation, switchAt)
			}
		}
	}
	return due, fresh
}

// These limit the domains that one [Reschedule] or [AdvanceRotations] stores and examines. They
// keep it well under 20 ms, during which no other command is applied.
const (
	maxDomainsStoredPerSweep  = 256
	maxDomainsScannedPerSweep = 4000
)

// A rescheduleScan is the progress of recomputing the due times of one pool's domains.
type rescheduleScan struct {
	Pool   uint32 `cbor:"1,keyasint"`
	Cursor string `cbor:"2,keyasint"` // table key at which the scan continues
}

// rescheduleAllPools is used in place of a pool number to reschedule all domains.
const rescheduleAllPools = 0

// queueReschedule arranges for a pool's domains to be stored again, restarting any scan of that
// pool that is in progress.
func (w *writer) queueReschedule(pool uint32) {
	w.cancelReschedule(pool)
	w.rescheduleScans = append(w.rescheduleScans, rescheduleScan{Pool: pool})
}

func (w *writer) cancelReschedule(pool uint32) {
	isSamePool := func(s rescheduleScan) bool { return s.Pool == pool }
	w.rescheduleScans = slices.DeleteFunc(slices.Clone(w.rescheduleScans), isSamePool)
}

// Reschedule is the command that recomputes the due times of the next batch of domains after a
// change of policy. The leader proposes it while [State.IsRescheduling] reports true.
type Reschedule struct{}

func (Reschedule) Code() apply.Code { return 2 }

// reschedule stores the next batch of domains in the oldest queued scan again, which updates all
// that is derived from shared data.
func (w *writer) reschedule(Reschedule) Result {
	if len(w.rescheduleScans) == 0 {
		return resultUnchanged
	}
	s := w.rescheduleScans[0]
	pool, isOnePool := w.platformConfig.PoolByNumber(s.Pool)
	var batch []ID
	scanned, next := 0, ""
	w.domains.Ascend(s.Cursor, func(key string, r storedDomain) bool {
		if len(batch) == maxDomainsStoredPerSweep || scanned == maxDomainsScannedPerSweep {
			next = key
			return false
		}
		scanned++
		if !isOnePool || r.decodeBasicFields().Pool == pool.ID {
			batch = append(batch, idFromTableKey(key))
		}
		return true
	})
	w.rescheduleScans = slices.Clone(w.rescheduleScans)
	w.rescheduleScans[0].Cursor = next
	if next == "" {
		w.rescheduleScans = w.rescheduleScans[1:]
	}
	for _, id := range batch {
		w.refreshDomain(id)
	}
	return resultChanged
}

// refreshDomain updates all that the domain id derives from other data.
func (w *writer) refreshDomain(id ID) {
	w.editDomain(id, func(_, _ *Domain) Result { return resultChanged })
}
