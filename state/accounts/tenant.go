package accounts

import (
	"fmt"
	"iter"
	"math/bits"
	"strconv"
	"strings"

	"github.com/cespare/xxhash/v2"

	"authd/api"
	"authd/api/english"
	"authd/state/apply"
	"authd/state/internal/cow"
	"authd/zone/dnsdata"
)

// A Tenant is an account at the platform. Times are in Unix seconds.
type Tenant struct {
	Number    uint32 `cbor:"1,keyasint"` // never reused
	ID        string `cbor:"2,keyasint"`
	Name      string `cbor:"3,keyasint"`
	Suspended bool   `cbor:"4,keyasint"` // DNS is unaffected, but mail servers get no keys
	CreatedAt int64  `cbor:"5,keyasint"`
	// SuspendedAt is when the suspension began. It is 0 if there is none, or if that is unknown.
	SuspendedAt int64 `cbor:"21,keyasint,omitzero"`
	// SuspendedByAdmin is set if an admin has begun the suspension, or has repeated it. Only an admin
	// can then lift it.
	SuspendedByAdmin bool `cbor:"22,keyasint,omitzero" since:"7"`
	// Pool is the pool of the tenant's new domains. If it is empty, the default pool applies.
	Pool string `cbor:"20,keyasint,omitempty"`
	// Deleted marks a tombstone. A later tenant with this ID would inherit the fallback address.
	Deleted bool `cbor:"6,keyasint,omitempty"`
	// DomainCount is the number of the tenant's domains, and NeverVerifiedCount the number of
	// those that were never verified. Both are derived from the domains and are not stored in
	// snapshots.
	DomainCount, NeverVerifiedCount int `cbor:"-"`
	// RegisteredDomainBitmap has one bit set, chosen by hash, for each registered domain under
	// which the tenant has verified a name. Bits are never cleared.
	RegisteredDomainBitmap [registeredDomainBitmapBits / 64]uint64 `cbor:"10,keyasint"`
}

// registeredDomainBitmapBits is the size of the bitmap Tenant.RegisteredDomainBitmap.
const registeredDomainBitmapBits = 256

// RegisteredDomainCount estimates the number of registered domains under which t has verified
// names, up to 256. It measures how far the account can be trusted: accounts and subdomains are
// free, but registered domains cost money.
func (t *Tenant) RegisteredDomainCount() (count int) {
	for _, word := range t.RegisteredDomainBitmap {
		count += bits.OnesCount64(word)
	}
	return count
}

// HourlyChangeLimit returns how many changes t's customers may make with setup links in an hour, on
// one node. The limit on DNS queries for t is a multiple of it. An attacker can open accounts for
// free, but must pay for domains. So the limit starts at a tenth of [TenantChangesPerHour], and
// grows by a hundredth of that for each registered domain that t has verified.
func (t *Tenant) HourlyChangeLimit() int {
	return TenantChangesPerHour * min(100, 10+t.RegisteredDomainCount()) / 100
}

// HasReducedLimits reports whether t has verified too few registered domains to get the full rate
// limits; see [Tenant.HourlyChangeLimit]. Such tenants may also have to share quotas; see
// [Tenant.QuotaBucketKey].
func (t *Tenant) HasReducedLimits() bool { return t.HourlyChangeLimit() < TenantChangesPerHour }

// QuotaBucketKey returns the key under which t is charged for scarce resources. An established
// tenant has its own bucket. Because accounts are free, new tenants that verified names under the
// same registered domain share a bucket, and all those that have verified nothing share the bucket
// "".
func (t *Tenant) QuotaBucketKey() string {
	if !t.HasReducedLimits() {
		return "tenant " + t.ID
	}
	for i := range uint32(registeredDomainBitmapBits) {
		pos := (t.Number + i) % registeredDomainBitmapBits
		if t.RegisteredDomainBitmap[pos/64]&(1<<(pos%64)) != 0 {
			return fmt.Sprint("registered domain ", pos)
		}
	}
	return ""
}

// Tenant returns the tenant with the given ID.
func (a *Accounts) Tenant(id string) (*Tenant, bool) {
	if t, ok := a.tenants.Get(id); ok && !t.Deleted {
		return t, true
	}
	return nil, false
}

// IsDeletedTenant reports whether id belonged to a tenant that was deleted.
func (a *Accounts) IsDeletedTenant(id string) bool {
	t, ok := a.tenants.Get(id)
	return ok && t.Deleted
}

