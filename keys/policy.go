package keys

import (
	"fmt"
	"hash/fnv"
	"slices"
	"time"
)

// Policy is how the keys of a pool are rotated. The zero value is not usable:
// see DefaultPolicy. All are whole seconds.
type Policy struct {
	Period            time.Duration `cbor:"1,keyasint"` // from one activation to the next
	PublishSafety     time.Duration `cbor:"2,keyasint"` // ready standby to scheduled activation
	RollbackPeriod    time.Duration `cbor:"3,keyasint"` // previous key may come back
	SignerCacheTTL    time.Duration `cbor:"4,keyasint"` // longest a signer may cache a key
	MinRetireInterval time.Duration `cbor:"5,keyasint"` // shortest time to revocation after the last possible signature
	RetireInterval    time.Duration `cbor:"6,keyasint"` // usual time from retirement to revocation
	MaxRetireInterval time.Duration `cbor:"7,keyasint"` // longest wait for queries to stop
	RevokedPeriod     time.Duration `cbor:"8,keyasint"` // empty p= before removal (minted)
	// Quiet is how long nobody may have asked for a retired key before it is revoked.
	QuietPeriod time.Duration `cbor:"10,keyasint"`
	// Before is the longest SignerHold that was in force before this one and that signers
	// may go by still. It follows from the policy's changes: see After.
	PreviousCacheTTL SupersededTTL `cbor:"11,keyasint"`
	// EmergencyWait is how long ActionSwitch waits for mail servers that still use a stolen key.
	EmergencyTimeout time.Duration `cbor:"12,keyasint"`
	// Algorithms are what the pool's domains sign with.
	Algorithms []Algorithm `cbor:"9,keyasint"`

	// StorageVersion is that of the replicated data, as in zone.Plan: a changed rule asks for the storage version that it came
	// with. No pool stores it. Whoever asks a ring for a decision sets it.
	StorageVersion uint16 `cbor:"-"`
}

// Hold is for how long, in seconds, signers could keep what they fetched until a time.
type SupersededTTL struct {
	TTL          int64 `cbor:"1,keyasint,omitempty"`
	SupersededAt int64 `cbor:"2,keyasint,omitempty"`
}

// After is a policy that takes the place of another at a time: a signer that fetched a key
// before goes by what it was told then.
func (p Policy) Supersede(old Policy, at int64) Policy {
	p.PreviousCacheTTL = old.PreviousCacheTTL
	if p.PreviousCacheTTL.SupersededAt+p.PreviousCacheTTL.TTL+seconds(retireIntervalUpperBound) < at {
		p.PreviousCacheTTL = SupersededTTL{} // any floor that counts with it has passed
	}
	if oldTTL := seconds(old.SignerCacheTTL); oldTTL > seconds(p.SignerCacheTTL) {
		p.PreviousCacheTTL = SupersededTTL{TTL: max(oldTTL, p.PreviousCacheTTL.TTL), SupersededAt: at}
	}
	return p
}

// holdFrom is for how long, from a time on, a signer may sign with what it fetched by then.
func (p Policy) remainingCacheTTL(at int64) int64 {
	return max(seconds(p.SignerCacheTTL), min(at, p.PreviousCacheTTL.SupersededAt)+p.PreviousCacheTTL.TTL-at)
}

// Hold is how long ago, at a time, a signer may have fetched a key that it signs with, in
// seconds.
func (p Policy) EffectiveCacheTTL(at int64) int64 {
	if at < p.PreviousCacheTTL.SupersededAt+p.PreviousCacheTTL.TTL {
		return max(seconds(p.SignerCacheTTL), p.PreviousCacheTTL.TTL)
	}
	return seconds(p.SignerCacheTTL)
}

const day = 24 * time.Hour

// DefaultPolicy is RSA-2048 every 90 days, with delays that suit receivers' queues and
// signers' caches.
func DefaultPolicy() Policy {
	return Policy{
		Period:            90 * day,
		PublishSafety:     day,
		RollbackPeriod:    day,
		SignerCacheTTL:    day,
		MinRetireInterval: 15 * day, // DKIM2 signatures count for 14 days (draft-ietf-dkim-dkim2-spec)
		RetireInterval:    15 * day,
		MaxRetireInterval: 21 * day,
		RevokedPeriod:     30 * day,
		QuietPeriod:       2 * day,
		EmergencyTimeout:  10 * time.Minute,
		Algorithms:        []Algorithm{RSA2048},
	}
}

// PolicyError is why Check refuses a policy.
type PolicyError struct {
	Field   string // as the API names it: "period"
	Message string // the rest of the sentence
}

// Error names the field and the bound.
func (e *PolicyError) Error() string { return e.Field + ": " + e.Message }

