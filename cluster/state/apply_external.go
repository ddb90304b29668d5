package state

import (
	"cmp"
	"slices"
	"strings"

	"authd/cluster/state/apply"
	"authd/keys"
	"authd/zone"
)

// PutExternalKeys is the command that publishes or removes external keys of a domain.
type PutExternalKeys struct {
	Domain ID `cbor:"1,keyasint"`
	// Transport is the vendor account that has the keys, or "" if a user imports them. A vendor that
	// lists any key that may sign must list all of them, starting with the one that signs now. Its
	// other keys retire.
	Transport string            `cbor:"2,keyasint,omitempty"`
	Keys      []ExternalKeySpec `cbor:"3,keyasint"`
	// SelectorUnconfirmed is set in CNAME mode if the proposer did not find the customer's record at
	// the selector of a new key. The last DNS check queried another name, so it no longer counts.
	SelectorUnconfirmed bool `cbor:"4,keyasint,omitempty"`
}

func (PutExternalKeys) Code() apply.Code { return 63 }

// An ExternalKeySpec is one key in a [PutExternalKeys].
type ExternalKeySpec struct {
	Selector string `cbor:"1,keyasint"`
	Payload  string `cbor:"2,keyasint,omitempty"` // empty to remove the key
	Retired  bool   `cbor:"3,keyasint,omitempty"` // the key is needed only for mail in transit
}

func (s ExternalKeySpec) maySign() bool { return s.Payload != "" && !s.Retired }

// externalKeyCacheTime is how long caches may hold a withdrawn external key, in seconds.
const externalKeyCacheTime = keys.TTLShort + keys.TTLOverrunMargin

func (w keyRules) putExternalKeys(c PutExternalKeys) Result {
	old, r := w.requireDomain(c.Domain)
	if r != nil {
		return rejected(r)
	}
	for _, s := range c.Keys {
		if r := w.authorizeGrant(old, SendAsGrant{ExternalKey: &ExternalKey{Transport: c.Transport, Selector: s.Selector}}); r != nil {
			return Result{ID: c.Domain, Rejection: r}
		}
	}
	d, r := State{t: w.tables}.WithExternalKeys(old, c, w.time)
	if r != nil {
		return Result{ID: c.Domain, Rejection: r}
	}
	return w.storeExternalKeys(old, d)
}

// WithExternalKeys returns a copy of old with the external keys that applying c at the given time
// would leave. It neither authorizes c nor renders the answers.
func (st State) WithExternalKeys(old *Domain, c PutExternalKeys, at int64) (*Domain, *apply.Rejection) {
	if len(c.Keys) > maxExternalKeys {
		return nil, apply.Invalid("items", "got %d keys, but at most %d are allowed", len(c.Keys), maxExternalKeys)
	}
	d := *old
	d.External = nil
	listsAll := c.Transport != "" && slices.ContainsFunc(c.Keys, ExternalKeySpec.maySign)
	retireInterval := int64(st.RotationPolicy(old).RetireInterval.Seconds())
	for _, k := range old.External {
		if k.Transport != c.Transport {
			d.External = append(d.External, k)
			continue
		}
		i := slices.IndexFunc(c.Keys, func(s ExternalKeySpec) bool { return s.Selector == k.Selector })
		isListed := i >= 0 && isSamePublicKey(c.Keys[i].Payload, k.Payload)
		if isListed && c.Keys[i].maySign() {
			k.ReplacedAt = 0
		} else if listsAll {
			k.ReplacedAt = cmp.Or(k.ReplacedAt, at)
		}
		isRemoved := i >= 0 && c.Keys[i].Payload == ""
		if listsAll && k.ReplacedAt != 0 && k.isPublished() {
			isNameNeeded := d.Mode == zone.ModeCNAME || i >= 0 && !isListed
			isRemoved = isNameNeeded || i < 0 && k.ReplacedAt+retireInterval <= at
		}
		if isRemoved && k.isPublished() {
			d.noteExternalKeyWithdrawn(at)
		} else {
			d.External = append(d.External, k)
		}
	}
	for _, s := range c.Keys {
		if s.Payload == "" || c.Transport != "" && d.ignoresVendorKey(c.Transport, s) {
			continue
		}
		k := ExternalKey{Transport: c.Transport, Selector: s.Selector, Payload: s.Payload, PublishedAt: at}
		k.VerifiableAt = st.externalKeyVerifiableAt(old, &d, k)
		if s.Retired {
			k.ReplacedAt = at
		}
		if r := st.addExternalKey(&d, k); r != nil {
			return nil, r
		}
		if o := d.wildcardObservation(); o.Status == StatusFound && (c.SelectorUnconfirmed || o.TXTKeyChecksum != 0) {
			d.Observed = d.Observed[:d.numRecordsWithoutWildcard()]
		}
	}
	if listsAll && d.State != DomainDeleting && !d.HasActiveExternalKey(c.Transport) {
		return nil, apply.Conflict("items", "the vendor's key for %s was revoked: create a new DKIM key for the domain at the vendor", d.Name.Host())
	}
	return &d, nil
}

