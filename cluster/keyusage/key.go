package keyusage

import (
	"context"
	"slices"

	"authd/cluster/state"
	"authd/keys"
	"authd/zone"
)

const (
	// MaxUses bounds the keys that nodes are asked about at once.
	MaxKeysPerRequest = 256
	// maxSignerRows bounds the signers of all keys of one call, at
	// some 40 bytes each.
	maxSignersPerReply = 1 << 16
)

// keyAsk is a key that nodes are asked about.
type keyQuery struct {
	Domain    state.ID `cbor:"1,keyasint"`
	Key       uint32   `cbor:"2,keyasint"`
	NameHash  uint64   `cbor:"3,keyasint"` // zone.NameHash of where it is answered
	RetiredAt int64    `cbor:"4,keyasint"` // since when it signs no more; 0: it signs
	CacheTTL  int64    `cbor:"5,keyasint"` // the policy's SignerHold, in seconds
	NewerKeys []uint32 `cbor:"6,keyasint"` // keys of its algorithm that came after it
	CreatedAt int64    `cbor:"7,keyasint"` // nobody had it before
}

type keysRequest struct {
	Index uint64     `cbor:"1,keyasint"` // to have been applied before the answer
	Keys  []keyQuery `cbor:"2,keyasint"`
	// Now is the time, in seconds since 1970, where the one who asks leads and most
	// nodes agree with its clock; 0 otherwise.
	Now int64 `cbor:"3,keyasint,omitempty"`
}

type keysReply struct {
	Keys []nodeKeyReport `cbor:"1,keyasint"`
}

// keyRow is what one node knows of a key.
type nodeKeyReport struct {
	CountedSince      int64                    `cbor:"1,keyasint"` // its count of queries is whole since
	LastQueryAt       int64                    `cbor:"2,keyasint"` // last query; 0: none
	Day               int64                    `cbor:"3,keyasint"`
	DailyQueries      [QueryHistoryDays]uint32 `cbor:"4,keyasint"`
	LastDeliveryAt    int64                    `cbor:"5,keyasint"` // last handing out, or when one may have been lost
	Signers           []SignerFetch            `cbor:"6,keyasint"`
	SignersIncomplete bool                     `cbor:"7,keyasint"` // signers may be missing
}

// SignerSeen is when a mail server last fetched a key (At), and a newer key of the same domain
// (Later); 0 is never. After a rollback, a mail server fetches the older key last. Then it counts
// as using the older key.
//
// A mail server with a name says which keys it signs with, because it may sign with an old key for long
// after it fetched the next one. At is then also when it last said that it uses the key, and Later when it last said
// that it does not.
type SignerFetch struct {
	Signer     Signer `cbor:"1,keyasint"`
	FetchedAt  int64  `cbor:"2,keyasint"`
	SwitchedAt int64  `cbor:"3,keyasint"`
	// First and Last are its first and its last request of all, at the nodes that gave it one of these keys.
	FirstRequestAt int64 `cbor:"4,keyasint"`
	LastRequestAt  int64 `cbor:"5,keyasint,omitempty"`
}

// onOld says whether the mail server may still sign with the key: it fetched the key not too long
// ago, and no newer key after that.
func (s SignerFetch) usesOldKey(cacheTTL, now int64) bool {
	return s.FetchedAt != 0 && s.FetchedAt >= now-cacheTTL && (s.FetchedAt > s.SwitchedAt || s.Signer.Overflow)
}

// note takes a hand-out into account that concerns the key or a later one.
func (s *SignerFetch) addDelivery(k *keyQuery, d delivery) {
	switch {
	case d.Key == k.Key && !d.Dropped:
		s.FetchedAt = max(s.FetchedAt, d.At)
	case d.Key == k.Key, !d.Dropped && s.Signer.Name == "" && slices.Contains(k.NewerKeys, d.Key):
		s.SwitchedAt = max(s.SwitchedAt, d.At)
	}
}

// whole waits until this Record has all that happened here before an index.
func (t *Tracker) waitUpToDate(ctx context.Context, index uint64) error {
	if err := t.config.WaitApplied(ctx, index); err != nil {
		return err
	}
	return t.config.WaitSoleProcess(ctx)
}

