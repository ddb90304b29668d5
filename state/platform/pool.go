package platform

import (
	"bytes"
	"cmp"
	"errors"
	"iter"
	"net/netip"
	"slices"
	"strconv"
	"strings"

	"authd/api"
	"authd/api/english"
	"authd/keys"
	"authd/state/apply"
	"authd/state/internal/cow"
	"authd/zone"
	"authd/zone/dnsdata"
)

// A PoolSpec holds the settings of a pool. If you add a setting, validate it in normalize, describe
// it for the audit log in fields, and, if it affects DNS, pass it to package zone in render.
type PoolSpec struct {
	// Open lets the platform's application choose the pool for any tenant. Only an admin can place a
	// tenant or a domain in a closed pool, because its SPF record lets its addresses pass DMARC.
	Open   bool      `cbor:"1,keyasint,omitempty"`
	SPF    []string  `cbor:"2,keyasint,omitempty"`
	SPFAll string    `cbor:"3,keyasint,omitempty"`
	MX     []zone.MX `cbor:"4,keyasint,omitempty"`
	// ReplyHost receives replies to mail from delegated domains. See [PoolSpec.ReplyMX] for the
	// default.
	ReplyHost         dnsdata.Name `cbor:"5,keyasint,omitempty"`
	TrackingAddresses []netip.Addr `cbor:"6,keyasint,omitempty"`
	TrackingCNAME     dnsdata.Name `cbor:"7,keyasint,omitempty"`
	// CAA is the sorted list of CAs that may issue certificates for link hosts. If it is empty, the
	// customer's own CAA records apply.
	CAA   []string `cbor:"8,keyasint,omitempty"`
	DMARC string   `cbor:"9,keyasint,omitempty"`
	// CosigningDomain, if not empty, is a domain of the platform that adds a second signature to
	// all mail of the pool.
	CosigningDomain dnsdata.Name `cbor:"10,keyasint,omitempty"`
	// CosigningTenant is the tenant that had verified CosigningDomain when an admin chose it.
	// Domains of other tenants with the same name never sign for the pool.
	CosigningTenant string `cbor:"11,keyasint,omitempty"`
	// Fallback is the address for mail that cannot be sent from the customer's.
	Fallback       Fallback    `cbor:"12,keyasint,omitzero"`
	RotationPolicy keys.Policy `cbor:"13,keyasint"`
}

// normalize validates s and returns it in canonical form.
func (s PoolSpec) normalize() (_ PoolSpec, r *apply.Rejection) {
	if s.SPF, r = checkSPF(s.SPF); r != nil {
		return s, r
	}
	if s.SPFAll != "~all" && s.SPFAll != "-all" {
		return s, apply.Invalid("spf_all", "%s must be ~all or -all", apply.Quote(s.SPFAll))
	}
	if s.MX, r = checkMX(s.MX); r != nil {
		return s, r
	}
	if s.TrackingAddresses, r = apply.CheckAddresses("tracking", s.TrackingAddresses); r != nil {
		return s, r
	}
	if s.TrackingCNAME != "" && len(s.TrackingAddresses) > 0 {
		return s, apply.Invalid("tracking", "a CNAME cannot be combined with addresses (RFC 1034 section 3.6.2)")
	}
	if err, ok := errors.AsType[*keys.PolicyError](s.RotationPolicy.Check()); ok {
		return s, apply.Invalid(err.Field, "%s", err.Message)
	}
	r = cmp.Or(
		checkOptionalHost("reply_host", s.ReplyHost),
		checkOptionalHost("tracking", s.TrackingCNAME),
		checkOptionalHost("cosigning_domain", s.CosigningDomain),
		s.Fallback.check(),
		apply.CheckDMARC("dmarc_policy", s.DMARC),
	)
	if r == nil {
		s.CAA, r = checkCAAIssuers(s)
	}
	return s, r
}

