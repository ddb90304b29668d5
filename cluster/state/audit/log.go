// Package audit remembers the last events, as a chain of hashes: nobody can change, remove or add one without a trace. It doesn't know
// what events are about.
package audit

import (
	"crypto/sha256"
	"fmt"
	"iter"
	"math"
	"slices"
	"sort"
	"strings"
	"time"

	"github.com/cespare/xxhash/v2"

	"authd/cluster/state/apply"
	"authd/cluster/state/cow"
)

const (
	// MaxEvents is how many events a node remembers, and maxSize how
	// much of them, in bytes: events are about 220 bytes, reasons may make them longer.
	// Each node writes all of them to files besides.
	MaxEvents  = 100_000
	maxLogSize = 64 << 20
)

// Log is the window of events that the machine keeps: bounded by MaxEvents and
// maxSize, whatever happens in a day. An event is kept as its canonical
// form behind its hash. READ-ONLY.
type Log struct {
	seq     uint64 // of the last entry ever
	head    Hash   // its hash
	base    Hash   // of the last entry that was dropped; zero: none
	size    int
	entries cow.Window[string, eventMarks]
}

// marks are short hashes of what an event is about.
type eventMarks struct{ domain, tenant uint16 }

func shortHash(text string) uint16 { return uint16(xxhash.Sum64String(text)) }

// Fork is a copy that may be written.
func (l *Log) Fork(o *cow.Owner) Log {
	n := *l
	n.entries = l.entries.Fork(o)
	return n
}

// dropped is the sequence number of the last entry before the window.
func (l *Log) baseSeq() uint64 { return l.seq - uint64(l.entries.Len()) }

// Add adds an event with the next number, which it sets, and drops the oldest ones beyond the bounds.
func (l *Log) Add(e *Event) {
	e.Seq = l.seq + 1
	l.push(e.appendCanonical(make([]byte, 0, 448)))
}

// push adds an event in its canonical form.
func (l *Log) push(canonical []byte) {
	l.seq++
	buf := make([]byte, 0, 512)
	buf = append(append(buf, l.head[:]...), canonical...)
	l.head = sha256.Sum256(buf)
	copy(buf, l.head[:])
	stored := string(buf)
	l.entries.Push(l.seq, stored, eventMarks{shortHash(storedField(stored, fieldDomainID)), shortHash(storedField(stored, fieldTenant))})
	l.size += len(buf)
	for l.entries.Len() > MaxEvents || l.size > maxLogSize && l.entries.Len() > 1 {
		oldest := l.entries.PopMin()
		l.size -= len(oldest)
		copy(l.base[:], oldest)
	}
}

// Head is the last change: its sequence number, 0 where there is none, and
// its hash.
func (l *Log) Head() (uint64, Hash) { return l.seq, l.head }

// Base is the last change that the machine does not keep any more.
func (l *Log) Base() (uint64, Hash) { return l.baseSeq(), l.base }

// After walks the changes after a sequence number, as far as they are kept.
func (l *Log) EventsAfter(seq uint64) iter.Seq[*Event] {
	return func(yield func(*Event) bool) {
		if seq == ^uint64(0) {
			return
		}
		l.entries.Ascend(seq+1, func(_ uint64, stored string) bool { return yield(mustDecodeStored(stored)) })
	}
}

// For walks the remembered events of a tenant that have certain types, after a number and up to another one. Without a tenant, it walks
// those of all. It does not decode events that are surely others'.
func (l *Log) EventsMatching(tenant string, matchType func(eventType string) bool, after, last uint64) iter.Seq[*Event] {
	return func(yield func(*Event) bool) {
		l.entries.Ascend(after+1, func(seq uint64, stored string) bool {
			if seq > last {
				return false
			}
			if !strings.Contains(stored, tenant) {
				return true
			}
			e := mustDecodeStored(stored)
			return tenant != "" && e.Tenant != tenant || !matchType(e.Type) || yield(e)
		})
	}
}

