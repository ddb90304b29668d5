package dnscheck

import "strings"

// Provider is a company that runs customers' DNS, and what is special in its panel.
type Provider struct {
	Name string
	// AddsZone: the panel adds the zone's name to each name, also to a whole one.
	AppendsZoneName bool
	// NeedsDot: a value without a dot at its end is taken for a name in the zone.
	NeedsTrailingDot bool
	// Proxies: aliases may be hidden behind a proxy, which has to be off.
	ProxiesCNAMEs bool
	// NoDelegation: names below the domain cannot be delegated.
	NoDelegation bool
	// Help is the page of theirs that says how to add records.
	HelpURL string
	// Fields are the panel's English words where they are not Name and Value: for "name", and for the value by the record's type.
	FieldLabels map[string]string
}

// providerOf knows a provider by its name servers; nil: it is not among the commonest.
func detectProvider(servers []string) *Provider {
	for _, s := range servers {
		for _, p := range providers {
			if strings.Contains("."+s+".", p.serverPattern) {
				return &p.Provider
			}
		}
	}
	return nil
}
