package state

import (
	"iter"
	"slices"
	"strconv"
	"strings"

	"authd/cluster/state/cow"
	"authd/keys"
)

// A BulkRotation rotates the keys of many domains. It stores a cursor over the domains in order of
// ID and some counters, but no list of outcomes, which can be read from each domain's ring.
//
// A new leader can therefore continue the rotation, and a duplicate proposal is harmless. Each log
// entry rotates a limited number of domains. If a domain cannot switch yet, its ring records a
// pending switch, which completes when the next key is ready. Pausing or aborting only stops
// further domains from being started.
//
// The set of domains is fixed when the rotation starts. A domain that later moves to another pool
// stays included, because its keys may have leaked. IDs are random, so the first domains are a fair
// sample. Times are in Unix seconds.
type BulkRotation struct {
	ID     ID     `cbor:"1,keyasint"`
	Number uint32 `cbor:"2,keyasint"` // how rings refer to the rotation; never reused
	RotationSpec
	Actor     string `cbor:"10,keyasint"`
	Reason    string `cbor:"11,keyasint"`
	StartedAt int64  `cbor:"12,keyasint"`
	EndedAt   int64  `cbor:"13,keyasint"`

	State RotationState `cbor:"20,keyasint"`
	// RollingBack is set once a rollback has begun, which restarts the cursor.
	RollingBack bool `cbor:"21,keyasint"`
	// CanaryStageIndex is the index in CanaryStagePercents of the current or most recent stage.
	CanaryStageIndex uint8 `cbor:"22,keyasint"`
	// StagePauseStartedAt is when the pause after a completed stage began, or 0 if the rotation is
	// not between stages.
	StagePauseStartedAt int64 `cbor:"23,keyasint"`
	// Cursor is the table key at which the scan continues. ScanDone is set when it has reached the
	// end.
	Cursor   string `cbor:"24,keyasint"`
	ScanDone bool   `cbor:"25,keyasint"`
	// RollbackEndCursor is the cursor at which a rollback stops, because later domains were never
	// started.
	RollbackEndCursor string `cbor:"26,keyasint"`

	// NumDomainsStarted counts the domains that the cursor has passed. Each of them is also counted
	// in one of the next four fields. Waiting domains wait for their next key, and Switched ones
	// have activated it. Skipped domains are being deleted, belong to a suspended tenant, have a
	// pending emergency, or have nothing to rotate. NumAbandoned domains stopped waiting because
	// they were deleted or another rotation took over.
	NumDomainsStarted uint32 `cbor:"30,keyasint"`
	Waiting           uint32 `cbor:"31,keyasint"`
	Switched          uint32 `cbor:"32,keyasint"`
	Skipped           uint32 `cbor:"33,keyasint"`
	NumAbandoned      uint32 `cbor:"34,keyasint"`
	// NumAwaitingNewStandby counts the switched domains that have no standby key yet, and
	// NumWithNewStandby those that have one again.
	NumAwaitingNewStandby uint32 `cbor:"35,keyasint"`
	NumWithNewStandby     uint32 `cbor:"36,keyasint"`
	// RolledBack and NotRolledBack count the domains that a rollback has processed, by outcome.
	RolledBack    uint32 `cbor:"37,keyasint"`
	NotRolledBack uint32 `cbor:"38,keyasint"`

	// OldKeysCachedUntil is when the last key that the rotation replaced will have expired from all
	// caches. It moves later if a revocation is postponed, but not earlier if a key is revoked
	// sooner.
	OldKeysCachedUntil int64 `cbor:"40,keyasint"`
	// NumRevokedToFreeSlot counts the retired keys that were revoked early to free their slots.
	NumRevokedToFreeSlot uint32 `cbor:"41,keyasint"`
	// OldestDomainCreatedAt is the creation time of the oldest domain that was started and not
	// skipped.
	OldestDomainCreatedAt int64 `cbor:"42,keyasint"`
	// Tenant is the tenant to which all domains of the rotation belong. It is empty if the scope is
	// not limited to one.
	Tenant string `cbor:"48,keyasint"`
	// NumAwaitingCustomerRecord counts the Waiting domains whose customers must add a record first.
	// NumOldTXTKeysPublished counts the compromised keys that are still in customers' TXT records;
	// an emergency is not done until they are gone.
	NumAwaitingCustomerRecord uint32 `cbor:"49,keyasint"`
	NumOldTXTKeysPublished    uint32 `cbor:"50,keyasint"`

	// MarkingCompromised reports that an emergency has yet to mark the compromised keys of the
	// domains from CompromiseMarkCursor on. The marking continues while the rotation is paused,
	// aborted or rolled back, because the keys stay compromised and must be reported after the
	// rotation is forgotten.
	MarkingCompromised   bool   `cbor:"52,keyasint,omitempty"`
	CompromiseMarkCursor string `cbor:"53,keyasint,omitempty"`

	// GrantsRevoked counts the grants of a stolen token that the rotation has ended or scheduled to
	// end. GrantsFailed counts those that it failed to end.
	GrantsRevoked uint32 `cbor:"54,keyasint,omitempty"`
	GrantsFailed  uint32 `cbor:"55,keyasint,omitempty"`
}

