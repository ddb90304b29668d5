// Package audit keeps the most recent events in a hash chain. An event's hash thus identifies the
// whole history up to it, by which a cursor notices a restore. The package does not interpret
// events or write them to disk. See [Log] and [Event].
package audit

import (
	"crypto/sha256"
	"fmt"
	"iter"
	"math"
	"slices"
	"sort"
	"time"

	"github.com/cespare/xxhash/v2"

	"authd/state/apply"
	"authd/state/internal/cow"
)

const (
	// MaxEvents and maxLogSize limit the number and the total size in bytes of the events in a Log.
	// An event takes about 220 bytes, or more if it has a long reason. Each node also writes all
	// events to its log.
	MaxEvents  = 100_000
	maxLogSize = 64 << 20
)

// A Log holds the most recent events, up to MaxEvents and maxLogSize. Each is stored as its hash
// followed by its canonical encoding. A Log that belongs to a published state must not be modified.
type Log struct {
	lastSeq         uint64 // sequence number of the last event
	lastHash        Hash   // hash of the last event
	lastEvictedHash Hash   // hash of the last evicted event, or zero
	sizeBytes       int
	entries         cow.Window[string, uint16] // with a short hash of each event's domain ID, for searches
}

func shortHash(text string) uint16 { return uint16(xxhash.Sum64String(text)) }

// Fork returns a copy of l that may be modified while l is being read.
func (l *Log) Fork(o *cow.ForkID) Log {
	n := *l
	n.entries = l.entries.Fork(o)
	return n
}

// LastEvicted returns the sequence number of the last evicted event.
func (l *Log) LastEvicted() uint64 { return l.lastSeq - uint64(l.entries.Len()) }

// Add assigns the next sequence number to e and appends it. It evicts the oldest events if the log
// exceeds its limits.
func (l *Log) Add(e *Event) {
	e.Seq = l.lastSeq + 1
	l.appendEncoded(e.appendCanonical(make([]byte, 0, 448)))
}

// appendEncoded appends an event that is in canonical encoding.
func (l *Log) appendEncoded(canonical []byte) {
	l.lastSeq++
	buf := make([]byte, 0, 512)
	buf = append(append(buf, l.lastHash[:]...), canonical...)
	l.lastHash = sha256.Sum256(buf)
	copy(buf, l.lastHash[:])
	stored := string(buf)
	l.entries.Push(l.lastSeq, stored, shortHash(storedDomainID(stored)))
	l.sizeBytes += len(buf)
	for l.entries.Len() > MaxEvents || (l.sizeBytes > maxLogSize && l.entries.Len() > 1) {
		oldest := l.entries.PopOldest()
		l.sizeBytes -= len(oldest)
		copy(l.lastEvictedHash[:], oldest)
	}
}

// Head returns the sequence number and hash of the last event. Both are zero if there has been
// none.
func (l *Log) Head() (uint64, Hash) { return l.lastSeq, l.lastHash }

// EventsAfter iterates over the retained events after seq, oldest first.
func (l *Log) EventsAfter(seq uint64) iter.Seq[*Event] {
	return func(yield func(*Event) bool) {
		if seq == ^uint64(0) {
			return
		}
		l.entries.Ascend(seq+1, func(_ uint64, stored string) bool { return yield(mustDecodeStored(stored)) })
	}
}

// EventsBefore iterates over the retained events before seq, newest first.
func (l *Log) EventsBefore(seq uint64) iter.Seq[*Event] {
	return func(yield func(*Event) bool) {
		l.entries.Descend(seq, func(uint16) bool { return true }, func(stored string) bool {
			return yield(mustDecodeStored(stored))
		})
	}
}

