package state

import (
	"iter"
	"slices"
	"strconv"
	"strings"

	"authd/cluster/state/cow"
	"authd/keys"
)

// Rotation is the rotation of many domains' keys. It holds a cursor over the
// domains in order of their IDs and some counts, never a list of what became of
// each: that can be read from the domains' own rings.
//
// So a new leader can continue the rotation, and a step that is proposed twice does nothing
// the second time. One log entry rotates a bounded number of domains. If a domain cannot
// switch yet, its ring notes the wish, and it switches when its next key is ready. A pause or
// an abort only stops further domains from beginning.
//
// The domains of a rotation are settled when it begins. If a domain moves to another pool
// later, it stays in the rotation, because its own keys may have leaked. IDs are random, so
// the first domains are a fair sample of all.
type BulkRotation struct {
	ID     ID     `cbor:"1,keyasint"`
	Number uint32 `cbor:"2,keyasint"` // as rings have it; never reused
	RotationSpec
	Actor     string `cbor:"10,keyasint"`
	Reason    string `cbor:"11,keyasint"`
	StartedAt int64  `cbor:"12,keyasint"`
	EndedAt   int64  `cbor:"13,keyasint"`

	State RotationState `cbor:"20,keyasint"`
	// Back: it is being rolled back; the cursor began anew.
	RollingBack bool `cbor:"21,keyasint"`
	// Stage is the index in Canary of the share that is being rotated, or was last.
	Stage uint8 `cbor:"22,keyasint"`
	// PausedAt is when a stage was done and the pause before the next began; 0: no pause.
	PausedAt int64 `cbor:"23,keyasint"`
	// Next is the ID to go on from, as a key; Walked: there are no more.
	Cursor   string `cbor:"24,keyasint"`
	ScanDone bool   `cbor:"25,keyasint"`
	// Until is the cursor where a rollback ends: what was not begun stays.
	RollbackEnd string `cbor:"26,keyasint"`

	// Counts of domains. Begun is all that the cursor passed; each of them was
	// Switched, is Waiting for its next key, was Skipped (it leaves, is of a
	// suspended tenant, waits for an emergency, or has nothing to rotate), or Dropped
	// what it waited for (it left meanwhile, or another rotation or an emergency of its
	// own took it over).
	Started  uint32 `cbor:"30,keyasint"`
	Waiting  uint32 `cbor:"31,keyasint"`
	Switched uint32 `cbor:"32,keyasint"`
	Skipped  uint32 `cbor:"33,keyasint"`
	Dropped  uint32 `cbor:"34,keyasint"`
	// Refilling are those that switched and lack a standby; Refilled have one again.
	Refilling uint32 `cbor:"35,keyasint"`
	Refilled  uint32 `cbor:"36,keyasint"`
	// Returned and Kept are what a rollback came to.
	RolledBack    uint32 `cbor:"37,keyasint"`
	NotRolledBack uint32 `cbor:"38,keyasint"`

	// Exposed is when the last cache lets go of the last key that it replaced, as
	// planned when that was replaced, or put off since. A key that is revoked sooner
	// does not bring it forward.
	ExposedUntil int64 `cbor:"40,keyasint"`
	// ForSlot is how many older retired keys it revoked to free their slots.
	RevokedForSlot uint32 `cbor:"41,keyasint"`
	// Oldest is when the oldest of the domains that it began with was added.
	OldestDomainCreatedAt int64 `cbor:"42,keyasint"`
	// Tenant is whose it is: all its domains are of that tenant. Empty: the platform's.
	Tenant string `cbor:"48,keyasint"`
	// NeedsRecord are those of Waiting whose customers have to add a record first. Pasted is how many keys that
	// it replaced in an emergency are still in customers' DNS: until they are gone, it is not done.
	NeedsRecord      uint32 `cbor:"49,keyasint"`
	RemainingTXTKeys uint32 `cbor:"50,keyasint"`
	// By is the tenant whose own access token began it; empty: it was the platform's.
	StartedByTenant string `cbor:"51,keyasint,omitempty"`

	// Marking reports that an emergency has yet to mark the compromised keys of the domains from
	// the cursor MarkNext on. Marking continues while the rotation is paused, aborted or rolled
	// back, because the keys stay compromised and must be reported after the rotation is forgotten.
	MarkingCompromised bool   `cbor:"52,keyasint,omitempty"`
	MarkCursor         string `cbor:"53,keyasint,omitempty"`

	// GrantsEnded counts the grants of a stolen token that the rotation has ended or scheduled to
	// end. GrantsLeft counts those that it failed to end.
	GrantsEnded  uint32 `cbor:"54,keyasint,omitempty"`
	GrantsFailed uint32 `cbor:"55,keyasint,omitempty"`
}

