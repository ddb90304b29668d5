package state

import "authd/state/apply"

// This file decides when an emergency is over.
//
// An emergency finishes when its domains have switched, and its stolen keys are revoked ten minutes
// later. An outage can delay that, and a name server that is cut off goes on serving the keys. So
// the leader waits until the keys are revoked and all servers have followed, and then proposes
// [ConfirmRevocation]. That fixes the end, which no later outage or theft changes.

// ConfirmRevocation is the command that records that all name servers have dropped the stolen keys
// of an emergency.
type ConfirmRevocation struct {
	Rotation ID `cbor:"1,keyasint"`
}

func (ConfirmRevocation) Code() apply.Code          { return 94 }
func (ConfirmRevocation) MinStorageVersion() uint16 { return 6 }

func (w *writer) confirmRevocation(c ConfirmRevocation) Result {
	if r := w.rotations.find(c.Rotation); r == nil || !w.AwaitsRevocation(r) {
		return resultUnchanged
	}
	r := w.rotations.edit(c.Rotation)
	r.Revoked = true
	r.CachedUntil = max(r.CachedUntil, w.time+int64(w.KeyTiming().Cache))
	w.stolenKeysCachedUntil = max(w.stolenKeysCachedUntil, r.CachedUntil)
	return resultChanged
}

// AwaitsRevocation reports whether r is an emergency whose domains have all switched keys, but for
// which the leader has yet to confirm, with [ConfirmRevocation], that all name servers have dropped
// the stolen ones.
func (st State) AwaitsRevocation(r *Rotation) bool {
	return r.IsEmergency() && r.FinishedAt != 0 && !r.Revoked && !st.version5HasFollowed(r)
}
