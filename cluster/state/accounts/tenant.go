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
	VerifiedDomainBits [proofBits / 64]uint64 `cbor:"10,keyasint"`
}

// proofBits is how many registered domains are told apart in Tenant.Proofs.
const proofBits = 256

// Customers is about how many registered domains the tenant has proven names below: up to 256. Anybody may have hundreds of
// accounts, and thousands of names below one domain. But a registered domain costs money. So this is how much others may
// trust an account.
func (t *Tenant) RegisteredDomainCount() (count int) {
	for _, some := range t.VerifiedDomainBits {
		count += bits.OnesCount64(some)
	}
	return count
}

// part is as much of a default bound as the tenant has: a tenth, and a hundredth more with each registered domain that it
// proved. Anybody may have hundreds of accounts, and all of them together must not fill the memory of the nodes, nor push
// everybody's changes out of those that are remembered. What an admin sets counts at once.
func (t *Tenant) part(whole int) int { return min(whole, whole/10+whole/100*t.RegisteredDomainCount()) }

// New says whether the tenant has proven too little to have all that others have by default, and no admin has set its bound
// of changes. All new tenants share some things as if they were one.
func (t *Tenant) IsNew() bool { return t.MaxChanges == 0 && t.part(100) < 100 }

// Proven says whether the tenant has proven a name below at least one registered domain, or an admin has set its bound of
// changes. Anybody may have hundreds of accounts for which neither is so.
func (t *Tenant) IsProven() bool { return t.MaxChanges != 0 || t.RegisteredDomainCount() > 0 }

// Share says whose part of something scarce the tenant uses. Accounts are free, and registered domains cost money. So all tenants who never
// proved a domain use one part together, and so do the new ones who proved names below the same registered domain.
func (t *Tenant) QuotaBucket() string {
	if !t.IsNew() {
		return "tenant " + t.ID
	}
	for i := range uint32(proofBits) {
		if at := (t.Number + i) % proofBits; t.VerifiedDomainBits[at/64]&(1<<(at%64)) != 0 {
			return fmt.Sprint("registered domain ", at)
		}
	}
	return ""
}

// DomainLimit is the bound of Domains in force.
func (t *Tenant) DomainLimit() int {
	if t.MaxDomains == 0 {
		return t.part(DefaultTenantDomains)
	}
	return int(t.MaxDomains)
}

// ByteLimit is the bound of Bytes in force.
func (t *Tenant) ByteLimit() int {
	if t.MaxBytes == 0 {
		return t.part(defaultTenantBytes)
	}
	return int(t.MaxBytes)
}

