package keyusage

import (
	"context"
	"slices"

	"authd/cluster/state"
	"authd/keys"
)

const (
	// MaxKeysPerRequest limits the keys that nodes are asked about in one request.
	MaxKeysPerRequest = 256
	// maxSignersPerReply limits the signer entries of all keys in one reply, which take about 40
	// bytes each.
	maxSignersPerReply = 1 << 16
)

// A keyQuery identifies a key whose usage is requested. Times are in Unix seconds.
type keyQuery struct {
	Domain         state.ID `cbor:"1,keyasint"`
	KeyID          uint32   `cbor:"2,keyasint"`
	RetiredAt      int64    `cbor:"4,keyasint"` // 0 if the key has not been retired
	SignerCacheTTL int64    `cbor:"5,keyasint"` // how long a signer may cache the key, in seconds
	NewerKeyIDs    []uint32 `cbor:"6,keyasint"` // IDs of later keys of the same algorithm
	CreatedAt      int64    `cbor:"7,keyasint"` // no delivery can be older than this
}

type keysRequest struct {
	MinAppliedIndex uint64     `cbor:"1,keyasint"` // log index to apply before replying
	Keys            []keyQuery `cbor:"2,keyasint"`
}

type keysReply struct {
	Keys []nodeKeyReport `cbor:"1,keyasint"`
}

// A nodeKeyReport is one node's usage data for one key.
type nodeKeyReport struct {
	LastDeliveryAt    int64         `cbor:"5,keyasint"` // last delivery, recorded or possibly lost
	Signers           []SignerFetch `cbor:"6,keyasint"`
	SignersIncomplete bool          `cbor:"7,keyasint"` // Signers may lack entries
}

// A SignerFetch records when a signer last fetched a key (FetchedAt) and when it last fetched a
// newer key of the same domain (NewerKeyFetchedAt). Zero means never. After a rollback, a signer
// fetches the older key last, and so counts as using it.
//
// A named signer reports which keys it signs with, because it may keep using an old key long after
// fetching the next one. For such a signer, FetchedAt also covers its last report that it uses the
// key, and NewerKeyFetchedAt is its last report that it does not.
type SignerFetch struct {
	Signer            Signer `cbor:"1,keyasint"`
	FetchedAt         int64  `cbor:"2,keyasint"`
	NewerKeyFetchedAt int64  `cbor:"3,keyasint"`
	// FirstRequestAt and LastRequestAt are the times of the signer's first and last request of any
	// kind, at the nodes that delivered one of these keys to it.
	FirstRequestAt int64 `cbor:"4,keyasint"`
	LastRequestAt  int64 `cbor:"5,keyasint,omitempty"`
}

// usesOldKey reports whether the signer may still sign with the key, because it fetched the key
// within cacheTTL and has not switched since. An overflow signer never counts as switched.
func (s SignerFetch) usesOldKey(cacheTTL, now int64) bool {
	return s.FetchedAt != 0 && s.FetchedAt >= now-cacheTTL && (s.FetchedAt > s.NewerKeyFetchedAt || s.Signer.IsOverflowEntry)
}

// addDelivery updates s with d if d concerns the key k or a newer one.
func (s *SignerFetch) addDelivery(k *keyQuery, d delivery) {
	switch {
	case d.KeyID == k.KeyID && !d.SignerDroppedKey:
		s.FetchedAt = max(s.FetchedAt, d.At)
	case d.KeyID == k.KeyID, !d.SignerDroppedKey && s.Signer.Name == "" && slices.Contains(k.NewerKeyIDs, d.KeyID):
		s.NewerKeyFetchedAt = max(s.NewerKeyFetchedAt, d.At)
	}
}

// handleKeysRequest returns this node's usage data for the requested keys.
func (t *Tracker) handleKeysRequest(ctx context.Context, req keysRequest) (keysReply, error) {
	if err := t.config.WaitApplied(ctx, req.MinAppliedIndex); err != nil {
		return keysReply{}, err
	}
	now := t.now()
	var r keysReply
	capacity := maxSignersPerReply
	for _, k := range req.Keys[:min(len(req.Keys), MaxKeysPerRequest)] {
		capacity = r.add(t.localKeyReport(k, now), capacity)
	}
	return r, nil
}