// Before walks the changes before a sequence number, the latest first: those of a tenant, or all
// if that is empty.
func (l *Log) EventsBefore(seq uint64, tenant string) iter.Seq[*Event] {
	want := shortHash(tenant)
	return func(yield func(*Event) bool) {
		l.entries.Descend(seq, func(m eventMarks) bool { return tenant == "" || m.tenant == want }, func(stored string) bool {
			return tenant != "" && storedField(stored, fieldTenant) != tenant || yield(mustDecodeStored(stored))
		})
	}
}

// Of walks the changes of one domain, by its ID, as far as they are kept.
func (l *Log) EventsOfDomain(id string) iter.Seq[*Event] {
	want := shortHash(id)
	return func(yield func(*Event) bool) {
		var found []string
		l.entries.Descend(math.MaxUint64, func(m eventMarks) bool { return m.domain == want }, func(stored string) bool {
			if storedField(stored, fieldDomainID) == id {
				found = append(found, stored)
			}
			return true
		})
		for _, stored := range slices.Backward(found) {
			if !yield(mustDecodeStored(stored)) {
				return
			}
		}
	}
}

// Until is the number of the last change before a time. Time never goes back in the audit.
func (l *Log) LastSeqBefore(at time.Time) uint64 {
	first := l.baseSeq() + 1
	return l.baseSeq() + uint64(sort.Search(l.entries.Len(), func(i int) bool {
		e, ok := l.Event(first + uint64(i))
		return ok && !e.Time.Before(at)
	}))
}

// Event finds one change; false where it is not kept.
func (l *Log) Event(seq uint64) (*Event, bool) {
	stored, ok := l.entries.Get(seq)
	if !ok {
		return nil, false
	}
	return mustDecodeStored(stored), true
}

// HashAt finds the hash of one change; false where it is not kept.
func (l *Log) HashAt(seq uint64) (h Hash, ok bool) {
	if seq == l.baseSeq() {
		return l.base, true
	}
	stored, ok := l.entries.Get(seq)
	if ok {
		copy(h[:], stored)
	}
	return h, ok
}

// Chain says where the chain of events stands: Seq and Head are of the last
// one, Base is the hash of the last one that the log does not have any more.
type Chain struct {
	Seq  uint64 `cbor:"1,keyasint"`
	Head Hash   `cbor:"2,keyasint"`
	Base Hash   `cbor:"3,keyasint"`
}

// Chain is for snapshots; nil: nothing happened yet.
func (l *Log) Chain() *Chain {
	if l.seq == 0 {
		return nil
	}
	return &Chain{l.seq, l.head, l.base}
}

// Stored walks the events as snapshots have them: in canonical form. Their hashes follow from the chain.
func (l *Log) ScanCanonical(yield func(string) bool) {
	l.entries.Scan(func(_ uint64, stored string) bool { return yield(stored[sha256.Size:]) })
}

// Load reads a log that Chain and Stored gave. The events must lead to the head that the chain has.
func Load(chain Chain, events []string) (l Log, err error) {
	if uint64(len(events)) > min(chain.Seq, MaxEvents) {
		return l, fmt.Errorf("events: %w", apply.ErrCorrupt)
	}
	l.head, l.base, l.seq = chain.Base, chain.Base, chain.Seq-uint64(len(events))
	buf := make([]byte, 0, 1024)
	for _, canonical := range events {
		var e *Event
		if e, buf, err = parseAndVerifyEvent(canonical, buf); err != nil || e.Seq != l.seq+1 {
			return l, fmt.Errorf("event %d: %w", l.seq+1, apply.ErrCorrupt)
		}
		l.push(buf) // which copies it
	}
	if l.head != chain.Head || l.base != chain.Base {
		return l, fmt.Errorf("events: the chain of hashes does not end where the snapshot says: %w", apply.ErrCorrupt)
	}
	return l, nil
}
