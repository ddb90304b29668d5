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
	// maxHandedRows bounds the hand-outs of one reply, some 30 bytes each.
	maxDeliveryRows = 1 << 16
	// handedAim is how many are to be in memory at a time.
	targetDeliveriesPerBatch = 4096
	// handedFirst is how many shares are asked for at first; then as many as have
	// about handedAim hand-outs.
	initialShardsPerBatch = 8
	// givenOn is longer than a key can be fetched by its selector after its successor
	// signs, with what clocks may be apart, in seconds.
	oldKeyFetchPeriod = 20 * 60
	// walkTime bounds a walk over all hand-outs. Another begins walkRest, and
	// walkShare times as long as it took, after it at the earliest.
	scanTimeout        = time.Minute
	minScanInterval    = 2 * time.Second
	scanCooldownFactor = 20
)

// handedAsk asks for the hand-outs of the domains in a range of shares.
type deliveriesRequest struct {
	Index      uint64 `cbor:"1,keyasint"` // to have been applied before the answer
	FirstShard int    `cbor:"2,keyasint"`
	EndShard   int    `cbor:"3,keyasint"` // the share behind the last
	Since      int64  `cbor:"4,keyasint"` // earlier ones do not matter
}

type deliveriesReply struct {
	Signers         []Signer      `cbor:"1,keyasint"`
	FirstSeenAt     []int64       `cbor:"4,keyasint"` // the first request of each
	LastSeenAt      []int64       `cbor:"5,keyasint"` // and the last
	Rows            []deliveryRow `cbor:"2,keyasint"`
	IncompleteUntil int64         `cbor:"3,keyasint"` // there may have been more until then
}

// handedRow is a hand-out to a signer, by its place in the list.
type deliveryRow struct {
	_       struct{} `cbor:",toarray"`
	Domain  state.ID
	Signer  int
	Key     uint32
	At      int64
	Dropped bool
	Signed  bool // by a node: the signer has no keys
}

// tellHanded says whom this node gave keys to.
func (t *Tracker) handleDeliveriesRequest(ctx context.Context, req deliveriesRequest) (deliveriesReply, error) {
	if err := t.waitUpToDate(ctx, req.Index); err != nil {
		return deliveriesReply{}, err
	}
	var r deliveriesReply
	signerIndex := make(map[uint32]int)
	for shard := max(req.FirstShard, 0); shard < min(req.EndShard, numShards); shard++ {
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
			i, ok := signerIndex[d.Signer]
			if !ok {
				i = len(signerIndex)
				signerIndex[d.Signer] = i
				activity := t.signers.activities[d.Signer]
				r.Signers, r.FirstSeenAt, r.LastSeenAt = append(r.Signers, t.signers.byNumber[d.Signer]), append(r.FirstSeenAt, activity.FirstSeenAt), append(r.LastSeenAt, activity.LastSeenAt)
			}
			r.Rows = append(r.Rows, deliveryRow{Domain: id, Signer: i, Key: d.Key, At: d.At, Dropped: d.Dropped, Signed: d.Signatures > 0})
		}
	}
}

// FleetSigners is who signs with keys that a rotation replaces.
type RotationSigners struct {
	At        time.Time
	OnOldKeys []Signer // in order
	// SilentNodes are nodes that did not say, or do not know, whom they gave keys to.
	UnreportedNodes []string
}

// signersWalk is what is known of one rotation's signers, as of the last walk.
type signerScan struct {
	running    chan struct{} // closed at the end of the walk that is under way; nil: none
	hasResult  bool
	result     RotationSigners
	nextScanAt time.Time // the earliest that another walk begins
}

// walks are those of all rotations.
type signerScans struct {
	mu         sync.Mutex // guards of and what it holds
	byRotation map[state.ID]*signerScan
}

// FleetSigners lists the mail servers that still use old keys of a rotation. For that, it asks all
// nodes which keys they gave out. That takes long, so it happens only now and then, and takes at
// most a twentieth of the time. In between, FleetSigners returns the last result. False: there is
// no result yet.
func (t *Tracker) RotationSigners(ctx context.Context, id state.ID) (RotationSigners, bool) {
	s := &t.scans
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
	if scan.running == nil && !time.Now().Before(scan.nextScanAt) {
		scan.running = make(chan struct{})
		go t.runSignerScan(scan, st, r) // bounded by walkTime; a node that closes waits for none
	}
	running := scan.running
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
	ctx, cancel := context.WithTimeout(t.config.Context, scanTimeout)
	defer cancel()
	start := time.Now()
	found := t.findSignersOnOldKeys(ctx, st, r)
	t.scans.mu.Lock()
	defer t.scans.mu.Unlock()
	close(scan.running)
	scan.running, scan.result, scan.hasResult = nil, found, true
	scan.nextScanAt = time.Now().Add(max(minScanInterval, scanCooldownFactor*time.Since(start)))
}

