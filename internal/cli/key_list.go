package cli

import (
	"io"
	"slices"

	"authd/api"
)

// keyStagesHelp is the help text that explains the key table.
const keyStagesHelp = `Key stages:

    standby     published, but not yet signing
    active      signing
    retired     no longer signing, but still published for mail in transit
    revoked     invalid; its signatures no longer verify

READY is the time by which all cached negative answers for the key have expired. A domain's first
key signs before that time.
`

// keyListCmd implements "authd key list".
type keyListCmd struct {
	Domain string `arg:"" optional:"" help:"Domain name or ID (default: all domains)."`
}

func (keyListCmd) Help() string {
	return keyStagesHelp + `
Examples:

    authd key list
    authd key list send.customer.example
`
}

// A keyWithDomain is a key and the domain that it belongs to.
type keyWithDomain struct {
	Domain   string `json:"domain"`
	DomainID string `json:"domain_id"`
	Tenant   string `json:"tenant"`
	api.Key
}

func (c *keyListCmd) Run(s *session) error {
	domains, err := c.fetchDomains(s)
	if err != nil {
		return err
	}
	slices.SortStableFunc(domains, api.Domain.CompareNames)
	keys := []keyWithDomain{}
	for _, d := range domains {
		for _, k := range d.Keys {
			keys = append(keys, keyWithDomain{Domain: d.Domain, DomainID: d.ID, Tenant: d.Tenant, Key: k})
		}
	}
	return s.printTableOrJSON(keys, func(w io.Writer) {
		writeRow(w, append([]any{"DOMAIN", "TENANT"}, keyTableHeader()...)...)
		for _, k := range keys {
			writeRow(w, append([]any{k.Domain, k.Tenant}, keyTableRow(&k.Key)...)...)
		}
	})
}

// fetchDomains returns the domain that the user named, or else all domains that the token can see.
func (c *keyListCmd) fetchDomains(s *session) ([]api.Domain, error) {
	if c.Domain == "" {
		return collectAll(s.api.ListDomains(s.Ctx, api.DomainFilter{}))
	}
	d, err := s.api.GetDomain(s.Ctx, c.Domain)
	if err != nil {
		return nil, err
	}
	return []api.Domain{d}, nil
}