// NumDomainsBlockingStage returns the number of waiting domains that keep the current stage from
// completing. Except in an emergency, domains that wait for their customer do not count; their
// switch stays pending while the rotation continues.
func (r *BulkRotation) NumDomainsBlockingStage() uint32 {
	if r.Emergency {
		return r.Waiting
	}
	return r.Waiting - min(r.Waiting, r.NumAwaitingCustomerRecord)
}

// A RotationSpec holds the parameters of a [BulkRotation].
type RotationSpec struct {
	Scope               RotationScope     `cbor:"3,keyasint"`
	Emergency           bool              `cbor:"4,keyasint"`
	Drill               bool              `cbor:"5,keyasint"` // like an emergency, but revokes nothing
	KeyStoreCompromised bool              `cbor:"6,keyasint"` // all stored keys are compromised, so standbys are revoked too
	OldKeyAction        keys.OldKeyAction `cbor:"7,keyasint"`
	// CanaryStagePercents lists the cumulative percentages of domains at which the stages end,
	// ascending to 100. StagePauseSeconds is the delay between stages in seconds; 0 pauses until
	// the rotation is resumed.
	CanaryStagePercents []uint8 `cbor:"8,keyasint"`
	StagePauseSeconds   int64   `cbor:"9,keyasint"`
	// Total is the number of domains that the proposer counted, and ExpectedEndAt its estimate of
	// when the last one will have switched.
	Total         uint32 `cbor:"14,keyasint"`
	ExpectedEndAt int64  `cbor:"15,keyasint"`
	// CompromisedToken is set if the rotation ends the grants of a stolen token. Only those grants
	// are affected, and only domains that the token could reach are included.
	CompromisedToken *CompromisedToken `cbor:"16,keyasint,omitempty"`
}

// A RotationScope selects the domains of a bulk rotation. Exactly one field must be set.
type RotationScope struct {
	Tenant  string `cbor:"1,keyasint,omitempty"`
	Pool    string `cbor:"2,keyasint,omitempty"`
	Domains []ID   `cbor:"3,keyasint,omitempty"` // sorted, without duplicates
	All     bool   `cbor:"4,keyasint,omitempty"`
}