// isWellFormed reports whether s, which was read from a snapshot, is safe to render and use. It must
// accept everything that normalize has accepted in any release.
func (s *PoolSpec) isWellFormed() bool {
	if len(s.SPF) > MaxSPFMechanisms {
		return false // splitting the record would take too long
	}
	for _, n := range []dnsdata.Name{s.ReplyHost, s.TrackingCNAME, s.CosigningDomain, s.Fallback.Domain} {
		if n != "" && !n.IsCanonical() {
			return false
		}
	}
	for _, mx := range s.MX {
		if !mx.Host.IsCanonical() {
			return false
		}
	}
	for _, text := range slices.Concat(s.SPF, s.CAA, []string{s.SPFAll, s.DMARC, s.Fallback.LocalPart}) {
		if !apply.IsPrintableASCII(text) {
			return false
		}
	}
	algorithms := s.RotationPolicy.Algorithms
	for i, a := range algorithms {
		isKnown := a == keys.RSA || a == keys.Ed25519
		if !isKnown || slices.Contains(algorithms[:i], a) {
			return false
		}
	}
	return len(algorithms) > 0 && s.RotationPolicy.Days() > 0 && apply.ValidAddresses(s.TrackingAddresses)
}

func checkOptionalHost(field string, n dnsdata.Name) *apply.Rejection {
	if n == "" {
		return nil
	}
	return apply.CheckHost(field, n)
}

// ReplyMX returns the MX records for the apex of the pool's delegated domains. These point to
// ReplyHost if it is set, and otherwise to the pool's mail hosts.
func (s *PoolSpec) ReplyMX() []zone.MX {
	switch {
	case s.ReplyHost != "":
		return []zone.MX{{Preference: 10, Host: s.ReplyHost}}
	case len(s.MX) > 0 && s.MX[0].Host == dnsdata.Root:
		return nil
	}
	return s.MX
}

// marshal returns a deterministic encoding of the fields that clients can set, for comparison and
// hashing.
func (s PoolSpec) marshal() []byte {
	return apply.MustMarshal(s)
}

// Tracking returns the CNAME target or the addresses of the link hosts. It never returns nil.
func (s *PoolSpec) Tracking() []string {
	list := []string{}
	if s.TrackingCNAME != "" {
		list = append(list, s.TrackingCNAME.Host())
	}
	for _, a := range s.TrackingAddresses {
		list = append(list, a.String())
	}
	return list
}

func (p *Pool) fields() apply.Fields {
	if p == nil {
		return nil
	}
	return apply.Fields{
		"open":             strconv.FormatBool(p.Open),
		"spf":              strings.Join(p.SPF, " "),
		"spf_all":          p.SPFAll,
		"mx":               apply.FormatList(p.MX, zone.MX.String),
		"reply_host":       p.ReplyHost.Host(),
		"tracking":         strings.Join(p.Tracking(), ", "),
		"caa":              strings.Join(p.CAA, ", "),
		"dmarc_policy":     p.DMARC,
		"cosigning_domain": p.CosigningDomain.Host(),
		"fallback_address": p.Fallback.String(),
		"algorithms":       apply.FormatList(p.RotationPolicy.Algorithms, keys.Algorithm.String),
		"rotation_days":    strconv.Itoa(p.RotationPolicy.Days()),
	}
}

// DefaultPool is the ID of the pool for tenants that have no other. It is always open, which means
// that the application may place tenants in it without an admin.
const DefaultPool = "default"

// A Pool holds the settings that many domains share, such as SPF, mail hosts and the rotation
// policy.
type Pool struct {
	Number   uint32 `cbor:"1,keyasint"` // never reused
	ID       string `cbor:"2,keyasint"`
	Serial   uint32 `cbor:"3,keyasint"`
	PoolSpec `cbor:"4,keyasint"`

	answers         *zone.Pool
	numDomains      int // number of domains
	numCNAMEDomains int // number of domains in CNAME mode
}

// Answers returns the rendered records that all domains of the pool share.
func (p *Pool) Answers() *zone.Pool { return p.answers }

// DomainCount returns the number of domains in the pool.
func (p *Pool) DomainCount() int { return p.numDomains }

// DelegatedDomainCount returns the number of the pool's domains that are delegated.
func (p *Pool) DelegatedDomainCount() int { return p.numDomains - p.numCNAMEDomains }

