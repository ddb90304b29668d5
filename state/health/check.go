package health

import (
	"crypto/sha256"
	"encoding/binary"
	"slices"

	"authd/internal/mailauth"
)

// A Result says how many of the customer's name servers that answered a check gave the correct
// answer. Higher is worse. The values are stored.
type Result uint8

const (
	unchecked Result = iota // there is no finding
	Good                    // all
	Partial                 // at least half
	Bad                     // fewer
)

func (r Result) isWorseThan(other Result) bool { return r > other }

// A KeyHash identifies a public key. Zero stands for none.
type KeyHash uint64

// HashKey returns the hash of the p= tag in a DKIM key record, or 0 if the tag is absent or empty.
func HashKey(record string) KeyHash {
	p, _ := mailauth.DKIMKeyTag(record)
	if p == "" {
		return 0
	}
	sum := sha256.Sum256([]byte(p))
	return KeyHash(binary.BigEndian.Uint64(sum[:]) | 1)
}

// A Finding is what one DNS check saw of one [Subject], such as a record or a From name.
type Finding struct {
	Subject Subject `cbor:"1,keyasint"`
	Result  Result  `cbor:"2,keyasint"`
	// Advice is required unless Result is Good. With Good, it is kept only for a pasted key.
	Advice Advice `cbor:"3,keyasint,omitempty"`
	// CopyOf identifies the key if any server has a pasted key of this slot in place of the CNAME.
	// A pasted key that verifies counts as correct.
	CopyOf KeyHash `cbor:"4,keyasint,omitempty"`
	// TTL is how long caches keep the incorrect answer or the pasted key, in seconds.
	TTL uint32 `cbor:"5,keyasint,omitempty"`
}

// A Check is what the leader saw in a customer's DNS.
type Check struct {
	// Findings has at most one element per subject. An omitted subject keeps its last finding. If
	// [Servers] is Bad, because none answered, all else but the signing scope is ignored.
	Findings []Finding `cbor:"1,keyasint,omitempty"`
	// Tips is optional advice, the most important first. It replaces the stored tips.
	Tips []Advice `cbor:"2,keyasint,omitempty"`
	// Blind is set if the leader's own firewall or the customer's provider blocks the queries. Such a
	// check changes nothing, except that it can narrow the signing scope, and can end a silence
	// with a good finding about [Servers].
	Blind bool `cbor:"3,keyasint,omitempty"`
	// CountsAtOnce is set if no failure needs confirmation: a user asked for the check, or a change
	// to another domain has shown that the failure is no passing fault.
	CountsAtOnce bool `cbor:"4,keyasint,omitempty"`
	// MayConfirm allows a scheduled check to confirm a failure that is [ConfirmAfter] old.
	MayConfirm bool `cbor:"5,keyasint,omitempty"`
	// PointsToOtherTenant is set if all records that could prove ownership point to another
	// tenant's domain, and not through a wildcard. It implies MayConfirm, and ends ownership once
	// confirmed.
	PointsToOtherTenant bool `cbor:"6,keyasint,omitempty"`
	// NSECTTL is how long resolvers may deny a new record that they never queried (RFC 8198), in
	// seconds. It matters only if a key record or NS record has appeared.
	NSECTTL uint32 `cbor:"7,keyasint,omitempty"`
	// SigningScopeLabelCount is the number of labels in the highest name for which the customer's
	// DNS lets the domain sign, or 0 if the check did not determine it.
	SigningScopeLabelCount uint8 `cbor:"8,keyasint,omitempty"`
	// ZoneApexLabelCount is the same for the zone in which the customer adds the records.
	ZoneApexLabelCount uint8 `cbor:"9,keyasint,omitempty"`
	// Provider names the customer's DNS provider, or is empty if it is unknown.
	Provider string `cbor:"10,keyasint,omitempty"`
	// Key 11 must not be reused.
}

// maxCodeLen limits the code of an [Advice], and the name of a customer's DNS provider, in bytes.
const maxCodeLen = 48

// Valid reports whether c is well formed.
func (c *Check) Valid() bool {
	var seen subjectSet
	for _, f := range c.Findings {
		isKnown := f.Subject < numSubjects && Good <= f.Result && f.Result <= Bad
		lacksAdvice := f.Result != Good && f.Advice.Code == ""
		if !isKnown || lacksAdvice || seen.has(f.Subject) || len(f.Advice.Code) > maxCodeLen {
			return false
		}
		seen.add(f.Subject)
	}
	lacksCode := func(a Advice) bool { return a.Code == "" }
	return len(c.Provider) <= maxCodeLen && !slices.ContainsFunc(c.Tips, lacksCode)
}

// finding returns what c saw of s. If c did not look at s, the finding's Result is the zero value,
// unchecked.
func (c *Check) finding(s Subject) Finding {
	for _, f := range c.Findings {
		if f.Subject == s {
			return f
		}
	}
	return Finding{Subject: s}
}
