package domains

import (
	"context"
	"strings"

	"authd/api"
	"authd/cluster/state"
	"authd/internal/apiserver/request"
	"authd/zone"
)

const (
	maxSearchResults = 20
	maxSearchedNames = 2_000 // names that a search scans
)

// searchDomains returns the best matches for in.Query that pass the other filters.
func (h *API) searchDomains(ctx context.Context, in *listDomainsInput) (out api.DomainList, err error) {
	req := request.FromContext(ctx)
	if in.Cursor != "" {
		return out, request.InvalidField("cursor", "a search has only one page: use a longer q instead")
	}
	release, err := h.Acquire(ctx)
	if err != nil {
		return out, err
	}
	defer release()
	text := strings.ToLower(strings.Trim(zone.NormalizeHostInput(in.Query), "."))
	domains := searchByID(req.State, text)
	for _, name := range searchTerms(text) {
		if len(domains) > 0 {
			break
		}
		if in.Tenant != "" {
			domains, out.Truncated = searchTenantDomains(req.State, in.Tenant, name)
		} else {
			domains, out.Truncated = searchAllDomains(req.State, name)
		}
	}
	out.Items = []api.Domain{}
	for _, d := range domains {
		switch {
		case !in.matches(d):
		case len(out.Items) == in.Limit:
			out.Truncated = true
		default:
			out.Items = append(out.Items, ViewDomainIn(req.State, d, req.Language()))
		}
	}
	return out, nil
}

// searchTerms returns text, unless it is empty. If text is a host name, its ancestors up to the
// registered domain follow.
func searchTerms(text string) []string {
	if text == "" {
		return nil
	}
	terms := []string{text}
	if n, err := zone.ParseHost(text); err == nil {
		for suffix := range n.SuffixesBelow(request.RegisteredDomain(n)) {
			terms = append(terms, suffix.Parent().Host())
		}
	}
	return terms
}

// searchByID returns the domain whose ID is one of the labels in text. Users often paste the names
// that their records point to.
func searchByID(st state.State, text string) []*state.Domain {
	for label := range strings.SplitSeq(text, ".") {
		if id, err := state.ParseID(label); err == nil {
			if d, ok := st.Domain(id); ok {
				return []*state.Domain{d}
			}
		}
	}
	return nil
}

// searchAllDomains searches the domains of all tenants. It lists verified domains first, because an
// attacker could fill the results by claiming a customer's name in many accounts.
func searchAllDomains(st state.State, text string) (found []*state.Domain, more bool) {
	found, more = st.SearchDomains(text, maxSearchResults, maxSearchedNames, func(d *state.Domain) bool { return d.VerifiedAt != 0 })
	if len(found) < maxSearchResults {
		unproven, moreOthers := st.SearchDomains(text, maxSearchResults-len(found), maxSearchedNames, func(d *state.Domain) bool { return d.VerifiedAt == 0 })
		return append(found, unproven...), more || moreOthers
	}
	return found, more
}

// searchTenantDomains returns the tenant's domains whose names contain text.
func searchTenantDomains(st state.State, tenant, text string) (found []*state.Domain, more bool) {
	scanned := 0
	for d := range st.DomainsOfTenant(tenant, state.ID{}) {
		scanned++
		if len(found) == maxSearchResults || scanned > request.MaxScanPerPage {
			return found, true
		}
		if text != "" && strings.Contains(d.Name.Host(), text) {
			found = append(found, d)
		}
	}
	return found, false
}
