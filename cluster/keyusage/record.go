package keyusage

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"authd/cluster/state"
	"authd/keys"
	"authd/zone"
)

const (
	// usageSave is how often the sum is written down.
	usageSave = time.Minute
	// usageKept is how long this node remembers queries for a key, and which mail servers fetched
	// it. It is longer than any policy can delay a revocation.
	usageKept = 70 * 24 * 3600
	// maxAsked bounds the names that are remembered, at some 100 bytes each.
	maxAsked = 1 << 20
	// maxHanded bounds the hand-outs, at 24 bytes each and some 70 for a domain: four mail
	// servers for each of a million domains.
	maxHanded = 1 << 22
	// maxGaps bounds the list of times in which hand-outs may have been lost.
	maxGaps = 32
	// handedShares is the number of parts in which hand-outs are kept, by the first byte of the
	// domain's ID. So reading all of them locks only one part at a time.
	handedShares = 256

	secondsOfDay = 24 * 3600
	// clocksApart is how far the clocks of two nodes may differ, in seconds, before one of them counts
	// as wrong.
	clocksApart = keys.ClockMargin / 2
)

// AskedDays is for how many days queries are counted.
const QueryHistoryDays = 7

// Config is what Open needs. All fields are required.
type Config struct {
	// ID is this node's name, and Dir its data directory.
	ID, Dir string
	// Life ends when the node closes.
	Context context.Context
	// Machine is the state as applied here.
	State func() state.State
	// Applied waits until this node has applied an index.
	WaitApplied func(ctx context.Context, index uint64) error
	// Alone says whether no other process answers for this node, as its predecessor does for a moment
	// while it hands over. AwaitAlone waits for that.
	IsSoleProcess   func() bool
	WaitSoleProcess func(ctx context.Context) error
	// Serving lists the nodes that may answer DNS and give out keys, this one included. Ask asks the
	// Record of another one: see Record.Answer.
	ServingNodes func() []string
	CallNode     func(ctx context.Context, node string, ask, reply any) error
	// Count is how often the counts of the DNS workers are added up.
	CollectInterval time.Duration
	Now             func() time.Time
	Logger          *slog.Logger
}

// Record is what this node saw of keys in use: DNS queries for old keys, and which mail server
// fetched which private key. It keeps the addresses of mail servers, so that an operator can find
// the one that still uses an old key. It keeps no addresses of DNS clients. Safe for concurrent use.
//
// Its size is bounded. If something finds no room, the count is unknown from then on, which
// delays revocations. It is never taken for "not used".
type Tracker struct {
	c       Config
	path    string
	queries *zone.KeyQueryCounter
	walks   walks

	// mu guards what follows.
	mu      sync.Mutex
	since   int64 // the count of queries is whole since then
	gaps    []gap
	asked   map[uint64]asked
	handed  handedBy
	signers signerTable
	entries int   // of handed, all domains together
	latest  int64 // the latest time that is noted here
	failed  string
	ahead   bool // the clock was ahead when a leader last said what time it is
}

// asked are the queries for one name.
type asked struct {
	Last int64
	Day  int64                    // since 1970, of Days[0]
	Days [QueryHistoryDays]uint32 // the latest first
}

// handed is when a signer last got a key, or said that it signs with it.
type handed struct {
	_      struct{} `cbor:",toarray"`
	Signer uint32   // in the table
	Key    uint32
	At     int64
	// Dropped: it is when the signer last said that it does not sign with the key.
	Dropped bool
	// Signed is how many signatures this node made for it, because it has no private keys.
	Signatures uint64
}

// handedBy is who got keys, by domain; of returns the part that a domain is in.
type handedBy [handedShares]map[state.ID][]handed

func (h *handedBy) of(id state.ID) map[state.ID][]handed { return h[id[0]] }

func newHanded() (h handedBy) {
	for i := range h {
		h[i] = make(map[state.ID][]handed)
	}
	return h
}

// gap is a period for which this node may have lost the record of who got keys. It matters only
// for keys that stopped signing after From: the disk had what happened to older ones.
type gap struct{ From, Until int64 }

