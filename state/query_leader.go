package state

import (
	"encoding/binary"
	"iter"
	"maps"
	"slices"

	"authd/keys"
	"authd/state/health"
)

// These questions tell the leader which commands to propose.

// A Task asks the leader to propose an [AdvanceDomain].
type Task struct {
	Domain     *Domain
	Algorithms []keys.Algorithm // those that need a fresh key
	Rotate     bool             // a planned switch is due
}

// minRequeueDelay applies to a domain that comes due, but turns out to have nothing to do yet. If
// its next step is further away than this many seconds, the leader spends a log entry to queue it
// for that time. Otherwise it just looks again later, because a first key waits for a watermark
// that may advance at any moment.
const minRequeueDelay = 60

// Tasks iterates over the tasks in q that are due at the Unix time now, oldest first. To continue
// an earlier iteration of the same queue, pass its last task as after. The zero Task starts at the
// beginning.
func (st State) Tasks(q Queue, after Task, now int64) iter.Seq[Task] {
	at := st.keyTimeFor(now)
	from := timeIndexKey(q.position(0), ID{})
	if d := after.Domain; d != nil {
		from = timeIndexKey(q.position(d.due[q]), d.ID) + "\x00"
	}
	return func(yield func(Task) bool) {
		st.indexes[indexByDueTime].Ascend(from, func(key string, _ struct{}) bool {
			if timeFromIndexKey(key) > q.position(at) {
				return false
			}
			d, _ := st.Domain(idAtEndOfKey(key))
			task := Task{Domain: d}
			due, fresh := st.dueTimes(d, at)
			newlyNeedsKey := len(fresh) > 0 && !d.awaitsFreshKey()
			switch {
			case due[q] == 0, due[q] > at+minRequeueDelay, due[q] > at && newlyNeedsKey:
				// The command will only queue the domain again. That cannot wait if the domain has
				// come to need a key, as when caches have stopped hiding its records.
			case due[q] > at:
				return true
			case q == QueueFirstKey || q == QueueUrgentKey || q == QueueKey:
				task.Algorithms = fresh
			case q == QueueRotation:
				task.Rotate = true
			}
			return yield(task)
		})
	}
}

// awaitsFreshKey reports whether d is in one of the queues of domains for which the leader must
// generate a key.
func (d *Domain) awaitsFreshKey() bool {
	return d.due[QueueFirstKey] != 0 || d.due[QueueUrgentKey] != 0 || d.due[QueueKey] != 0
}

// NextTaskAt returns a Unix time before which [State.Tasks] yields nothing, or 0 if all queues are
// empty. The time can remain in the past although there is no task, while a domain's key waits for
// the name servers.
func (st State) NextTaskAt() int64 {
	first := keys.Never
	for q := range NumQueues {
		st.indexes[indexByDueTime].Ascend(timeIndexKey(q.position(0), ID{}), func(key string, _ struct{}) bool {
			first = min(first, keys.Time(timeFromIndexKey(key)%queueSpan))
			return false
		})
	}
	return st.UnixTime(first)
}

// CountDomainsAwaitingKeys returns how many domains have no usable key, and have been waiting for
// the leader to generate one since the Unix time since, or longer. It counts at most limit.
func (st State) CountDomainsAwaitingKeys(since int64, limit int) int {
	ids := map[ID]bool{}
	for _, q := range []Queue{QueueFirstKey, QueueUrgentKey} {
		st.indexes[indexByDueTime].Ascend(timeIndexKey(q.position(0), ID{}), func(key string, _ struct{}) bool {
			if len(ids) == limit || timeFromIndexKey(key) > q.position(st.KeyTimeAt(since)) {
				return false
			}
			ids[idAtEndOfKey(key)] = true
			return true
		})
	}
	return len(ids)
}

// timeIndexKey returns an index key that orders domains by time and then by ID.
func timeIndexKey(at int64, id ID) string {
	var b [24]byte
	binary.BigEndian.PutUint64(b[:8], uint64(at))
	copy(b[8:], id[:])
	return string(b[:])
}

// timeFromIndexKey returns the time at the start of an index key.
func timeFromIndexKey(key string) int64 { return int64(binary.BigEndian.Uint64([]byte(key[:8]))) }

// NewDNSCheck returns the command that records a check of d.
func NewDNSCheck(d *Domain, check health.Check) RecordDNSCheck {
	return RecordDNSCheck{ID: d.ID, Basis: d.checkBasis(), Check: check}
}

// RebaseDNSCheck is like [NewDNSCheck] for a domain that may have changed since it was checked.
// checked is the version that the check saw. The result keeps the findings that still apply. If a
// renamed host or a new From name discarded them all, a tenant could hide the removal of its
// records by making such a change during each check.
func (st State) RebaseDNSCheck(checked *Domain, check health.Check) RecordDNSCheck {
	d, ok := st.Domain(checked.ID)
	if !ok || d.checkBasis() == checked.checkBasis() || d.Mode != checked.Mode || d.Name != checked.Name {
		return NewDNSCheck(checked, check)
	}
	var outdated []health.Subject
	current := d.CustomerRecords()
	for _, r := range checked.CustomerRecords() {
		if !slices.Contains(current, r) || d.RequiresCNAME(r.Subject) != checked.RequiresCNAME(r.Subject) {
			outdated = append(outdated, r.Subject)
		}
	}
	if slices.ContainsFunc(outdated, health.Subject.IsKeyOrNSRecord) {
		return NewDNSCheck(checked, check) // the domain was set up again
	}
	if !slices.Equal(d.FromNames, checked.FromNames) {
		outdated = append(outdated, health.Policy)
	}
	var kept []health.Finding
	for _, f := range check.Findings {
		if i, isFromName := f.Subject.FromIndex(); isFromName {
			i = slices.Index(d.FromNames, checked.FromNames[i])
			if i < 0 || d.strictPolicies != checked.strictPolicies {
				continue
			}
			f.Subject = health.FromName(i)
		}
		if !slices.Contains(outdated, f.Subject) {
			kept = append(kept, f)
		}
	}
	check.Findings = kept
	return NewDNSCheck(d, check)
}

// PreviewDNSCheck reports whether c would change its domain at the Unix time now, and whether it
// would confirm a failure.
func (st State) PreviewDNSCheck(c RecordDNSCheck, now int64) (changes, confirmsFailure bool) {
	old, ok := st.Domain(c.ID)
	if !ok || c.Basis != old.checkBasis() {
		return false, false
	}
	return st.applyDNSCheck(old, old.clone(), &c.Check, max(now, st.Time()))
}

// NumKeysToReseal returns the number of private keys and secrets that are not sealed under the
// current KEK version.
func (st State) NumKeysToReseal() (backlog int) {
	if st.kekVersion == 0 {
		return 0
	}
	for v, count := range st.SealedCountByKEK() {
		if v != st.kekVersion {
			backlog += count
		}
	}
	return backlog
}

// SealedCountByKEK returns the number of sealed private keys and secrets, including the CA's key,
// by KEK version.
func (st State) SealedCountByKEK() map[uint16]int {
	out := make(map[uint16]int)
	maps.Copy(out, st.keyCountsByKEK)
	if ca := st.nodes.CA(); len(ca.SealedKey) > 0 {
		out[keys.SealingKEKVersion(ca.SealedKey)]++
	}
	for _, s := range st.nodes.Secrets() {
		out[keys.SealingKEKVersion(s.Sealed)]++
	}
	return out
}
