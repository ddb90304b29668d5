package accounts

import (
	"encoding/binary"
	"fmt"
	"iter"
	"math/bits"
	"strings"

	"github.com/cespare/xxhash/v2"

	"authd/cluster/state/apply"
	"authd/zone"
)

// Tenant is an account at the platform.
type Tenant struct {
	Number    uint32 `cbor:"1,keyasint"` // never reused
	ID        string `cbor:"2,keyasint"`
	Name      string `cbor:"3,keyasint"`
	Suspended bool   `cbor:"4,keyasint"` // DNS unchanged, signing documents empty
	CreatedAt int64  `cbor:"5,keyasint"` // seconds since 1970, as all times here
	// MaxDomains and MaxBytes bound what the tenant's own tokens add; 0: see DomainLimit
	// and ByteLimit.
	MaxDomains uint32 `cbor:"6,keyasint,omitempty"`
	MaxBytes   uint32 `cbor:"7,keyasint,omitempty"`
	// MaxChanges is how many changes an hour the tenant's own tokens make through one
	// node, in the long run; 0: see ChangeLimit.
	MaxChanges uint32 `cbor:"8,keyasint,omitempty"`
	// Frames are the origins whose pages may show the set-up pages of the tenant's customers within
	// them, with spaces between: "https://app.acme.example". Empty: none.
	FrameAncestors string `cbor:"9,keyasint,omitempty"`
	// Language is that of the set-up pages of the tenant's customers, such as "pt-BR". Empty: each browser's.
	Language string `cbor:"11,keyasint,omitempty"`
	// Appearance is what the tenant's customers see in place of the platform's. Without a name, there is none.
	Appearance Appearance `cbor:"12,keyasint,omitzero"`
	// Domains counts the tenant's domains that have not ended, Unproven those of them that never proved anything, and
	// Bytes what they take in memory past usualDomain each. They follow from the domains, and are not in the snapshot.
	DomainCount, UnprovenCount, ExcessBytes int `cbor:"-"`
	// Proofs has a bit for each registered domain below which the tenant has proven a name. The domain's hash says which
	// one. A bit stays when the name is removed.
	VerifiedDomainBits [numVerifiedDomainBits / 64]uint64 `cbor:"10,keyasint"`
}

// proofBits is how many registered domains are told apart in Tenant.Proofs.
const numVerifiedDomainBits = 256

// Customers is about how many registered domains the tenant has proven names below: up to 256. Anybody may have hundreds of
// accounts, and thousands of names below one domain. But a registered domain costs money. So this is how much others may
// trust an account.
func (t *Tenant) RegisteredDomainCount() (count int) {
	for _, word := range t.VerifiedDomainBits {
		count += bits.OnesCount64(word)
	}
	return count
}

// part is as much of a default bound as the tenant has: a tenth, and a hundredth more with each registered domain that it
// proved. Anybody may have hundreds of accounts, and all of them together must not fill the memory of the nodes, nor push
// everybody's changes out of those that are remembered. What an admin sets counts at once.
func (t *Tenant) scaleLimit(limit int) int {
	return min(limit, limit/10+limit/100*t.RegisteredDomainCount())
}

// New says whether the tenant has proven too little to have all that others have by default, and no admin has set its bound
// of changes. All new tenants share some things as if they were one.
func (t *Tenant) IsNew() bool { return t.MaxChanges == 0 && t.scaleLimit(100) < 100 }

// Proven says whether the tenant has proven a name below at least one registered domain, or an admin has set its bound of
// changes. Anybody may have hundreds of accounts for which neither is so.
func (t *Tenant) IsProven() bool { return t.MaxChanges != 0 || t.RegisteredDomainCount() > 0 }

// Share says whose part of something scarce the tenant uses. Accounts are free, and registered domains cost money. So all tenants who never
// proved a domain use one part together, and so do the new ones who proved names below the same registered domain.
func (t *Tenant) QuotaBucket() string {
	if !t.IsNew() {
		return "tenant " + t.ID
	}
	for i := range uint32(numVerifiedDomainBits) {
		if pos := (t.Number + i) % numVerifiedDomainBits; t.VerifiedDomainBits[pos/64]&(1<<(pos%64)) != 0 {
			return fmt.Sprint("registered domain ", pos)
		}
	}
	return ""
}