// Held is how many domains hold up the rotation. Whoever has to wait for a customer holds up nobody else: the ring keeps the wish, and
// the rotation goes on without it. Only an emergency waits.
func (r *BulkRotation) BlockingCount() uint32 {
	if r.Emergency {
		return r.Waiting
	}
	return r.Waiting - min(r.Waiting, r.NeedsRecord)
}

// left is how many domains it has not begun with.
func (r *BulkRotation) numUnstarted() uint32 { return r.Total - min(r.Total, r.Started) }

// RotationSpec is what a rotation is to do.
type RotationSpec struct {
	Scope            RotationScope     `cbor:"3,keyasint"`
	Emergency        bool              `cbor:"4,keyasint"`
	Drill            bool              `cbor:"5,keyasint"` // as an emergency, but nothing is revoked
	StoreCompromised bool              `cbor:"6,keyasint"` // the sealed store leaked: standbys are revoked
	OldKeyAction     keys.OldKeyAction `cbor:"7,keyasint"`
	// Canary are the stages, in percent, rising to 100. Pause is how long, in seconds,
	// the rotation rests between them; 0: until it is resumed.
	CanaryStages  []uint8 `cbor:"8,keyasint"`
	PauseDuration int64   `cbor:"9,keyasint"`
	// Total is how many domains the proposer counted, and Expected when it expected
	// the last of them to have switched.
	Total         uint32 `cbor:"14,keyasint"`
	ExpectedEndAt int64  `cbor:"15,keyasint"`
	// Stolen is set if the rotation ends the grants of a stolen token. Only those grants are
	// affected, and only domains that the token could reach are in the rotation.
	CompromisedToken *CompromisedToken `cbor:"16,keyasint,omitempty"`
}

// RotationScope is one of its fields.
type RotationScope struct {
	Tenant  string `cbor:"1,keyasint,omitempty"`
	Pool    string `cbor:"2,keyasint,omitempty"`
	Domains []ID   `cbor:"3,keyasint,omitempty"` // in order, each once
	All     bool   `cbor:"4,keyasint,omitempty"`
}

// has says whether a domain is in a rotation. That is settled when the rotation begins: a
// domain that leaves the pool later stays in it, and one that joins the pool does not enter.
func (r *BulkRotation) includes(d *Domain) bool {
	if d.CreatedAt > r.StartedAt || r.CompromisedToken != nil && !r.CompromisedToken.reaches(d) {
		return false
	}
	switch s := &r.Scope; {
	case s.Tenant != "":
		return d.Tenant == s.Tenant
	case s.Pool != "":
		return d.Pool == s.Pool && d.PoolChangedAt <= r.StartedAt || slices.Contains(d.FormerPoolRotations, r.Number)
	case s.All:
		return true
	}
	_, ok := slices.BinarySearchFunc(r.Scope.Domains, d.ID.key(), compareIDKey)
	return ok && (r.Tenant == "" || r.Tenant == d.Tenant)
}

// moves notes that a domain changes its pool, and in which rotations it stays. The list has
// at most MaxRotations entries, because it names only rotations that are kept.
func (w *writer) recordPoolChange(d *Domain) {
	var numbers []uint32
	w.rotations.byNumber.Scan(func(number uint32, r *BulkRotation) bool {
		if r.Scope.Pool != "" && r.includes(d) {
			numbers = append(numbers, number)
		}
		return true
	})
	d.FormerPoolRotations, d.PoolChangedAt = numbers, w.time
	d.addFormerPool(d.Pool, w.time)
}

func compareIDKey(id ID, key string) int { return strings.Compare(id.key(), key) }

// RotationState is kept in the log: never renumber.
type RotationState uint8

const (
	RotationRunning RotationState = 1
	RotationPaused  RotationState = 2 // by hand, or between two stages (PausedAt)
	RotationDone    RotationState = 3
	RotationAborted RotationState = 4
)

// String is the state's name in the API.
func (s RotationState) String() string {
	switch s {
	case RotationRunning:
		return "running"
	case RotationPaused:
		return "paused"
	case RotationDone:
		return "done"
	case RotationAborted:
		return "aborted"
	}
	return "state " + strconv.Itoa(int(s))
}

// Ended says whether nothing more is begun.
func (r *BulkRotation) HasEnded() bool { return r.State == RotationDone || r.State == RotationAborted }

// limit is how many domains the present stage ends at.
func (r *BulkRotation) stageLimit() uint32 {
	if r.RollingBack || int(r.Stage) >= len(r.CanaryStages) || r.CanaryStages[r.Stage] >= 100 {
		return 1<<32 - 1
	}
	return uint32((uint64(r.Total)*uint64(r.CanaryStages[r.Stage]) + 99) / 100)
}

