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
	maxHandedRows = 1 << 16
	// handedAim is how many are to be in memory at a time.
	handedAim = 4096
	// handedFirst is how many shares are asked for at first; then as many as have
	// about handedAim hand-outs.
	handedFirst = 8
	// givenOn is longer than a key can be fetched by its selector after its successor
	// signs, with what clocks may be apart, in seconds.
	givenOn = 20 * 60
	// walkTime bounds a walk over all hand-outs. Another begins walkRest, and
	// walkShare times as long as it took, after it at the earliest.
	walkTime  = time.Minute
	walkRest  = 2 * time.Second
	walkShare = 20
)

// handedAsk asks for the hand-outs of the domains in a range of shares.
type handedAsk struct {
	Index      uint64 `cbor:"1,keyasint"` // to have been applied before the answer
	FirstShard int    `cbor:"2,keyasint"`
	EndShard   int    `cbor:"3,keyasint"` // the share behind the last
	Since      int64  `cbor:"4,keyasint"` // earlier ones do not matter
}

type handedReply struct {
	Signers         []Signer    `cbor:"1,keyasint"`
	FirstSeenAt     []int64     `cbor:"4,keyasint"` // the first request of each
	LastSeenAt      []int64     `cbor:"5,keyasint"` // and the last
	Rows            []handedRow `cbor:"2,keyasint"`
	IncompleteUntil int64       `cbor:"3,keyasint"` // there may have been more until then
}

// handedRow is a hand-out to a signer, by its place in the list.
type handedRow struct {
	_       struct{} `cbor:",toarray"`
	Domain  state.ID
	Signer  int
	Key     uint32
	At      int64
	Dropped bool
	Signed  bool // by a node: the signer has no keys
}

// tellHanded says whom this node gave keys to.
func (e *Tracker) tellHanded(ctx context.Context, a handedAsk) (handedReply, error) {
	if err := e.whole(ctx, a.Index); err != nil {
		return handedReply{}, err
	}
	var r handedReply
	place := make(map[uint32]int)
	for share := max(a.FirstShard, 0); share < min(a.EndShard, handedShares); share++ {
		e.tellShare(share, a.Since, place, &r)
	}
	return r, nil
}