// ignoresVendorKey reports whether a key that a vendor lists needs no new record: it is published
// or revoked already, or the wildcard's target is in use. In the last case the vendor keeps signing
// with the published key, because it switches only to a key that it finds in DNS.
func (d *Domain) ignoresVendorKey(transport string, s ExternalKeySpec) bool {
	isKnown := func(k ExternalKey) bool {
		return (!k.isPublished() || k.Transport == transport && k.Selector == s.Selector) && isSamePublicKey(k.Payload, s.Payload)
	}
	return slices.ContainsFunc(d.External, isKnown) || d.Mode == zone.ModeCNAME && (s.Retired || d.HasActiveExternalKey(transport))
}

// externalKeyVerifiableAt returns when no cache holds an older answer at the name of k, which is
// about to be added to d. old is d before the current command.
func (st State) externalKeyVerifiableAt(old, d *Domain, k ExternalKey) int64 {
	// Receivers have not queried a new selector, unless its key signed before and was removed. The
	// wildcard's target is queried for every unknown selector.
	isNewName := d.Mode == zone.ModeDelegated && old.ExternalKeyBySelector(k.Selector) == nil &&
		(d.RemovedSelectorCacheExpiry == 0 || old.HasActiveExternalKey(k.Transport))
	if isNewName || st.Settings().SkipsCacheWait() {
		return k.PublishedAt
	}
	return max(k.PublishedAt+keys.UniqueSelectorPublishInterval, d.RemovedSelectorCacheExpiry)
}

// noteExternalKeyWithdrawn records that d stops serving an external key at the given time.
func (d *Domain) noteExternalKeyWithdrawn(at int64) {
	d.RemovedSelectorCacheExpiry = max(d.RemovedSelectorCacheExpiry, at+externalKeyCacheTime)
}

// addExternalKey validates k and appends it to d.External, which must not be shared.
func (st State) addExternalKey(d *Domain, k ExternalKey) *apply.Rejection {
	if r := k.check(); r != nil {
		return r
	}
	// A vendor's key may have been published by hand before its connector ran.
	d.External = slices.DeleteFunc(d.External, func(o ExternalKey) bool {
		return k.Transport != "" && o.Transport == "" && o.isPublished() && o.Selector == k.Selector && isSamePublicKey(o.Payload, k.Payload)
	})
	if r := st.checkExternalKeyConflicts(d, k); r != nil {
		return r
	}
	owner := d.ExternalKeyRecord(k).Owner
	if owner == "" {
		return apply.Invalid("selector", "selector %s is too long for %s", apply.Quote(k.Selector), apply.QuoteName(d.Name))
	}
	d.Records = slices.DeleteFunc(slices.Clone(d.Records), func(s zone.RRset) bool {
		return s.Owner == owner && s.Type == zone.TypeTXT && len(s.Data) == 1 && strings.ReplaceAll(s.Values()[0], `" "`, "") == `"`+k.Payload+`"`
	})
	if slices.ContainsFunc(d.Records, func(s zone.RRset) bool { return s.Owner == owner }) {
		return apply.Conflict("selector", "a custom record already exists at %s: use another selector, or delete that record first", apply.QuoteName(owner))
	}
	if len(d.External) == maxExternalKeys {
		i := slices.IndexFunc(d.External, func(o ExternalKey) bool {
			return !o.isPublished() && o.RevokedAt+externalKeyCacheTime <= k.PublishedAt && (o.Transport == "" || o.ReplacedAt != 0)
		})
		if i < 0 {
			return apply.Conflict("key", "%s has reached the limit of %d external keys: revoke one, and wait %d minutes", apply.QuoteName(d.Name), maxExternalKeys, externalKeyCacheTime/60)
		}
		d.External = slices.Delete(d.External, i, i+1)
	}
	d.External = append(d.External, k)
	return nil
}