// SamePlatformZoneRecords reports whether the pool's domains have the same records in the platform
// zones under p and other, two versions of one pool.
func (p *Pool) SamePlatformZoneRecords(other *Pool) bool {
	return p.numCNAMEDomains == 0 || other.numCNAMEDomains == 0 || p.answers.SameTargets(other.answers)
}

// ETag returns the pool's ETag, which covers its PoolSpec.
func (p *Pool) ETag() apply.ETag { return apply.HashETag(p.PoolSpec) }

// Pools iterates over the pools in order of ID.
func (cfg *Config) Pools() iter.Seq[*Pool] {
	return func(yield func(*Pool) bool) {
		cfg.pools.Scan(func(_ string, p *Pool) bool { return yield(p) })
	}
}

// Pool returns the pool with the given ID.
func (cfg *Config) Pool(id string) (*Pool, bool) { return cfg.pools.Get(id) }

// PoolByNumber returns the pool with the given number.
func (cfg *Config) PoolByNumber(number uint32) (*Pool, bool) {
	for p := range cfg.Pools() {
		if p.Number == number {
			return p, true
		}
	}
	return nil, false
}

// SPFIncludeName returns the name at which a pool's SPF record is published, for customers to
// include in their own.
func (cfg *Config) SPFIncludeName(pool string) (dnsdata.Name, bool) {
	base, ok := cfg.FirstZone()
	if !ok {
		return "", false
	}
	n, err := base.Apex.Child(pool, LabelSPF)
	return n, err == nil
}

// PutPool adds a pool or updates its settings. Only one object changes even if the pool has a
// million domains, because their answers refer to the pool by number.
func (cfg *Config) PutPool(w Writer, c PutPool) (changed bool, r *apply.Rejection) {
	if r := apply.CheckID("pool", c.ID); r != nil {
		return false, r
	}
	old, exists := cfg.pools.Get(c.ID)
	spec, r := c.Spec.normalize()
	if r != nil {
		return false, r
	}
	if cfg.zones.Len() == 0 {
		return false, apply.Conflict("pool", "there is no platform zone yet: add one first")
	}
	if r := cfg.checkFallbackIsUnambiguous(c.ID, spec.Fallback); r != nil {
		return false, r
	}
	spec.Open = spec.Open || c.ID == DefaultPool
	next := &Pool{Number: cfg.lastPoolNumber + 1, ID: c.ID, Serial: 1, PoolSpec: spec}
	for p := range cfg.Pools() {
		// A move between pools can raise a zone's serial by their difference, which must stay smaller
		// than the jump at a restore.
		next.Serial = max(next.Serial, p.Serial)
	}
	if exists {
		if bytes.Equal(old.marshal(), spec.marshal()) {
			return false, nil
		}
		*next = *old
		next.PoolSpec = spec
	} else if cfg.pools.Len() >= MaxPools {
		return false, apply.Invalid("pool", "the cluster already has %d pools, and at most %d are allowed",
			cfg.pools.Len(), MaxPools)
	}
	if r := cfg.storePool(w, old, next); r != nil {
		return false, r
	}
	if !exists {
		cfg.lastPoolNumber = next.Number
	}
	w.Audit(api.ObjectPool, c.ID, old.fields(), next.fields())
	return true, nil
}

// render builds p.answers. The parts of a long SPF record are published in the platform zone base.
func (p *Pool) render(base dnsdata.Name, version uint16) *apply.Rejection {
	include, err := base.Child(p.ID, LabelSPF)
	if err != nil {
		return apply.Invalid("pool", "%v", err)
	}
	plan := zone.PoolPlan{
		StorageVersion:    version,
		IncludeBase:       include,
		ReplyMX:           p.ReplyMX(),
		Number:            p.Number,
		ID:                p.ID,
		Serial:            p.Serial,
		SPF:               p.SPF,
		SPFAll:            p.SPFAll,
		MX:                p.MX,
		TrackingAddresses: p.TrackingAddresses,
		TrackingCNAME:     p.TrackingCNAME,
		CAA:               p.CAA,
		DMARC:             p.DMARC,
	}
	if p.answers, err = zone.RenderPool(plan); err != nil {
		return apply.Invalid("spf", "%v", err)
	}
	return nil
}