// DomainLimit is the bound of Domains in force.
func (t *Tenant) DomainLimit() int {
	if t.MaxDomains == 0 {
		return t.scaleLimit(DefaultTenantDomains)
	}
	return int(t.MaxDomains)
}

// ByteLimit is the bound of Bytes in force.
func (t *Tenant) ByteLimit() int {
	if t.MaxBytes == 0 {
		return t.scaleLimit(defaultTenantBytes)
	}
	return int(t.MaxBytes)
}

// ChangeLimit is the number of changes an hour in force.
func (t *Tenant) ChangeLimit() int {
	if t.MaxChanges == 0 {
		return t.scaleLimit(DefaultTenantChanges)
	}
	return int(t.MaxChanges)
}

// Tenant finds a tenant by its ID.
func (a *Accounts) Tenant(id string) (*Tenant, bool) { return a.tenants.Get(id) }

// Tenants walks the tenants in order of ID, from an ID on.
func (a *Accounts) Tenants(from string) iter.Seq[*Tenant] {
	return func(yield func(*Tenant) bool) {
		a.tenants.Ascend(from, func(_ string, t *Tenant) bool { return yield(t) })
	}
}

// TenantCount is how many tenants there are.
func (a *Accounts) TenantCount() int { return a.tenants.Len() }

// AddTenant adds a tenant.
func (a *Accounts) AddTenant(w apply.Writer, c AddTenant) (changed bool, r *apply.Rejection) {
	if r := apply.CheckID("id", c.ID); r != nil {
		return false, r
	}
	if r := apply.CheckDisplayText("name", c.Name); r != nil {
		return false, r
	}
	if r := checkLimits(c.MaxDomains, c.MaxBytes, c.MaxChanges); r != nil {
		return false, r
	}
	switch old, ok := a.tenants.Get(c.ID); {
	case !ok:
	case old.Name != c.Name:
		return false, apply.Conflict("id", "tenant %s is there already with the name %s: only a request with this name changes nothing", c.ID, apply.Quote(old.Name))
	case c.MaxDomains != 0 && c.MaxDomains != old.MaxDomains:
		return false, apply.Conflict("max_domains", "tenant %s already exists with at most %d domains: change the existing tenant's limit", c.ID, old.DomainLimit())
	case c.MaxBytes != 0 && c.MaxBytes != old.MaxBytes:
		return false, apply.Conflict("max_bytes", "tenant %s already exists with at most %d bytes: change the existing tenant's limit", c.ID, old.ByteLimit())
	case c.MaxChanges != 0 && c.MaxChanges != old.MaxChanges:
		return false, apply.Conflict("max_changes", "tenant %s already exists with at most %d changes an hour: change the existing tenant's limit", c.ID, old.ChangeLimit())
	default:
		return false, nil
	}
	if a.tenants.Len() >= MaxTenants {
		return false, apply.Invalid("id", "%d tenants already: at most %d", a.tenants.Len(), MaxTenants)
	}
	a.lastTenantNumber++
	added := &Tenant{Number: a.lastTenantNumber, ID: c.ID, Name: c.Name, CreatedAt: w.Time(), MaxDomains: c.MaxDomains, MaxBytes: c.MaxBytes, MaxChanges: c.MaxChanges}
	a.storeTenant(added)
	emitTenantEvent(w, "tenant.added", added)
	return true, nil
}

// change has a tenant changed, and tells an event of that kind; empty: none.
func (a *Accounts) updateTenant(w apply.Writer, id, eventType string, updateTenant func(*Tenant)) (changed bool, r *apply.Rejection) {
	old, ok := a.tenants.Get(id)
	if !ok {
		return false, apply.NotFound("tenant", "no tenant %s", apply.Quote(id))
	}
	next := *old
	if updateTenant(&next); next == *old {
		return false, nil
	}
	a.storeTenant(&next)
	if eventType != "" {
		emitTenantEvent(w, eventType, &next)
	}
	return true, nil
}