// Open goes on with what the file has. If that is damaged, the count begins anew. A file of
// another release is not touched: state.ErrOtherRelease.
func Open(c Config) (*Tracker, error) {
	e := empty(c)
	now := e.now()
	if err := e.load(now); errors.Is(err, state.ErrOtherRelease) {
		return nil, fmt.Errorf("%s, which stays as it is: %w", e.path, err)
	} else if err != nil {
		// What the file held is unknown now. That only delays revocations.
		c.Logger.Warn("key usage is lost: the count begins anew", "file", e.path, "error", err)
		e.asked, e.handed, e.entries = make(map[uint64]asked), newHanded(), 0
		e.signers, _ = tableOf(nil, nil)
		e.since, e.gaps = now, []gap{{0, now}}
	}
	if err := e.save(savedSome); err != nil {
		c.Logger.Error("key usage is not written down", "error", err)
	}
	return e, nil
}

func empty(c Config) *Tracker {
	e := &Tracker{
		c: c, path: filepath.Join(c.Dir, "key_usage"), queries: zone.NewKeyQueryCounter(),
		asked: make(map[uint64]asked), handed: newHanded(),
	}
	e.signers, _ = tableOf(nil, nil)
	return e
}

// now is this node's clock, or machine time if that is later. If a use were noted with too early
// a time, the key could be revoked too early.
func (e *Tracker) now() int64 { return max(e.c.Now().Unix(), e.c.State().Time()) }

// CorrectFutureTimes changes all recorded times that lie in the future to now. They were noted
// while this node's clock ran ahead, and would delay revocations until then. now is the leader's
// time, which most nodes agree with.
func (e *Tracker) CorrectFutureTimes(now int64) {
	limit := now + clocksApart
	e.mu.Lock()
	defer e.mu.Unlock()
	if e.latest <= limit {
		e.ahead = false
		return
	}
	if !e.ahead { // else it still is, and this is said once a minute
		e.c.Logger.Warn("key usage was noted by a clock that ran ahead; it counts as of now", "ahead", time.Duration(e.latest-limit)*time.Second)
	}
	e.ahead = true
	e.latest, e.since = limit, min(e.since, limit)
	for i := range e.gaps {
		e.gaps[i].Until = min(e.gaps[i].Until, limit)
	}
	for hash, a := range e.asked {
		a.Last, a.Day = min(a.Last, limit), min(a.Day, limit/secondsOfDay)
		e.asked[hash] = a
	}
	for _, share := range e.handed { // all at once: this is rare
		for _, list := range share {
			for i := range list {
				list[i].At = min(list[i].At, limit)
			}
		}
	}
	for i, l := range e.signers.lives {
		e.signers.lives[i] = SignerActivity{LastSeenAt: min(l.LastSeenAt, limit), SyncedAt: min(l.SyncedAt, limit), FirstSeenAt: min(l.FirstSeenAt, limit)}
	}
}

// lost notes that the record of key usage has a gap that ends now.
func (e *Tracker) lost(from, now int64) {
	e.since, e.latest = now, max(e.latest, now)
	if len(e.gaps) == maxGaps {
		e.gaps = append([]gap{{e.gaps[0].From, e.gaps[1].Until}}, e.gaps[2:]...)
	}
	e.gaps = append(e.gaps, gap{from, now})
}

// Run adds up and writes down until the node closes.
func (e *Tracker) Run() {
	tick := time.NewTicker(e.c.CollectInterval)
	defer tick.Stop()
	saved := time.Now()
	for {
		select {
		case <-tick.C:
		case <-e.c.Context.Done():
			return
		}
		e.add()
		if time.Since(saved) < usageSave {
			continue
		}
		saved = time.Now()
		e.forget()
		e.note(e.save(savedSome))
	}
}

// note keeps what is wrong with the file, for the check "key_usage".
func (e *Tracker) note(err error) {
	e.mu.Lock()
	defer e.mu.Unlock()
	if err == nil {
		e.failed = ""
		return
	}
	if e.failed == "" {
		e.c.Logger.Error("key usage is not written down", "error", err)
	}
	e.failed = fmt.Sprintf("key usage is not written down: %v; after a restart keys stay retired longer", err)
}

// Problems are what the check "key_usage" says.
func (e *Tracker) Problems() []string {
	e.mu.Lock()
	defer e.mu.Unlock()
	if e.failed == "" {
		return nil
	}
	return []string{e.failed}
}

