package keys

import (
	"fmt"
	"hash/fnv"
	"slices"
	"time"
)

// A Policy says how often the domains of a pool rotate, and with which algorithms they sign. The
// zero value is not valid; see [DefaultPolicy].
type Policy struct {
	Period     time.Duration `cbor:"1,keyasint"` // from one activation to the next, in whole days
	Algorithms []Algorithm   `cbor:"2,keyasint"`
}

const (
	minRotationDays = 23 // a retired key occupies its slot for 22 days
	maxRotationDays = 730
)

// DefaultPolicy returns a policy that rotates an RSA key every 90 days.
func DefaultPolicy() Policy {
	return Policy{Period: 90 * 24 * time.Hour, Algorithms: []Algorithm{RSA}}
}

// Days returns the period in days.
func (p Policy) Days() int { return int(p.Period / (24 * time.Hour)) }

// JitteredPeriod returns the period of the domain with the given ID. It differs from p.Period by up
// to a tenth, so that domains that were imported together do not all rotate on the same day.
func (p Policy) JitteredPeriod(id []byte) Time {
	h := fnv.New64a()
	_, _ = h.Write(id) // a hash never fails
	jitter := Time(h.Sum64()%2001) - 1000
	period := Time(p.Period / time.Second)
	return period + period*jitter/10_000
}

// A PolicyError describes an invalid field of a [Policy].
type PolicyError struct {
	Field   string // the field's name in the API, such as "rotation_days"
	Message string // why the value is invalid
}

func (e *PolicyError) Error() string { return e.Field + ": " + e.Message }

// Check returns a [*PolicyError] if p is invalid.
func (p Policy) Check() error {
	switch days := p.Days(); {
	case p.Period%(24*time.Hour) != 0:
		return &PolicyError{"rotation_days", fmt.Sprintf("%s is not a whole number of days", p.Period)}
	case days < minRotationDays:
		const format = "%d is too short: " +
			"the minimum is %d days, because a retired key stays published for mail in transit"
		return &PolicyError{"rotation_days", fmt.Sprintf(format, days, minRotationDays)}
	case days > maxRotationDays:
		const format = "%d is too long: the maximum is %d days"
		return &PolicyError{"rotation_days", fmt.Sprintf(format, days, maxRotationDays)}
	case len(p.Algorithms) == 0:
		return &PolicyError{"algorithms", "missing, want rsa, ed25519 or both"}
	}
	for i, a := range p.Algorithms {
		if !a.isValid() {
			return &PolicyError{"algorithms", fmt.Sprintf("%s is unknown, want rsa or ed25519", a)}
		}
		if slices.Contains(p.Algorithms[:i], a) {
			return &PolicyError{"algorithms", fmt.Sprintf("%s is listed twice", a)}
		}
	}
	return nil
}