// ChangeLimit is the number of changes an hour in force.
func (t *Tenant) ChangeLimit() int {
	if t.MaxChanges == 0 {
		return t.part(DefaultTenantChanges)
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
	if r := checkBounds(c.MaxDomains, c.MaxBytes, c.MaxChanges); r != nil {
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
	a.number++
	added := &Tenant{Number: a.number, ID: c.ID, Name: c.Name, CreatedAt: w.Time(), MaxDomains: c.MaxDomains, MaxBytes: c.MaxBytes, MaxChanges: c.MaxChanges}
	a.keepTenant(added)
	tellTenant(w, "tenant.added", added)
	return true, nil
}

// change has a tenant changed, and tells an event of that kind; empty: none.
func (a *Accounts) change(w apply.Writer, id, kind string, change func(*Tenant)) (changed bool, r *apply.Rejection) {
	old, ok := a.tenants.Get(id)
	if !ok {
		return false, apply.NotFound("tenant", "no tenant %s", apply.Quote(id))
	}
	next := *old
	if change(&next); next == *old {
		return false, nil
	}
	a.keepTenant(&next)
	if kind != "" {
		tellTenant(w, kind, &next)
	}
	return true, nil
}

// PatchTenant changes a tenant. A bound below what the tenant has takes nothing away.
func (a *Accounts) PatchTenant(w apply.Writer, c PatchTenant) (changed bool, r *apply.Rejection) {
	if r := checkBounds(value(c.MaxDomains), value(c.MaxBytes), value(c.MaxChanges)); r != nil {
		return false, r
	}
	if r := apply.CheckDisplayText("name", value(c.Name)); r != nil {
		return false, r
	}
	if r := checkFrames(value(c.FrameAncestors)); r != nil {
		return false, r
	}
	if r := checkLanguage(value(c.Language)); r != nil {
		return false, r
	}
	event := "tenant.changed"
	if c.Suspended != nil && *c.Suspended {
		event = "tenant.suspended"
	} else if c.Suspended != nil {
		event = "tenant.resumed"
	}
	return a.change(w, c.ID, event, func(t *Tenant) {
		set(&t.Name, c.Name)
		set(&t.Suspended, c.Suspended)
		set(&t.FrameAncestors, c.FrameAncestors)
		set(&t.Language, c.Language)
		set(&t.MaxDomains, c.MaxDomains)
		set(&t.MaxBytes, c.MaxBytes)
		set(&t.MaxChanges, c.MaxChanges)
	})
}

// value is what a field of a command says; nil: the zero value, which every check accepts.
func value[T any](field *T) (v T) {
	set(&v, field)
	return v
}

// set changes a value, unless the command leaves it as it is.
func set[T any](to, field *T) {
	if field != nil {
		*to = *field
	}
}

// checkFrames bounds what goes into a header of each set-up page. What an origin is, the API checks.
func checkFrames(frames string) *apply.Rejection {
	if len(frames) > maxFrames || !apply.IsPrintableASCII(frames) || strings.ContainsAny(frames, ";,'") {
		return apply.Invalid("frames", "%s: want origins such as https://app.acme.example, %d bytes at most", apply.Quote(frames), maxFrames)
	}
	return nil
}

// maxFrames bounds Tenant.Frames, in bytes.
const maxFrames = 1000

// checkLanguage bounds what goes into the address of each set-up page. Which languages there are, the API knows.
func checkLanguage(tag string) *apply.Rejection {
	other := func(r rune) bool {
		return r != '-' && (r < '0' || r > '9') && (r < 'A' || r > 'Z') && (r < 'a' || r > 'z')
	}
	if len(tag) > maxLanguage || strings.ContainsFunc(tag, other) {
		return apply.Invalid("language", "%s: want the name of a language, such as de or pt-BR", apply.Quote(tag))
	}
	return nil
}

// maxLanguage bounds Tenant.Language, in bytes.
const maxLanguage = 35

func checkBounds(domains, size, changes uint32) *apply.Rejection {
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
		a.edit(tenant, func(t *Tenant) { t.DomainCount, t.ExcessBytes = t.DomainCount+domains, t.ExcessBytes+bytes })
	}
}

// CountUnproven notes that a tenant has more domains that never proved anything, or fewer.
func (a *Accounts) AdjustUnprovenCount(tenant string, by int) {
	a.edit(tenant, func(t *Tenant) { t.UnprovenCount += by })
}

// CountCustomer notes that a tenant has proven a name below a registered domain.
func (a *Accounts) AddRegisteredDomain(tenant string, registered zone.Name) {
	sum := xxhash.Sum64String(string(registered))
	at, bit := sum/64%4, uint64(1)<<(sum%64)
	if t, ok := a.tenants.Get(tenant); ok && t.VerifiedDomainBits[at]&bit == 0 {
		a.edit(tenant, func(t *Tenant) { t.VerifiedDomainBits[at] |= bit })
	}
}

// edit changes a tenant without an event.
func (a *Accounts) edit(tenant string, change func(*Tenant)) {
	if old, ok := a.tenants.Get(tenant); ok {
		next := *old
		change(&next)
		a.keepTenant(&next)
	}
}

// RoomFor says whether a tenant's own token may add one more domain. Else one tenant
// could fill the memory of all nodes; the platform's own tokens are not bound.
func (a *Accounts) CheckDomainQuota(tenant string) *apply.Rejection {
	of, ok := a.tenants.Get(tenant)
	if !ok || of.DomainCount < of.DomainLimit() {
		return nil
	}
	return apply.Conflict("tenant", "tenant %s has %d domains, at most %d with its own tokens: remove one and wait until it is gone, have customers add their records, or ask the operator to raise the limit", apply.Quote(of.ID), of.DomainCount, of.DomainLimit())
}

// keepTenant sets a tenant, and says whether it was there.
func (a *Accounts) keepTenant(n *Tenant) (twice bool) {
	old, twice := a.tenants.Set(n.ID, n)
	if twice {
		a.sum -= old.sum()
		a.appearances -= old.Appearance.size()
	}
	a.sum += n.sum()
	a.appearances += n.Appearance.size()
	return twice
}

func (t *Tenant) sum() apply.Checksum {
	b := binary.BigEndian.AppendUint32(make([]byte, 0, 64), t.Number)
	b = apply.AppendLengthPrefixed(apply.AppendLengthPrefixed(b, t.ID), t.Name)
	b = binary.AppendVarint(b, t.CreatedAt)
	for _, n := range [...]int{int(t.MaxDomains), t.DomainCount, int(t.MaxBytes), t.ExcessBytes, int(t.MaxChanges)} {
		b = binary.AppendVarint(b, int64(n))
	}
	for _, some := range t.VerifiedDomainBits {
		b = binary.BigEndian.AppendUint64(b, some)
	}
	if t.Suspended {
		b = append(b, 1)
	}
	b = append(b, t.FrameAncestors...)
	b = append(append(b, 0), t.Language...)
	parts := []string{string(b)}
	for _, text := range t.Appearance.texts() {
		parts = append(parts, "\x01", text[1]) // which no text has
	}
	return apply.HashStrings(apply.SeedTenant, parts...)
}

// Tag is of all but what is counted.
func (t *Tenant) ETag() apply.ETag {
	set := *t
	set.DomainCount, set.ExcessBytes, set.VerifiedDomainBits = 0, 0, [proofBits / 64]uint64{}
	return apply.NewETag(set.sum())
}

func tellTenant(w apply.Writer, kind string, t *Tenant) {
	f := apply.NewEventData()
	f.AddString("id", t.ID)
	f.AddString("name", t.Name)
	f.AddBool("suspended", t.Suspended)
	f.AddInt("max_domains", int64(t.DomainLimit()))
	f.AddInt("max_bytes", int64(t.ByteLimit()))
	f.AddInt("max_changes", int64(t.ChangeLimit()))
	f.AddStrings("frames", strings.Fields(t.FrameAncestors))
	f.AddString("language", t.Language)
	w.Emit(kind, t.ID, f)
}

// SwitchedSince are the tenants that were suspended since, or no longer are. a comes from old.
func (a *Accounts) SuspensionChangesSince(old *Accounts) (ids []string) {
	a.tenants.ScanChanged(&old.tenants, func(id string, t *Tenant) {
		if was, ok := old.tenants.Get(id); ok && was.Suspended != t.Suspended {
			ids = append(ids, id)
		}
	})
	return ids
}
