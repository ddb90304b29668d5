package leader

import (
	"cmp"
	"context"
	"fmt"
	"math"
	"slices"
	"sync"
	"time"

	"authd/cluster"
	"authd/cluster/fairqueue"
	"authd/cluster/keyusage"
	"authd/cluster/state"
	"authd/keys"
)

const (
	// endedGrace is how long mail servers have to fetch the next key, before somebody is told. They ask every minute.
	endedGrace = 2 * time.Minute
	// maxEnded bounds the keys that the leader asks the nodes about. After an emergency of many domains, a mail server that
	// lags has most of the old keys, so these are enough to find it.
	maxEnded = 1000
	// maxNamedSigners bounds the mail servers that a check names.
	maxNamedSigners = 5
)

// EndedUse says that a mail server may still sign with keys that were revoked, or that an emergency replaced. Receivers
// refuse such mail, now or within ten minutes.
type RevokedKeyUse struct {
	Signer  keyusage.Signer `cbor:"1,keyasint"`
	NumKeys int             `cbor:"2,keyasint"`
	Since   int64           `cbor:"3,keyasint"` // when the first of them ended, in seconds since 1970
}

// endedKeys watches the keys that have just ended, whoever ended them. It finds them by the events, so a new leader knows
// them too.
type endedKeys struct {
	term    *term
	seq     uint64                    // the last event that was checked
	watched map[keyusage.KeyRef]int64 // when the key ended

	mu    sync.Mutex      // guards using
	using []RevokedKeyUse // in order
}

func newEndedKeys(t *term) *endedKeys {
	return &endedKeys{term: t, watched: make(map[keyusage.KeyRef]int64)}
}

func (e *endedKeys) run() {
	for e.term.sleep(e.term.RejectionBackoff) {
		e.find()
		if e.term.Node.ClockTrusted() {
			e.ask()
		}
	}
}

// find watches the keys that ended since the last time.
func (e *endedKeys) find() {
	m := e.term.Node.State()
	since := m.Time() - keyusage.MaxSignerCacheTTL(m)
	head, _ := m.AuditLog().Head()
	room := fairqueue.NewSemaphore(maxEnded)
	for of := range e.watched {
		if d, ok := m.Domain(of.Domain); ok {
			room.ForceAcquire(shareOf(m, d.Tenant), 1)
		}
	}
	for event := range m.AuditLog().EventsBefore(math.MaxUint64, "") {
		if event.Seq <= e.seq || event.Time.Unix() < since || len(e.watched) >= maxEnded {
			break
		}
		if event.Type != "key.revoked" && event.Type != "key.retired" && event.Type != "key.activated" {
			continue
		}
		id, err := state.ParseID(event.DomainID)
		if d, ok := m.Domain(id); err == nil && ok {
			for _, k := range d.Ring().Keys {
				at, of := endedAt(&k), keyusage.KeyRef{Domain: id, Key: k.ID}
				if had, ok := e.watched[of]; at >= since && !k.PublicOnly && (ok && at < had || !ok && room.TryAcquire(shareOf(m, d.Tenant), 1)) {
					e.watched[of] = at
				}
			}
		}
	}
	e.seq = head
}

// endedAt is since when no mail server may sign with a key; 0: it may.
func endedAt(k *keys.Key) int64 {
	if k.RevokeDeadline != 0 && (k.Stage == keys.Retired || k.Stage == keys.Revoked) {
		return k.RetiredAt
	}
	return k.RevokedAt
}

// ask asks the nodes who still signs with the watched keys.
func (e *endedKeys) ask() {
	now := e.term.Now().Unix()
	of := make([]keyusage.KeyRef, 0, len(e.watched))
	for k, at := range e.watched {
		if now-at >= int64(endedGrace/time.Second) {
			of = append(of, k)
		}
	}
	by := make(map[keyusage.Signer]*RevokedKeyUse)
	if len(of) > 0 {
		lives := e.lives()
		for some := range slices.Chunk(of, keyusage.MaxKeysPerRequest) {
			m := e.term.Node.State()
			for i, use := range e.term.KeyUsage.KeyReportsAt(e.term.ctx, now, some) {
				e.weigh(m, some[i], &use, now, lives, by)
			}
		}
	}
	var using []RevokedKeyUse
	for _, u := range by {
		using = append(using, *u)
	}
	slices.SortFunc(using, func(a, b RevokedKeyUse) int { return a.Signer.Compare(b.Signer) })
	e.mu.Lock()
	defer e.mu.Unlock()
	e.using = using
}

// lives is when each mail server was last heard of.
func (e *endedKeys) lives() map[keyusage.Signer]int64 {
	lives := make(map[keyusage.Signer]int64)
	all, _ := e.term.KeyUsage.Signers(e.term.ctx)
	for _, s := range all {
		lives[s.Signer] = s.LastSeenAt
	}
	return lives
}

// weigh adds the mail servers that may sign with a key that ended. It forgets the key if nobody can.
//
// A mail server without a name does not say what it signs with. If it was heard of since the key ended, it gets the next key
// before it signs for the domain again. So it only counts while it is silent, for example because its token was revoked.
func (e *endedKeys) weigh(m state.State, of keyusage.KeyRef, use *keyusage.KeyReport, now int64, lives map[keyusage.Signer]int64, by map[keyusage.Signer]*RevokedKeyUse) {
	at := e.watched[of]
	on := ofPlatform(use.SignersOnOldKey(policyOf(m, of.Domain).EffectiveCacheTTL(m.Time()), now))
	d, ok := m.Domain(of.Domain)
	if ok {
		k, there := d.Ring().KeyByID(of.Key)
		ok = there && endedAt(&k) != 0
		if len(on) == 0 && len(use.UnreachableNodes) == 0 && k.Stage == keys.Revoked {
			ok = false
		}
	}
	if !ok {
		delete(e.watched, of)
		return
	}
	for _, s := range on {
		if s.Signer.Name == "" && lives[s.Signer] > at {
			continue
		}
		u := by[s.Signer]
		if u == nil {
			u = &RevokedKeyUse{Signer: s.Signer, Since: at}
			by[s.Signer] = u
		}
		u.NumKeys, u.Since = u.NumKeys+1, min(u.Since, at)
	}
}

// ofPlatform are the platform's own mail servers. Those of a tenant sign for its own domains alone, and anybody could have
// the platform's staff called out by what a program of theirs says.
func ofPlatform(on []keyusage.SignerFetch) []keyusage.SignerFetch {
	return slices.DeleteFunc(on, func(s keyusage.SignerFetch) bool { return s.Signer.Tenant != "" })
}

func (e *endedKeys) found() []RevokedKeyUse {
	e.mu.Lock()
	defer e.mu.Unlock()
	return e.using
}

// wrong names the first of the mail servers that may sign with keys that ended.
func (e *endedKeys) wrong() (list []cluster.Issue) {
	using := e.found()
	for _, u := range using[:min(len(using), maxNamedSigners)] {
		name := cmp.Or(u.Signer.Name, u.Signer.AddressString())
		list = append(list, cluster.Issue{Code: "revoked_keys", Subject: name, Since: u.Since, Message: fmt.Sprintf("the mail server %s (token %s) may sign with revoked keys, and receivers refuse that mail", name, u.Signer.Token)})
	}
	return list
}

// EndedUses asks the leader which mail servers may sign with keys that ended. ok is false if no leader answers.
func (l *Leader) RevokedKeyUses(ctx context.Context) (list []RevokedKeyUse, ok bool) {
	return askLeader[[]RevokedKeyUse](ctx, l, question{Kind: subjectEnded})
}
