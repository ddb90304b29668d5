package keys

import "fmt"

// RetiredKeyUsage summarizes what the serving nodes know about the use of a retired key. It can
// postpone the key's revocation, but cannot shorten [Policy.MinRetireInterval]. A node that does
// not know whether the key was used reports it as used. Times are in Unix seconds.
type RetiredKeyUsage struct {
	// AllNodesReported is set if every serving node has applied the key's retirement and
	// contributed to this report.
	AllNodesReported bool `cbor:"1,keyasint"`
	// LastDeliveryAt is the last time that a node delivered, or may have delivered, the private key
	// to a signer.
	LastDeliveryAt int64 `cbor:"3,keyasint"`
	// SignersSwitched is set if every signer that fetched the key within [Policy.SignerCacheTTL]
	// has since fetched a newer one.
	SignersSwitched bool `cbor:"4,keyasint"`
	// UnmeasuredSeconds is how far the clock has jumped since the key was retired. That time may
	// not have passed, so it does not count. The caller of [Ring.ApplyStep] sets it.
	UnmeasuredSeconds int64 `cbor:"-"`
}

// revokeOrPostpone revokes the retired key at index i. If the key is still in use, it sets
// [Key.RevocationPostponedUntil] instead, and the step is due again at that time.
func (r Ring) revokeOrPostpone(i int, at int64, p Policy, u *RetiredKeyUsage) (Ring, error) {
	k := &r.Keys[i]
	until, err := r.revocableAt(k, at, p, u)
	if err != nil {
		return Ring{}, err
	}
	if until <= at {
		next := r.withKeyRevoked(i, at)
		if k.RevokeDeadline == 0 {
			// The usage report shows that no signer has the key any more.
			delete(next.LastDeliveryBySlot, k.Selector)
		}
		return next, nil
	}
	next := r.clone()
	next.Keys[i].RevocationPostponedUntil = until
	return next, nil
}

// RevocableAt returns the time at which [StepRevoke] will revoke a retired key if there is no
// further use of it. It returns a [*NotReadyError] within the minimum retire interval, or if u is
// nil or incomplete.
func (r Ring) RevocableAt(id uint32, at int64, p Policy, u *RetiredKeyUsage) (int64, error) {
	i := r.keyIndex(id)
	if i < 0 {
		return 0, fmt.Errorf("key %d: no such key", id)
	}
	return r.revocableAt(&r.Keys[i], at, p, u)
}

func (r Ring) revocableAt(k *Key, at int64, p Policy, u *RetiredKeyUsage) (int64, error) {
	subject := fmt.Sprintf("revocation of retired key %q", k.Selector)
	switch {
	case k.Stage != Retired:
		return 0, fmt.Errorf("the key is %s, not retired", k.Stage)
	case k.RevokeDeadline != 0 && (at >= k.RevokeDeadline || u != nil && u.AllNodesReported && u.SignersSwitched):
		return at, nil
	case k.RevokeDeadline != 0:
		return 0, &NotReadyError{Subject: subject, ReadyAt: k.RevokeDeadline}
	case at < earliestRevocationAt(k, p):
		return 0, &NotReadyError{Subject: subject, ReadyAt: earliestRevocationAt(k, p)}
	case u == nil || !u.AllNodesReported:
		return 0, &NotReadyError{Subject: subject, Reason: "not all nodes have reported whether signers still fetch it"}
	}
	return max(at, r.revocationPostponedUntil(k, p, u)), nil
}

// revocationPostponedUntil returns the time to which u postpones the revocation of k, or 0. A signer
// that fetched the private key after its retirement may cache it, and its mail must then verify for
// the minimum retire interval.
func (r Ring) revocationPostponedUntil(k *Key, p Policy, u *RetiredKeyUsage) (until int64) {
	if u.LastDeliveryAt > k.RetiredAt {
		until = u.LastDeliveryAt + p.remainingSignerCacheTTL(u.LastDeliveryAt) + seconds(p.MinRetireInterval)
	}
	if u.UnmeasuredSeconds > 0 {
		until = max(until, r.retirementEndsAt(k, p)) + u.UnmeasuredSeconds
	}
	return until
}
