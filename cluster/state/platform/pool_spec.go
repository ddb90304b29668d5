package platform

import (
	"net/netip"
	"slices"

	"authd/cluster/state/apply"
	"authd/keys"
	"authd/zone"
)

// PoolSpec is what PATCH /v1/pools/{pool} sets. It is the one list of a pool's fields: events tell a field by the name
// in its tag, and two pools are equal if all fields are. A new field gets its rule in checked, and a line in plan if DNS answers it.
type PoolSpec struct {
	// Tenants are those whose domains may come into the pool, rising; empty: all.
	Tenants []string `cbor:"9,keyasint,omitempty" event:"tenants"`
	// KeepPending: domains whose customers have not added their records yet stay, instead of ending after pendingFor.
	KeepPending bool     `cbor:"14,keyasint,omitempty" event:"keep_pending"`
	SPF         []string `cbor:"1,keyasint,omitempty" event:"spf"`
	// SPFIncludes: SPF has include: terms, for mail vendors.
	SPFIncludes bool      `cbor:"13,keyasint,omitempty"`
	SPFAll      string    `cbor:"2,keyasint,omitempty" event:"spf_all"`
	MX          []zone.MX `cbor:"3,keyasint,omitempty" event:"mx"`
	// Replies is the host that takes replies to mail from delegated names; empty: see RepliesTo.
	ReplyHost         zone.Name    `cbor:"17,keyasint,omitempty" event:"replies"`
	TrackingAddresses []netip.Addr `cbor:"4,keyasint,omitempty" event:"click"` // both families
	TrackingCNAME     zone.Name    `cbor:"5,keyasint,omitempty" event:"click_cname"`
	// CAA has the CAs that may issue certificates for link hosts, in order; empty: the customer's DNS decides.
	CAA   []string `cbor:"12,keyasint,omitempty" event:"caa"`
	DMARC string   `cbor:"6,keyasint,omitempty" event:"dmarc"`
	// Vendor is the mail vendor that sends for the pool, such as "ses"; empty: the platform's own mail servers do.
	Vendor string `cbor:"15,keyasint,omitempty" event:"vendor"`
	// OwnFrom: the vendor refuses mail From: a name above the domain that it knows.
	RequiresExactFrom bool `cbor:"16,keyasint,omitempty" event:"own_from"`
	// Delegated: customers who typed an address delegate a name, and add no CNAMEs.
	PrefersDelegation bool `cbor:"18,keyasint,omitempty" event:"delegated"`
	// Wildcard asks customers in CNAME mode to add *._domainkey. See [PoolSpec.NeedsWildcard].
	Wildcard bool `cbor:"19,keyasint,omitempty" event:"wildcard"`
	// VendorWildcard is true if Vendor cannot sign without *._domainkey. The API derives it from
	// Vendor. It is separate from Wildcard so that it ends when the pool changes its vendor.
	VendorWildcard bool `cbor:"25,keyasint,omitempty"`
	// AlsoSigns is a domain of the platform's own that signs all mail of the pool too; empty: none.
	CosigningDomain zone.Name `cbor:"11,keyasint,omitempty" event:"also_signs"`
	// AlsoSignsTenant is the tenant that had verified AlsoSigns when an admin chose it. Domains of
	// other tenants with the same name never sign for the pool.
	CosigningTenant string            `cbor:"24,keyasint,omitempty"`
	Labels          map[string]string `cbor:"7,keyasint,omitempty" event:"labels"`
	// Names are what new domains in mode cname call the names that customers add.
	Names  NamePattern `cbor:"10,keyasint"`
	Policy keys.Policy `cbor:"8,keyasint" event:"dkim"` // each of its fields by its own name
}

// NeedsWildcard reports whether the pool's customers in CNAME mode must add *._domainkey.
func (s *PoolSpec) NeedsWildcard() bool { return s.Wildcard || s.VendorWildcard }

// Takes says whether domains of a tenant may come into the pool.
func (s *PoolSpec) AllowsTenant(tenant string) bool {
	_, listed := slices.BinarySearch(s.Tenants, tenant)
	return listed || len(s.Tenants) == 0
}

