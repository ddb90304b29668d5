package state

import (
	"cmp"

	"authd/state/accounts"
	"authd/state/apply"
)

// authorize enforces the rules that depend on the state. A handler cannot, because the leader may
// order a revocation or a suspension before a write that another node has already accepted.
//
//   - A revoked token changes nothing. Expiry is left to the API, so that a wrong cluster time
//     cannot block every write.
//   - Only an admin can affect the platform's own tenants.
//   - A suspended tenant gains no new way to send, even from an admin.
func (w *writer) authorize() *apply.Rejection {
	if w.entry.ActorKind == ActorToken && w.actorRole() == "" {
		const format = "token %s was revoked before this change was applied; ask the operator for a new token"
		return apply.Forbidden("", format, apply.Quote(w.entry.Actor))
	}
	if w.target.effect == maintains {
		return nil
	}
	owner, _ := w.domains.basicFields(w.target.domain)
	id := cmp.Or(w.target.tenant, owner.Tenant)
	tenant, ok := w.accounts.Tenant(id)
	switch {
	case !ok:
	case !w.actorIsAdminOrNode() && w.isPlatformTenant(id):
		return apply.Forbidden("tenant", "tenant %s owns the domain of a pool's fallback address or second "+
			"signature, so only an admin can change it or its domains", id)
	case tenant.Suspended && w.target.effect == enablesSending:
		r := apply.Conflict("tenant", "tenant %s is suspended: lift the suspension first, "+
			"or have the operator start an emergency if a key was stolen", id)
		r.Kind = apply.KindSuspended
		return r
	}
	return nil
}

// isPlatformTenant reports whether a tenant owns a fallback or cosigning domain, on which the mail
// of a whole pool depends.
func (st State) isPlatformTenant(id string) bool {
	for p := range st.platformConfig.Pools() {
		if p.Fallback.Owner == id || p.CosigningTenant == id {
			return true
		}
	}
	return false
}

// actorRole returns the role of the current entry's actor. A node acts as an admin. A setup link
// and a revoked token have the empty role.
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

func (w *writer) actorIsAdminOrNode() bool { return w.actorRole() == accounts.RoleAdmin }
