package keyusage

import (
	"context"
	"maps"
	"math"
	"slices"
	"sync"
	"time"

	"authd/cluster/state"
	"authd/keys"
)

const (
	// maxDeliveryRows limits the deliveries in one reply, which take about 30 bytes each.
	maxDeliveryRows = 1 << 16
	// targetDeliveriesPerBatch is the number of deliveries that a scan aims to hold in memory at
	// once.
	targetDeliveriesPerBatch = 4096
	// initialShardsPerBatch is the number of shards in a scan's first request. Later requests are
	// sized to return about targetDeliveriesPerBatch deliveries.
	initialShardsPerBatch = 8
	// oldKeyFetchableSeconds is an upper bound, in seconds and including clock skew, on how long a
	// key can still be fetched by selector after its successor was activated.
	oldKeyFetchableSeconds = 20 * 60
	// signerScanTimeout limits a scan of all deliveries. The next scan starts no sooner than
	// minSignerScanInterval after it, and no sooner than scanCooldownFactor times its duration.
	signerScanTimeout     = time.Minute
	minSignerScanInterval = 2 * time.Second
	scanCooldownFactor    = 20
)

// A deliveriesRequest asks a node for its key deliveries for the domains in a range of shards.
type deliveriesRequest struct {
	Index      uint64 `cbor:"1,keyasint"` // log index to apply before replying
	FirstShard int    `cbor:"2,keyasint"`
	EndShard   int    `cbor:"3,keyasint"` // exclusive
	Since      int64  `cbor:"4,keyasint"` // omit deliveries before this Unix time
}

type deliveriesReply struct {
	Signers         []Signer      `cbor:"1,keyasint"`
	FirstSeenAt     []int64       `cbor:"4,keyasint"` // time of each signer's first request
	LastSeenAt      []int64       `cbor:"5,keyasint"` // time of each signer's last request
	Rows            []deliveryRow `cbor:"2,keyasint"`
	IncompleteUntil int64         `cbor:"3,keyasint"` // deliveries up to this time may be missing
}

// A deliveryRow is one delivery in a deliveriesReply. SignerIndex is an index into the reply's
// Signers.
type deliveryRow struct {
	_                struct{} `cbor:",toarray"`
	Domain           state.ID
	SignerIndex      int
	KeyID            uint32
	At               int64
	SignerDroppedKey bool
	SignedByNode     bool // the node signed for the signer, which holds no keys
}

// handleDeliveriesRequest returns this node's key deliveries in the requested shards.
func (t *Tracker) handleDeliveriesRequest(ctx context.Context, req deliveriesRequest) (deliveriesReply, error) {
	if err := t.config.WaitApplied(ctx, req.Index); err != nil {
		return deliveriesReply{}, err
	}
	var r deliveriesReply
	signerIndex := make(map[uint32]int)
	for shard := max(req.FirstShard, 0); shard < min(req.EndShard, NumShards); shard++ {
		t.appendShardDeliveries(shard, req.Since, signerIndex, &r)
	}
	return r, nil
}

func (t *Tracker) appendShardDeliveries(shard int, since int64, signerIndex map[uint32]int, r *deliveriesReply) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, g := range t.gaps {
		r.IncompleteUntil = max(r.IncompleteUntil, g.Until)
	}
	for id, list := range t.deliveries[shard] {
		for _, d := range list {
			if d.At < since {
				continue
			}
			if len(r.Rows) >= maxDeliveryRows {
				r.IncompleteUntil = math.MaxInt64
				return
			}
			i, ok := signerIndex[d.SignerNumber]
			if !ok {
				i = len(signerIndex)
				signerIndex[d.SignerNumber] = i
				activity := t.signers.activities[d.SignerNumber]
				r.Signers = append(r.Signers, t.signers.byNumber[d.SignerNumber])
				r.FirstSeenAt = append(r.FirstSeenAt, activity.FirstSeenAt)
				r.LastSeenAt = append(r.LastSeenAt, activity.LastSeenAt)
			}
			r.Rows = append(r.Rows, deliveryRow{Domain: id, SignerIndex: i, KeyID: d.KeyID, At: d.At, SignerDroppedKey: d.SignerDroppedKey, SignedByNode: d.Signatures > 0})
		}
	}
}

// RotationSigners lists the signers that still use keys that a bulk rotation replaces.
type RotationSigners struct {
	ScannedAt time.Time
	OnOldKeys []Signer // sorted by Signer.Compare
	// UnreportedNodes lists the nodes that did not reply, or whose record of deliveries is
	// incomplete.
	UnreportedNodes []string
}