// checked refuses what a pool cannot say, and gives the rest its canonical form. slots: the pool has domains in CNAME mode.
func (s PoolSpec) normalize(cnameMode bool) (_ PoolSpec, r *apply.Rejection) {
	if s.SPF, r = checkSPF(s.SPF, s.SPFIncludes); r != nil {
		return s, r
	}
	s.SPFIncludes = zone.CountSPFLookups(s.SPF) > 0
	if s.KeepPending && len(s.Tenants) == 0 {
		return s, apply.Invalid("keep_pending", "name the tenants that may use the pool first: otherwise, anybody could permanently hold domains that are not theirs")
	}
	if s.SPFAll != "~all" && s.SPFAll != "-all" {
		return s, apply.Invalid("spf_all", "%s: want ~all or -all", apply.Quote(s.SPFAll))
	}
	if s.MX, r = checkMX(s.MX); r != nil {
		return s, r
	}
	if s.ReplyHost != "" {
		if r := apply.CheckHost("replies", s.ReplyHost); r != nil {
			return s, r
		}
	}
	if s.TrackingAddresses, r = apply.CheckAddresses("click.a", s.TrackingAddresses); r != nil {
		return s, r
	}
	if s.TrackingCNAME != "" {
		if r := apply.CheckHost("click.cname", s.TrackingCNAME); r != nil {
			return s, r
		}
		if len(s.TrackingAddresses) > 0 {
			return s, apply.Invalid("click.cname", "%s beside addresses: give the one or the other (RFC 1034 section 3.6.2)", apply.QuoteName(s.TrackingCNAME))
		}
	}
	if s.CAA, r = checkCAAIssuers(s); r != nil {
		return s, r
	}
	if s.CosigningDomain != "" {
		if r := apply.CheckHost("also_signs", s.CosigningDomain); r != nil {
			return s, r
		}
	}
	if r := apply.CheckDMARC("dmarc", s.DMARC); r != nil {
		return s, r
	}
	if r := apply.CheckLabels(s.Labels); r != nil {
		return s, r
	}
	if r := s.Names.check(); r != nil {
		return s, r
	}
	return s, s.CheckRotationPolicy(cnameMode)
}

// RepliesTo are the mail hosts of delegated names, from which people write. The platform's own mail servers take replies and bounces. A
// mail vendor's hosts take only bounces, and would lose replies. So the names have no mail host then, unless Replies names one.
func (s *PoolSpec) ReplyMX() []zone.MX {
	switch {
	case s.ReplyHost != "":
		return []zone.MX{{Preference: 10, Host: s.ReplyHost}}
	case s.Vendor != "" || len(s.MX) > 0 && s.MX[0].Host == zone.Root:
		return nil
	}
	return s.MX
}

// plan is what DNS answers of it, for all domains of the pool.
func (s *PoolSpec) plan() zone.PoolPlan {
	return zone.PoolPlan{
		SPF:               s.SPF,
		SPFAll:            s.SPFAll,
		MX:                s.MX,
		ReplyMX:           s.ReplyMX(),
		TrackingAddresses: s.TrackingAddresses,
		TrackingCNAME:     s.TrackingCNAME,
		CAA:               s.CAA,
		DMARC:             s.DMARC,
	}
}

// encoded is the spec as the snapshot has it. Equal ones have equal bytes.
func (s PoolSpec) marshal() []byte {
	s.Policy.PreviousCacheTTL = keys.SupersededTTL{} // it follows from earlier changes
	return apply.MustMarshal(s)
}

// sound says whether names and addresses in a snapshot are ones. What they may be, zone.RenderPool says.
func (s *PoolSpec) isWellFormed() bool {
	ok := (s.TrackingCNAME == "" || apply.IsCanonicalName(s.TrackingCNAME)) && (s.ReplyHost == "" || apply.IsCanonicalName(s.ReplyHost))
	for _, mx := range s.MX {
		ok = ok && apply.IsCanonicalName(mx.Host)
	}
	return ok && apply.ValidAddresses(s.TrackingAddresses)
}