// passed is how many domains the rotation, or its rollback, has handled.
func (r *BulkRotation) numProcessed() uint32 {
	if r.RollingBack {
		return r.RolledBack + r.NotRolledBack
	}
	return r.Started
}

// Due says whether AdvanceRotation would do anything at a time.
func (r *BulkRotation) IsDue(at int64) bool { return r.MarkingCompromised || r.isSwitchDue(at) }

// switchDue reports whether the rotation, or its rollback, has domains to switch at the given time.
func (r *BulkRotation) isSwitchDue(at int64) bool {
	switch r.State {
	case RotationRunning:
		return !r.ScanDone && r.numProcessed() < r.stageLimit()
	case RotationPaused:
		return r.PausedAt != 0 && r.PauseDuration != 0 && r.PausedAt+r.PauseDuration <= at
	}
	return false
}

// Planned says whether the rotation switches domains as a scheduled step does. An emergency, a drill and a
// rollback do not wait.
func (r *BulkRotation) IsPlanned() bool { return !r.Emergency && !r.Drill && !r.RollingBack }

// Last is the last domain that the rotation has handled; zero: none.
func (r *BulkRotation) LastDomainID() ID { return idFromKey(r.Cursor) }

// Rotations are those that are kept: all that are under way, and the last ones that ended. READ-ONLY.
type RotationTable struct {
	last     uint32 // number given last; never reused
	byNumber cow.Table[uint32, *BulkRotation]
}

// Rotations are the rotations of many domains.
func (st State) Rotations() *RotationTable { return &st.tables().rotations }

func (rt *RotationTable) fork(o *cow.Owner) RotationTable {
	return RotationTable{rt.last, rt.byNumber.Fork(o)}
}

// All walks the rotations, the oldest first.
func (rt *RotationTable) All() iter.Seq[*BulkRotation] {
	return func(yield func(*BulkRotation) bool) {
		rt.byNumber.Scan(func(_ uint32, r *BulkRotation) bool { return yield(r) })
	}
}

// Due are the rotations that AdvanceRotation would move at a time.
func (rt *RotationTable) DueIDs(at int64) (list []ID) {
	for r := range rt.All() {
		if r.IsDue(at) {
			list = append(list, r.ID)
		}
	}
	return list
}

// Get finds a rotation by its id. There are few.
func (rt *RotationTable) Get(id ID) (*BulkRotation, bool) {
	for r := range rt.All() {
		if r.ID == id {
			return r, true
		}
	}
	return nil, false
}

// InRotation walks the domains of a rotation in order of ID, from an ID on:
// those of its scope that were there when it began. Where a rotation looks at few
// of many domains the caller bounds the walk: walked counts all of them.
func (st State) DomainsInRotation(r *BulkRotation, from ID, scanned *int) iter.Seq[*Domain] {
	t := st.tables()
	return func(yield func(*Domain) bool) {
		t.scanRotation(r, from.key(), func(d *Domain, included bool) bool {
			*scanned++
			return !included || yield(d)
		})
	}
}

// FirstInRotation is InRotation among the first most domains of the fleet. So it takes little time, also if none of them is in the rotation.
func (st State) SampleRotationDomains(r *BulkRotation, limit int) iter.Seq[*Domain] {
	return func(yield func(*Domain) bool) {
		remaining := limit
		st.tables().scanRotation(r, ID{}.key(), func(d *Domain, included bool) bool {
			remaining--
			return (!included || yield(d)) && remaining > 0
		})
	}
}

// inRotation walks the domains that may be in a rotation, and says which are.
func (t *tables) scanRotation(r *BulkRotation, from string, fn func(d *Domain, included bool) bool) {
	if len(r.Scope.Domains) > 0 {
		at, _ := slices.BinarySearchFunc(r.Scope.Domains, from, compareIDKey)
		for _, id := range r.Scope.Domains[at:] {
			if d, ok := t.find(id); ok && !fn(d, r.Tenant == "" || r.Tenant == d.Tenant) { // it may have moved
				return
			}
		}
		return
	}
	t.domains.Ascend(from, func(_ string, rec storedDomain) bool {
		d := t.decodeDomain(rec)
		return fn(d, r.includes(d))
	})
}

// Outcomes of a domain in a rotation.
const (
	OutcomeOutstanding = "outstanding" // not begun yet
	OutcomeWaiting     = "waiting"     // for its next key
	OutcomeSwitched    = "switched"
	OutcomeSkipped     = "skipped"
	OutcomeRolledBack  = "rolled_back"
	// OutcomeReplaced: the rotation is rolled back, but another key had replaced the
	// one that it brought.
	OutcomeReplaced = "replaced_since"
)