// PatchTenant changes a tenant. A bound below what the tenant has takes nothing away.
func (a *Accounts) PatchTenant(w apply.Writer, c PatchTenant) (changed bool, r *apply.Rejection) {
	if r := checkLimits(valueOrZero(c.MaxDomains), valueOrZero(c.MaxBytes), valueOrZero(c.MaxChanges)); r != nil {
		return false, r
	}
	if r := apply.CheckDisplayText("name", valueOrZero(c.Name)); r != nil {
		return false, r
	}
	if r := checkFrameAncestors(valueOrZero(c.FrameAncestors)); r != nil {
		return false, r
	}
	if r := checkLanguage(valueOrZero(c.Language)); r != nil {
		return false, r
	}
	event := "tenant.changed"
	if c.Suspended != nil && *c.Suspended {
		event = "tenant.suspended"
	} else if c.Suspended != nil {
		event = "tenant.resumed"
	}
	return a.updateTenant(w, c.ID, event, func(t *Tenant) {
		setIfPresent(&t.Name, c.Name)
		setIfPresent(&t.Suspended, c.Suspended)
		setIfPresent(&t.FrameAncestors, c.FrameAncestors)
		setIfPresent(&t.Language, c.Language)
		setIfPresent(&t.MaxDomains, c.MaxDomains)
		setIfPresent(&t.MaxBytes, c.MaxBytes)
		setIfPresent(&t.MaxChanges, c.MaxChanges)
	})
}

// value is what a field of a command says; nil: the zero value, which every check accepts.
func valueOrZero[T any](field *T) (v T) {
	setIfPresent(&v, field)
	return v
}

// set changes a value, unless the command leaves it as it is.
func setIfPresent[T any](dst, field *T) {
	if field != nil {
		*dst = *field
	}
}

// checkFrames bounds what goes into a header of each set-up page. What an origin is, the API checks.
func checkFrameAncestors(frames string) *apply.Rejection {
	if len(frames) > maxFrameAncestorsLen || !apply.IsPrintableASCII(frames) || strings.ContainsAny(frames, ";,'") {
		return apply.Invalid("frames", "%s: want origins such as https://app.acme.example, %d bytes at most", apply.Quote(frames), maxFrameAncestorsLen)
	}
	return nil
}

// maxFrames bounds Tenant.Frames, in bytes.
const maxFrameAncestorsLen = 1000

// checkLanguage bounds what goes into the address of each set-up page. Which languages there are, the API knows.
func checkLanguage(tag string) *apply.Rejection {
	isInvalid := func(r rune) bool {
		return r != '-' && (r < '0' || r > '9') && (r < 'A' || r > 'Z') && (r < 'a' || r > 'z')
	}
	if len(tag) > maxLanguageLen || strings.ContainsFunc(tag, isInvalid) {
		return apply.Invalid("language", "%s: want the name of a language, such as de or pt-BR", apply.Quote(tag))
	}
	return nil
}

// maxLanguage bounds Tenant.Language, in bytes.
const maxLanguageLen = 35

func checkLimits(domains, size, changes uint32) *apply.Rejection {
	if domains > maxTenantDomains {
		return apply.Invalid("max_domains", "%d: at most %d, or 0 for the default of %d", domains, maxTenantDomains, DefaultTenantDomains)
	}
	if size > maxTenantBytes {
		return apply.Invalid("max_bytes", "%d: at most %d, or 0 for the default of %d", size, maxTenantBytes, defaultTenantBytes)
	}
	if changes > maxTenantChanges {
		return apply.Invalid("max_changes", "%d an hour: at most %d, or 0 for the default of %d", changes, maxTenantChanges, DefaultTenantChanges)
	}
	return nil
}

// Count notes that a tenant has more domains, or fewer, and what they take in memory: see Tenant.Domains and Tenant.Bytes.
func (a *Accounts) AdjustTenantUsage(tenant string, domains, bytes int) {
	if domains != 0 || bytes != 0 {
		a.updateTenantSilently(tenant, func(t *Tenant) { t.DomainCount, t.ExcessBytes = t.DomainCount+domains, t.ExcessBytes+bytes })
	}
}

// CountUnproven notes that a tenant has more domains that never proved anything, or fewer.
func (a *Accounts) AdjustUnprovenCount(tenant string, delta int) {
	a.updateTenantSilently(tenant, func(t *Tenant) { t.UnprovenCount += delta })
}