// storePool renders and stores next, and renders the platform zones again if their SPF includes or
// report hosts changed. For a new pool, old is nil.
//
// The caller passes next with the old serial. It is incremented only if the answers change, because
// that makes secondaries transfer all delegated zones of the pool again.
func (cfg *Config) storePool(w Writer, old, next *Pool) *apply.Rejection {
	base, _ := cfg.FirstZone() // a pool cannot exist without a platform zone
	if r := next.render(base.Apex, w.StorageVersion()); r != nil {
		return r
	}
	if old != nil && !next.answers.SameAnswers(old.answers) {
		next.Serial++
		if r := next.render(base.Apex, w.StorageVersion()); r != nil {
			return r
		}
	}
	cow.Put(&cfg.pools, next.ID, next)
	if r := cfg.rerenderZonesIfAffected(w, old, next, "spf"); r != nil {
		return r
	}
	w.PoolChanged(old, next)
	return nil
}

// rerenderZonesIfAffected renders the platform zones again if the change from old to next affects
// their records. old is nil for a new pool, and next for a removed one.
func (cfg *Config) rerenderZonesIfAffected(w Writer, old, next *Pool, field string) *apply.Rejection {
	var oldIncludes, newIncludes []dnsdata.RRset
	var oldHosts, newHosts []dnsdata.Name
	if old != nil {
		oldIncludes = old.answers.Includes()
		oldHosts = parseReportHosts(old.DMARC)
	}
	if next != nil {
		newIncludes = next.answers.Includes()
		newHosts = parseReportHosts(next.DMARC)
	}
	if slices.EqualFunc(oldIncludes, newIncludes, apply.EqualRRsets) && slices.Equal(oldHosts, newHosts) {
		return nil
	}
	return cfg.renderAllZones(w, field)
}

// RemovePool removes a pool. It rejects a pool that still has domains.
func (cfg *Config) RemovePool(w Writer, c RemovePool) (changed bool, r *apply.Rejection) {
	p, ok := cfg.pools.Get(c.ID)
	if !ok {
		return false, apply.NotFound("pool", "no pool %s", apply.Quote(c.ID))
	}
	if p.numDomains > 0 {
		return false, apply.Conflict("pool",
			"pool %s cannot be deleted while it has %s: move its domains to another pool first",
			p.ID, english.Count(p.numDomains, "domain"))
	}
	cow.Delete(&cfg.pools, p.ID)
	if r := cfg.rerenderZonesIfAffected(w, p, nil, "pool"); r != nil {
		return false, r
	}
	w.PoolChanged(p, nil)
	w.Audit(api.ObjectPool, p.ID, p.fields(), nil)
	return true, nil
}

// checkSPF validates SPF mechanisms and returns them in canonical form. It allows ip4, ip6 and
// include. Other mechanisms would use up the receiver's ten lookups (RFC 7208, section 4.6.4).
func checkSPF(in []string) ([]string, *apply.Rejection) {
	if len(in) > MaxSPFMechanisms {
		return nil, apply.Invalid("spf", "got %d mechanisms, but at most %d are allowed", len(in), MaxSPFMechanisms)
	}
	out := make([]string, 0, len(in))
	for i, mechanism := range in {
		canonical, r := checkSPFMechanism(apply.IndexedField("spf", i), mechanism)
		if r != nil {
			return nil, r
		}
		if slices.Contains(out, canonical) {
			return nil, apply.Invalid(apply.IndexedField("spf", i), "%s is listed twice", apply.Quote(mechanism))
		}
		out = append(out, canonical)
	}
	return out, nil
}

