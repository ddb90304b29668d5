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
	saveInterval = time.Minute
	// usageKept is how long this node remembers queries for a key, and which mail servers fetched
	// it. It is longer than any policy can delay a revocation.
	retentionPeriod = 70 * 24 * 3600
	// maxAsked bounds the names that are remembered, at some 100 bytes each.
	maxQueriedNames = 1 << 20
	// maxHanded bounds the hand-outs, at 24 bytes each and some 70 for a domain: four mail
	// servers for each of a million domains.
	maxDeliveries = 1 << 22
	// maxGaps bounds the list of times in which hand-outs may have been lost.
	maxGaps = 32
	// handedShares is the number of parts in which hand-outs are kept, by the first byte of the
	// domain's ID. So reading all of them locks only one part at a time.
	numShards = 256

	secondsPerDay = 24 * 3600
	// clocksApart is how far the clocks of two nodes may differ, in seconds, before one of them counts
	// as wrong.
	maxClockSkew = keys.ClockMargin / 2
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
	CallNode     func(ctx context.Context, node string, req, reply any) error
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
	config       Config
	path         string
	queryCounter *zone.KeyQueryCounter
	scans        signerScans

	// mu guards what follows.
	mu            sync.Mutex
	countedSince  int64 // the count of queries is whole since then
	gaps          []dataGap
	queries       map[uint64]queryCounts
	deliveries    deliveryTable
	signers       signerTable
	numDeliveries int   // of handed, all domains together
	latestTime    int64 // the latest time that is noted here
	saveProblem   string
	clockAhead    bool // the clock was ahead when a leader last said what time it is
}

// asked are the queries for one name.
type queryCounts struct {
	Last int64
	Day  int64                    // since 1970, of Days[0]
	Days [QueryHistoryDays]uint32 // the latest first
}

