package state

import (
	"slices"

	"authd/keys"
	"authd/state/apply"
)

// This file tells the leader when each domain next needs work.
//
// The state changes only through commands, so nothing happens when a key's wait ends, unless the
// leader proposes an [AdvanceDomain]. The leader cannot keep examining a million domains. So
// whenever a domain is stored, dueTimes computes when it needs that command, and an index sorts the
// domains by those times. The leader reads the index with [State.Tasks].
//
// A step is a key's move to another stage. A good key is one that is not stolen, whose private half
// exists, and that receivers can find.
//
// Suppose that shop.example has an empty slot. Its active key is reported as stolen at 12:00, and
// its next key takes over at once. The domain is then due in QueueKey at 12:00 for a fresh next
// key, and in QueueUrgent at 12:10 to revoke the stolen key. If the next key was stolen too, the
// domain has no good key, and waits for its fresh one in QueueUrgentKey instead.
//
// Due times also depend on shared data, such as the pool's rotation period. When that changes,
// [Reschedule] stores the affected domains again, in batches.

// A Queue lists the domains that need an [AdvanceDomain] for one kind of work, in order of the time
// at which that is due. The kinds are separate because generating the keys for 100,000 domains
// takes hours, and must delay nothing else. A domain can be in several queues. Each domain stores
// its times in the order of these constants, which is not their priority.
//
// A next key normally signs only after all name servers have it, which the [Watermarks] record. A
// due time assumes that the servers keep up, so that no domain needs an update when a watermark
// advances. If they lag, the domain comes due too early. That is harmless: the command moves no
// key, and queues the domain again.
//
// A new queue changes the stored form of a domain, and keyJob in internal/leader must serve it.
// TestTasksAreQueuedByKind tests the choice of queue.
type Queue uint8

const (
	QueueUrgent    Queue = iota // a step while the domain has stolen keys, or the ring lacks a good active one
	QueueUrgentKey              // a fresh key for a ring without a good active one
	QueueRoutine                // a first switch, any other revocation, a problem's deadline, or a purge
	QueueRotation               // a planned switch
	QueueKey                    // a fresh next key
	QueueFirstKey               // like QueueUrgentKey, for a new domain that was not imported
	NumQueues
)

// queueSpan separates the queues in indexByDueTime, which sorts a domain by the number of its queue
// times queueSpan, plus its due time. It exceeds any real time, so the queues never overlap.
const queueSpan = 1 << 56

// position returns the place of a due time in indexByDueTime, which has one queue after another.
func (q Queue) position(at keys.Time) int64 { return int64(q)*queueSpan + int64(at) }

// dueTimes returns, for each [Queue], when the leader must next work on d, or 0 if d does not
// belong in that queue. now is the present time. It also returns the algorithms for which the
// leader must generate a key.
func (st State) dueTimes(d *Domain, now keys.Time) (due [NumQueues]keys.Time, fresh []keys.Algorithm) {
	// enqueue keeps the earliest time for each queue. It ignores keys.Never, which exceeds
	// queueSpan, and treats 0 as now. But in due, 0 means "not due". d.due is the previous result.
	enqueue := func(q Queue, at keys.Time) {
		at = max(at, now)
		if at == now && d.due[q] != 0 {
			// An overdue domain keeps its place, or each edit would send it to the back.
			at = min(at, d.due[q])
		}
		if at < queueSpan && (due[q] == 0 || at < due[q]) {
			due[q] = at
		}
	}
	// Time alone can purge a domain, change its problems, or end its proof of ownership.
	// keyDeadline converts those Unix times to a keys.Time, and 0 to Never.
	enqueue(QueueRoutine, st.keyDeadline(d.DeleteAt))
	enqueue(QueueRoutine, st.keyDeadline(d.Problems().Deadline()))
	if d.State == DomainVerified {
		enqueue(QueueRoutine, st.keyDeadline(d.health.ProofDeadline()))
	}
	marks, timing := st.watermarks.caughtUp(now), st.KeyTiming()
	for i := range d.Rings {
		r := &d.Rings[i]
		_, abandonedAt := st.abandonedNextKey(d, r)
		enqueue(QueueRoutine, st.keyDeadline(abandonedAt))
		f, reachChangesAt := st.keyFacts(d, r, &marks, now)
		// When a pool adds Ed25519, a domain's new ring has no active key, and so looks urgent. But
		// the RSA key still signs, so no mail waits. A stopped ring, whose domain or algorithm is
		// being deleted, needs no key at all.
		isAdded := r.Active() < 0 && d.exposedSince == 0 && len(d.SigningKeys()) > 0
		stepQueue, keyQueue := QueueRoutine, QueueKey
		isUrgent := r.IsUrgent(&f) && !f.Stopped && !isAdded
		switch {
		case isUrgent && !r.Used && !d.Imported && d.exposedSince == 0:
			// The ring has never signed. A new customer is watching the setup page, and must not
			// wait behind the keys of a large import or emergency.
			keyQueue = QueueFirstKey
		case isUrgent:
			stepQueue, keyQueue = QueueUrgent, QueueUrgentKey
		case d.exposedSince != 0:
			// A stolen key is still published. Revoking it is urgent, but a fresh next key is not.
			stepQueue = QueueUrgent
		}
		if step, ok := r.Next(&f, timing); ok && step.To == keys.NextKey {
			enqueue(keyQueue, now)
			fresh = append(fresh, r.Algorithm)
		}
		// stepAt is the time of the next step other than a fresh key or a planned switch. It is
		// earlier if caches stop hiding one of the customer's records, which may allow other steps.
		stepAt := min(r.Due(f, timing), reachChangesAt)
		enqueue(stepQueue, stepAt)
		// Now ask again, with a planned switch allowed. If that gives a time before stepAt, it is
		// that of the switch. A later switch needs no entry yet, because the domain is stored again
		// at stepAt.
		if f.RotateBefore = st.rotationDueAt(d, r); f.RotateBefore < stepAt {
			f.Now = max(now, f.RotateBefore)
			if switchAt := r.Due(f, timing); switchAt < stepAt {
				enqueue(QueueRotation, switchAt)
			}
		}
	}
	return due, fresh
}

// These limit the domains that one [Reschedule] or [AdvanceRotations] command stores and examines.
// They keep the command well under 20 ms, during which no other command is applied.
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

// queueReschedule arranges for a pool's domains to be stored again in batches, which recomputes
// their due times and problems. If that is already in progress for the pool, it starts over.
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

// reschedule continues the oldest scan that [writer.queueReschedule] has queued. It stores the next
// batch of that scan's domains again, which recomputes their due times and problems from the
// current pools and platform zones.
func (w *writer) reschedule(Reschedule) Result {
	if len(w.rescheduleScans) == 0 {
		return resultUnchanged
	}
	s := w.rescheduleScans[0]
	// Only rescheduleAllPools matches no pool, because deleting a pool cancels its scan.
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

// refreshDomain stores the domain id again without an edit, which recomputes its derived data, such
// as its problems and due times.
func (w *writer) refreshDomain(id ID) {
	w.editDomain(id, func(_, _ *Domain) Result { return resultChanged })
}
