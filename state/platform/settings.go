package platform

import (
	"crypto/sha256"
	"fmt"
	"slices"
	"strings"

	"authd/state/apply"
	"authd/zone/dnsdata"
)

// Settings holds the cluster settings that affect the records of the platform zones. It is embedded
// in state.Settings.
type Settings struct {
	// HideNodesBehindSecondaries makes resolvers query only secondaries. See [Config.NodesHidden].
	HideNodesBehindSecondaries bool `cbor:"7,keyasint,omitempty"`
	// DMARCReportHost, if not empty, is the mail host at which the nodes receive DMARC reports.
	DMARCReportHost dnsdata.Name `cbor:"8,keyasint,omitempty"`
	// DMARCPolicyName is the owner of the default DMARC policy, _dmarc.<DMARCReportHost>. It is
	// kept when DMARCReportHost is cleared, because customers' records point to it.
	// [Settings.WithDerivedDMARCPolicyName] sets it.
	DMARCPolicyName dnsdata.Name `cbor:"10,keyasint,omitempty"`
	// ACMEDirectoryURL, if not empty, identifies the CA that issues the nodes' public certificate
	// (RFC 8555, section 7.1.1).
	ACMEDirectoryURL string        `cbor:"11,keyasint,omitempty"`
	DomainConnect    DomainConnect `cbor:"12,keyasint,omitzero"`
}

// DomainConnect identifies the platform to DNS providers. The zero value disables one-click setup.
type DomainConnect struct {
	Provider string `cbor:"1,keyasint"` // the platform's own domain
	// PublicKey holds the TXT values that publish the key in the first zone, separated by spaces.
	PublicKey string `cbor:"2,keyasint"`
}

const (
	domainConnectKeyPrefix = "_dck"
	domainConnectKeyTTL    = 300 // in seconds
)

// KeyLabel returns the DNS label under which the public key for Domain Connect is published. Each
// key gets a label of its own, because DNS providers cache the key that they have found at a label.
func (d DomainConnect) KeyLabel() string {
	return fmt.Sprintf("%s%.4x", domainConnectKeyPrefix, sha256.Sum256([]byte(d.PublicKey)))
}

func (d DomainConnect) keyRecord(apex dnsdata.Name) dnsdata.RRset {
	owner, _ := apex.Child(d.KeyLabel()) // PutZone ensures that the label fits
	set := dnsdata.RRset{Owner: owner, Type: dnsdata.TypeTXT, TTL: domainConnectKeyTTL}
	for text := range strings.SplitSeq(d.PublicKey, " ") {
		set.Data = append(set.Data, dnsdata.TextRRset(owner, set.TTL, text).Data...)
	}
	slices.SortFunc(set.Data, slices.Compare)
	return set
}

// WithDerivedDMARCPolicyName returns s, which replaces the settings prev, with its field
// DMARCPolicyName filled in. That is _dmarc.<host> if s sets a new host for DMARC reports, and
// otherwise stays as it is in prev.
func (s Settings) WithDerivedDMARCPolicyName(prev Settings) Settings {
	s.DMARCPolicyName = prev.DMARCPolicyName
	if s.DMARCReportHost.IsCanonical() && s.DMARCReportHost != prev.DMARCReportHost {
		s.DMARCPolicyName, _ = s.DMARCReportHost.Child("_dmarc") // checkReportHost verifies that a longer name fits
	}
	return s
}

// Settings returns the cluster settings that affect the platform zones.
func (cfg *Config) Settings() Settings { return cfg.settings }

// SetSettings validates and stores s, and renders the platform zones again.
func (cfg *Config) SetSettings(w Writer, s Settings) *apply.Rejection {
	prev := cfg.settings
	if s == prev {
		return nil
	}
	if r := cfg.checkCanHideNodes(s); r != nil {
		return r
	}
	if s.DMARCReportHost != prev.DMARCReportHost {
		r := cfg.checkReportHost(w, s.DMARCReportHost)
		if r == nil {
			r = cfg.preserveSharedDMARCPolicy(prev.DMARCReportHost)
		}
		if r != nil {
			return r
		}
	}
	cfg.settings = s
	field := "hidden_primaries"
	if s.DMARCReportHost != prev.DMARCReportHost {
		field = "dmarc_report_host"
	}
	return cfg.renderAllZones(w, field)
}
