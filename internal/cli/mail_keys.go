package cli

import (
	"cmp"
	"slices"
	"time"

	"authd/api"
	"authd/internal/mail/dkimdiag"
)

// A keyFate says what became of the key that made a signature. A time is zero if it is unknown, or
// has not come.
type keyFate struct {
	signature  dkimdiag.Signature
	isVerified bool // the signature itself identifies the key, and not only its time
	isStolen   bool
	isImported bool

	signsFrom    time.Time // from then until revokedAt, no other key can have signed with the selector
	reportedAt   time.Time // when an emergency reported the theft
	firstTheftAt time.Time // the time of the first event that calls the key stolen
	revokedAt    time.Time
}

func (f keyFate) describe() string {
	text := "warning: the message is signed with the key " + f.signature.Selector + "."
	if !f.isVerified {
		text = "warning: the signature is dated " + formatTime(&f.signature.Time) + ", and names the key " +
			f.signature.Selector + " of that time."
	}
	switch {
	case !f.reportedAt.IsZero():
		text += " That key was reported stolen at " + formatTime(&f.reportedAt) + ", so the message may be forged."
	case f.isStolen:
		text += " That key was stolen, so the message may be forged."
	}
	if f.revokedAt.IsZero() {
		return text + " The key is still published."
	}
	text += " The key was revoked at " + formatTime(&f.revokedAt) + ", and mail that arrives later can fail DKIM."
	if f.signature.Time.After(f.revokedAt) {
		text += "\nThe signature is dated after the revocation."
	}
	return text
}

// findKeyFates returns the stolen or revoked keys of d that signed m. A selector is reused for
// later keys, so it does not identify a key. findKeyFates therefore returns a key only if the
// signature verifies with it, or if it is the only key that can have signed with that selector at
// the signature's time.
func (s *session) findKeyFates(m *dkimdiag.Message, d *api.DomainDetails) (fates []keyFate, err error) {
	var events []api.Event
	var knownSince time.Time
	for _, sig := range m.Signatures {
		if sig.Domain != d.Domain.Name {
			continue
		}
		var current api.KeyDetails
		if i := slices.IndexFunc(d.Keys, func(k api.KeyDetails) bool { return k.Selector == sig.Selector }); i >= 0 {
			current = d.Keys[i]
		}
		isVerified, _, _ := m.Check(map[string]string{sig.KeyName(): current.PublicKey})
		if isVerified && !current.Leaked {
			continue
		}
		if events == nil {
			if events, knownSince, err = s.readKeyEvents(&d.Domain); err != nil {
				return nil, err
			}
		}
		keys := keysOfSelector(events, sig.Selector, knownSince, current)
		fate := keys[len(keys)-1]
		if !isVerified {
			fate = keyAt(keys, sig.Time, knownSince.Equal(d.Domain.CreatedAt))
		}
		fate.signature, fate.isVerified = sig, isVerified
		if fate.isStolen {
			if fate.reportedAt, err = s.findTheftReport(&d.Domain, fate); err != nil {
				return nil, err
			}
		}
		if fate.isStolen || !fate.revokedAt.IsZero() {
			fates = append(fates, fate)
		}
	}
	return fates, nil
}

// readKeyEvents returns the events of the keys of d, newest first, and the time since which the audit
// log has them all.
func (s *session) readKeyEvents(d *api.Domain) (events []api.Event, since time.Time, err error) {
	events, err = collectAll(s.auditEvents(api.AuditFilter{Domain: d.ID, Type: string(api.ObjectKey)}))
	if err != nil {
		return nil, since, err
	}
	oldest, err := s.api.ListAuditEvents(s.Ctx, api.AuditFilter{}, -1, 1)
	if len(oldest.Items) > 0 && oldest.Items[0].Time.After(d.CreatedAt) {
		return events, oldest.Items[0].Time, err
	}
	return events, d.CreatedAt, err
}

// keysOfSelector reconstructs from audit events the keys that have had a selector since the given
// time, oldest first. The last element describes the argument current: the key that has the
// selector now, or the zero value if no key has it.
func keysOfSelector(events []api.Event, selector string, since time.Time, current api.KeyDetails) (keys []keyFate) {
	k := keyFate{signsFrom: since}
	for _, e := range slices.Backward(events) {
		data := e.Decode()
		if data.Key == nil || data.Key.Selector != selector {
			continue
		}
		if data.Before == nil || data.Before["stage"] == string(api.KeyStandby) { // it had not signed before
			k.signsFrom = time.Time{}
		}
		if data.Key.Leaked {
			k.isStolen = true
			k.firstTheftAt = cmp.Or(k.firstTheftAt, e.Time)
		}
		switch e.Type {
		case api.EventKeyActivated:
			k.signsFrom = cmp.Or(k.signsFrom, e.Time)
		case api.EventKeyRevoked:
			k.revokedAt = e.Time
			k.isImported = data.Before["imported"] == "true"
			keys = append(keys, k)
			k = keyFate{}
		}
	}
	k.isStolen, k.isImported = current.Leaked, current.Imported
	if current.Stage == api.KeyStandby {
		k.signsFrom = time.Time{}
	}
	return append(keys, k)
}

// keyAt returns the one of keys, which have had the same selector in turn, that was signing at time
// t. It returns the zero value if that is unclear. The caller sets isComplete if keys includes
// every key that ever had the selector.
func keyAt(keys []keyFate, t time.Time, isComplete bool) keyFate {
	used := slices.DeleteFunc(slices.Clone(keys), func(k keyFate) bool { return k.signsFrom.IsZero() })
	isOnlyKey := isComplete && len(used) == 1 // a mail server may still use it after its revocation
	for _, k := range used {
		if !t.Before(k.signsFrom) && (k.revokedAt.IsZero() || t.Before(k.revokedAt) || isOnlyKey) {
			return k
		}
	}
	return keyFate{}
}

// findTheftReport returns the start of the last emergency that can have marked k, a key of d, as
// stolen. It returns the zero time if the cluster no longer lists one.
func (s *session) findTheftReport(d *api.Domain, k keyFate) (time.Time, error) {
	rotations, err := s.api.ListRotations(s.Ctx)
	for _, r := range rotations { // newest first
		isListed := slices.Contains(r.Domains, d.ID) || slices.Contains(r.Domains, d.Name)
		hasDomain := isListed || r.All || r.Tenant == d.Tenant || r.Pool == d.Pool
		isSelected := hasDomain && (r.Selector == "" || r.Selector == k.signature.Selector)
		mayShareSelectedKey := r.AllHolders && k.isImported
		hasKey := isSelected || mayShareSelectedKey
		isInTime := !r.StartedAt.Before(k.signsFrom) && (k.firstTheftAt.IsZero() || !r.StartedAt.After(k.firstTheftAt))
		if r.Emergency && hasKey && isInTime {
			return r.StartedAt, nil
		}
	}
	return time.Time{}, err
}