// add appends row to the reply and returns the remaining capacity for signers. If row has more
// signers than capacity, add omits them and marks the row as incomplete. That only delays the key's
// revocation: the other keys are revoked first, which frees capacity.
func (r *keysReply) add(row nodeKeyReport, capacity int) int {
	if len(row.Signers) > capacity {
		row.Signers, row.SignersIncomplete = nil, true
	}
	r.Keys = append(r.Keys, row)
	return capacity - len(row.Signers)
}

// localKeyReport returns this node's usage data for one key.
func (t *Tracker) localKeyReport(k keyQuery, now int64) nodeKeyReport {
	t.mu.Lock()
	defer t.mu.Unlock()
	var row nodeKeyReport
	for _, g := range t.gaps {
		// A gap does not affect keys that were retired before it began; see [dataGap].
		if k.RetiredAt != 0 && g.From <= k.RetiredAt && k.RetiredAt <= g.Until+maxClockSkew {
			row.LastDeliveryAt = max(row.LastDeliveryAt, g.Until)
		}
		// A restarted node reapplies everything that it had applied before, so a key whose delivery
		// it may have lost was created no later than the end of the gap.
		row.SignersIncomplete = row.SignersIncomplete || g.Until >= max(now-k.SignerCacheTTL, k.CreatedAt)
	}
	signerIndex := make(map[uint32]int) // index in row.Signers, by signer number
	for _, d := range t.deliveries.shardFor(k.Domain)[k.Domain] {
		if d.KeyID != k.KeyID && !slices.Contains(k.NewerKeyIDs, d.KeyID) {
			continue // an older key, or one of another algorithm
		}
		if d.Signatures > 0 {
			// The node signed for the signer, which never had the key. But signed mail may be in
			// transit.
			if d.KeyID == k.KeyID {
				row.LastDeliveryAt = max(row.LastDeliveryAt, d.At)
			}
			continue
		}
		i, ok := signerIndex[d.SignerNumber]
		if !ok {
			i = len(row.Signers)
			activity := t.signers.activities[d.SignerNumber]
			signerIndex[d.SignerNumber] = i
			row.Signers = append(row.Signers, SignerFetch{Signer: t.signers.byNumber[d.SignerNumber], FirstRequestAt: activity.FirstSeenAt, LastRequestAt: activity.LastSeenAt})
		}
		row.Signers[i].addDelivery(&k, d)
		row.LastDeliveryAt = max(row.LastDeliveryAt, row.Signers[i].FetchedAt)
	}
	return row
}

// A KeyReport is the usage data for one key, merged from all nodes. Times are in Unix seconds.
type KeyReport struct {
	UnreachableNodes  []string // nodes that did not report
	LastDeliveryAt    int64    // last delivery, recorded or possibly lost; 0 if there was none
	Signers           []SignerFetch
	SignersIncomplete bool // Signers may lack entries
}

// Usage summarizes the report as the evidence that [keys.StepRevoke] needs. Signers may cache a key
// for cacheTTL seconds.
func (r *KeyReport) Usage(cacheTTL, now int64) keys.RetiredKeyUsage {
	usage := keys.RetiredKeyUsage{AllNodesReported: len(r.UnreachableNodes) == 0, LastDeliveryAt: r.LastDeliveryAt}
	usage.SignersSwitched = usage.AllNodesReported && !r.SignersIncomplete && len(r.SignersOnOldKey(cacheTTL, now)) == 0
	return usage
}

// SignersOnOldKey returns the signers that fetched the key within the last cacheTTL seconds and
// have not switched to a newer one.
func (r *KeyReport) SignersOnOldKey(cacheTTL, now int64) []SignerFetch {
	var signers []SignerFetch
	for _, s := range r.Signers {
		if s.usesOldKey(cacheTTL, now) {
			signers = append(signers, s)
		}
	}
	return signers
}