// TenantIDIgnoringCase returns the ID of the tenant, which may be deleted, that equals id except for
// case. It reports whether there is one.
func (a *Accounts) TenantIDIgnoringCase(id string) (string, bool) {
	id = strings.ToLower(id)
	if mixed, ok := a.mixedCaseTenantIDs.Get(id); ok {
		id = mixed
	}
	_, ok := a.tenants.Get(id)
	return id, ok
}

// Tenants iterates over the tenants in order of ID, starting at the ID from.
func (a *Accounts) Tenants(from string) iter.Seq[*Tenant] {
	return func(yield func(*Tenant) bool) {
		a.tenants.Ascend(from, func(_ string, t *Tenant) bool { return t.Deleted || yield(t) })
	}
}

// StoredTenants iterates over the tenants, including the tombstones of deleted ones, for a
// snapshot.
func (a *Accounts) StoredTenants() iter.Seq[*Tenant] {
	return func(yield func(*Tenant) bool) {
		a.tenants.Scan(func(_ string, t *Tenant) bool { return yield(t) })
	}
}

// TenantCount returns the number of tenants.
func (a *Accounts) TenantCount() (n int) {
	for range a.Tenants("") {
		n++
	}
	return n
}

// checkNewTenantID rejects id if it is invalid, or equals a tenant's ID when case is ignored.
// Systems that ignore case, as many do for SMTP logins, could otherwise confuse two tenants.
// Snapshots must pass this check too, so it can never become stricter.
func (a *Accounts) checkNewTenantID(id string) *apply.Rejection {
	const alphabet = "ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789_-"
	if id == "" || len(id) > apply.MaxTenantIDLen || strings.TrimLeft(id, alphabet) != "" {
		return apply.Invalid("id",
			"%s must be 1 to %d characters from A-Z, a-z, 0-9, underscores and hyphens",
			apply.Quote(id), apply.MaxTenantIDLen)
	}
	if strings.ToLower(id) == "default" && id != "default" {
		return apply.Invalid("id", "the ID default must be in lower case, because the command line needs it")
	}
	other, exists := a.TenantIDIgnoringCase(id)
	if a.IsDeletedTenant(other) {
		return apply.Conflict("id", "tenant %s was deleted, and IDs are never reused: choose another ID", other)
	}
	if exists {
		return apply.Conflict("id",
			"tenant %s already exists, and IDs cannot differ only in case: use that spelling, or choose another ID",
			other)
	}
	return nil
}

// AddTenant creates a tenant. If the tenant exists, it changes nothing, and rejects a name or pool
// that differs.
func (a *Accounts) AddTenant(w apply.Writer, c AddTenant) (changed bool, r *apply.Rejection) {
	if r := apply.CheckDisplayText("name", c.Name); r != nil {
		return false, r
	}
	switch old, ok := a.Tenant(c.ID); {
	case !ok:
	case old.Name != c.Name:
		return false, apply.Conflict("id",
			"tenant %s already exists with the name %s: update that tenant, or choose another ID",
			c.ID, apply.Quote(old.Name))
	case c.Pool != "" && c.Pool != old.Pool:
		return false, apply.Conflict("pool",
			"tenant %s already exists with a different pool: update the tenant instead", c.ID)
	default:
		return false, nil
	}
	if r := a.checkNewTenantID(c.ID); r != nil {
		return false, r
	}
	if a.tenants.Len() >= MaxTenants {
		return false, apply.Invalid("id",
			"the cluster has reached its limit of %d current and deleted tenants", MaxTenants)
	}
	a.lastTenantNumber++
	added := &Tenant{Number: a.lastTenantNumber, ID: c.ID, Name: c.Name, Pool: c.Pool, CreatedAt: w.Time()}
	a.storeTenant(added)
	w.EmitTenant(api.TenantEvent{Tenant: c.ID}, nil, added.fields())
	return true, nil
}

// PatchTenant updates a tenant.
func (a *Accounts) PatchTenant(w apply.Writer, c PatchTenant) (changed bool, r *apply.Rejection) {
	old, ok := a.Tenant(c.ID)
	if !ok {
		return false, apply.NotFound("tenant", "no tenant %s", apply.Quote(c.ID))
	}
	t := *old
	apply.SetIfPresent(&t.Name, c.Name)
	apply.SetIfPresent(&t.Pool, c.Pool)
	apply.SetIfPresent(&t.Suspended, c.Suspended)
	t.SuspendedByAdmin = t.Suspended && (old.SuspendedByAdmin || c.ByAdmin)
	if !t.Suspended {
		t.SuspendedAt = 0
	} else if !old.Suspended {
		t.SuspendedAt = w.Time()
	}
	if r := apply.CheckDisplayText("name", t.Name); r != nil || t == *old {
		return false, r
	}
	a.storeTenant(&t)
	w.EmitTenant(api.TenantEvent{Tenant: t.ID}, old.fields(), t.fields())
	return true, nil
}