// checkSPFMechanism validates one SPF mechanism and returns it in canonical form.
func checkSPFMechanism(field, mechanism string) (string, *apply.Rejection) {
	kind, text, _ := strings.Cut(mechanism, ":")
	if kind == "include" {
		n, err := dnsdata.ParseHost(text)
		if err != nil {
			return "", apply.Invalid(field, "%v", err)
		}
		return "include:" + n.Host(), nil
	}
	const remedy = "use ip4:ADDRESS[/LENGTH], ip6:ADDRESS[/LENGTH] or include:NAME"
	prefix, err := parsePrefix(text)
	switch {
	case kind == "a" || kind == "mx" || kind == "ptr" || kind == "exists":
		return "", apply.Invalid(field, "%s is not supported, because it costs receivers extra DNS lookups: "+remedy,
			apply.Quote(mechanism))
	case kind != "ip4" && kind != "ip6":
		return "", apply.Invalid(field, "%s is not supported: "+remedy, apply.Quote(mechanism))
	case err != nil || prefix.Addr().Is4() != (kind == "ip4"):
		return "", apply.Invalid(field, "%s does not contain a valid address or prefix of its IP version",
			apply.Quote(mechanism))
	case prefix != prefix.Masked():
		return "", apply.Invalid(field, "%s: host bits are set: did you mean %s?",
			apply.Quote(mechanism), prefix.Masked())
	case prefix.Bits() == 0:
		return "", apply.Invalid(field, "%s would authorize every address on the Internet to send mail",
			apply.Quote(mechanism))
	case prefix.IsSingleIP():
		return kind + ":" + prefix.Addr().String(), nil
	}
	return kind + ":" + prefix.String(), nil
}

func parsePrefix(text string) (netip.Prefix, error) {
	if strings.Contains(text, "/") {
		return netip.ParsePrefix(text)
	}
	a, err := netip.ParseAddr(text)
	if err != nil {
		return netip.Prefix{}, err
	}
	if a.Zone() != "" || a.Is4In6() {
		return netip.Prefix{}, apply.ErrCorrupt
	}
	return netip.PrefixFrom(a, a.BitLen()), nil
}

func checkMX(in []zone.MX) ([]zone.MX, *apply.Rejection) {
	if len(in) > maxMXHosts {
		return nil, apply.Invalid("mx", "got %d hosts, but at most %d are allowed", len(in), maxMXHosts)
	}
	for i, mx := range in {
		field := apply.IndexedField("mx", i)
		if mx.Host == dnsdata.Root {
			if len(in) > 1 || mx.Preference != 0 {
				return nil, apply.Invalid(field,
					"a null MX must be written as \"0 .\" and be the only MX record (RFC 7505 section 3)")
			}
			continue
		}
		if r := apply.CheckHost(field, mx.Host); r != nil {
			return nil, r
		}
		for _, earlier := range in[:i] {
			if earlier.Host == mx.Host {
				return nil, apply.Invalid(field, "%s is listed twice", apply.QuoteName(mx.Host))
			}
		}
	}
	out := slices.Clone(in)
	slices.SortFunc(out, func(a, b zone.MX) int {
		return cmp.Or(cmp.Compare(a.Preference, b.Preference), cmp.Compare(a.Host, b.Host))
	})
	return out, nil
}

// checkCAAIssuers validates the CAs of a pool and returns them sorted.
func checkCAAIssuers(s PoolSpec) ([]string, *apply.Rejection) {
	if len(s.CAA) > 0 && s.TrackingCNAME != "" {
		return nil, apply.Invalid("caa", "CAA records cannot coexist with the link host's CNAME (RFC 1034 section "+
			"3.6.2): publish them at %s, and leave caa empty", apply.QuoteName(s.TrackingCNAME))
	}
	if len(s.CAA) > maxCAAIssuers {
		return nil, apply.Invalid("caa", "got %d CAs, but at most %d are allowed", len(s.CAA), maxCAAIssuers)
	}
	out := slices.Clone(s.CAA)
	slices.Sort(out)
	for i, ca := range out {
		if ca == "" || len(ca) > maxCAAIssuerLen || !apply.IsPrintableASCII(ca) {
			return nil, apply.Invalid("caa", "%s must be 1 to %d printable ASCII characters",
				apply.Quote(ca), maxCAAIssuerLen)
		}
		if i > 0 && ca == out[i-1] {
			return nil, apply.Invalid("caa", "%s is listed twice", apply.Quote(ca))
		}
	}
	return out, nil
}