// add takes what the DNS workers counted.
func (e *Tracker) add() {
	now := e.now()
	e.mu.Lock()
	defer e.mu.Unlock()
	e.latest = max(e.latest, now)
	lost := e.queries.Drain(func(hash, count uint64) {
		a, ok := e.asked[hash]
		if !ok && len(e.asked) >= maxAsked {
			e.since = now
			return
		}
		e.asked[hash] = a.plus(now, count)
	})
	if lost > 0 || !e.c.IsSoleProcess() {
		e.since = now
	}
}

// plus counts queries of a moment.
func (a asked) plus(now int64, count uint64) asked {
	a = a.on(now / secondsOfDay)
	a.Last = max(a.Last, now)
	a.Days[0] = uint32(min(uint64(a.Days[0])+count, 1<<32-1))
	return a
}

// on returns the count with its days moved, so that day is the first. An earlier day changes
// nothing.
func (a asked) on(day int64) asked {
	if day <= a.Day {
		return a
	}
	var days [QueryHistoryDays]uint32
	if shift := day - a.Day; shift < QueryHistoryDays {
		copy(days[shift:], a.Days[:])
	}
	a.Day, a.Days = day, days
	return a
}

// forget drops what is too old to matter.
func (e *Tracker) forget() {
	old := e.now() - usageKept
	e.mu.Lock()
	defer e.mu.Unlock()
	for hash, a := range e.asked {
		if a.Last < old {
			delete(e.asked, hash)
		}
	}
	used := make([]bool, len(e.signers.list))
	for _, share := range e.handed {
		for id, list := range share {
			kept := slices.DeleteFunc(list, func(h handed) bool { return h.At < old })
			for _, h := range kept {
				used[h.Signer] = true
			}
			if e.entries -= len(list) - len(kept); len(kept) == 0 {
				delete(share, id)
			} else if len(kept) < len(list) {
				share[id] = slices.Clone(kept) // let go of the room
			}
		}
	}
	e.signers.keep(used, old)
	for len(e.gaps) > 0 && e.gaps[0].Until < old {
		e.gaps = e.gaps[1:]
	}
}

// HandedOut notes that a signer got the private key from this node, or says that it signs with the key.
func (e *Tracker) RecordDelivery(id state.ID, key uint32, to Signer) {
	e.noteUse(id, key, to, false, 0)
}

// Signed notes that this node made a signature for a signer without keys.
func (e *Tracker) RecordSignature(id state.ID, key uint32, by Signer) {
	e.noteUse(id, key, by, false, 1)
}

// Dropped notes that a signer with a name says that it does not sign with a key.
func (e *Tracker) RecordKeyDropped(id state.ID, key uint32, by Signer) {
	e.noteUse(id, key, by, true, 0)
}

func (e *Tracker) noteUse(id state.ID, key uint32, to Signer, dropped bool, signed uint64) {
	now := e.now()
	e.mu.Lock()
	defer e.mu.Unlock()
	e.latest = max(e.latest, now)
	list := e.handed.of(id)[id]
	signer, ok := e.signers.number(to)
	if ok {
		e.signers.lives[signer].add(SignerActivity{LastSeenAt: now, FirstSeenAt: now})
	}
	for i := range list {
		if ok && list[i].Key == key && list[i].Signer == signer && list[i].Dropped == dropped {
			list[i].At = max(list[i].At, now)
			list[i].Signatures += signed
			return
		}
	}
	if !ok || e.entries >= maxHanded {
		if !dropped { // otherwise the key only counts as used for longer
			e.lost(0, now)
		}
		return
	}
	e.handed.of(id)[id] = append(list, handed{Signer: signer, Key: key, At: now, Dropped: dropped, Signatures: signed})
	e.entries++
}

// KeyQueries counts queries for this node; the DNS server is told to use it.
func (e *Tracker) QueryCounter() *zone.KeyQueryCounter { return e.queries }

// Close writes the last counts to disk, when the node gives out no more keys. Its DNS listeners may
// still answer. surely: it is known what happened until now, because the node did not fail.
func (e *Tracker) Close(surely bool) error {
	e.add()
	if !surely {
		return e.save(savedSome)
	}
	return e.save(savedHanded)
}

// Complete writes the counts once more, and notes that nothing happened since. Call it when the node
// and its DNS listeners have closed, and no other process has taken over. Without this call, the next
// start takes the time until then for unknown.
func (e *Tracker) MarkCleanShutdown() error {
	e.add() // once for the tables that were left before, once for those in use
	e.add()
	return e.save(savedAll)
}
