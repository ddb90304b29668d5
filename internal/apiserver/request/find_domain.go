package request

import (
	"fmt"
	"net/http"
	"slices"
	"strings"

	"authd/api"
	"authd/cluster/state"
	"authd/cluster/state/platform"
	"authd/zone"
)

// DomainPath is embedded in the input of operations whose path contains {domain}.
type DomainPath struct {
	Domain string `path:"domain" maxLength:"1024" example:"send.customer.example" doc:"The domain's name, its ID, or the name that the customer entered when it was added. For example, customer.example also matches send.customer.example."`
}

// FindDomain calls [FindDomain] with the request's state.
func (r *Request) FindDomain(text string) (*state.Domain, error) {
	return FindDomain(r.State, text)
}

// maxListedAmbiguousDomains limits the candidates that are listed in the error for an ambiguous
// name.
const maxListedAmbiguousDomains = 20

// FindDomain finds a domain by its ID, by its name, or by the name that its customer typed when it
// was added. It searches the domains of all tenants.
//
// The closest match of each tenant is a candidate. If there are several, FindDomain returns an
// error that asks for the ID. Otherwise an attacker could take a customer's place by claiming the
// same name.
func FindDomain(st state.State, text string) (*state.Domain, error) {
	if id, err := state.ParseID(text); err == nil || !strings.Contains(text, ".") {
		if d, ok := st.Domain(id); ok {
			return d, nil
		}
		return nil, NotFound("domain", "domain with ID %q not found", TruncateInput(text))
	}
	n, err := ParseHost("domain", text)
	if err != nil {
		return nil, err
	}
	var found []*state.Domain
	for _, name := range CandidateDomainNames(n) {
		closer := found
		for _, d := range st.DomainsNamed(name) {
			if !slices.ContainsFunc(closer, func(c *state.Domain) bool { return c.Tenant == d.Tenant && c.State != state.DomainDeleting }) {
				found = append(found, d)
			}
		}
	}
	switch len(found) {
	case 0:
		return nil, NotFound("domain", "domain %q not found", n.Host())
	case 1:
		return found[0], nil
	}
	var ids, choices []string
	for _, d := range found[:min(len(found), maxListedAmbiguousDomains)] {
		ids = append(ids, d.ID.String())
		choices = append(choices, fmt.Sprintf("%s (%s, tenant %s, %s)", d.ID, d.Name.Host(), d.Tenant, d.State))
	}
	p := Errorf(http.StatusConflict, api.CodeAmbiguousDomain, "domain", "%s matches %d domains. Specify one by its ID: %s", n.Host(), len(found), strings.Join(choices, ", "))
	p.ConflictingDomainIDs = ids
	return nil, p
}

// CandidateDomainNames returns the names that a domain may have been given if its customer typed n,
// with the closest match first.
func CandidateDomainNames(n zone.Name) []zone.Name {
	names := []zone.Name{n}
	if RegisteredDomain(n) != n && n.FirstLabel() == "www" {
		n = n.Parent()
		names = append(names, n)
	}
	if delegated, r := platform.DomainToSetUpFor(n, RegisteredDomain(n), zone.ModeDelegated); r == nil && delegated != n {
		names = append(names, delegated)
	}
	return names
}