func (st State) checkExternalKeyConflicts(d *Domain, k ExternalKey) *apply.Rejection {
	name := apply.QuoteName(d.Name)
	if d.State == DomainDeleting {
		return apply.Conflict("domain", "%s is scheduled for deletion, so keys cannot be published: restore it first", name)
	}
	if _, ok := d.KeyBySelector(d.Ring(), k.Selector); ok || slices.Contains(d.CustomerNames.DKIMSelectors, k.Selector) {
		return apply.Invalid("selector", "authd uses the selector %s for its own keys of %s: choose another", apply.Quote(k.Selector), name)
	}
	for _, o := range d.External {
		switch {
		case !o.isPublished() && isSamePublicKey(o.Payload, k.Payload):
			return apply.Conflict("key", "this key of %s was revoked, and cannot be published again: create a new one", name)
		case o.Compromised && d.HasCustomerTXTCopy(o):
			// DNS checks query only the newest key's selector, and would lose sight of the copy.
			return apply.Conflict("key", "the customer's DNS still has the stolen key in a TXT record at %s: the customer must delete it first", apply.QuoteName(d.ExternalKeyRecord(o).Owner))
		case o.isPublished() && o.Selector == k.Selector:
			return apply.Conflict("selector", "%s already has an external key at selector %s: revoke it first", name, apply.Quote(o.Selector))
		case o.isPublished() && d.Mode == zone.ModeCNAME:
			return apply.Conflict("key", "a domain in CNAME mode can have only one external key, and %s has %s: revoke it first", name, d.DescribeExternalKeys())
		}
	}
	// A vendor keeps its key for a name when the domain is deleted and added again. Claims do not
	// count, because any tenant can make one and report a public key as stolen.
	isStolen := func(o ExternalKey) bool { return o.Compromised && isSamePublicKey(o.Payload, k.Payload) }
	for _, other := range st.DomainsNamed(d.Name) {
		if other.VerifiedAt != 0 && slices.ContainsFunc(other.External, isStolen) {
			return apply.Conflict("key", "this key of %s was revoked, and cannot be published again: create a new one", name)
		}
	}
	// No rotation of a key in a ring would end an external copy of it.
	payload := canonicalKeyRecord(k.Payload)
	for _, id := range st.tables().domainIDsWithKey(hashPublicKey(payload)) {
		holder, ok := st.Domain(id)
		if ok && hasPublicKey(holder, keys.Key{Payload: payload}) {
			return domainConflict([]ID{id}, "key", "key %s is already used by domain %s: import a different key", apply.Quote(k.Selector), id)
		}
	}
	return nil
}

// revokeExternalKey revokes the external key of old that has the selector. A compromised key is
// revoked at all its selectors.
func (w keyRules) revokeExternalKey(old *Domain, selector string, compromised bool) Result {
	d := *old
	d.External = slices.Clone(old.External)
	payload := d.ExternalKeyBySelector(selector).Payload
	for i := range d.External {
		k := &d.External[i]
		if !isSamePublicKey(k.Payload, payload) || k.Selector != selector && !compromised {
			continue
		}
		k.Compromised = k.Compromised || compromised
		if k.isPublished() {
			k.RevokedAt = w.time
			d.noteExternalKeyWithdrawn(w.time)
		}
	}
	return w.storeExternalKeys(old, &d)
}

