package state

import (
	"slices"

	"authd/keys"
	"authd/state/accounts"
	"authd/zone/dnsdata"
)

// This file keeps a restore from reviving what the replaced data shows as ended. It copies no key
// and no token from that data, so the restored cluster has no credential that the backup lacks.

// Endings lists the tokens that were revoked, the tenants that were suspended or deleted, and the
// keys that were stolen, between a backup and a later state of its cluster. A restore must not
// revive those. With this summary, the caller can free both states before the restore rewrites
// every domain, which needs much memory.
type Endings struct {
	Tokens  []*accounts.AccessToken // those of the backup that were revoked, except admin tokens
	Tenants []*accounts.Tenant      // those to suspend: the newly suspended, and the backup's deleted ones
	Thefts  []Theft                 // in order of domain ID
}

// A Theft says which keys of a backup's domain are stolen, and how far their replacement had come.
type Theft struct {
	Domain ID
	Name   dnsdata.Name
	// Selectors has the stolen keys of which the backup does not know. It is empty if the backup's own
	// emergency has only advanced.
	Selectors []string

	// These hold selectors too.
	stolen     []string // all stolen keys
	stopped    []string // those that must not sign, even if mail then waits
	revoked    []string // those that had left DNS
	successors []string // the clean keys that had signed

	cachedUntil int64 // the later [Domain.StolenKeyCachedUntil]
}

// EndedSince returns the tokens, tenants and keys that were revoked, suspended, deleted or stolen
// between backup and st. st must be a later state of the same cluster.
func (st State) EndedSince(backup State) (e Endings) {
	for t := range backup.accounts.Tokens() {
		if _, ok := st.accounts.Token(t.ID); !ok && t.Role != accounts.RoleAdmin {
			e.Tokens = append(e.Tokens, t)
		}
	}
	for t := range st.accounts.StoredTenants() {
		// A tombstone does not say whether its tenant was suspended.
		was, ok := backup.accounts.Tenant(t.ID)
		wasSuspended := ok && was.Suspended
		wasSuspendedByAdmin := ok && was.SuspendedByAdmin
		isDeleted := ok && t.Deleted
		isNewlyStopped := (t.Suspended || isDeleted) && !wasSuspended
		isNewlyByAdmin := t.SuspendedByAdmin && !wasSuspendedByAdmin
		if isNewlyStopped || isNewlyByAdmin {
			e.Tenants = append(e.Tenants, t)
		}
	}
	emergencies := st.EmergenciesSince(backup)
	for was := range backup.Domains(ID{}) {
		if theft := st.findTheft(backup.WithUnmarkedThefts(was), emergencies); theft.stolen != nil {
			e.Thefts = append(e.Thefts, theft)
		}
	}
	return e
}

// EmergenciesSince returns the stored emergencies of st that backup lacks, oldest first.
func (st State) EmergenciesSince(backup State) []*Rotation {
	return slices.DeleteFunc(slices.Clone(st.rotations), func(r *Rotation) bool {
		return !r.IsEmergency() || backup.rotations.find(r.ID) != nil
	})
}

// findTheft returns which keys of was, a domain of a backup, are stolen according to st, a later
// state. emergencies are those that started after the backup.
//
// If st still has a key, it knows whether that is stolen. But a slot forgets a revoked key, and a
// purge forgets them all. Such a key counts as stolen if any key of the domain was stolen since the
// backup. That may include a key that was revoked on schedule, but no message fails because of
// that, since the key had left DNS anyway.
//
// It looks for a theft both in the emergencies and in the domain itself, because either evidence
// can be missing. Old emergencies are dropped from the list, and a domain may have joined the
// affected pool and left it again. The domain's own marks vanish with a purge.
func (st State) findTheft(was *Domain, emergencies []*Rotation) Theft {
	d := &Domain{} // if it was purged
	if stored, ok := st.Domain(was.ID); ok {
		d = st.WithUnmarkedThefts(stored)
	}
	emergencies = slices.DeleteFunc(slices.Clone(emergencies), func(r *Rotation) bool {
		return !r.selects(was) && (d.ID != was.ID || !r.selects(d))
	})
	// Only the end of a stolen key advances StolenKeyCachedUntil.
	wasRobbed := len(emergencies) > 0 || d.StolenKeyCachedUntil > was.StolenKeyCachedUntil
	for s := range d.allSlots() {
		earlier, _ := was.SlotBySelector(s.Selector)
		isNewlyStolen := s.Stolen && !earlier.Stolen
		wasRobbed = wasRobbed || isNewlyStolen
	}
	coversImports := func(r *Rotation) bool { return r.StolenKeys == StolenSigned || r.StolenKeys == StolenAll }

	theft := Theft{Domain: was.ID, Name: was.Name, cachedUntil: d.StolenKeyCachedUntil}
	for s := range was.allSlots() {
		var current *keys.Slot
		if s.Stage != keys.Empty {
			current = d.slotWithKey(s.Key.Payload)
		}
		var isStolen bool
		switch {
		case current != nil:
			isStolen = current.Stolen
		case s.Stage == keys.Empty: // the customer may have pasted its last key
			later, _ := d.SlotBySelector(s.Selector)
			isStolen = s.FirstSigned != 0 && later.Stage == keys.Empty && later.Stolen
		case s.Key.Imported: // other tenants may share it, so it needs evidence of its own
			isStolen = st.isStolenKey(s.Key.Payload) || slices.ContainsFunc(emergencies, coversImports)
		default:
			isStolen = wasRobbed
		}
		if !isStolen && !s.Stolen {
			if current != nil && current.Stage >= keys.Active {
				theft.successors = append(theft.successors, s.Selector)
			}
			continue
		}
		if !s.Stolen {
			theft.Selectors = append(theft.Selectors, s.Selector)
		} else if s.Stage == keys.Empty {
			continue
		}
		theft.stolen = append(theft.stolen, s.Selector)
		if current == nil {
			theft.revoked = append(theft.revoked, s.Selector)
		}
		if slices.ContainsFunc(emergencies, func(r *Rotation) bool { return r.StopSigning && st.IsStolen(r, was, s) }) {
			theft.stopped = append(theft.stopped, s.Selector)
		}
	}
	return theft
}