// CountCustomer notes that a tenant has proven a name below a registered domain.
func (a *Accounts) AddRegisteredDomain(tenant string, registered zone.Name) {
	hash := xxhash.Sum64String(string(registered))
	pos, bit := hash/64%4, uint64(1)<<(hash%64)
	if t, ok := a.tenants.Get(tenant); ok && t.VerifiedDomainBits[pos]&bit == 0 {
		a.updateTenantSilently(tenant, func(t *Tenant) { t.VerifiedDomainBits[pos] |= bit })
	}
}

// edit changes a tenant without an event.
func (a *Accounts) updateTenantSilently(tenant string, update func(*Tenant)) {
	if old, ok := a.tenants.Get(tenant); ok {
		next := *old
		update(&next)
		a.storeTenant(&next)
	}
}

// RoomFor says whether a tenant's own token may add one more domain. Else one tenant
// could fill the memory of all nodes; the platform's own tokens are not bound.
func (a *Accounts) CheckDomainQuota(tenant string) *apply.Rejection {
	t, ok := a.tenants.Get(tenant)
	if !ok || t.DomainCount < t.DomainLimit() {
		return nil
	}
	return apply.Conflict("tenant", "tenant %s has %d domains, at most %d with its own tokens: remove one and wait until it is gone, have customers add their records, or ask the operator to raise the limit", apply.Quote(t.ID), t.DomainCount, t.DomainLimit())
}

// keepTenant sets a tenant, and says whether it was there.
func (a *Accounts) storeTenant(t *Tenant) (existed bool) {
	old, existed := a.tenants.Set(t.ID, t)
	if existed {
		a.checksum -= old.checksum()
		a.appearanceBytes -= old.Appearance.size()
	}
	a.checksum += t.checksum()
	a.appearanceBytes += t.Appearance.size()
	return existed
}

func (t *Tenant) checksum() apply.Checksum {
	b := binary.BigEndian.AppendUint32(make([]byte, 0, 64), t.Number)
	b = apply.AppendLengthPrefixed(apply.AppendLengthPrefixed(b, t.ID), t.Name)
	b = binary.AppendVarint(b, t.CreatedAt)
	for _, n := range [...]int{int(t.MaxDomains), t.DomainCount, int(t.MaxBytes), t.ExcessBytes, int(t.MaxChanges)} {
		b = binary.AppendVarint(b, int64(n))
	}
	for _, word := range t.VerifiedDomainBits {
		b = binary.BigEndian.AppendUint64(b, word)
	}
	if t.Suspended {
		b = append(b, 1)
	}
	b = append(b, t.FrameAncestors...)
	b = append(append(b, 0), t.Language...)
	parts := []string{string(b)}
	for _, field := range t.Appearance.fields() {
		parts = append(parts, "\x01", field[1]) // which no text has
	}
	return apply.HashStrings(apply.SeedTenant, parts...)
}

// Tag is of all but what is counted.
func (t *Tenant) ETag() apply.ETag {
	writable := *t
	writable.DomainCount, writable.ExcessBytes, writable.VerifiedDomainBits = 0, 0, [numVerifiedDomainBits / 64]uint64{}
	return apply.NewETag(writable.checksum())
}

func emitTenantEvent(w apply.Writer, eventType string, t *Tenant) {
	data := apply.NewEventData()
	data.AddString("id", t.ID)
	data.AddString("name", t.Name)
	data.AddBool("suspended", t.Suspended)
	data.AddInt("max_domains", int64(t.DomainLimit()))
	data.AddInt("max_bytes", int64(t.ByteLimit()))
	data.AddInt("max_changes", int64(t.ChangeLimit()))
	data.AddStrings("frames", strings.Fields(t.FrameAncestors))
	data.AddString("language", t.Language)
	w.Emit(eventType, t.ID, data)
}

// SwitchedSince are the tenants that were suspended since, or no longer are. a comes from old.
func (a *Accounts) SuspensionChangesSince(old *Accounts) (ids []string) {
	a.tenants.ScanChanged(&old.tenants, func(id string, t *Tenant) {
		if before, ok := old.tenants.Get(id); ok && before.Suspended != t.Suspended {
			ids = append(ids, id)
		}
	})
	return ids
}