// A Fallback is the address from which a pool's tenants send while their own addresses are
// unusable. The zero value means that there is none.
type Fallback struct {
	// LocalPart contains the placeholder {tenant} once, as in "via-{tenant}".
	LocalPart string       `cbor:"1,keyasint,omitempty"`
	Domain    dnsdata.Name `cbor:"2,keyasint,omitempty"`
	// Owner is the tenant that had verified Domain when an admin chose it. Domains of other tenants
	// with the same name never sign fallback mail.
	Owner string `cbor:"3,keyasint,omitempty"`
}

const (
	tenantPlaceholder = "{tenant}"
	maxLocalPartLen   = 64 // RFC 5321, section 4.5.3.1.1
)

// IsSet reports whether there is a fallback address.
func (f Fallback) IsSet() bool { return f.Domain != "" }

// String returns the address with its placeholder, or "" if there is none.
func (f Fallback) String() string { return f.AddressFor(tenantPlaceholder) }

// AddressFor returns the fallback address of tenant, or "" if there is none.
func (f Fallback) AddressFor(tenant string) string {
	if !f.IsSet() {
		return ""
	}
	return f.LocalPartFor(tenant) + "@" + f.Domain.Host()
}

// LocalPartFor returns the local part of the fallback address of tenant.
func (f Fallback) LocalPartFor(tenant string) string {
	return strings.Replace(f.LocalPart, tenantPlaceholder, tenant, 1)
}

// TenantOf is the inverse of [Fallback.LocalPartFor]. It reports whether localPart has the pattern
// of f, which is in lower case.
func (f Fallback) TenantOf(localPart string) (tenant string, ok bool) {
	prefix, suffix, _ := strings.Cut(f.LocalPart, tenantPlaceholder)
	tenant, hasPrefix := strings.CutPrefix(localPart, prefix)
	tenant, hasSuffix := strings.CutSuffix(tenant, suffix)
	return tenant, hasPrefix && hasSuffix && len(tenant) <= apply.MaxTenantIDLen
}

func (f Fallback) check() *apply.Rejection {
	const field = "fallback_address"
	if f == (Fallback{}) {
		return nil
	}
	if strings.Count(f.LocalPart, tenantPlaceholder) != 1 {
		return apply.Invalid(field, "%s must contain %s once, as in via-%[2]s@notify.platform.example",
			apply.Quote(f.LocalPart), tenantPlaceholder)
	}
	const maxFixedLen = maxLocalPartLen - apply.MaxTenantIDLen
	if len(f.LocalPartFor("")) > maxFixedLen {
		return apply.Invalid(field, "the part before @ may have at most %d characters besides %s, so that any ID fits",
			maxFixedLen, tenantPlaceholder)
	}
	for atom := range strings.SplitSeq(f.LocalPartFor("t"), ".") {
		if atom == "" || strings.Trim(atom, "abcdefghijklmnopqrstuvwxyz0123456789+-_") != "" {
			return apply.Invalid(field, "%s may contain only a-z, 0-9, +, -, _ and single dots between them",
				apply.Quote(f.LocalPart))
		}
	}
	return apply.CheckHost(field, f.Domain)
}

// checkFallbackIsUnambiguous rejects f for the pool id if another pool uses a different pattern in
// the same domain. With "via-{tenant}" and "{tenant}", the tenants x and via-x would share an address.
func (cfg *Config) checkFallbackIsUnambiguous(id string, f Fallback) *apply.Rejection {
	for p := range cfg.Pools() {
		if p.ID != id && p.Fallback.Domain == f.Domain && p.Fallback.LocalPart != f.LocalPart {
			return apply.Conflict("fallback_address", "pool %s uses %s, "+
				"and a second pattern could give two tenants one address: use the same address, or another domain",
				p.ID, p.Fallback)
		}
	}
	return nil
}
