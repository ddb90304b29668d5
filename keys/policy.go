package keys

import (
	"fmt"
	"hash/fnv"
	"slices"
	"time"
)

// A Policy holds the timing parameters and algorithms for the key rotation of a pool. All durations
// are whole seconds. The zero value is not valid; see [DefaultPolicy].
type Policy struct {
	Period            time.Duration `cbor:"1,keyasint"` // key lifetime, from one activation to the next
	ActivationMargin  time.Duration `cbor:"2,keyasint"` // margin between ready time and a planned activation
	RollbackPeriod    time.Duration `cbor:"3,keyasint"` // how long the previous key may be reactivated
	SignerCacheTTL    time.Duration `cbor:"4,keyasint"` // how long a signer may cache a private key
	MinRetireInterval time.Duration `cbor:"5,keyasint"` // minimum time from last possible signature to revocation
	RetireInterval    time.Duration `cbor:"6,keyasint"` // scheduled time from last possible signature to revocation
	RevokedPeriod     time.Duration `cbor:"8,keyasint"` // how long a revoked unique selector has an empty p=
	// PreviousCacheTTL is the longest earlier SignerCacheTTL that signers may still be applying.
	// [Policy.Supersede] maintains it.
	PreviousCacheTTL SupersededCacheTTL `cbor:"11,keyasint"`
	// EmergencyTimeout is how long [ActionRevokeAfterSignersSwitch] waits for signers that still
	// use the compromised key.
	EmergencyTimeout time.Duration `cbor:"12,keyasint"`
	// Algorithms lists the algorithms that the pool's domains sign with.
	Algorithms []Algorithm `cbor:"9,keyasint"`

	// StorageVersion is the storage version of the replicated data, as in zone.Plan. A changed rule
	// must apply only from the version that introduced it. Pools do not store the field; the caller
	// sets it before it passes the policy to a [Ring].
	StorageVersion uint16 `cbor:"-"`
}

// A SupersededCacheTTL is a former [Policy.SignerCacheTTL], in seconds, and the Unix time at which
// it was replaced. It applies to keys that signers fetched until then.
type SupersededCacheTTL struct {
	TTL          int64 `cbor:"1,keyasint,omitempty"`
	SupersededAt int64 `cbor:"2,keyasint,omitempty"`
}

// Supersede returns p, prepared to replace old at the given time. The result remembers a longer
// SignerCacheTTL of old, because signers apply the TTL that was in force when they fetched a key.
func (p Policy) Supersede(old Policy, at int64) Policy {
	p.PreviousCacheTTL = old.PreviousCacheTTL
	if p.PreviousCacheTTL.SupersededAt+p.PreviousCacheTTL.TTL+seconds(retireIntervalUpperBound) < at {
		p.PreviousCacheTTL = SupersededCacheTTL{} // too old to affect any revocation
	}
	if oldTTL := seconds(old.SignerCacheTTL); oldTTL > seconds(p.SignerCacheTTL) {
		p.PreviousCacheTTL = SupersededCacheTTL{TTL: max(oldTTL, p.PreviousCacheTTL.TTL), SupersededAt: at}
	}
	return p
}

// remainingSignerCacheTTL returns the number of seconds after at for which a signer may keep using
// a key that it had fetched by then.
func (p Policy) remainingSignerCacheTTL(at int64) int64 {
	return max(seconds(p.SignerCacheTTL), min(at, p.PreviousCacheTTL.SupersededAt)+p.PreviousCacheTTL.TTL-at)
}

// EffectiveSignerCacheTTL returns the maximum age, in seconds, of a cached key that a signer may be
// using at the given time. It takes a superseded, longer TTL into account.
func (p Policy) EffectiveSignerCacheTTL(at int64) int64 {
	if at < p.PreviousCacheTTL.SupersededAt+p.PreviousCacheTTL.TTL {
		return max(seconds(p.SignerCacheTTL), p.PreviousCacheTTL.TTL)
	}
	return seconds(p.SignerCacheTTL)
}

const day = 24 * time.Hour

// DefaultPolicy returns a policy that rotates an RSA-2048 key every 90 days, with intervals that
// allow for mail queues and signers' caches.
func DefaultPolicy() Policy {
	return Policy{
		Period:            90 * day,
		ActivationMargin:  day,
		RollbackPeriod:    day,
		SignerCacheTTL:    day,
		MinRetireInterval: 15 * day, // DKIM2 signatures are valid for 14 days (draft-ietf-dkim-dkim2-spec)
		RetireInterval:    21 * day,
		RevokedPeriod:     30 * day,
		EmergencyTimeout:  10 * time.Minute,
		Algorithms:        []Algorithm{RSA2048},
	}
}

// A PolicyError describes an invalid field of a [Policy].
type PolicyError struct {
	Field   string // the field's name in the API, such as "rotation_period"
	Message string // why the value is invalid
}

func (e *PolicyError) Error() string { return e.Field + ": " + e.Message }

