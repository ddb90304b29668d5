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
	maxSignerRows = 1 << 16
)

// keyAsk is a key that nodes are asked about.
type keyAsk struct {
	Domain    state.ID `cbor:"1,keyasint"`
	Key       uint32   `cbor:"2,keyasint"`
	NameHash  uint64   `cbor:"3,keyasint"` // zone.NameHash of where it is answered
	RetiredAt int64    `cbor:"4,keyasint"` // since when it signs no more; 0: it signs
	CacheTTL  int64    `cbor:"5,keyasint"` // the policy's SignerHold, in seconds
	NewerKeys []uint32 `cbor:"6,keyasint"` // keys of its algorithm that came after it
	CreatedAt int64    `cbor:"7,keyasint"` // nobody had it before
}

type keysAsk struct {
	Index uint64   `cbor:"1,keyasint"` // to have been applied before the answer
	Keys  []keyAsk `cbor:"2,keyasint"`
	// Now is the time, in seconds since 1970, where the one who asks leads and most
	// nodes agree with its clock; 0 otherwise.
	Now int64 `cbor:"3,keyasint,omitempty"`
}

type keysReply struct {
	Keys []keyRow `cbor:"1,keyasint"`
}

// keyRow is what one node knows of a key.
type keyRow struct {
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
func (s SignerFetch) onOld(hold, now int64) bool {
	return s.FetchedAt != 0 && s.FetchedAt >= now-hold && (s.FetchedAt > s.SwitchedAt || s.Signer.Overflow)
}

// note takes a hand-out into account that concerns the key or a later one.
func (s *SignerFetch) note(k *keyAsk, h handed) {
	switch {
	case h.Key == k.Key && !h.Dropped:
		s.FetchedAt = max(s.FetchedAt, h.At)
	case h.Key == k.Key, !h.Dropped && s.Signer.Name == "" && slices.Contains(k.NewerKeys, h.Key):
		s.SwitchedAt = max(s.SwitchedAt, h.At)
	}
}

// whole waits until this Record has all that happened here before an index.
func (e *Tracker) whole(ctx context.Context, index uint64) error {
	if err := e.c.WaitApplied(ctx, index); err != nil {
		return err
	}
	return e.c.WaitSoleProcess(ctx)
}

// tellKeys says what this node knows of keys.
func (e *Tracker) tellKeys(ctx context.Context, a keysAsk) (keysReply, error) {
	if err := e.whole(ctx, a.Index); err != nil {
		return keysReply{}, err
	}
	now := e.now()
	if a.Now != 0 {
		e.CorrectFutureTimes(a.Now)
		now = a.Now
	}
	var r keysReply
	room := maxSignerRows
	for _, k := range a.Keys[:min(len(a.Keys), MaxKeysPerRequest)] {
		room = r.add(e.of(k, now), room)
	}
	return r, nil
}

// add adds what is known of a key, and returns how many mail servers still fit into the reply. If
// the key has more than that, add leaves them out and marks the key as unsure. That only delays
// its revocation: the other keys are revoked first, and then there is room.
func (r *keysReply) add(t keyRow, room int) int {
	if len(t.Signers) > room {
		t.Signers, t.SignersIncomplete = nil, true
	}
	r.Keys = append(r.Keys, t)
	return room - len(t.Signers)
}

// of is what is known of one key.
func (e *Tracker) of(k keyAsk, now int64) keyRow {
	e.mu.Lock()
	defer e.mu.Unlock()
	a := e.asked[k.NameHash].on(now / secondsOfDay)
	t := keyRow{CountedSince: e.since, LastQueryAt: a.Last, Day: a.Day, DailyQueries: a.Days}
	for _, g := range e.gaps {
		// Keys that stopped signing before From are not concerned: see gap.
		if k.RetiredAt != 0 && g.From <= k.RetiredAt && k.RetiredAt <= g.Until+clocksApart {
			t.LastDeliveryAt = max(t.LastDeliveryAt, g.Until)
		}
		// A node that starts has applied all that it had applied before, so a key that it may
		// have given out and forgotten is no younger than the gap.
		t.SignersIncomplete = t.SignersIncomplete || g.Until >= max(now-k.CacheTTL, k.CreatedAt)
	}
	place := make(map[uint32]int) // of a signer in the reply
	for _, h := range e.handed.of(k.Domain)[k.Domain] {
		if h.Key != k.Key && !slices.Contains(k.NewerKeys, h.Key) {
			continue // an earlier one, or one of another algorithm
		}
		if h.Signatures > 0 { // a node signed with it, so nobody else has the key. But mail may be under way
			if h.Key == k.Key {
				t.LastDeliveryAt = max(t.LastDeliveryAt, h.At)
			}
			continue
		}
		i, ok := place[h.Signer]
		if !ok {
			i = len(t.Signers)
			life := e.signers.lives[h.Signer]
			place[h.Signer], t.Signers = i, append(t.Signers, SignerFetch{Signer: e.signers.list[h.Signer], FirstRequestAt: life.FirstSeenAt, LastRequestAt: life.LastSeenAt})
		}
		t.Signers[i].note(&k, h)
		t.LastDeliveryAt = max(t.LastDeliveryAt, t.Signers[i].FetchedAt)
	}
	return t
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
func (u *KeyReport) Usage(hold, now int64) keys.Usage {
	e := keys.Usage{
		Complete: len(u.UnreachableNodes) == 0, LastQueryAt: max(u.LastQueryAt, u.CountedSince), LastDeliveryAt: u.LastDeliveryAt,
	}
	e.SignersSwitched = e.Complete && !u.SignersIncomplete && len(u.SignersOnOldKey(hold, now)) == 0
	return e
}

// OnOld are the signers that fetched the key within a time and no later one since.
func (u *KeyReport) SignersOnOldKey(hold, now int64) []SignerFetch {
	var on []SignerFetch
	for _, s := range u.Signers {
		if s.onOld(hold, now) {
			on = append(on, s)
		}
	}
	return on
}

func (u *KeyReport) add(t keyRow) {
	u.CountedSince, u.LastQueryAt = max(u.CountedSince, t.CountedSince), max(u.LastQueryAt, t.LastQueryAt)
	u.LastDeliveryAt, u.SignersIncomplete = max(u.LastDeliveryAt, t.LastDeliveryAt), u.SignersIncomplete || t.SignersIncomplete
	a := asked{Day: u.Day, Days: u.DailyQueries}.on(t.Day)
	b := asked{Day: t.Day, Days: t.DailyQueries}.on(a.Day)
	for i := range a.Days {
		a.Days[i] = uint32(min(uint64(a.Days[i])+uint64(b.Days[i]), 1<<32-1))
	}
	u.Day, u.DailyQueries = a.Day, a.Days
	for _, s := range t.Signers {
		i := slices.IndexFunc(u.Signers, func(have SignerFetch) bool { return have.Signer == s.Signer })
		if i < 0 {
			u.Signers = append(u.Signers, s)
			continue
		}
		have := &u.Signers[i]
		have.FetchedAt, have.SwitchedAt = max(have.FetchedAt, s.FetchedAt), max(have.SwitchedAt, s.SwitchedAt)
		have.FirstRequestAt, have.LastRequestAt = earlier(have.FirstRequestAt, s.FirstRequestAt), max(have.LastRequestAt, s.LastRequestAt)
	}
}

// addVendors has each mail vendor that has the key use it now, however long its connector has been silent: nodes forget mail
// servers, and a vendor signs on.
func (u *KeyReport) addVendors(m state.State, k keyAsk, now int64) {
	d, ok := m.Domain(k.Domain)
	if !ok {
		return
	}
	for v, at := range m.VendorStatuses(d) {
		if !slices.Contains(at.Keys, k.Key) {
			continue
		}
		u.LastDeliveryAt = max(u.LastDeliveryAt, now)
		i := slices.IndexFunc(u.Signers, func(s SignerFetch) bool { return s.Signer.Name == v.Name && s.Signer.Tenant == "" })
		if i < 0 {
			i, u.Signers = len(u.Signers), append(u.Signers, SignerFetch{Signer: Signer{Name: v.Name}})
		}
		u.Signers[i].FetchedAt, u.Signers[i].SwitchedAt = now, 0
	}
}

// KeyUse asks every serving node about keys of a domain. The result has key IDs as its keys, and
// names the nodes that did not answer within a few seconds.
func (e *Tracker) DomainKeyReports(ctx context.Context, t state.ID, ids ...uint32) map[uint32]KeyReport {
	m := e.c.State()
	d, ok := m.Domain(t)
	if !ok {
		return nil
	}
	ring := d.Ring()
	var asks []keyAsk
	for _, id := range ids {
		if k, ok := ring.KeyByID(id); ok && len(asks) < MaxKeysPerRequest {
			asks = append(asks, askOf(m, d, ring, k))
		}
	}
	uses := make(map[uint32]KeyReport)
	for i, u := range e.gather(ctx, keysAsk{Index: m.Index(), Keys: asks}) {
		uses[asks[i].Key] = u
	}
	return uses
}

// KeyOf is a key of a domain.
type KeyRef struct {
	Domain state.ID
	Key    uint32
}

// UseAt is KeyUse for the keys of many domains, at most MaxUses. Only a leader whose clock most
// nodes agree with may call it; now is its time.
func (e *Tracker) KeyReportsAt(ctx context.Context, now int64, of []KeyRef) []KeyReport {
	m := e.c.State()
	ask := keysAsk{Index: m.Index(), Now: now}
	uses, at := make([]KeyReport, len(of)), []int(nil)
	for i, o := range of {
		uses[i].UnreachableNodes = []string{e.c.ID} // where the key is gone
		if d, ok := m.Domain(o.Domain); ok {
			ring := d.Ring()
			if k, ok := ring.KeyByID(o.Key); ok {
				ask.Keys, at = append(ask.Keys, askOf(m, d, ring, k)), append(at, i)
			}
		}
	}
	for i, use := range e.gather(ctx, ask) {
		uses[at[i]] = use
	}
	return uses
}

// askOf is how nodes are asked about a key.
func askOf(m state.State, d *state.Domain, ring keys.Ring, k keys.Key) keyAsk {
	name, err := d.KeyName(k)
	if err != nil {
		panic("a key without a name: " + err.Error())
	}
	ask := keyAsk{Domain: d.ID, Key: k.ID, NameHash: zone.NameHash(name), RetiredAt: k.RetiredAt, CreatedAt: k.CreatedAt}
	for i := range ring.Keys {
		if o := &ring.Keys[i]; o.ID > k.ID && o.Algorithm == k.Algorithm {
			ask.NewerKeys = append(ask.NewerKeys, o.ID)
		}
	}
	if pool, ok := m.PlatformConfig().Pool(d.Pool); ok {
		ask.CacheTTL = pool.Policy.EffectiveCacheTTL(m.Time())
	}
	return ask
}

// gather asks every serving node about keys.
func (e *Tracker) gather(ctx context.Context, ask keysAsk) []KeyReport {
	uses := make([]KeyReport, len(ask.Keys))
	askAll(ctx, e, question{Keys: &ask}, func(node string, r keysReply, err error) {
		for i := range uses {
			if err != nil || len(r.Keys) != len(uses) {
				uses[i].UnreachableNodes = append(uses[i].UnreachableNodes, node)
			} else {
				uses[i].add(r.Keys[i])
			}
		}
	})
	now := e.c.State()
	for i := range uses {
		uses[i].Signers = withoutReplaced(now, uses[i].Signers)
		uses[i].addVendors(now, ask.Keys[i], max(ask.Now, e.now()))
		slices.Sort(uses[i].UnreachableNodes)
		slices.SortFunc(uses[i].Signers, func(a, b SignerFetch) int { return a.Signer.Compare(b.Signer) })
	}
	return uses
}
