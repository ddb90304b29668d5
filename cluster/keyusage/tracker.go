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
)

const (
	// retentionPeriod is how long, in seconds, a node remembers key deliveries. It is
	// longer than any policy can postpone a revocation.
	retentionPeriod = 70 * 24 * 3600
	// maxDeliveries limits the recorded deliveries, which use 32 bytes each plus about 70 per
	// domain. It allows four signers for each of a million domains.
	maxDeliveries = 1 << 22
	// maxDataGaps limits the recorded periods in which deliveries may have been lost.
	maxDataGaps = 32

	// maxClockSkew is the largest difference between two nodes' clocks, in seconds, at which both
	// still count as correct.
	maxClockSkew = keys.ClockSkewMargin / 2
)

// A Config configures a [Tracker]. All fields are required.
type Config struct {
	// ID is this node's name, and Dir its data directory.
	ID, Dir string
	// Context is canceled when the node closes.
	Context context.Context
	// State returns the state that this node has applied.
	State func() state.State
	// WaitApplied waits until this node has applied the given log index.
	WaitApplied func(ctx context.Context, index uint64) error
	// ServingNodes returns the nodes that may answer DNS queries and deliver keys, including this
	// one. CallNode sends a request to [Tracker.HandleRequest] on another node.
	ServingNodes func() []string
	CallNode     func(ctx context.Context, node string, req, reply any) error
	// SaveInterval is how often the tracker's data is written to disk.
	SaveInterval time.Duration
	Now          func() time.Time // returns the cluster time
	Logger       *slog.Logger
}

// A Tracker records the key usage that one node observes: the deliveries of private keys to
// signers. It stores signers' addresses, so that an operator can find one that still uses an old
// key. A Tracker is safe for concurrent use.
//
// Its size is bounded. If an observation does not fit, usage up to that time counts as unknown,
// which delays revocations. It never counts as unused.
type Tracker struct {
	config      Config
	path        string
	signerScans signerScans

	// mu guards the fields below.
	mu            sync.Mutex
	gaps          []dataGap
	deliveries    deliveryTable
	signers       signerTable
	numDeliveries int // total for all domains
	saveErr       error
}

// A delivery records when a signer last fetched a key or reported that it signs with it.
type delivery struct {
	_            struct{} `cbor:",toarray"`
	SignerNumber uint32   // number in the signerTable
	KeyID        uint32
	At           int64
	// SignerDroppedKey is set if At is instead the signer's last report that it does not sign with
	// the key.
	SignerDroppedKey bool
	// Signatures is the number of signatures that this node created with the key for a signer that
	// holds no keys.
	Signatures uint64
}

// NumShards is the number of shards into which a [Tracker] divides the domains, one per value of
// the first byte of a domain's ID. A scan of all deliveries holds the lock for only one shard at a
// time.
const NumShards = 256

// A deliveryTable holds deliveries by domain, sharded by the first byte of the domain's ID.
type deliveryTable [NumShards]map[state.ID][]delivery

func (dt *deliveryTable) shardFor(id state.ID) map[state.ID][]delivery { return dt[id[0]] }

func newDeliveryTable() (dt deliveryTable) {
	for i := range dt {
		dt[i] = make(map[state.ID][]delivery)
	}
	return dt
}

// A dataGap is a period in which this node may have lost records of deliveries. It affects only
// keys that were retired at or after From, because the data for older ones was on disk. Its field
// names are part of the file format.
type dataGap struct{ From, Until int64 }

// Open returns a Tracker with the data saved in c.Dir. If the file is corrupt, the tracker starts
// empty and treats earlier usage as unknown. If the file is from an incompatible release, Open
// leaves it alone and returns an error that wraps [state.ErrIncompatibleRelease].
func Open(c Config) (*Tracker, error) {
	t := newTracker(c)
	now := t.now()
	if err := t.load(now); errors.Is(err, state.ErrIncompatibleRelease) {
		return nil, fmt.Errorf("%s was left unchanged: %w", t.path, err)
	} else if err != nil {
		// Usage until now is unknown, which only delays revocations.
		c.Logger.Warn("cannot read the key usage file; starting with empty usage data", "file", t.path, "error", err)
		t.deliveries = newDeliveryTable()
		t.numDeliveries = 0
		t.signers, _ = newSignerTable(nil, nil)
		t.gaps = []dataGap{{0, now}}
	}
	if err := t.save(false); err != nil {
		c.Logger.Error("saving key usage failed", "error", err)
	}
	return t, nil
}

func newTracker(c Config) *Tracker {
	t := &Tracker{config: c, path: filepath.Join(c.Dir, "key_usage"), deliveries: newDeliveryTable()}
	t.signers, _ = newSignerTable(nil, nil)
	return t
}

