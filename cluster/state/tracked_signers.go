package state

import (
	"authd/cluster/state/apply"
	"authd/keys"
)

// AcknowledgeChanges is the command that moves the cursor of a tracked token. The first one also
// ties the token to its signer, because a second signer would hide that the first has fallen behind.
type AcknowledgeChanges struct {
	Token  string `cbor:"1,keyasint"`
	Signer string `cbor:"2,keyasint"`
	// Seq is the last event whose effects the signer has loaded, or 0 if there is none.
	Seq uint64 `cbor:"3,keyasint,omitempty"`
}

func (AcknowledgeChanges) Code() apply.Code { return 90 }

func (w *writer) acknowledgeChanges(c AcknowledgeChanges) Result {
	t, ok := w.accounts.Token(c.Token)
	if !ok || !t.Tracked {
		return rejected(apply.NotFound("token", "no tracked token %s", apply.Quote(c.Token)))
	}
	if r := apply.CheckDisplayText("signer", c.Signer); r != nil {
		return rejected(r)
	}
	if t.Signer != "" && t.Signer != c.Signer {
		return rejected(apply.Conflict("signer", "the token belongs to %s", apply.Quote(t.Signer)))
	}
	// Subtracting even the jumps since the event can only make the cursor earlier.
	cursor := max(t.Cursor, w.keyTimeAt(w.state().SyncedAt(c.Seq, w.time)))
	if cursor == t.Cursor && c.Signer == t.Signer {
		return resultUnchanged
	}
	w.accounts.SetCursor(t, c.Signer, cursor)
	return resultChanged
}

// SyncedAt returns the Unix time before which a reader of the events up to seq knows every change
// in st. That is now if there is no later event, and 0 if the time is unknown.
func (st State) SyncedAt(seq uint64, now int64) int64 {
	if head, _ := st.AuditLog().Head(); seq == head {
		return now
	}
	if next, ok := st.AuditLog().Event(seq + 1); ok && seq != 0 {
		return next.Time.Unix()
	}
	return 0
}

// SignersUpTo returns the key time before which all tracked signers have loaded every change.
func (st State) SignersUpTo() keys.Time {
	upTo := st.KeyTime()
	for t := range st.Accounts().Tokens() {
		if t.Tracked {
			upTo = min(upTo, t.Cursor)
		}
	}
	return upTo
}