// A signerScan holds the progress and the last result of the scans for one bulk rotation.
type signerScan struct {
	done       chan struct{} // closed when the current scan ends; nil if none is running
	hasResult  bool
	result     RotationSigners
	nextScanAt time.Time // earliest start of the next scan
}

// signerScans holds the signerScan of each bulk rotation.
type signerScans struct {
	mu         sync.Mutex // guards byRotation and its values
	byRotation map[state.ID]*signerScan
}

// RotationSigners returns the signers that still use the old keys of bulk rotation id. That
// requires a slow scan of all nodes' deliveries, so scans are limited to about 5% of the time, and
// calls in between return the last result. It reports false if the rotation does not exist or there
// is no result yet.
func (t *Tracker) RotationSigners(ctx context.Context, id state.ID) (RotationSigners, bool) {
	s := &t.signerScans
	s.mu.Lock()
	st := t.config.State()
	maps.DeleteFunc(s.byRotation, func(id state.ID, _ *signerScan) bool { _, exists := st.Rotations().Get(id); return !exists })
	r, ok := st.Rotations().Get(id)
	if !ok {
		s.mu.Unlock()
		return RotationSigners{}, false
	}
	scan := s.byRotation[id]
	if scan == nil {
		scan = &signerScan{}
		if s.byRotation == nil {
			s.byRotation = make(map[state.ID]*signerScan)
		}
		s.byRotation[id] = scan
	}
	if scan.done == nil && !time.Now().Before(scan.nextScanAt) {
		scan.done = make(chan struct{})
		go t.runSignerScan(scan, st, r) // bounded by signerScanTimeout; Close does not wait for it
	}
	running := scan.done
	s.mu.Unlock()
	if running != nil {
		select {
		case <-running:
		case <-ctx.Done():
		}
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	return scan.result, scan.hasResult
}

func (t *Tracker) runSignerScan(scan *signerScan, st state.State, r *state.BulkRotation) {
	ctx, cancel := context.WithTimeout(t.config.Context, signerScanTimeout)
	defer cancel()
	start := time.Now()
	found := t.findSignersOnOldKeys(ctx, st, r)
	t.signerScans.mu.Lock()
	defer t.signerScans.mu.Unlock()
	close(scan.done)
	scan.done = nil
	scan.result = found
	scan.hasResult = true
	scan.nextScanAt = time.Now().Add(max(minSignerScanInterval, scanCooldownFactor*time.Since(start)))
}

// findSignersOnOldKeys scans the deliveries of all nodes, in batches of shards, for signers that
// use a key that r replaces.
func (t *Tracker) findSignersOnOldKeys(ctx context.Context, st state.State, r *state.BulkRotation) RotationSigners {
	now := t.config.Now()
	s := oldKeySignerSearch{st: st, rotation: r, now: now.Unix(), onOldKeys: make(map[Signer]bool), activities: make(map[Signer]SignerActivity), unreportedNodes: make(map[string]bool)}
	for first, batchSize := 0, initialShardsPerBatch; first < NumShards && ctx.Err() == nil; {
		until := min(first+batchSize, NumShards)
		rows := 0
		req := deliveriesRequest{st.Index(), first, until, s.now - MaxSignerCacheTTL(st)}
		for id, bySigner := range t.collectDeliveries(ctx, req, max(req.Since, r.OldestDomainCreatedAt), s.activities, s.unreportedNodes) {
			s.checkDomain(id, bySigner)
			rows += len(bySigner)
		}
		first = until
		batchSize = max(1, min(4*batchSize, batchSize*targetDeliveriesPerBatch/max(rows, 1)))
	}
	if ctx.Err() != nil {
		s.unreportedNodes[t.config.ID] = true // the scan did not finish in time
	}
	return RotationSigners{ScannedAt: now, OnOldKeys: slices.SortedFunc(maps.Keys(s.onOldKeys), Signer.Compare), UnreportedNodes: slices.Sorted(maps.Keys(s.unreportedNodes))}
}

// MaxSignerCacheTTL returns the longest time, in seconds, for which any pool lets a signer cache a
// key. It is at least that of the default policy.
func MaxSignerCacheTTL(st state.State) int64 {
	ttl := keys.DefaultPolicy().EffectiveSignerCacheTTL(st.Time())
	for p := range st.PlatformConfig().Pools() {
		ttl = max(ttl, p.RotationPolicy.EffectiveSignerCacheTTL(st.Time()))
	}
	return ttl
}

// collectDeliveries returns the deliveries of all nodes that match req, by domain and signer. It
// merges the signers' request times into activities. It adds to unreported each node that did not
// reply, or that may have lost deliveries after relevantSince.
func (t *Tracker) collectDeliveries(ctx context.Context, req deliveriesRequest, relevantSince int64, activities map[Signer]SignerActivity, unreported map[string]bool) map[state.ID]map[Signer][]delivery {
	all := make(map[state.ID]map[Signer][]delivery)
	queryAllNodes(ctx, t, request{Deliveries: &req}, func(node string, r deliveriesReply, err error) {
		if err != nil || r.IncompleteUntil > relevantSince {
			unreported[node] = true
		}
		for i, s := range r.Signers[:min(len(r.Signers), len(r.FirstSeenAt), len(r.LastSeenAt))] {
			activity := activities[s]
			activity.FirstSeenAt = earlierNonzero(activity.FirstSeenAt, r.FirstSeenAt[i])
			activity.LastSeenAt = max(activity.LastSeenAt, r.LastSeenAt[i])
			activities[s] = activity
		}
		for _, row := range r.Rows {
			if row.SignerIndex < 0 || row.SignerIndex >= len(r.Signers) {
				unreported[node] = true
				continue
			}
			if all[row.Domain] == nil {
				all[row.Domain] = make(map[Signer][]delivery)
			}
			if row.SignedByNode {
				continue
			}
			id := r.Signers[row.SignerIndex]
			all[row.Domain][id] = append(all[row.Domain][id], delivery{KeyID: row.KeyID, At: row.At, SignerDroppedKey: row.SignerDroppedKey})
		}
	})
	return all
}

// DomainsWithKeyFetches returns the domains for which a signer has fetched a key from any node
// since the given Unix time. It covers the shards from first up to but not including until. A
// domain's shard is the first byte of its ID. Nodes that do not reply are ignored.
func (t *Tracker) DomainsWithKeyFetches(ctx context.Context, first, until int, since int64) []state.ID {
	req := deliveriesRequest{Index: t.config.State().Index(), FirstShard: first, EndShard: until, Since: since}
	return slices.Collect(maps.Keys(t.collectDeliveries(ctx, req, since, make(map[Signer]SignerActivity), make(map[string]bool))))
}

// An oldKeySignerSearch accumulates the signers that use an old key of any domain in a bulk
// rotation.
type oldKeySignerSearch struct {
	st              state.State
	rotation        *state.BulkRotation
	now             int64
	onOldKeys       map[Signer]bool
	activities      map[Signer]SignerActivity
	unreportedNodes map[string]bool
}

// checkDomain adds the signers that use an old key of one domain to s.onOldKeys. It decodes the
// domain's ring only if the status of some signer is still undecided.
func (s *oldKeySignerSearch) checkDomain(domainID state.ID, bySigner map[Signer][]delivery) {
	dropDeliveriesOfOldTokens(s.st, bySigner, s.activities)
	maps.DeleteFunc(bySigner, func(id Signer, list []delivery) bool {
		return s.onOldKeys[id] || !id.IsOverflowEntry && id.Name == "" && s.fetchedAfterRotation(list)
	})
	d, ok := s.st.Domain(domainID)
	if len(bySigner) == 0 || !ok {
		return
	}
	ring := d.Ring()
	for _, old := range s.rotation.ReplacedKeys(d, ring) {
		query := newKeyQuery(s.st, d, ring, old)
		for id, list := range bySigner {
			if signerUsesOldKey(id, list, query, s.now) {
				s.onOldKeys[id] = true
			}
		}
	}
}

// fetchedAfterRotation reports whether list has a delivery from after the rotation had finished and
// its old keys could no longer be fetched.
func (s *oldKeySignerSearch) fetchedAfterRotation(list []delivery) bool {
	return s.rotation.State == state.RotationDone && slices.ContainsFunc(list, func(d delivery) bool { return d.At > s.rotation.EndedAt+oldKeyFetchableSeconds })
}

// signerUsesOldKey reports whether the deliveries in list show that a signer may still use the old
// key, by the same rule as [KeyReport.SignersOnOldKey].
func signerUsesOldKey(id Signer, list []delivery, old keyQuery, now int64) bool {
	fetch := SignerFetch{Signer: id}
	for _, d := range list {
		fetch.addDelivery(&old, d)
	}
	return fetch.usesOldKey(old.SignerCacheTTL, now)
}