// rotateExternalKey applies c, which names an external key. authd cannot create the next key, so it
// can only revoke this one.
func (w keyRules) rotateExternalKey(d *Domain, c RotateKeys) Result {
	if c.To != RotateEmergency || c.KeyStoreCompromised || c.OldKeyAction == keys.ActionRetire {
		return Result{ID: d.ID, Rejection: apply.Invalid("expected_selector",
			"%s is an external key, which only its signer can replace. If it was stolen, revoke it with an emergency rotation that has the default options", apply.Quote(c.FromSelector))}
	}
	result := w.revokeExternalKey(d, c.FromSelector, true)
	if result.Rejection != nil {
		return result
	}
	// Under relaxed alignment, a copy anywhere in the registered domain passes DMARC for d too.
	stolen := d.ExternalKeyBySelector(c.FromSelector).Payload
	for _, id := range w.indexes[indexByName].inSubtree(cmp.Or(d.RegisteredDomain, d.Name), maxSubdomainsScannedPerMessage) {
		if head, _ := w.domainBasicFields(id); head.Tenant != d.Tenant || id == d.ID {
			continue
		}
		other, _ := w.findDomain(id)
		for _, k := range other.External {
			if k.isPublished() && isSamePublicKey(k.Payload, stolen) {
				result.Changed = w.revokeExternalKey(other, k.Selector, true).Changed || result.Changed
				break
			}
		}
	}
	return result
}

// ambiguousEmergencyRejection asks the caller which key of d was stolen.
func (d *Domain) ambiguousEmergencyRejection(ring keys.Ring) *apply.Rejection {
	var list []string
	for _, k := range ring.Keys {
		if k.Stage == keys.Active || k.Stage == keys.Retired && d.State == DomainDeleting {
			list = append(list, d.Selector(k)+" (authd)")
		}
	}
	return apply.Invalid("expected_selector", "specify which key of %s was stolen: %s. Run for each stolen key: authd rotate %s --emergency --expected-selector SELECTOR --reason REASON",
		d.Name.Host(), strings.Join(append(list, d.DescribeExternalKeys()), ", "), d.Name.Host())
}

// storeExternalKeys renders and stores d if its external keys differ from those of old.
func (w keyRules) storeExternalKeys(old, d *Domain) Result {
	result := Result{ID: d.ID}
	if slices.Equal(old.External, d.External) {
		return result
	}
	ring := old.Ring()
	bumpDomainSerial(d)
	var err error
	if d.Answers, err = w.renderAnswers(d, ring); err != nil {
		result.Rejection = apply.RejectionFromRenderError("selector", err)
		return result
	}
	w.storeRenderedDomain(old, d, ring, ring)
	result.Changed = true
	return result
}

// emitExternalKeyEvents emits an event for each external key that differs between old and d.
func (w *writer) emitExternalKeyEvents(old, d *Domain) {
	emit := func(eventType, stage string, k ExternalKey) {
		data := apply.NewEventData()
		data.AddString("selector", k.Selector)
		data.AddString("stage", stage)
		data.AddString("algorithm", ifElse(strings.Contains(k.Payload, "k=ed25519"), keys.Ed25519, keys.RSA2048).String())
		data.AddBool("external", true)
		data.AddString("transport", k.Transport)
		data.AddBool("emergency", w.eventCtx.emergency)
		data.AddString("bulk_rotation_id", w.eventCtx.rotationID)
		w.emitDataForDomain(eventType, d, data)
	}
	for _, k := range old.External {
		if d.indexOfExternalKey(k.Selector, k.Payload) < 0 {
			emit("key.deleted", "deleted", k)
		}
	}
	for _, k := range d.External {
		if stage := d.ExternalStage(k); !slices.Contains(old.External, k) || stage != old.ExternalStage(k) {
			emit(keyStageEventType(stage), stage.String(), k)
		}
	}
}