// Bounds of a policy. The floor is RFC 6376 section 3.6.1's advice on how long a
// record outlives its last signature, so that mail in queues verifies.
const (
	minPeriod                = 5 * day
	maxPeriod                = 730 * day
	maxPublishSafety         = 30 * day
	minSignerCacheTTL        = time.Minute
	maxSignerCacheTTL        = 7 * day
	retireIntervalLowerBound = 7 * day
	retireIntervalUpperBound = 60 * day
	minRevokedPeriod         = day
	maxRevokedPeriod         = 90 * day
	minQuietPeriod           = time.Hour
	minEmergencyTimeout      = time.Minute
	maxEmergencyTimeout      = 7 * day
)

// Delay is one of a policy's durations, with its name in the API and in events.
type PolicyDuration struct {
	Name  string
	Value *time.Duration

	minValue, maxValue time.Duration
	boundReason        string // of a bound that depends on others
}

// Delays is the one list of a policy's durations. The API reads and shows them by it, and events tell them.
func (p *Policy) Durations() []PolicyDuration { return p.durationsWithBounds(false) }

// delays has the bounds in one of the ring modes: slots need a period of at least retire_max and a day,
// minted selectors five days.
func (p *Policy) durationsWithBounds(fixedSlots bool) []PolicyDuration {
	shortest, reason := minPeriod, "with minted selectors"
	if fixedSlots {
		shortest, reason = max(minPeriod, p.MaxRetireInterval+day), "in slots: retire_max and a day"
	}
	return []PolicyDuration{
		{"retire_max", &p.MaxRetireInterval, retireIntervalLowerBound, retireIntervalUpperBound, ""},
		{"retire_min", &p.MinRetireInterval, retireIntervalLowerBound, p.MaxRetireInterval, "the most is retire_max"},
		{"retire", &p.RetireInterval, p.MinRetireInterval, p.MaxRetireInterval, "between retire_min and retire_max"},
		{"signer_hold", &p.SignerCacheTTL, minSignerCacheTTL, maxSignerCacheTTL, ""},
		{"period", &p.Period, shortest, maxPeriod, reason},
		{"publish_safety", &p.PublishSafety, 0, min(maxPublishSafety, p.Period), "and never longer than the period"},
		{"rollback", &p.RollbackPeriod, 0, p.MinRetireInterval, "the most is retire_min"},
		{"revoked_for", &p.RevokedPeriod, minRevokedPeriod, maxRevokedPeriod, ""},
		{"quiet", &p.QuietPeriod, minQuietPeriod, p.MinRetireInterval, "the most is retire_min"},
		{"emergency_wait", &p.EmergencyTimeout, minEmergencyTimeout, maxEmergencyTimeout, ""},
	}
}

// SamePace says whether two policies make the same steps due at the same time.
func (p Policy) EqualDurations(other Policy) bool {
	return slices.EqualFunc(p.Durations(), other.Durations(), func(a, b PolicyDuration) bool { return *a.Value == *b.Value })
}

// Check refuses a policy that cannot be kept in one of the ring modes. The error (a *PolicyError) names the field and
// the bound.
func (p Policy) Check(fixedSlots bool) error {
	for _, d := range p.durationsWithBounds(fixedSlots) {
		if err := d.checkBounds(); err != nil {
			return err
		}
	}
	return p.checkAlgorithms()
}

func (d *PolicyDuration) checkBounds() error {
	value, reason := *d.Value, d.boundReason
	if reason != "" {
		reason = " (" + reason + ")"
	}
	switch {
	case value%time.Second != 0:
		return &PolicyError{d.Name, fmt.Sprintf("%s is not in whole seconds", value)}
	case value < d.minValue:
		return &PolicyError{d.Name, fmt.Sprintf("%s is too short, at least %s%s", value, d.minValue, reason)}
	case value > d.maxValue:
		return &PolicyError{d.Name, fmt.Sprintf("%s is too long, at most %s%s", value, d.maxValue, reason)}
	}
	return nil
}

func (p Policy) checkAlgorithms() error {
	if len(p.Algorithms) == 0 {
		return &PolicyError{"algorithms", "none is given, want rsa2048, ed25519 or both"}
	}
	seen := map[Algorithm]bool{}
	for _, a := range p.Algorithms {
		if !a.isValid() {
			return &PolicyError{"algorithms", fmt.Sprintf("%s is unknown, want rsa2048 or ed25519", a)}
		}
		if seen[a] {
			return &PolicyError{"algorithms", fmt.Sprintf("%s is given twice", a)}
		}
		seen[a] = true
	}
	return nil
}

// jitterShare is the share of the period by which domains are spread to each side.
const maxJitterFraction = 0.1

// JitterOf derives a ring's jitter from its domain's ID, so that the domains of
// an import do not all rotate on one day.
func JitterForID(id []byte) int16 {
	h := fnv.New64a()
	_, _ = h.Write(id) // a hash never fails
	return int16(h.Sum64()%2001) - 1000
}

// seconds is a policy's delay in the ring's unit.
func seconds(d time.Duration) int64 { return int64(d / time.Second) }
