package health

import "authd/keys"

// Env holds what package state knows about a domain without looking at the customer's DNS.
type Env struct {
	Now    int64
	KeyNow keys.Time // the same moment, without the jumps of cluster time
	MaxTTL int64     // the longest that a resolver caches an answer, in seconds

	Verified, Deleting, Suspended bool
	VerificationDisabled          bool // no check runs, so new subjects count as good
	Keyless                       bool // no slot has a key
	NeedsTwoKeyRecords            bool // one key record proves no ownership, because its key could not rotate
	ExcusesNewRecords             bool // the setup is over, so a newly required record gives only a tip

	Items                []Item
	ScopeLabelCount      uint8     // of the highest name for which the domain may sign; 0 if unknown
	KeyDueAt             keys.Time // if no key signs, none is late before then
	DeleteAt             int64     // when the domain is purged, if Deleting is set
	TheftDeadline        int64     // when authd must have revoked all stolen keys; 0 if it serves none
	StolenKeyCachedUntil int64     // when caches have dropped the stolen keys that are revoked
	OperatorTips         []Problem
	UncheckedTips        []string // codes of tips for the customer, until a check has looked for conflicts
}

// unixTime converts t, which omits the past jumps of cluster time, to cluster time in Unix seconds.
// It assumes that there will be no further jump.
func (env *Env) unixTime(t keys.Time) int64 { return env.Now + int64(t-env.KeyNow) }

// excusesIfNew reports whether a missing record s should give only a tip if it is newly required.
// That is so for the bounce, link host and DMARC records of a domain that has been verified,
// because a change of settings can add those after the customer has finished the setup.
func (env *Env) excusesIfNew(s Subject) bool {
	return env.ExcusesNewRecords && (s == Bounce || s == Tracking || s == DMARC)
}

// An Item is one thing that a DNS check of a domain looks at, such as a record or a From name. It
// adds what package state knows without a check, such as whether the record's key signs.
type Item struct {
	Subject      Subject
	MayBeCached  bool // receivers may have queried the record
	OutsideScope bool // this From name is outside the signing scope, so mail servers do not sign for it

	// The rest describes the slots to which a key record or NS record leads.
	Needed      bool   // delivery depends on their algorithm, which is usually RSA
	ExtraSlot   bool   // the selector gets no CNAME, so the key can only be pasted
	ZoneDown    bool   // the platform's zone that holds them does not resolve
	Key         string // the text of the key's TXT record, or ""
	KeySigns    bool
	KeyImported bool
	KeyStolen   bool // the key, or the last one in the slot, was reported as stolen
}