// These are the bounds of a policy's durations. The lower bound of the retire interval follows the
// advice of RFC 6376 to keep a key record published after the last signature, so that queued mail
// still verifies.
const (
	minRotationPeriod        = 5 * day
	maxRotationPeriod        = 730 * day
	maxPublishSafety         = 30 * day
	minSignerCacheTTL        = time.Minute
	maxSignerCacheTTL        = 7 * day
	retireIntervalLowerBound = 7 * day
	retireIntervalUpperBound = 60 * day
	minRevokedPeriod         = day
	maxRevokedPeriod         = 90 * day
	minEmergencyTimeout      = time.Minute
	maxEmergencyTimeout      = 7 * day
)

// A PolicyDurationField points to one of a policy's durations and holds its name in the API and in
// events.
type PolicyDurationField struct {
	Name  string
	Value *time.Duration

	minValue, maxValue time.Duration
	boundReason        string // explains a bound that depends on other fields
}

// Durations returns all durations of p. The API and events use this list to read and write them by
// name.
func (p *Policy) Durations() []PolicyDurationField { return p.durationsWithBounds(UniqueSelectors) }

// durationsWithBounds returns the durations of p with their bounds for the given selector mode. The
// period must be at least five days, and with fixed slots at least RetireInterval plus one day.
func (p *Policy) durationsWithBounds(mode SelectorMode) []PolicyDurationField {
	shortest := minRotationPeriod
	reason := "in delegated mode"
	if mode == FixedSlots {
		shortest = max(minRotationPeriod, p.RetireInterval+day)
		reason = "retire_period plus one day, in CNAME mode"
	}
	return []PolicyDurationField{
		{"retire_period", &p.RetireInterval, retireIntervalLowerBound, retireIntervalUpperBound, ""},
		{"min_retire_period", &p.MinRetireInterval, retireIntervalLowerBound, p.RetireInterval, "it cannot exceed retire_period"},
		{"signer_cache_ttl", &p.SignerCacheTTL, minSignerCacheTTL, maxSignerCacheTTL, ""},
		{"rotation_period", &p.Period, shortest, maxRotationPeriod, reason},
		{"activation_margin", &p.ActivationMargin, 0, min(maxPublishSafety, p.Period), "it cannot exceed rotation_period"},
		{"rollback_window", &p.RollbackPeriod, 0, p.MinRetireInterval, "it cannot exceed min_retire_period"},
		{"revoked_period", &p.RevokedPeriod, minRevokedPeriod, maxRevokedPeriod, ""},
		{"emergency_revoke_timeout", &p.EmergencyTimeout, minEmergencyTimeout, maxEmergencyTimeout, ""},
	}
}

// EqualDurations reports whether p and other have the same durations, and thus the same schedule.
func (p Policy) EqualDurations(other Policy) bool {
	return slices.EqualFunc(p.Durations(), other.Durations(), func(a, b PolicyDurationField) bool { return *a.Value == *b.Value })
}

// Check returns a [*PolicyError] if p is invalid for rings with the given selector mode.
func (p Policy) Check(mode SelectorMode) error {
	for _, d := range p.durationsWithBounds(mode) {
		if err := d.checkBounds(); err != nil {
			return err
		}
	}
	return p.checkAlgorithms()
}

func (d *PolicyDurationField) checkBounds() error {
	value, reason := *d.Value, d.boundReason
	if reason != "" {
		reason = " (" + reason + ")"
	}
	switch {
	case value%time.Second != 0:
		return &PolicyError{d.Name, fmt.Sprintf("%s is not a whole number of seconds", value)}
	case value < d.minValue:
		return &PolicyError{d.Name, fmt.Sprintf("%s is too short: the minimum is %s%s", value, d.minValue, reason)}
	case value > d.maxValue:
		return &PolicyError{d.Name, fmt.Sprintf("%s is too long: the maximum is %s%s", value, d.maxValue, reason)}
	}
	return nil
}

func (p Policy) checkAlgorithms() error {
	if len(p.Algorithms) == 0 {
		return &PolicyError{"algorithms", "missing, want rsa2048, ed25519 or both"}
	}
	seen := map[Algorithm]bool{}
	for _, a := range p.Algorithms {
		if !a.isValid() {
			return &PolicyError{"algorithms", fmt.Sprintf("%s is unknown, want rsa2048 or ed25519", a)}
		}
		if seen[a] {
			return &PolicyError{"algorithms", fmt.Sprintf("%s is listed twice", a)}
		}
		seen[a] = true
	}
	return nil
}

// maxJitterFraction is the largest fraction by which jitter lengthens or shortens the rotation
// period.
const maxJitterFraction = 0.1

// JitterForID derives [Ring.PeriodJitter] from a domain's ID, so that domains that were imported
// together do not all rotate on the same day.
func JitterForID(id []byte) int16 {
	h := fnv.New64a()
	_, _ = h.Write(id) // a hash never fails
	return int16(h.Sum64()%2001) - 1000
}

// seconds converts d to whole seconds, the unit of all times in a ring.
func seconds(d time.Duration) int64 { return int64(d / time.Second) }