// DeleteTenant replaces a tenant that has no domains or tokens by a tombstone.
func (a *Accounts) DeleteTenant(w apply.Writer, c DeleteTenant) (changed bool, r *apply.Rejection) {
	t, ok := a.Tenant(c.ID)
	if !ok {
		return false, apply.NotFound("tenant", "no tenant %s", apply.Quote(c.ID))
	}
	if t.ID == "default" {
		return false, apply.Conflict("tenant", "tenant %s cannot be deleted, because the command line needs it", t.ID)
	}
	if t.DomainCount > 0 {
		return false, apply.Conflict("tenant", "tenant %s still has %s, and deleted ones that were in use count "+
			"until they are purged", t.ID, english.Count(t.DomainCount, "domain"))
	}
	for token := range a.Tokens() {
		if token.Tenant == t.ID {
			return false, apply.Conflict("tenant", "token %s is limited to tenant %s: revoke it first", token.ID, t.ID)
		}
	}

	a.storeTenant(&Tenant{Number: t.Number, ID: t.ID, Deleted: true})
	w.EmitTenant(api.TenantEvent{Tenant: t.ID}, t.fields(), nil)
	return true, nil
}

// QuotaBucket returns [Tenant.QuotaBucketKey] for a tenant, or "" if it does not exist.
func (a *Accounts) QuotaBucket(tenant string) string {
	if t, ok := a.Tenant(tenant); ok {
		return t.QuotaBucketKey()
	}
	return ""
}

// AdjustDomainCount adds delta to a tenant's count of domains.
func (a *Accounts) AdjustDomainCount(tenant string, delta int) {
	a.updateTenant(tenant, func(t *Tenant) { t.DomainCount += delta })
}

// AdjustNeverVerifiedCount adds delta to a tenant's count of domains that were never verified.
func (a *Accounts) AdjustNeverVerifiedCount(tenant string, delta int) {
	a.updateTenant(tenant, func(t *Tenant) { t.NeverVerifiedCount += delta })
}

// MarkRegisteredDomainVerified records that a tenant has verified a name under the given registered
// domain.
func (a *Accounts) MarkRegisteredDomainVerified(tenant string, registered dnsdata.Name) {
	hash := xxhash.Sum64String(string(registered))
	pos, bit := hash/64%4, uint64(1)<<(hash%64)
	if t, ok := a.tenants.Get(tenant); ok && t.RegisteredDomainBitmap[pos]&bit == 0 {
		a.updateTenant(tenant, func(t *Tenant) { t.RegisteredDomainBitmap[pos] |= bit })
	}
}

// updateTenant applies update to a copy of the tenant and stores it.
func (a *Accounts) updateTenant(tenant string, update func(*Tenant)) {
	if old, ok := a.tenants.Get(tenant); ok {
		next := *old
		update(&next)
		a.storeTenant(&next)
	}
}

// storeTenant adds or replaces t.
func (a *Accounts) storeTenant(t *Tenant) {
	old, existed := cow.Put(&a.tenants, t.ID, t)
	if existed {
		a.checksum -= old.checksum()
	} else if lower := strings.ToLower(t.ID); lower != t.ID {
		cow.Put(&a.mixedCaseTenantIDs, lower, t.ID)
	}
	a.checksum += t.checksum()
}

func (t *Tenant) checksum() apply.Checksum {
	return apply.HashObject(apply.SeedTenant, []any{t, &t.DomainCount}) // a pointer needs no allocation
}

// ETag returns the ETag of t. It ignores the counts that authd maintains, such as the number of
// domains.
func (t *Tenant) ETag() apply.ETag {
	writable := *t
	clear(writable.RegisteredDomainBitmap[:])
	return apply.HashETag(writable)
}

func (t *Tenant) fields() apply.Fields {
	return apply.Fields{
		"name":               t.Name,
		"pool":               t.Pool,
		"suspended":          strconv.FormatBool(t.Suspended),
		"suspended_by_admin": strconv.FormatBool(t.SuspendedByAdmin), // no event shows it until it is true
	}
}
