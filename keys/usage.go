package keys

import "fmt"

// Usage is what the serving nodes know of the use of a retired key. It can delay the key's
// revocation, but never bring it before the policy's floor. If a node does not know whether
// the key was used, the key counts as used. Times are seconds since 1970.
type Usage struct {
	// Complete: every serving node has applied that the key signs no more, and has
	// said what follows.
	Complete bool `cbor:"1,keyasint"`
	// AskedAt is the last query for the key's record that a node saw, or may have
	// missed because its count was not whole; 0: none.
	LastQueryAt int64 `cbor:"2,keyasint"`
	// HandedOutAt is when a node last gave the private key to a signer, or may have.
	LastDeliveryAt int64 `cbor:"3,keyasint"`
	// Switched: every signer that fetched the key within the policy's SignerHold has
	// fetched a later one.
	SignersSwitched bool `cbor:"4,keyasint"`
}

// revokeOrPostpone revokes a retired key. If the key is still in use, it sets RetiredUntil
// instead, and the step is due again at that time.
func (r Ring) revokeOrPostpone(i int, at int64, p Policy, u *Usage) (Ring, error) {
	k := &r.Keys[i]
	until, err := r.revocableAt(k, at, p, u)
	if err != nil {
		return Ring{}, err
	}
	if until <= at {
		next := r.withKeyRevoked(i, at)
		if k.RevokeDeadline == 0 { // key usage shows that no mail server has it any more
			delete(next.LastDeliveries, k.Selector)
		}
		return next, nil
	}
	next := r.clone()
	next.Keys[i].InUseUntil = until
	return next, nil
}

// RevocableAt is when StepRevoke will revoke a retired key, if nobody uses it from now on.
// The error is a *NotReady before the policy's floor, and while a node has not said whether
// the key is in use.
func (r Ring) RevocableAt(id uint32, at int64, p Policy, u *Usage) (int64, error) {
	i := r.keyIndex(id)
	if i < 0 {
		return 0, fmt.Errorf("key %d: no such key in the ring", id)
	}
	return r.revocableAt(&r.Keys[i], at, p, u)
}

func (r Ring) revocableAt(k *Key, at int64, p Policy, u *Usage) (int64, error) {
	subject := fmt.Sprintf("revoking retired %q", k.Selector)
	switch {
	case k.Stage != Retired:
		return 0, fmt.Errorf("it is %s, not retired", k.Stage)
	case k.RevokeDeadline != 0 && (at >= k.RevokeDeadline || u != nil && u.Complete && u.SignersSwitched):
		return at, nil
	case k.RevokeDeadline != 0:
		return 0, &NotReadyError{Subject: subject, ReadyAt: k.RevokeDeadline}
	case at < earliestRevocationAt(k, p):
		return 0, &NotReadyError{Subject: subject, ReadyAt: earliestRevocationAt(k, p)}
	case u == nil || !u.Complete:
		return 0, &NotReadyError{Subject: subject, Reason: "not every serving node has said whether it is still asked for"}
	}
	return max(at, r.inUseUntil(k, p, u)), nil
}

// inUseUntil is until when key usage delays a revocation. Queries delay it until the
// policy's ceiling at most. A private key that was given out late delays it without limit.
func (r Ring) inUseUntil(k *Key, p Policy, u *Usage) int64 {
	var until int64
	if u.LastDeliveryAt > k.RetiredAt {
		until = u.LastDeliveryAt + p.remainingCacheTTL(u.LastDeliveryAt) + seconds(p.MinRetireInterval)
	}
	if u.LastQueryAt > 0 && r.DeletingSince == 0 {
		until = max(until, min(u.LastQueryAt+seconds(p.QuietPeriod), lastSignatureAt(k, p)+seconds(p.MaxRetireInterval)))
	}
	return until
}