func (e *Tracker) tellShare(share int, since int64, place map[uint32]int, r *handedReply) {
	e.mu.Lock()
	defer e.mu.Unlock()
	for _, g := range e.gaps {
		r.IncompleteUntil = max(r.IncompleteUntil, g.Until)
	}
	for id, list := range e.handed[share] {
		for _, h := range list {
			if h.At < since {
				continue
			}
			if len(r.Rows) >= maxHandedRows {
				r.IncompleteUntil = math.MaxInt64
				return
			}
			i, ok := place[h.Signer]
			if !ok {
				i = len(place)
				place[h.Signer] = i
				life := e.signers.lives[h.Signer]
				r.Signers, r.FirstSeenAt, r.LastSeenAt = append(r.Signers, e.signers.list[h.Signer]), append(r.FirstSeenAt, life.FirstSeenAt), append(r.LastSeenAt, life.LastSeenAt)
			}
			r.Rows = append(r.Rows, handedRow{Domain: id, Signer: i, Key: h.Key, At: h.At, Dropped: h.Dropped, Signed: h.Signatures > 0})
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
type signersWalk struct {
	running chan struct{} // closed at the end of the walk that is under way; nil: none
	known   bool
	last    RotationSigners
	next    time.Time // the earliest that another walk begins
}

// walks are those of all rotations.
type walks struct {
	mu sync.Mutex // guards of and what it holds
	of map[state.ID]*signersWalk
}

// FleetSigners lists the mail servers that still use old keys of a rotation. For that, it asks all
// nodes which keys they gave out. That takes long, so it happens only now and then, and takes at
// most a twentieth of the time. In between, FleetSigners returns the last result. False: there is
// no result yet.
func (e *Tracker) RotationSigners(ctx context.Context, id state.ID) (RotationSigners, bool) {
	s := &e.walks
	s.mu.Lock()
	m := e.c.State()
	maps.DeleteFunc(s.of, func(id state.ID, _ *signersWalk) bool { _, kept := m.Rotations().Get(id); return !kept })
	r, ok := m.Rotations().Get(id)
	if !ok {
		s.mu.Unlock()
		return RotationSigners{}, false
	}
	w := s.of[id]
	if w == nil {
		w = &signersWalk{}
		if s.of == nil {
			s.of = make(map[state.ID]*signersWalk)
		}
		s.of[id] = w
	}
	if w.running == nil && !time.Now().Before(w.next) {
		w.running = make(chan struct{})
		go e.walkSigners(w, m, r) // bounded by walkTime; a node that closes waits for none
	}
	running := w.running
	s.mu.Unlock()
	if running != nil {
		select {
		case <-running:
		case <-ctx.Done():
		}
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	return w.last, w.known
}

func (e *Tracker) walkSigners(w *signersWalk, m state.State, r *state.BulkRotation) {
	ctx, cancel := context.WithTimeout(e.c.Context, walkTime)
	defer cancel()
	began := time.Now()
	found := e.signersOn(ctx, m, r)
	e.walks.mu.Lock()
	defer e.walks.mu.Unlock()
	close(w.running)
	w.running, w.last, w.known = nil, found, true
	w.next = time.Now().Add(max(walkRest, walkShare*time.Since(began)))
}

// signersOn asks all nodes for what they handed out, some domains at a time.
func (e *Tracker) signersOn(ctx context.Context, m state.State, r *state.BulkRotation) RotationSigners {
	now := e.c.Now()
	s := signerSearch{m: m, r: r, now: now.Unix(), on: make(map[Signer]bool), lives: make(map[Signer]SignerActivity), silent: make(map[string]bool)}
	for first, step := 0, handedFirst; first < handedShares && ctx.Err() == nil; {
		until := min(first+step, handedShares)
		rows := 0
		ask := handedAsk{m.Index(), first, until, s.now - MaxSignerCacheTTL(m)}
		for id, by := range e.gatherHanded(ctx, ask, max(ask.Since, r.OldestDomainCreatedAt), s.lives, s.silent) {
			s.weigh(id, by)
			rows += len(by)
		}
		first, step = until, max(1, min(4*step, step*handedAim/max(rows, 1)))
	}
	if ctx.Err() != nil {
		s.silent[e.c.ID] = true // there was no time to ask for all
	}
	return RotationSigners{At: now, OnOldKeys: slices.SortedFunc(maps.Keys(s.on), Signer.Compare), UnreportedNodes: slices.Sorted(maps.Keys(s.silent))}
}

// LongestHold is for how long, in seconds, any mail server may use what it fetched.
func MaxSignerCacheTTL(m state.State) int64 {
	hold := keys.DefaultPolicy().EffectiveCacheTTL(m.Time())
	for p := range m.PlatformConfig().Pools() {
		hold = max(hold, p.Policy.EffectiveCacheTTL(m.Time()))
	}
	return hold
}

// gatherHanded is what all nodes handed out of the domains in a range, by signer.
// What a node lost before a time does not matter. lives gets when each signer was heard of.
func (e *Tracker) gatherHanded(ctx context.Context, ask handedAsk, matters int64, lives map[Signer]SignerActivity, silent map[string]bool) map[state.ID]map[Signer][]handed {
	all := make(map[state.ID]map[Signer][]handed)
	askAll(ctx, e, question{Deliveries: &ask}, func(node string, r handedReply, err error) {
		if err != nil || r.IncompleteUntil > matters {
			silent[node] = true
		}
		for i, s := range r.Signers[:min(len(r.Signers), len(r.FirstSeenAt), len(r.LastSeenAt))] {
			life := lives[s]
			life.FirstSeenAt = earlier(life.FirstSeenAt, r.FirstSeenAt[i])
			life.LastSeenAt = max(life.LastSeenAt, r.LastSeenAt[i])
			lives[s] = life
		}
		for _, row := range r.Rows {
			if row.Signer < 0 || row.Signer >= len(r.Signers) {
				silent[node] = true
				continue
			}
			if all[row.Domain] == nil {
				all[row.Domain] = make(map[Signer][]handed)
			}
			if row.Signed {
				continue
			}
			id := r.Signers[row.Signer]
			all[row.Domain][id] = append(all[row.Domain][id], handed{Key: row.Key, At: row.At, Dropped: row.Dropped})
		}
	})
	return all
}

// HandedShares is the number of parts in which Fetched lists the domains.
const NumShards = handedShares

// Fetched lists the domains of which a mail server got a key since a time, from any node. It lists those in the
// shares from first on and before until. A share has the domains whose IDs begin with that byte. Nodes that do not
// answer are left out.
func (e *Tracker) FetchedDomains(ctx context.Context, first, until int, since int64) []state.ID {
	ask := handedAsk{Index: e.c.State().Index(), FirstShard: first, EndShard: until, Since: since}
	return slices.Collect(maps.Keys(e.gatherHanded(ctx, ask, since, make(map[Signer]SignerActivity), make(map[string]bool))))
}

// signerSearch looks for signers that are on the old key of any domain.
type signerSearch struct {
	m      state.State
	r      *state.BulkRotation
	now    int64
	on     map[Signer]bool
	lives  map[Signer]SignerActivity
	silent map[string]bool
}

// weigh looks at what signers got of one domain. A ring is looked into only for a
// signer of whom nothing is known yet.
func (s *signerSearch) weigh(t state.ID, by map[Signer][]handed) {
	dropReplaced(s.m, by, s.lives)
	maps.DeleteFunc(by, func(id Signer, list []handed) bool {
		return s.on[id] || !id.Overflow && id.Name == "" && s.fetchedSince(list)
	})
	d, ok := s.m.Domain(t)
	if len(by) == 0 || !ok {
		return
	}
	ring := d.Ring()
	for _, old := range s.r.ReplacedKeys(d, ring) {
		ask := askOf(s.m, d, ring, old)
		for id, list := range by {
			if onOld(id, list, ask, s.now) {
				s.on[id] = true
			}
		}
	}
}

// fetchedSince says whether a signer fetched a key when every domain had switched
// and no key before was given any more.
func (s *signerSearch) fetchedSince(list []handed) bool {
	return s.r.State == state.RotationDone && slices.ContainsFunc(list, func(h handed) bool { return h.At > s.r.EndedAt+givenOn })
}

// onOld says whether a signer has an old key and no later one since, as
// KeyUse.OnOld does.
func onOld(id Signer, list []handed, old keyAsk, now int64) bool {
	seen := SignerFetch{Signer: id}
	for _, h := range list {
		seen.note(&old, h)
	}
	return seen.onOld(old.CacheTTL, now)
}
