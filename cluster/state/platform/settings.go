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

const maxACMEURLLen = 500

// After are the settings with the Policy that follows if they take the place of others.
func (s Settings) WithDerivedPolicy(prev Settings) Settings {
	s.DMARCPolicyName = prev.DMARCPolicyName
	if apply.IsCanonicalName(s.DMARCReportHost) && s.DMARCReportHost != prev.DMARCReportHost {
		s.DMARCPolicyName, _ = s.DMARCReportHost.Child("_dmarc") // checkReports makes a longer name
	}
	return s
}

// Settings are those that shape answers.
func (cfg *Config) Settings() Settings { return cfg.settings }

// SetSettings replaces the settings, and renders the platform zones with them.
func (cfg *Config) SetSettings(w Writer, s Settings) *apply.Rejection {
	prev, oldZone := cfg.settings, (*Zone)(nil)
	if s == prev {
		return nil
	}
	if r := cfg.checkHidden(s); r != nil {
		return r
	}
	if len(s.ACMEDirectoryURL) > maxACMEURLLen {
		return apply.Invalid("acme", "%s: an address has at most %d characters", apply.Quote(s.ACMEDirectoryURL), maxACMEURLLen)
	}
	if s.DMARCReportHost != prev.DMARCReportHost {
		r := cfg.checkReportHost(w, s.DMARCReportHost)
		if r == nil {
			oldZone, r = cfg.preserveSharedPolicy(prev.DMARCReportHost)
		}
		if r != nil {
			return r
		}
	}
	cfg.settings = s
	return cfg.renderAllZones(w, ifElse(s.DMARCReportHost != prev.DMARCReportHost, "reports", "hidden_nodes"), func() {
		cfg.settings = prev
		if oldZone != nil {
			cfg.zones.Set(oldZone.Number, oldZone)
		}
	})
}