// includes reports whether d is part of r. Membership is fixed when r starts: a domain that leaves
// the pool later stays included, and one that joins it is not added.
func (r *BulkRotation) includes(d *Domain) bool {
	if d.CreatedAt > r.StartedAt || r.CompromisedToken != nil && !r.CompromisedToken.mayHaveGrantsIn(d) {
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
	_, ok := slices.BinarySearchFunc(r.Scope.Domains, d.ID.tableKey(), compareIDToTableKey)
	return ok && (r.Tenant == "" || r.Tenant == d.Tenant)
}

// recordPoolChange records that d is about to leave its pool, and which bulk rotations continue to
// include it. That list has at most MaxStoredBulkRotations entries, because it names only stored
// rotations.
func (w *writer) recordPoolChange(d *Domain) {
	var numbers []uint32
	w.rotations.byNumber.Scan(func(number uint32, r *BulkRotation) bool {
		if r.Scope.Pool != "" && r.includes(d) {
			numbers = append(numbers, number)
		}
		return true
	})
	d.FormerPoolRotations = numbers
	d.PoolChangedAt = w.time
	d.addFormerPool(d.Pool, w.time)
}

func compareIDToTableKey(id ID, key string) int { return strings.Compare(id.tableKey(), key) }

// A RotationState is the status of a [BulkRotation]. The values are stored and must not change.
type RotationState uint8

const (
	RotationRunning RotationState = 1
	RotationPaused  RotationState = 2 // by an operator, or between two stages
	RotationDone    RotationState = 3
	RotationAborted RotationState = 4
)

// String returns the name of s in the API.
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

// HasEnded reports whether r is done or aborted, so that it starts no more domains.
func (r *BulkRotation) HasEnded() bool { return r.State == RotationDone || r.State == RotationAborted }

// domainCountAtStageEnd returns the number of processed domains at which the current stage ends.
func (r *BulkRotation) domainCountAtStageEnd() uint32 {
	if r.RollingBack || int(r.CanaryStageIndex) >= len(r.CanaryStagePercents) || r.CanaryStagePercents[r.CanaryStageIndex] >= 100 {
		return 1<<32 - 1
	}
	return uint32((uint64(r.Total)*uint64(r.CanaryStagePercents[r.CanaryStageIndex]) + 99) / 100)
}

// numProcessed returns the number of domains that the rotation, or its rollback, has processed.
func (r *BulkRotation) numProcessed() uint32 {
	if r.RollingBack {
		return r.RolledBack + r.NotRolledBack
	}
	return r.NumDomainsStarted
}

// IsDue reports whether [AdvanceRotation] would make progress at the given time.
func (r *BulkRotation) IsDue(at int64) bool { return r.MarkingCompromised || r.isSwitchDue(at) }

// isSwitchDue reports whether the rotation, or its rollback, has domains to switch at the given
// time.
func (r *BulkRotation) isSwitchDue(at int64) bool {
	switch r.State {
	case RotationRunning:
		return !r.ScanDone && r.numProcessed() < r.domainCountAtStageEnd()
	case RotationPaused:
		return r.StagePauseStartedAt != 0 && r.StagePauseSeconds != 0 && r.StagePauseStartedAt+r.StagePauseSeconds <= at
	}
	return false
}

// IsPlanned reports whether r switches keys with the same precautions as a scheduled step. It is
// false for an emergency, a drill and a rollback.
func (r *BulkRotation) IsPlanned() bool { return !r.Emergency && !r.Drill && !r.RollingBack }

// LastScannedDomainID returns the ID of the last domain that the cursor has passed, or the zero ID.
func (r *BulkRotation) LastScannedDomainID() ID { return idFromTableKey(r.Cursor) }

// A RotationTable holds all unfinished bulk rotations and the most recent finished ones. Callers
// must not modify them.
type RotationTable struct {
	lastNumber uint32 // most recently assigned number
	byNumber   cow.Table[uint32, *BulkRotation]
}

// Rotations returns the table of bulk rotations.
func (st State) Rotations() *RotationTable { return &st.tables().rotations }

func (rt *RotationTable) fork(o *cow.ForkID) RotationTable {
	return RotationTable{rt.lastNumber, rt.byNumber.Fork(o)}
}

// All iterates over the bulk rotations, oldest first.
func (rt *RotationTable) All() iter.Seq[*BulkRotation] {
	return func(yield func(*BulkRotation) bool) {
		rt.byNumber.Scan(func(_ uint32, r *BulkRotation) bool { return yield(r) })
	}
}

// DueIDs returns the IDs of the bulk rotations that [AdvanceRotation] would advance at the given
// time.
func (rt *RotationTable) DueIDs(at int64) (list []ID) {
	for r := range rt.All() {
		if r.IsDue(at) {
			list = append(list, r.ID)
		}
	}
	return list
}

// Get returns the bulk rotation with the given ID. It searches linearly, because there are few.
func (rt *RotationTable) Get(id ID) (*BulkRotation, bool) {
	for r := range rt.All() {
		if r.ID == id {
			return r, true
		}
	}
	return nil, false
}

// DomainsInRotation iterates over the domains of r in order of ID, starting at from. It increments
// *scanned for every domain that it examines, whether or not r includes it, so that the caller can
// limit its work.
func (st State) DomainsInRotation(r *BulkRotation, from ID, scanned *int) iter.Seq[*Domain] {
	t := st.tables()
	return func(yield func(*Domain) bool) {
		t.scanRotationCandidates(r, from.tableKey(), func(d *Domain, included bool) bool {
			*scanned++
			return !included || yield(d)
		})
	}
}

// SampleRotationDomains is like [State.DomainsInRotation], but examines only the first limit
// domains, so it is fast even if r includes none of them.
func (st State) SampleRotationDomains(r *BulkRotation, limit int) iter.Seq[*Domain] {
	return func(yield func(*Domain) bool) {
		remaining := limit
		st.tables().scanRotationCandidates(r, ID{}.tableKey(), func(d *Domain, included bool) bool {
			remaining--
			return (!included || yield(d)) && remaining > 0
		})
	}
}

// scanRotationCandidates calls fn for each candidate domain of r, starting at the key from, until
// fn returns false. It passes whether r includes the domain.
func (t *tables) scanRotationCandidates(r *BulkRotation, from string, fn func(d *Domain, included bool) bool) {
	if len(r.Scope.Domains) > 0 {
		at, _ := slices.BinarySearchFunc(r.Scope.Domains, from, compareIDToTableKey)
		for _, id := range r.Scope.Domains[at:] {
			if d, ok := t.findDomain(id); ok && !fn(d, r.Tenant == "" || r.Tenant == d.Tenant) {
				// The domain may have been transferred to another tenant.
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

// These are the outcomes of one domain in a bulk rotation.
const (
	RotationOutcomeNotStarted = "not_started" // not started yet
	RotationOutcomeWaiting    = "waiting"     // waiting for its next key
	RotationOutcomeSwitched   = "switched"
	RotationOutcomeSkipped    = "skipped"
	RotationOutcomeRolledBack = "rolled_back"
	// RotationOutcomeRotatedAgain means that the rotation was rolled back, but a newer key had
	// already replaced the one that it activated.
	RotationOutcomeRotatedAgain = "rotated_again"
)

// Outcome returns the outcome of d in r, which it derives from the ring of d.
func (r *BulkRotation) Outcome(d *Domain) string {
	ring := d.Ring()
	started := r.ScanDone || r.RollingBack || d.ID.tableKey() < r.Cursor
	switch {
	case r.RollingBack && d.ID.tableKey() >= r.RollbackEndCursor && r.RollbackEndCursor != "":
		return RotationOutcomeNotStarted
	case ring.BulkRotation == r.Number && len(ring.PendingSwitch) > 0:
		return RotationOutcomeWaiting
	case r.RollingBack && wasRolledBack(ring, r.Number):
		return RotationOutcomeRolledBack
	case r.RollingBack && rotatedKeyWasReplaced(ring, r.Number):
		return RotationOutcomeRotatedAgain
	case started && allActivatedSince(ring, r.StartedAt):
		return RotationOutcomeSwitched
	case !started:
		return RotationOutcomeNotStarted
	case r.RollingBack && d.State != DomainDeleting:
		return RotationOutcomeRolledBack // its pending switch was canceled
	}
	return RotationOutcomeSkipped
}

// ReplacedKeys returns the keys in ring, the ring of d, that r has replaced or will replace.
func (r *BulkRotation) ReplacedKeys(d *Domain, ring keys.Ring) (list []keys.Key) {
	if !r.includes(d) {
		return nil
	}
	outstanding := !r.HasEnded() && r.Outcome(d) == RotationOutcomeNotStarted
	for _, k := range ring.Keys {
		isPending := ring.BulkRotation == r.Number && ring.PendingSwitch[k.Algorithm].OldKeyID == k.ID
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

// allActivatedSince reports whether ring has active keys, and all were activated at or after since.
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

// hasKeyRetiredAt reports whether a key of algorithm a was retired at the given time. That
// distinguishes a switch from a domain's first key being activated in the same second.
func hasKeyRetiredAt(ring keys.Ring, a keys.Algorithm, at int64) bool {
	return slices.ContainsFunc(ring.Keys, func(k keys.Key) bool { return k.Algorithm == a && k.RetiredAt == at })
}

// rotatedKeyWasReplaced reports whether a key that the bulk rotation with the given number
// activated has since been replaced.
func rotatedKeyWasReplaced(ring keys.Ring, number uint32) bool {
	return slices.ContainsFunc(ring.Keys, func(k keys.Key) bool {
		return k.ActivatedByBulkRotation == int64(number) && k.Stage != keys.Active && ring.DeletingSince == 0
	})
}

// wasRolledBack reports whether the active key is older than one that the bulk rotation with the
// given number activated.
func wasRolledBack(ring keys.Ring, number uint32) bool {
	return slices.ContainsFunc(ring.Keys, func(k keys.Key) bool {
		active, ok := ring.ActiveKey(k.Algorithm)
		return ok && k.ActivatedByBulkRotation == int64(number) && active.ID < k.ID
	})
}

// Direction returns "forward" or "rollback", as the API reports it.
func (r *BulkRotation) Direction() string { return ifElse(r.RollingBack, "rollback", "forward") }

// CompromiseKind returns "token", "all_keys" or "active_key", the API's name for what was compromised.
func (r *RotationSpec) CompromiseKind() string {
	if r.CompromisedToken != nil {
		return "token"
	}
	return ifElse(r.KeyStoreCompromised, "all_keys", "active_key")
}

// ETA estimates when the last domain will have switched, in Unix seconds. It returns the initial
// estimate until that has passed, and then extrapolates from the progress so far. It returns 0 if r
// is not running forward or has no domains left.
func (r *BulkRotation) ETA(now int64) int64 {
	remaining := int64(r.NumDomainsLeftToStart() + r.Waiting)
	switch {
	case r.RollingBack || r.State != RotationRunning || remaining == 0:
		return 0
	case now < r.ExpectedEndAt || r.Switched == 0:
		return max(now, r.ExpectedEndAt)
	}
	return now + (now-r.StartedAt)*remaining/int64(r.Switched)
}

// NumDomainsLeftToStart returns the number of domains that r will still start.
func (r *BulkRotation) NumDomainsLeftToStart() uint32 {
	if r.ScanDone || r.HasEnded() {
		return 0
	}
	return max(r.Total, r.NumDomainsStarted) - r.NumDomainsStarted
}