func (r *KeyReport) merge(row nodeKeyReport) {
	r.LastDeliveryAt = max(r.LastDeliveryAt, row.LastDeliveryAt)
	r.SignersIncomplete = r.SignersIncomplete || row.SignersIncomplete
	for _, s := range row.Signers {
		i := slices.IndexFunc(r.Signers, func(existing SignerFetch) bool { return existing.Signer == s.Signer })
		if i < 0 {
			r.Signers = append(r.Signers, s)
			continue
		}
		existing := &r.Signers[i]
		existing.FetchedAt = max(existing.FetchedAt, s.FetchedAt)
		existing.NewerKeyFetchedAt = max(existing.NewerKeyFetchedAt, s.NewerKeyFetchedAt)
		existing.FirstRequestAt = earlierNonzero(existing.FirstRequestAt, s.FirstRequestAt)
		existing.LastRequestAt = max(existing.LastRequestAt, s.LastRequestAt)
	}
}

// DomainKeyReports asks every serving node about the given keys of a domain, and returns the
// reports by key ID. It omits unknown keys, and returns nil for an unknown domain. Each report
// names the nodes that did not reply within a few seconds.
func (t *Tracker) DomainKeyReports(ctx context.Context, domainID state.ID, ids ...uint32) map[uint32]KeyReport {
	st := t.config.State()
	d, ok := st.Domain(domainID)
	if !ok {
		return nil
	}
	ring := d.Ring()
	var queries []keyQuery
	for _, id := range ids {
		if k, ok := ring.KeyByID(id); ok && len(queries) < MaxKeysPerRequest {
			queries = append(queries, newKeyQuery(st, d, ring, k))
		}
	}
	reports := make(map[uint32]KeyReport)
	for i, r := range t.collectKeyReports(ctx, keysRequest{MinAppliedIndex: st.Index(), Keys: queries}) {
		reports[queries[i].KeyID] = r
	}
	return reports
}

// A KeyRef identifies a key by its domain and key ID.
type KeyRef struct {
	Domain state.ID
	Key    uint32
}

// KeyReports is like [Tracker.DomainKeyReports] for up to [MaxKeysPerRequest] keys of any
// domains. It returns the reports in the order of refs.
func (t *Tracker) KeyReports(ctx context.Context, refs []KeyRef) []KeyReport {
	st := t.config.State()
	req := keysRequest{MinAppliedIndex: st.Index()}
	reports := make([]KeyReport, len(refs))
	positions := []int(nil)
	for i, ref := range refs {
		reports[i].UnreachableNodes = []string{t.config.ID} // overwritten below if the key still exists
		if d, ok := st.Domain(ref.Domain); ok {
			ring := d.Ring()
			if k, ok := ring.KeyByID(ref.Key); ok {
				req.Keys = append(req.Keys, newKeyQuery(st, d, ring, k))
				positions = append(positions, i)
			}
		}
	}
	for i, report := range t.collectKeyReports(ctx, req) {
		reports[positions[i]] = report
	}
	return reports
}

// newKeyQuery returns the query that asks nodes about the key k of domain d.
func newKeyQuery(st state.State, d *state.Domain, ring keys.Ring, k keys.Key) keyQuery {
	query := keyQuery{Domain: d.ID, KeyID: k.ID, RetiredAt: k.RetiredAt, CreatedAt: k.CreatedAt}
	for i := range ring.Keys {
		if other := &ring.Keys[i]; other.ID > k.ID && other.Algorithm == k.Algorithm {
			query.NewerKeyIDs = append(query.NewerKeyIDs, other.ID)
		}
	}
	if pool, ok := st.PlatformConfig().Pool(d.Pool); ok {
		query.SignerCacheTTL = pool.RotationPolicy.EffectiveSignerCacheTTL(st.Time())
	}
	return query
}

// collectKeyReports sends req to every serving node and merges their replies.
func (t *Tracker) collectKeyReports(ctx context.Context, req keysRequest) []KeyReport {
	reports := make([]KeyReport, len(req.Keys))
	queryAllNodes(ctx, t, request{Keys: &req}, func(node string, r keysReply, err error) {
		for i := range reports {
			if err != nil || len(r.Keys) != len(reports) {
				reports[i].UnreachableNodes = append(reports[i].UnreachableNodes, node)
			} else {
				reports[i].merge(r.Keys[i])
			}
		}
	})
	st := t.config.State()
	for i := range reports {
		reports[i].Signers = dropFetchesOfOldTokens(st, reports[i].Signers)
		slices.Sort(reports[i].UnreachableNodes)
		slices.SortFunc(reports[i].Signers, func(a, b SignerFetch) int { return a.Signer.Compare(b.Signer) })
	}
	return reports
}