// EventsOfDomain iterates over the retained events of the domain with the given ID, oldest first.
func (l *Log) EventsOfDomain(id string) iter.Seq[*Event] {
	want := shortHash(id)
	return func(yield func(*Event) bool) {
		var found []string
		l.entries.Descend(math.MaxUint64, func(hash uint16) bool { return hash == want }, func(stored string) bool {
			if storedDomainID(stored) == id {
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

// PlatformEventsOfType iterates over the retained events of a type that concerns no domain, newest
// first.
func (l *Log) PlatformEventsOfType(eventType string) iter.Seq[*Event] {
	want := shortHash("")
	return func(yield func(*Event) bool) {
		l.entries.Descend(math.MaxUint64, func(hash uint16) bool { return hash == want }, func(stored string) bool {
			return storedField(stored, typeFieldIndex) != eventType || yield(mustDecodeStored(stored))
		})
	}
}

// LastSeqBefore returns the sequence number of the last event before the given time. It relies on
// event times never decreasing.
func (l *Log) LastSeqBefore(at time.Time) uint64 {
	first := l.LastEvicted() + 1
	return l.LastEvicted() + uint64(sort.Search(l.entries.Len(), func(i int) bool {
		e, ok := l.Event(first + uint64(i))
		return ok && !e.Time.Before(at)
	}))
}

// Event returns the event with the given sequence number, and reports whether it is retained.
func (l *Log) Event(seq uint64) (*Event, bool) {
	stored, ok := l.entries.Get(seq)
	if !ok {
		return nil, false
	}
	return mustDecodeStored(stored), true
}

// HashAt returns the hash of the event with the given sequence number, and reports whether it is
// known.
func (l *Log) HashAt(seq uint64) (h Hash, ok bool) {
	if seq == l.LastEvicted() {
		return l.lastEvictedHash, true
	}
	stored, ok := l.entries.Get(seq)
	if ok {
		copy(h[:], stored)
	}
	return h, ok
}

// A ChainEnds describes the ends of a Log's hash chain in a snapshot. HeadSeq and HeadHash identify
// the last event, and LastEvictedHash is the hash of the last evicted one.
type ChainEnds struct {
	HeadSeq         uint64 `cbor:"1,keyasint"`
	HeadHash        Hash   `cbor:"2,keyasint"`
	LastEvictedHash Hash   `cbor:"3,keyasint"`
}

// ChainEnds returns the ends of the hash chain for a snapshot, or nil if there has been no event.
func (l *Log) ChainEnds() *ChainEnds {
	if l.lastSeq == 0 {
		return nil
	}
	return &ChainEnds{l.lastSeq, l.lastHash, l.lastEvictedHash}
}

// ScanEncodedEvents calls yield with the canonical encoding of each event, for a snapshot. It omits
// the hashes, which can be recomputed from the [ChainEnds].
func (l *Log) ScanEncodedEvents(yield func(string) bool) {
	l.entries.Scan(func(_ uint64, stored string) bool { return yield(stored[sha256.Size:]) })
}

// Load rebuilds a Log from the results of [Log.ChainEnds] and [Log.ScanEncodedEvents]. It fails
// unless the events hash to chain.HeadHash. It clears each element of events after use, so that the
// log is never in memory twice.
func Load(chain ChainEnds, events []string) (l Log, err error) {
	if uint64(len(events)) > min(chain.HeadSeq, MaxEvents) {
		return l, fmt.Errorf("load audit log: too many events: %w", apply.ErrCorrupt)
	}
	l.lastHash = chain.LastEvictedHash
	l.lastEvictedHash = chain.LastEvictedHash
	l.lastSeq = chain.HeadSeq - uint64(len(events))
	buf := make([]byte, 0, 1024)
	for i, canonical := range events {
		events[i] = ""
		var e *Event
		if e, buf, err = parseAndVerifyEvent(canonical, buf); err != nil || e.Seq != l.lastSeq+1 {
			return l, fmt.Errorf("load audit log: event %d: %w", l.lastSeq+1, apply.ErrCorrupt)
		}
		l.appendEncoded(buf) // appendEncoded copies buf
	}
	if l.lastHash != chain.HeadHash || l.lastEvictedHash != chain.LastEvictedHash {
		return l, fmt.Errorf("load audit log: hash chain does not match the snapshot: %w", apply.ErrCorrupt)
	}
	return l, nil
}