// WithEndings returns st, a result of [State.ForNewCluster], with e applied: it revokes the tokens,
// suspends the tenants and marks the keys as stolen, as had happened after the backup.
func (st State) WithEndings(e Endings) State {
	var entries []Entry
	add := func(c Command) {
		entries = append(entries, Entry{Actor: "local", Reason: "kept by the restore", Command: c})
	}
	for _, t := range e.Tokens {
		add(accounts.RevokeAccessToken{ID: t.ID})
	}
	for _, t := range e.Tenants {
		if _, ok := st.accounts.Tenant(t.ID); !ok { // or the application could add it unsuspended
			add(accounts.AddTenant{ID: t.ID})
			add(accounts.PatchTenant{ID: t.ID, Name: &t.Name})
			add(accounts.PatchTenant{ID: t.ID, Pool: &t.Pool}) // rejected if the pool is newer too
		}
		// No application can undo the deletion of a tenant, so it must not lift this substitute either.
		byAdmin := t.SuspendedByAdmin || t.Deleted
		add(accounts.PatchTenant{ID: t.ID, Suspended: new(true), ByAdmin: byAdmin && st.StoresAdminSuspensions()})
	}
	st, _, _ = st.Apply(st.Index()+1, entries)

	w := st.fork()
	for _, theft := range e.Thefts {
		w.editDomain(theft.Domain, func(_, d *Domain) Result {
			w.resumeEmergency(d, theft)
			return resultChanged
		})
		w.healthChanges = nil
	}
	return w.State
}

// resumeEmergency marks the stolen keys of d, a domain of a backup. It then repeats the switches
// and revocations that the old cluster had made after the backup, as far as the backup has the keys
// for them. If it has no successor, a stolen key signs until a new one is ready, as in any
// emergency.
func (w *writer) resumeEmergency(d *Domain, theft Theft) {
	now := w.KeyTime()
	d.exposedSince = now
	for i := range d.Rings {
		r := &d.Rings[i]
		for j := range r.Slots {
			s := &r.Slots[j]
			if !slices.Contains(theft.stolen, s.Selector) {
				continue
			}
			s.Stolen = true
			if s.Stage == keys.Active && slices.Contains(theft.stopped, s.Selector) {
				r.Apply(keys.Step{Slot: j, To: keys.Retired}, keys.Key{}, now)
			}
		}
		reaches, _ := w.reaches(d, r, keys.Never)
		for j := range r.Slots {
			s, active := &r.Slots[j], r.Active()
			// A next key that has signed needs no wait, because receivers have found it all along.
			isReady := s.Stage == keys.NextKey && slices.Contains(theft.successors, s.Selector) && !s.Key.IsLost()
			isReachable := reaches[j] == keys.Reachable || reaches[j] == keys.Pasted
			if isReady && isReachable && (active < 0 || r.Slots[active].Stolen) {
				s.FirstSigned = now // or an unfinished emergency of the backup would mark it
				r.Apply(keys.Step{Slot: j, To: keys.Active}, keys.Key{}, now)
			}
		}
		for j, s := range r.Slots {
			if s.Stage != keys.Empty && s.Stage != keys.Active && slices.Contains(theft.revoked, s.Selector) {
				r.Apply(keys.Step{Slot: j, To: keys.Empty}, keys.Key{}, now)
				d.StolenKeyCachedUntil = max(d.StolenKeyCachedUntil, w.time) // the evidence for a second restore
			}
		}
	}
	d.StolenKeyCachedUntil = max(d.StolenKeyCachedUntil, theft.cachedUntil)
}