// now returns the later of this node's clock and the replicated state's time, in Unix seconds.
// Recording a use with too early a time could cause the key to be revoked too early.
func (t *Tracker) now() int64 { return max(t.config.Now().Unix(), t.config.State().Time()) }

// RecordClockLag records that the node's clock read from when it should have read until. Deliveries
// up to now were recorded too early, so keys that were retired in between count as used.
func (t *Tracker) RecordClockLag(from, until int64) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.recordGap(from, until)
}

// recordGap records that usage data between from and now may be missing. The caller must hold t.mu.
func (t *Tracker) recordGap(from, now int64) {
	if len(t.gaps) == maxDataGaps {
		t.gaps = append([]dataGap{{t.gaps[0].From, t.gaps[1].Until}}, t.gaps[2:]...)
	}
	t.gaps = append(t.gaps, dataGap{from, now})
}

// Run periodically prunes old data and saves the tracker, until the node closes.
func (t *Tracker) Run() {
	ticker := time.NewTicker(t.config.SaveInterval)
	defer ticker.Stop()
	for {
		select {
		case <-ticker.C:
		case <-t.config.Context.Done():
			return
		}
		t.pruneExpired()
		t.setSaveError(t.save(false))
	}
}

// setSaveError records the result of the last save for [Tracker.Problems], and logs the first of
// consecutive failures.
func (t *Tracker) setSaveError(err error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if err == nil {
		t.saveErr = nil
		return
	}
	if t.saveErr == nil {
		t.config.Logger.Error("saving key usage failed", "error", err)
	}
	t.saveErr = fmt.Errorf("key usage cannot be saved: %w; after a restart, retired keys may be revoked later than scheduled", err)
}

// SaveError returns the error for the "key_usage_write_failed" health check, or nil if the last save succeeded.
func (t *Tracker) SaveError() error {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.saveErr
}

// pruneExpired removes all data that is older than retentionPeriod.
func (t *Tracker) pruneExpired() {
	cutoff := t.now() - retentionPeriod
	t.mu.Lock()
	defer t.mu.Unlock()
	used := make([]bool, len(t.signers.byNumber))
	for _, shard := range t.deliveries {
		for id, list := range shard {
			kept := slices.DeleteFunc(list, func(d delivery) bool { return d.At < cutoff })
			for _, d := range kept {
				used[d.SignerNumber] = true
			}
			t.numDeliveries -= len(list) - len(kept)
			if len(kept) == 0 {
				delete(shard, id)
			} else if len(kept) < len(list) {
				shard[id] = slices.Clone(kept) // release the unused capacity
			}
		}
	}
	t.signers.prune(used, cutoff)
	for len(t.gaps) > 0 && t.gaps[0].Until < cutoff {
		t.gaps = t.gaps[1:]
	}
}

// RecordDelivery records that signer s fetched a private key from this node, or reported that it
// signs with the key.
func (t *Tracker) RecordDelivery(id state.ID, key uint32, s Signer) {
	t.recordUse(id, key, s, false, 0)
}

// RecordSignature records that this node created a signature for signer s, which holds no keys.
func (t *Tracker) RecordSignature(id state.ID, key uint32, s Signer) {
	t.recordUse(id, key, s, false, 1)
}

// RecordSignerDroppedKey records that the named signer s reported that it does not sign with a key.
func (t *Tracker) RecordSignerDroppedKey(id state.ID, key uint32, s Signer) {
	t.recordUse(id, key, s, true, 0)
}

func (t *Tracker) recordUse(id state.ID, key uint32, s Signer, dropped bool, signed uint64) {
	now := t.now()
	t.mu.Lock()
	defer t.mu.Unlock()
	list := t.deliveries.shardFor(id)[id]
	signer, ok := t.signers.numberFor(s)
	if ok {
		t.signers.activities[signer].merge(SignerActivity{LastSeenAt: now, FirstSeenAt: now})
	}
	for i := range list {
		if ok && list[i].KeyID == key && list[i].SignerNumber == signer && list[i].SignerDroppedKey == dropped {
			list[i].At = max(list[i].At, now)
			list[i].Signatures += signed
			return
		}
	}
	if !ok || t.numDeliveries >= maxDeliveries {
		if !dropped {
			// Losing a report of a dropped key is safe: the key only counts as used for longer.
			t.recordGap(0, now)
		}
		return
	}
	t.deliveries.shardFor(id)[id] = append(list, delivery{SignerNumber: signer, KeyID: key, At: now, SignerDroppedKey: dropped, Signatures: signed})
	t.numDeliveries++
}

// Close saves the tracker's data. Call it when the node has stopped delivering keys. The argument
// clean indicates that the node did not fail, so that the record of deliveries is complete.
func (t *Tracker) Close(clean bool) error { return t.save(clean) }
