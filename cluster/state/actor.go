package state

import (
	"authd/cluster/state/accounts"
	"authd/cluster/state/apply"
)

// checkActorNotRevoked rejects an entry whose token has been revoked. A handler cannot do this,
// because the leader may order the revocation before a write that another node has already
// accepted.
//
// Expiry is left to the handlers, so that a wrong cluster time cannot block every write.
func (w *writer) checkActorNotRevoked() *apply.Rejection {
	if w.entry.ActorKind != ActorToken {
		return nil
	}
	if _, ok := w.accounts.Token(w.entry.Actor); !ok {
		return apply.Forbidden("", "token %s was revoked before this change was applied; ask the operator for a new token", apply.Quote(w.entry.Actor))
	}
	return nil
}

// actorRole returns the role of the current entry's actor. A node acts as an admin. A setup link
// gets the empty role, which allows nothing.
func (w *writer) actorRole() accounts.Role {
	switch w.entry.ActorKind {
	case ActorNode:
		return accounts.RoleAdmin
	case ActorToken:
		if t, ok := w.accounts.Token(w.entry.Actor); ok {
			return t.Role
		}
	}
	return ""
}

// actorIsAdminOrNode reports whether the current entry's actor is an admin or a node.
func (w *writer) actorIsAdminOrNode() bool { return w.actorRole() == accounts.RoleAdmin }
