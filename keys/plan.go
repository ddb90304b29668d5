package keys

import (
	"cmp"
	"slices"
)

// When steps are due. step.go carries them out.

// Next says which step is due next and when, and whether there is any. It knows of no
// propagation check: StepConfirm is due at once, and whoever proposes it has asked the nodes.
func (r Ring) NextStep(p Policy) (step Step, due int64, ok bool) {
	steps := r.PlannedSteps(p)
	if len(steps) == 0 {
		return Step{}, 0, false
	}
	return steps[0].Step, steps[0].Due, true
}

// Plan lists the steps that the ring waits for, one a key at most, the earliest
// first. A caller whose nodes don't all answer, so that a StepConfirm has to wait, goes on with the others.
func (r Ring) PlannedSteps(p Policy) []PlannedStep {
	var list []PlannedStep
	for i := range r.Keys {
		if next, ok := r.nextStepForKey(&r.Keys[i], p); ok {
			list = append(list, next)
		}
	}
	for _, a := range []Algorithm{RSA2048, Ed25519} {
		if due, ok := r.publishDueAt(a, p); ok {
			list = append(list, PlannedStep{Step{Kind: StepPublish, Algorithm: a}, due})
		}
	}
	slices.SortStableFunc(list, func(a, b PlannedStep) int { return cmp.Compare(a.Due, b.Due) })
	return list
}

// nextOf is the step that one key waits for.
func (r Ring) nextStepForKey(k *Key, p Policy) (PlannedStep, bool) {
	if r.needsConfirmation(k) {
		return newPlannedStep(StepConfirm, k, k.CreatedAt), true
	}
	switch k.Stage {
	case Standby:
		if next := r.standbyIndex(k.Algorithm); next >= 0 && r.Keys[next].ID != k.ID {
			return PlannedStep{}, false // another standby signs before it
		}
		due, ok := r.activationDueAt(k, p)
		return newPlannedStep(StepActivate, k, due), ok
	case Retired:
		if due, ok := r.autoRollbackAt(k); ok {
			return newPlannedStep(StepActivate, k, due), true
		}
		if k.RevokeDeadline != 0 {
			return newPlannedStep(StepRevoke, k, k.RetiredAt), true // due until key usage says that all signers switched
		}
		return newPlannedStep(StepRevoke, k, r.revocationDueAt(k, p)), true
	case Revoked:
		return newPlannedStep(StepRemove, k, r.removalDueAt(k, p)), !r.isTXTKey(k)
	}
	return PlannedStep{}, false
}

func newPlannedStep(kind StepKind, k *Key, due int64) PlannedStep {
	return PlannedStep{Step{Kind: kind, Algorithm: k.Algorithm, KeyID: k.ID, CreatedAt: k.CreatedAt}, due}
}

// activateAt is when a confirmed standby is due to sign, and whether it ever is by
// schedule. A key whose private key is elsewhere is neither put to use nor replaced
// by schedule: its signer would not know. In slots it also holds one of three, with
// which the others can hardly turn: rotation is by hand until it is revoked.
func (r Ring) activationDueAt(standby *Key, p Policy) (int64, bool) {
	if standby.PublicOnly || r.DeletingSince != 0 {
		return 0, false
	}
	ready := r.readyAt(standby)
	if ready == 0 {
		return 0, false // the customer's DNS does not point to it
	}
	if r.activeKeyUnresolvable(standby.Algorithm) {
		return ready, true
	}
	active, ok := r.ActiveKey(standby.Algorithm)
	if pending, isPending := r.PendingSwitch[standby.Algorithm]; isPending {
		if pending.Planned {
			return ready + seconds(p.PublishSafety), true
		}
		return ready, true
	}
	switch {
	case !ok:
		return ready, true // it is the first key, or the domain came back
	case active.PublicOnly || r.Mode == FixedSlots && r.countPublicOnly(standby.Algorithm) > 0:
		return 0, false
	}
	return max(active.ActivatedAt+r.jitteredPeriod(p), ready+seconds(p.PublishSafety)), true
}

// period is the policy's, spread by the ring's jitter.
func (r Ring) jitteredPeriod(p Policy) int64 {
	period := seconds(p.Period)
	return period + period*int64(r.Jitter)/int64(1000/maxJitterFraction)
}

// retiredFrom is when a retired key's last signature may have been made.
func lastSignatureAt(k *Key, p Policy) int64 {
	return max(k.RetiredAt+p.remainingCacheTTL(k.RetiredAt), k.SignerCachedUntil)
}

// floorAt is the earliest that a retired key may be revoked as a step.
func earliestRevocationAt(k *Key, p Policy) int64 {
	return lastSignatureAt(k, p) + seconds(p.MinRetireInterval)
}

// revokeAt is when a retired key is due to be revoked; that of a domain that leaves
// is at its floor already.
func (r Ring) revocationDueAt(k *Key, p Policy) int64 {
	due := max(earliestRevocationAt(k, p), k.InUseUntil)
	if r.DeletingSince != 0 {
		return due
	}
	return max(due, lastSignatureAt(k, p)+seconds(p.RetireInterval))
}

// removeAt is when a revoked key leaves the ring; its slot is empty then.
func (r Ring) removalDueAt(k *Key, p Policy) int64 {
	if r.Mode == FixedSlots {
		return r.SlotFreeAt[k.Selector]
	}
	if r.PendingSwitch[k.Algorithm].IsEmergency() && r.countKeys(k.Algorithm) >= MaxKeys {
		// Otherwise a thief could keep a stolen key active by filling the ring with revoked keys.
		return k.RevokedAt
	}
	return k.RevokedAt + seconds(p.RevokedPeriod)
}

// count returns the number of keys of algorithm a.
func (r Ring) countKeys(a Algorithm) (n int) {
	for i := range r.Keys {
		if r.Keys[i].Algorithm == a {
			n++
		}
	}
	return n
}
