package dnscheck

import "strings"

// A Provider describes a DNS provider and the quirks of its control panel.
type Provider struct {
	Name string
	// AppendsZoneName is set if the control panel appends the zone to every name, even a fully
	// qualified one.
	AppendsZoneName bool
	// NeedsTrailingDot is set if a value without a trailing dot is taken as relative to the zone.
	NeedsTrailingDot bool
	// ProxiesCNAMEs is set if the provider can hide aliases behind a proxy, which must be turned
	// off.
	ProxiesCNAMEs bool
	// DelegationUnsupported is set if subdomains cannot be delegated.
	DelegationUnsupported bool
	// HelpURL is the provider's page on adding records.
	HelpURL string
	// FieldLabels holds the control panel's English labels where they differ from "Name" and
	// "Value". The key is "name" for the name field, and the record type for the value field.
	FieldLabels map[string]string
}

// detectProvider returns the provider that runs one of the name servers, or nil if none is
// recognized.
func detectProvider(servers []string) *Provider {
	for _, s := range servers {
		for _, p := range knownProviders {
			if strings.Contains("."+s+".", p.serverPattern) {
				return &p.Provider
			}
		}
	}
	return nil
}