// handed is when a signer last got a key, or said that it signs with it.
type delivery struct {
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
type deliveryTable [numShards]map[state.ID][]delivery

func (dt *deliveryTable) shardFor(id state.ID) map[state.ID][]delivery { return dt[id[0]] }

func newDeliveryTable() (dt deliveryTable) {
	for i := range dt {
		dt[i] = make(map[state.ID][]delivery)
	}
	return dt
}

// gap is a period for which this node may have lost the record of who got keys. It matters only
// for keys that stopped signing after From: the disk had what happened to older ones.
type dataGap struct{ From, Until int64 }

// Open goes on with what the file has. If that is damaged, the count begins anew. A file of
// another release is not touched: state.ErrOtherRelease.
func Open(c Config) (*Tracker, error) {
	t := newTracker(c)
	now := t.now()
	if err := t.load(now); errors.Is(err, state.ErrOtherRelease) {
		return nil, fmt.Errorf("%s, which stays as it is: %w", t.path, err)
	} else if err != nil {
		// What the file held is unknown now. That only delays revocations.
		c.Logger.Warn("key usage is lost: the count begins anew", "file", t.path, "error", err)
		t.queries, t.deliveries, t.numDeliveries = make(map[uint64]queryCounts), newDeliveryTable(), 0
		t.signers, _ = newSignerTable(nil, nil)
		t.countedSince, t.gaps = now, []dataGap{{0, now}}
	}
	if err := t.save(completeNone); err != nil {
		c.Logger.Error("key usage is not written down", "error", err)
	}
	return t, nil
}

func newTracker(c Config) *Tracker {
	t := &Tracker{
		config: c, path: filepath.Join(c.Dir, "key_usage"), queryCounter: zone.NewKeyQueryCounter(),
		queries: make(map[uint64]queryCounts), deliveries: newDeliveryTable(),
	}
	t.signers, _ = newSignerTable(nil, nil)
	return t
}

// now is this node's clock, or machine time if that is later. If a use were noted with too early
// a time, the key could be revoked too early.
func (t *Tracker) now() int64 { return max(t.config.Now().Unix(), t.config.State().Time()) }

// CorrectFutureTimes changes all recorded times that lie in the future to now. They were noted
// while this node's clock ran ahead, and would delay revocations until then. now is the leader's
// time, which most nodes agree with.
func (t *Tracker) CorrectFutureTimes(now int64) {
	limit := now + maxClockSkew
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.latestTime <= limit {
		t.clockAhead = false
		return
	}
	if !t.clockAhead { // else it still is, and this is said once a minute
		t.config.Logger.Warn("key usage was noted by a clock that ran ahead; it counts as of now", "ahead", time.Duration(t.latestTime-limit)*time.Second)
	}
	t.clockAhead = true
	t.latestTime, t.countedSince = limit, min(t.countedSince, limit)
	for i := range t.gaps {
		t.gaps[i].Until = min(t.gaps[i].Until, limit)
	}
	for hash, q := range t.queries {
		q.Last, q.Day = min(q.Last, limit), min(q.Day, limit/secondsPerDay)
		t.queries[hash] = q
	}
	for _, shard := range t.deliveries { // all at once: this is rare
		for _, list := range shard {
			for i := range list {
				list[i].At = min(list[i].At, limit)
			}
		}
	}
	for i, a := range t.signers.activities {
		t.signers.activities[i] = SignerActivity{LastSeenAt: min(a.LastSeenAt, limit), SyncedAt: min(a.SyncedAt, limit), FirstSeenAt: min(a.FirstSeenAt, limit)}
	}
}

// lost notes that the record of key usage has a gap that ends now.
func (t *Tracker) recordGap(from, now int64) {
	t.countedSince, t.latestTime = now, max(t.latestTime, now)
	if len(t.gaps) == maxGaps {
		t.gaps = append([]dataGap{{t.gaps[0].From, t.gaps[1].Until}}, t.gaps[2:]...)
	}
	t.gaps = append(t.gaps, dataGap{from, now})
}

// Run adds up and writes down until the node closes.
func (t *Tracker) Run() {
	ticker := time.NewTicker(t.config.CollectInterval)
	defer ticker.Stop()
	lastSave := time.Now()
	for {
		select {
		case <-ticker.C:
		case <-t.config.Context.Done():
			return
		}
		t.collectQueryCounts()
		if time.Since(lastSave) < saveInterval {
			continue
		}
		lastSave = time.Now()
		t.pruneExpired()
		t.setSaveError(t.save(completeNone))
	}
}

// note keeps what is wrong with the file, for the check "key_usage".
func (t *Tracker) setSaveError(err error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if err == nil {
		t.saveProblem = ""
		return
	}
	if t.saveProblem == "" {
		t.config.Logger.Error("key usage is not written down", "error", err)
	}
	t.saveProblem = fmt.Sprintf("key usage is not written down: %v; after a restart keys stay retired longer", err)
}

// Problems are what the check "key_usage" says.
func (t *Tracker) Problems() []string {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.saveProblem == "" {
		return nil
	}
	return []string{t.saveProblem}
}

// add takes what the DNS workers counted.
func (t *Tracker) collectQueryCounts() {
	now := t.now()
	t.mu.Lock()
	defer t.mu.Unlock()
	t.latestTime = max(t.latestTime, now)
	lost := t.queryCounter.Drain(func(hash, count uint64) {
		q, ok := t.queries[hash]
		if !ok && len(t.queries) >= maxQueriedNames {
			t.countedSince = now
			return
		}
		t.queries[hash] = q.addQueries(now, count)
	})
	if lost > 0 || !t.config.IsSoleProcess() {
		t.countedSince = now
	}
}

// plus counts queries of a moment.
func (q queryCounts) addQueries(now int64, count uint64) queryCounts {
	q = q.shiftToDay(now / secondsPerDay)
	q.Last = max(q.Last, now)
	q.Days[0] = uint32(min(uint64(q.Days[0])+count, 1<<32-1))
	return q
}

// on returns the count with its days moved, so that day is the first. An earlier day changes
// nothing.
func (q queryCounts) shiftToDay(day int64) queryCounts {
	if day <= q.Day {
		return q
	}
	var days [QueryHistoryDays]uint32
	if shift := day - q.Day; shift < QueryHistoryDays {
		copy(days[shift:], q.Days[:])
	}
	q.Day, q.Days = day, days
	return q
}

// forget drops what is too old to matter.
func (t *Tracker) pruneExpired() {
	cutoff := t.now() - retentionPeriod
	t.mu.Lock()
	defer t.mu.Unlock()
	for hash, q := range t.queries {
		if q.Last < cutoff {
			delete(t.queries, hash)
		}
	}
	used := make([]bool, len(t.signers.byNumber))
	for _, shard := range t.deliveries {
		for id, list := range shard {
			kept := slices.DeleteFunc(list, func(d delivery) bool { return d.At < cutoff })
			for _, d := range kept {
				used[d.Signer] = true
			}
			if t.numDeliveries -= len(list) - len(kept); len(kept) == 0 {
				delete(shard, id)
			} else if len(kept) < len(list) {
				shard[id] = slices.Clone(kept) // let go of the room
			}
		}
	}
	t.signers.prune(used, cutoff)
	for len(t.gaps) > 0 && t.gaps[0].Until < cutoff {
		t.gaps = t.gaps[1:]
	}
}

// HandedOut notes that a signer got the private key from this node, or says that it signs with the key.
func (t *Tracker) RecordDelivery(id state.ID, key uint32, s Signer) {
	t.recordUse(id, key, s, false, 0)
}

// Signed notes that this node made a signature for a signer without keys.
func (t *Tracker) RecordSignature(id state.ID, key uint32, s Signer) {
	t.recordUse(id, key, s, false, 1)
}

// Dropped notes that a signer with a name says that it does not sign with a key.
func (t *Tracker) RecordKeyDropped(id state.ID, key uint32, s Signer) {
	t.recordUse(id, key, s, true, 0)
}

func (t *Tracker) recordUse(id state.ID, key uint32, s Signer, dropped bool, signed uint64) {
	now := t.now()
	t.mu.Lock()
	defer t.mu.Unlock()
	t.latestTime = max(t.latestTime, now)
	list := t.deliveries.shardFor(id)[id]
	signer, ok := t.signers.numberFor(s)
	if ok {
		t.signers.activities[signer].merge(SignerActivity{LastSeenAt: now, FirstSeenAt: now})
	}
	for i := range list {
		if ok && list[i].Key == key && list[i].Signer == signer && list[i].Dropped == dropped {
			list[i].At = max(list[i].At, now)
			list[i].Signatures += signed
			return
		}
	}
	if !ok || t.numDeliveries >= maxDeliveries {
		if !dropped { // otherwise the key only counts as used for longer
			t.recordGap(0, now)
		}
		return
	}
	t.deliveries.shardFor(id)[id] = append(list, delivery{Signer: signer, Key: key, At: now, Dropped: dropped, Signatures: signed})
	t.numDeliveries++
}

// KeyQueries counts queries for this node; the DNS server is told to use it.
func (t *Tracker) QueryCounter() *zone.KeyQueryCounter { return t.queryCounter }

// Close writes the last counts to disk, when the node gives out no more keys. Its DNS listeners may
// still answer. surely: it is known what happened until now, because the node did not fail.
func (t *Tracker) Close(clean bool) error {
	t.collectQueryCounts()
	if !clean {
		return t.save(completeNone)
	}
	return t.save(completeDeliveries)
}

// Complete writes the counts once more, and notes that nothing happened since. Call it when the node
// and its DNS listeners have closed, and no other process has taken over. Without this call, the next
// start takes the time until then for unknown.
func (t *Tracker) MarkCleanShutdown() error {
	t.collectQueryCounts() // once for the tables that were left before, once for those in use
	t.collectQueryCounts()
	return t.save(completeAll)
}