// signersOn asks all nodes for what they handed out, some domains at a time.
func (t *Tracker) findSignersOnOldKeys(ctx context.Context, st state.State, r *state.BulkRotation) RotationSigners {
	now := t.config.Now()
	s := signerSearch{st: st, r: r, now: now.Unix(), onOldKeys: make(map[Signer]bool), activities: make(map[Signer]SignerActivity), unreported: make(map[string]bool)}
	for first, batchSize := 0, initialShardsPerBatch; first < numShards && ctx.Err() == nil; {
		until := min(first+batchSize, numShards)
		rows := 0
		req := deliveriesRequest{st.Index(), first, until, s.now - MaxSignerCacheTTL(st)}
		for id, bySigner := range t.collectDeliveries(ctx, req, max(req.Since, r.OldestDomainCreatedAt), s.activities, s.unreported) {
			s.checkDomain(id, bySigner)
			rows += len(bySigner)
		}
		first, batchSize = until, max(1, min(4*batchSize, batchSize*targetDeliveriesPerBatch/max(rows, 1)))
	}
	if ctx.Err() != nil {
		s.unreported[t.config.ID] = true // there was no time to ask for all
	}
	return RotationSigners{At: now, OnOldKeys: slices.SortedFunc(maps.Keys(s.onOldKeys), Signer.Compare), UnreportedNodes: slices.Sorted(maps.Keys(s.unreported))}
}

// LongestHold is for how long, in seconds, any mail server may use what it fetched.
func MaxSignerCacheTTL(st state.State) int64 {
	ttl := keys.DefaultPolicy().EffectiveCacheTTL(st.Time())
	for p := range st.PlatformConfig().Pools() {
		ttl = max(ttl, p.Policy.EffectiveCacheTTL(st.Time()))
	}
	return ttl
}

// gatherHanded is what all nodes handed out of the domains in a range, by signer.
// What a node lost before a time does not matter. lives gets when each signer was heard of.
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
			if row.Signer < 0 || row.Signer >= len(r.Signers) {
				unreported[node] = true
				continue
			}
			if all[row.Domain] == nil {
				all[row.Domain] = make(map[Signer][]delivery)
			}
			if row.Signed {
				continue
			}
			id := r.Signers[row.Signer]
			all[row.Domain][id] = append(all[row.Domain][id], delivery{Key: row.Key, At: row.At, Dropped: row.Dropped})
		}
	})
	return all
}

// HandedShares is the number of parts in which Fetched lists the domains.
const NumShards = numShards

// Fetched lists the domains of which a mail server got a key since a time, from any node. It lists those in the
// shares from first on and before until. A share has the domains whose IDs begin with that byte. Nodes that do not
// answer are left out.
func (t *Tracker) FetchedDomains(ctx context.Context, first, until int, since int64) []state.ID {
	req := deliveriesRequest{Index: t.config.State().Index(), FirstShard: first, EndShard: until, Since: since}
	return slices.Collect(maps.Keys(t.collectDeliveries(ctx, req, since, make(map[Signer]SignerActivity), make(map[string]bool))))
}

// signerSearch looks for signers that are on the old key of any domain.
type signerSearch struct {
	st         state.State
	r          *state.BulkRotation
	now        int64
	onOldKeys  map[Signer]bool
	activities map[Signer]SignerActivity
	unreported map[string]bool
}

// weigh looks at what signers got of one domain. A ring is looked into only for a
// signer of whom nothing is known yet.
func (s *signerSearch) checkDomain(domainID state.ID, bySigner map[Signer][]delivery) {
	deleteReplacedSigners(s.st, bySigner, s.activities)
	maps.DeleteFunc(bySigner, func(id Signer, list []delivery) bool {
		return s.onOldKeys[id] || !id.Overflow && id.Name == "" && s.fetchedAfterRotation(list)
	})
	d, ok := s.st.Domain(domainID)
	if len(bySigner) == 0 || !ok {
		return
	}
	ring := d.Ring()
	for _, old := range s.r.ReplacedKeys(d, ring) {
		query := newKeyQuery(s.st, d, ring, old)
		for id, list := range bySigner {
			if signerUsesOldKey(id, list, query, s.now) {
				s.onOldKeys[id] = true
			}
		}
	}
}

// fetchedSince says whether a signer fetched a key when every domain had switched
// and no key before was given any more.
func (s *signerSearch) fetchedAfterRotation(list []delivery) bool {
	return s.r.State == state.RotationDone && slices.ContainsFunc(list, func(d delivery) bool { return d.At > s.r.EndedAt+oldKeyFetchPeriod })
}

// onOld says whether a signer has an old key and no later one since, as
// KeyUse.OnOld does.
func signerUsesOldKey(id Signer, list []delivery, old keyQuery, now int64) bool {
	fetch := SignerFetch{Signer: id}
	for _, d := range list {
		fetch.addDelivery(&old, d)
	}
	return fetch.usesOldKey(old.CacheTTL, now)
}