// tellKeys says what this node knows of keys.
func (t *Tracker) handleKeysRequest(ctx context.Context, req keysRequest) (keysReply, error) {
	if err := t.waitUpToDate(ctx, req.Index); err != nil {
		return keysReply{}, err
	}
	now := t.now()
	if req.Now != 0 {
		t.CorrectFutureTimes(req.Now)
		now = req.Now
	}
	var r keysReply
	capacity := maxSignersPerReply
	for _, k := range req.Keys[:min(len(req.Keys), MaxKeysPerRequest)] {
		capacity = r.add(t.localKeyReport(k, now), capacity)
	}
	return r, nil
}

// add adds what is known of a key, and returns how many mail servers still fit into the reply. If
// the key has more than that, add leaves them out and marks the key as unsure. That only delays
// its revocation: the other keys are revoked first, and then there is room.
func (r *keysReply) add(row nodeKeyReport, capacity int) int {
	if len(row.Signers) > capacity {
		row.Signers, row.SignersIncomplete = nil, true
	}
	r.Keys = append(r.Keys, row)
	return capacity - len(row.Signers)
}

// of is what is known of one key.
func (t *Tracker) localKeyReport(k keyQuery, now int64) nodeKeyReport {
	t.mu.Lock()
	defer t.mu.Unlock()
	queries := t.queries[k.NameHash].shiftToDay(now / secondsPerDay)
	row := nodeKeyReport{CountedSince: t.countedSince, LastQueryAt: queries.Last, Day: queries.Day, DailyQueries: queries.Days}
	for _, g := range t.gaps {
		// Keys that stopped signing before From are not concerned: see gap.
		if k.RetiredAt != 0 && g.From <= k.RetiredAt && k.RetiredAt <= g.Until+maxClockSkew {
			row.LastDeliveryAt = max(row.LastDeliveryAt, g.Until)
		}
		// A node that starts has applied all that it had applied before, so a key that it may
		// have given out and forgotten is no younger than the gap.
		row.SignersIncomplete = row.SignersIncomplete || g.Until >= max(now-k.CacheTTL, k.CreatedAt)
	}
	signerIndex := make(map[uint32]int) // of a signer in the reply
	for _, d := range t.deliveries.shardFor(k.Domain)[k.Domain] {
		if d.Key != k.Key && !slices.Contains(k.NewerKeys, d.Key) {
			continue // an earlier one, or one of another algorithm
		}
		if d.Signatures > 0 { // a node signed with it, so nobody else has the key. But mail may be under way
			if d.Key == k.Key {
				row.LastDeliveryAt = max(row.LastDeliveryAt, d.At)
			}
			continue
		}
		i, ok := signerIndex[d.Signer]
		if !ok {
			i = len(row.Signers)
			activity := t.signers.activities[d.Signer]
			signerIndex[d.Signer], row.Signers = i, append(row.Signers, SignerFetch{Signer: t.signers.byNumber[d.Signer], FirstRequestAt: activity.FirstSeenAt, LastRequestAt: activity.LastSeenAt})
		}
		row.Signers[i].addDelivery(&k, d)
		row.LastDeliveryAt = max(row.LastDeliveryAt, row.Signers[i].FetchedAt)
	}
	return row
}

// KeyUse is what all nodes know of one key.
type KeyReport struct {
	UnreachableNodes  []string // nodes that did not say; empty: all said
	CountedSince      int64    // the counts of all that said are whole since
	LastQueryAt       int64    // 0: never
	Day               int64    // days since 1970, of Days[0]
	DailyQueries      [QueryHistoryDays]uint32
	LastDeliveryAt    int64 // 0: never; or when a hand-out may have been lost
	Signers           []SignerFetch
	SignersIncomplete bool // signers may be missing
}

// Usage is what a revocation may rest on.
func (r *KeyReport) Usage(cacheTTL, now int64) keys.Usage {
	usage := keys.Usage{
		Complete: len(r.UnreachableNodes) == 0, LastQueryAt: max(r.LastQueryAt, r.CountedSince), LastDeliveryAt: r.LastDeliveryAt,
	}
	usage.SignersSwitched = usage.Complete && !r.SignersIncomplete && len(r.SignersOnOldKey(cacheTTL, now)) == 0
	return usage
}

