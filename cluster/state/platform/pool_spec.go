package platform

import (
	"errors"
	"net/netip"

	"authd/cluster/state/apply"
	"authd/keys"
	"authd/zone"
)

// A PoolSpec holds the settings of a pool that clients can change. Events report each field under
// the name in its event tag, and two specs are equal if all their fields are. A new field must be
// validated in normalize, and added to sharedRecordPlan if it affects DNS.
type PoolSpec struct {
	// Open lets the platform's application choose the pool for any tenant. Only an admin can place a
	// tenant or a domain in a closed pool, because its SPF record lets its addresses pass DMARC.
	Open   bool      `cbor:"32,keyasint,omitempty" event:"open"`
	SPF    []string  `cbor:"1,keyasint,omitempty" event:"spf"`
	SPFAll string    `cbor:"2,keyasint,omitempty" event:"spf_all"`
	MX     []zone.MX `cbor:"3,keyasint,omitempty" event:"mx"`
	// ReplyHost receives replies to mail from delegated domains. See [PoolSpec.ReplyMX] for the
	// default.
	ReplyHost         zone.Name    `cbor:"17,keyasint,omitempty" event:"reply_host"`
	TrackingAddresses []netip.Addr `cbor:"4,keyasint,omitempty" event:"tracking_addresses"` // IPv4 and IPv6 addresses of the tracking hosts
	TrackingCNAME     zone.Name    `cbor:"5,keyasint,omitempty" event:"tracking_cname"`
	// CAA is the sorted list of CAs that may issue certificates for tracking hosts. If it is empty,
	// the customer's own CAA records apply.
	CAA   []string `cbor:"12,keyasint,omitempty" event:"caa"`
	DMARC string   `cbor:"6,keyasint,omitempty" event:"dmarc_policy"`
	// CosigningDomain, if not empty, is a domain of the platform that adds a second signature to
	// all mail of the pool.
	CosigningDomain zone.Name `cbor:"11,keyasint,omitempty" event:"cosigning_domain"`
	// CosigningTenant is the tenant that had verified CosigningDomain when an admin chose it.
	// Domains of other tenants with the same name never sign for the pool.
	CosigningTenant string `cbor:"24,keyasint,omitempty"`
	// Fallback is the address for mail that cannot be sent from the customer's.
	Fallback       Fallback    `cbor:"40,keyasint,omitzero"`
	RotationPolicy keys.Policy `cbor:"8,keyasint" event:"dkim"` // events list its fields individually
}

// normalize validates s and returns it in canonical form.
func (s PoolSpec) normalize() (_ PoolSpec, r *apply.Rejection) {
	s.SPF, r = checkSPF(s.SPF)
	if r != nil {
		return s, r
	}
	if s.SPFAll != "~all" && s.SPFAll != "-all" {
		return s, apply.Invalid("spf_all", "%s must be ~all or -all", apply.Quote(s.SPFAll))
	}
	s.MX, r = checkMX(s.MX)
	if r != nil {
		return s, r
	}
	if s.ReplyHost != "" {
		if r := apply.CheckHost("reply_host", s.ReplyHost); r != nil {
			return s, r
		}
	}
	s.TrackingAddresses, r = apply.CheckAddresses("tracking", s.TrackingAddresses)
	if r != nil {
		return s, r
	}
	if s.TrackingCNAME != "" {
		if r := apply.CheckHost("tracking", s.TrackingCNAME); r != nil {
			return s, r
		}
		if len(s.TrackingAddresses) > 0 {
			return s, apply.Invalid("tracking", "the CNAME %s cannot be combined with addresses (RFC 1034 section 3.6.2): set one or the other", apply.QuoteName(s.TrackingCNAME))
		}
	}
	s.CAA, r = checkCAAIssuers(s)
	if r != nil {
		return s, r
	}
	if s.CosigningDomain != "" {
		if r := apply.CheckHost("cosigning_domain", s.CosigningDomain); r != nil {
			return s, r
		}
	}
	if r := s.Fallback.check(); r != nil {
		return s, r
	}
	if r := apply.CheckDMARC("dmarc_policy", s.DMARC); r != nil {
		return s, r
	}
	if err, ok := errors.AsType[*keys.PolicyError](s.RotationPolicy.Check()); ok {
		return s, apply.Invalid(err.Field, "%s", err.Message)
	}
	return s, nil
}

// ReplyMX returns the MX records for the apex of the pool's delegated domains. These point to
// ReplyHost if it is set, and otherwise to the pool's mail hosts.
func (s *PoolSpec) ReplyMX() []zone.MX {
	switch {
	case s.ReplyHost != "":
		return []zone.MX{{Preference: 10, Host: s.ReplyHost}}
	case len(s.MX) > 0 && s.MX[0].Host == zone.Root:
		return nil
	}
	return s.MX
}

// sharedRecordPlan returns the records that all domains of the pool share.
func (s *PoolSpec) sharedRecordPlan() zone.PoolPlan {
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

// marshal returns a deterministic encoding of the fields that clients can set, for comparison and
// hashing.
func (s PoolSpec) marshal() []byte {
	return apply.MustMarshal(s)
}

// isWellFormed reports whether the names and addresses in a spec from a snapshot are well formed.
// [zone.RenderPool] checks the rest.
func (s *PoolSpec) isWellFormed() bool {
	ok := (s.TrackingCNAME == "" || apply.IsCanonicalName(s.TrackingCNAME)) && (s.ReplyHost == "" || apply.IsCanonicalName(s.ReplyHost))
	for _, mx := range s.MX {
		ok = ok && apply.IsCanonicalName(mx.Host)
	}
	ok = ok && s.RotationPolicy.Check() == nil
	return ok && (!s.Fallback.IsSet() || apply.IsCanonicalName(s.Fallback.Domain)) && apply.ValidAddresses(s.TrackingAddresses)
}

// Tracking returns the CNAME target or the addresses of the tracking hosts. It never returns nil.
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
