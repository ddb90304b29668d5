package platform

import (
	"authd/cluster/state/apply"
	"authd/zone"
)

// Settings are those of the cluster's settings that shape answers. They are a part of state.Settings.
type Settings struct {
	// HiddenNodes: resolvers ask secondaries alone. See hidden.go.
	HiddenNodes bool `cbor:"7,keyasint,omitempty" json:"hidden_nodes,omitempty"`
	// Reports is the host whose mail nodes take: receivers send DMARC reports there. Empty: there is none.
	Reports zone.Name `cbor:"8,keyasint,omitempty" json:"reports,omitempty"`
	// Policy has the DMARC policy of domains without one of their own: that of Reports. It stays if Reports ends, because customers'
	// records point to it. After sets it.
	Policy zone.Name `cbor:"10,keyasint,omitempty" json:"-"`
	// ACME is the address of the CA that issues the nodes' public certificate (its directory, RFC 8555 section 7.1.1). Empty: none does.
	ACME string `cbor:"11,keyasint,omitempty" json:"acme,omitempty"`
}

const maxACME = 500

// After are the settings with the Policy that follows if they take the place of others.
func (s Settings) After(was Settings) Settings {
	s.Policy = was.Policy
	if apply.WellFormed(s.Reports) && s.Reports != was.Reports {
		s.Policy, _ = s.Reports.Child("_dmarc") // checkReports makes a longer name
	}
	return s
}

// Settings are those that shape answers.
func (z *Zones) Settings() Settings { return z.settings }

// SetSettings replaces the settings, and renders the platform zones with them.
func (z *Zones) SetSettings(w Writer, s Settings) *apply.Refusal {
	was, old := z.settings, (*Platform)(nil)
	if s == was {
		return nil
	}
	if r := z.checkHidden(s); r != nil {
		return r
	}
	if len(s.ACME) > maxACME {
		return apply.Invalid("acme", "%s: an address has at most %d characters", apply.Quote(s.ACME), maxACME)
	}
	if s.Reports != was.Reports {
		r := z.checkReports(w, s.Reports)
		if r == nil {
			old, r = z.keepPolicy(was.Reports)
		}
		if r != nil {
			return r
		}
	}
	z.settings = s
	return z.showAll(w, either(s.Reports != was.Reports, "reports", "hidden_nodes"), func() {
		z.settings = was
		if old != nil {
			z.platforms.Set(old.Number, old)
		}
	})
}