// Outcome is what became of a domain in a rotation, as its ring tells.
func (r *BulkRotation) Outcome(d *Domain) string {
	ring := d.Ring()
	started := r.ScanDone || r.RollingBack || d.ID.key() < r.Cursor
	switch {
	case r.RollingBack && d.ID.key() >= r.RollbackEnd && r.RollbackEnd != "":
		return OutcomeOutstanding
	case ring.BulkRotation == r.Number && len(ring.PendingSwitch) > 0:
		return OutcomeWaiting
	case r.RollingBack && wasRolledBack(ring, r.Number):
		return OutcomeRolledBack
	case r.RollingBack && wasSuperseded(ring, r.Number):
		return OutcomeReplaced
	case started && allActivatedSince(ring, r.StartedAt):
		return OutcomeSwitched
	case !started:
		return OutcomeOutstanding
	case r.RollingBack && d.State != DomainDeleting:
		return OutcomeRolledBack // its wish was withdrawn
	}
	return OutcomeSkipped
}

// Replaced are the keys of a domain, whose ring is given, that the rotation replaced
// or is to replace.
func (r *BulkRotation) ReplacedKeys(d *Domain, ring keys.Ring) (list []keys.Key) {
	if !r.includes(d) {
		return nil
	}
	outstanding := !r.HasEnded() && r.Outcome(d) == OutcomeOutstanding
	for _, k := range ring.Keys {
		isPending := ring.BulkRotation == r.Number && ring.PendingSwitch[k.Algorithm].KeyID == k.ID
		isReplaced := k.Stage == keys.Retired || k.Stage == keys.Revoked && k.ActivatedAt != 0
		switch {
		case k.Stage == keys.Active && (isPending || outstanding):
			list = append(list, k)
		case isReplaced && k.RetiredAt >= r.StartedAt && (r.EndedAt == 0 || k.RetiredAt <= r.EndedAt):
			list = append(list, k)
		}
	}
	return list
}

// signsSince says whether every signing key of a ring was activated since a time.
func allActivatedSince(ring keys.Ring, since int64) bool {
	found := false
	for i := range ring.Keys {
		if k := &ring.Keys[i]; k.Stage == keys.Active {
			if k.ActivatedAt < since || k.ActivatedAt == since && !hasKeyRetiredAt(ring, k.Algorithm, since) {
				return false
			}
			found = true
		}
	}
	return found
}

// replacedAt tells a switch in the second in which a domain was added from its
// first key.
func hasKeyRetiredAt(ring keys.Ring, a keys.Algorithm, at int64) bool {
	return slices.ContainsFunc(ring.Keys, func(k keys.Key) bool { return k.Algorithm == a && k.RetiredAt == at })
}

// broughtBefore says whether a rotation brought a key which another has replaced since.
func wasSuperseded(ring keys.Ring, number uint32) bool {
	return slices.ContainsFunc(ring.Keys, func(k keys.Key) bool {
		return k.ActivatedByRotation == int64(number) && k.Stage != keys.Active && ring.DeletingSince == 0
	})
}

// wentBack says whether an older key signs again than the one that a rotation brought.
func wasRolledBack(ring keys.Ring, number uint32) bool {
	return slices.ContainsFunc(ring.Keys, func(k keys.Key) bool {
		active, ok := ring.ActiveKey(k.Algorithm)
		return ok && k.ActivatedByRotation == int64(number) && active.ID < k.ID
	})
}

// Direction says in the API's words whether the rotation is rolled back.
func (r *BulkRotation) Direction() string { return ifElse(r.RollingBack, "rollback", "forward") }

// Compromised says in the API's words what was stolen.
func (r *RotationSpec) CompromiseKind() string {
	if r.CompromisedToken != nil {
		return "token"
	}
	return ifElse(r.StoreCompromised, "store", "key")
}

// ETA is when the last domain will have switched: as expected at the start, and if it takes longer, at the speed so far.
// 0: nothing is waited for, or the rotation rests.
func (r *BulkRotation) ETA(now int64) int64 {
	remaining := int64(r.Outstanding() + r.Waiting)
	switch {
	case r.RollingBack || r.State != RotationRunning || remaining == 0:
		return 0
	case now < r.ExpectedEndAt || r.Switched == 0:
		return max(now, r.ExpectedEndAt)
	}
	return now + (now-r.StartedAt)*remaining/int64(r.Switched)
}

// Outstanding is how many domains are not begun.
func (r *BulkRotation) Outstanding() uint32 {
	if r.ScanDone || r.HasEnded() {
		return 0
	}
	return max(r.Total, r.Started) - r.Started
}