// OnOld are the signers that fetched the key within a time and no later one since.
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
	r.CountedSince, r.LastQueryAt = max(r.CountedSince, row.CountedSince), max(r.LastQueryAt, row.LastQueryAt)
	r.LastDeliveryAt, r.SignersIncomplete = max(r.LastDeliveryAt, row.LastDeliveryAt), r.SignersIncomplete || row.SignersIncomplete
	total := queryCounts{Day: r.Day, Days: r.DailyQueries}.shiftToDay(row.Day)
	other := queryCounts{Day: row.Day, Days: row.DailyQueries}.shiftToDay(total.Day)
	for i := range total.Days {
		total.Days[i] = uint32(min(uint64(total.Days[i])+uint64(other.Days[i]), 1<<32-1))
	}
	r.Day, r.DailyQueries = total.Day, total.Days
	for _, s := range row.Signers {
		i := slices.IndexFunc(r.Signers, func(existing SignerFetch) bool { return existing.Signer == s.Signer })
		if i < 0 {
			r.Signers = append(r.Signers, s)
			continue
		}
		existing := &r.Signers[i]
		existing.FetchedAt, existing.SwitchedAt = max(existing.FetchedAt, s.FetchedAt), max(existing.SwitchedAt, s.SwitchedAt)
		existing.FirstRequestAt, existing.LastRequestAt = earlierNonzero(existing.FirstRequestAt, s.FirstRequestAt), max(existing.LastRequestAt, s.LastRequestAt)
	}
}

// addVendors has each mail vendor that has the key use it now, however long its connector has been silent: nodes forget mail
// servers, and a vendor signs on.
func (r *KeyReport) addVendors(st state.State, k keyQuery, now int64) {
	d, ok := st.Domain(k.Domain)
	if !ok {
		return
	}
	for v, vendorState := range st.VendorStatuses(d) {
		if !slices.Contains(vendorState.Keys, k.Key) {
			continue
		}
		r.LastDeliveryAt = max(r.LastDeliveryAt, now)
		i := slices.IndexFunc(r.Signers, func(s SignerFetch) bool { return s.Signer.Name == v.Name && s.Signer.Tenant == "" })
		if i < 0 {
			i, r.Signers = len(r.Signers), append(r.Signers, SignerFetch{Signer: Signer{Name: v.Name}})
		}
		r.Signers[i].FetchedAt, r.Signers[i].SwitchedAt = now, 0
	}
}

// KeyUse asks every serving node about keys of a domain. The result has key IDs as its keys, and
// names the nodes that did not answer within a few seconds.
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
	for i, r := range t.collectKeyReports(ctx, keysRequest{Index: st.Index(), Keys: queries}) {
		reports[queries[i].Key] = r
	}
	return reports
}

// KeyOf is a key of a domain.
type KeyRef struct {
	Domain state.ID
	Key    uint32
}

// UseAt is KeyUse for the keys of many domains, at most MaxUses. Only a leader whose clock most
// nodes agree with may call it; now is its time.
func (t *Tracker) KeyReportsAt(ctx context.Context, now int64, refs []KeyRef) []KeyReport {
	st := t.config.State()
	req := keysRequest{Index: st.Index(), Now: now}
	reports, positions := make([]KeyReport, len(refs)), []int(nil)
	for i, ref := range refs {
		reports[i].UnreachableNodes = []string{t.config.ID} // where the key is gone
		if d, ok := st.Domain(ref.Domain); ok {
			ring := d.Ring()
			if k, ok := ring.KeyByID(ref.Key); ok {
				req.Keys, positions = append(req.Keys, newKeyQuery(st, d, ring, k)), append(positions, i)
			}
		}
	}
	for i, report := range t.collectKeyReports(ctx, req) {
		reports[positions[i]] = report
	}
	return reports
}

// askOf is how nodes are asked about a key.
func newKeyQuery(st state.State, d *state.Domain, ring keys.Ring, k keys.Key) keyQuery {
	name, err := d.KeyName(k)
	if err != nil {
		panic("a key without a name: " + err.Error())
	}
	query := keyQuery{Domain: d.ID, Key: k.ID, NameHash: zone.NameHash(name), RetiredAt: k.RetiredAt, CreatedAt: k.CreatedAt}
	for i := range ring.Keys {
		if other := &ring.Keys[i]; other.ID > k.ID && other.Algorithm == k.Algorithm {
			query.NewerKeys = append(query.NewerKeys, other.ID)
		}
	}
	if pool, ok := st.PlatformConfig().Pool(d.Pool); ok {
		query.CacheTTL = pool.Policy.EffectiveCacheTTL(st.Time())
	}
	return query
}

// gather asks every serving node about keys.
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
		reports[i].Signers = removeReplacedSigners(st, reports[i].Signers)
		reports[i].addVendors(st, req.Keys[i], max(req.Now, t.now()))
		slices.Sort(reports[i].UnreachableNodes)
		slices.SortFunc(reports[i].Signers, func(a, b SignerFetch) int { return a.Signer.Compare(b.Signer) })
	}
	return reports
}
