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
	DMARCReportHost zone.Name `cbor:"8,keyasint,omitempty" json:"reports,omitempty"`
	// Policy has the DMARC policy of domains without one of their own: that of Reports. It stays if Reports ends, because customers'
	// records point to it. After sets it.
	DMARCPolicyName zone.Name `cbor:"10,keyasint,omitempty" json:"-"`
	// ACME is the address of the CA that issues the nodes' public certificate (its directory, RFC 8555 section 7.1.1). Empty: none does.
	ACMEDirectoryURL string `cbor:"11,keyasint,omitempty" json:"acme,omitempty"`
}

const maxACME = 500

// After are the settings with the Policy that follows if they take the place of others.
func (s Settings) WithDerivedPolicy(was Settings) Settings {
	s.DMARCPolicyName = was.DMARCPolicyName
	if apply.IsCanonicalName(s.DMARCReportHost) && s.DMARCReportHost != was.DMARCReportHost {
		s.DMARCPolicyName, _ = s.DMARCReportHost.Child("_dmarc") // checkReports makes a longer name
	}
	return s
}

// Settings are those that shape answers.
func (z *Config) Settings() Settings { return z.settings }

// SetSettings replaces the settings, and renders the platform zones with them.
func (z *Config) SetSettings(w Writer, s Settings) *apply.Rejection {
	was, old := z.settings, (*Zone)(nil)
	if s == was {
		return nil
	}
	if r := z.checkHidden(s); r != nil {
		return r
	}
	if len(s.ACMEDirectoryURL) > maxACME {
		return apply.Invalid("acme", "%s: an address has at most %d characters", apply.Quote(s.ACMEDirectoryURL), maxACME)
	}
	if s.DMARCReportHost != was.DMARCReportHost {
		r := z.checkReports(w, s.DMARCReportHost)
		if r == nil {
			old, r = z.keepPolicy(was.DMARCReportHost)
		}
		if r != nil {
			return r
		}
	}
	z.settings = s
	return z.showAll(w, either(s.DMARCReportHost != was.DMARCReportHost, "reports", "hidden_nodes"), func() {
		z.settings = was
		if old != nil {
			z.platforms.Set(old.Number, old)
		}
	})
}
