package domains

import (
	"cmp"
	"context"
	"slices"
	"strings"

	"golang.org/x/net/idna"
	"golang.org/x/net/publicsuffix"

	"authd/api"
	"authd/internal/apiserver/request"
	"authd/state"
	"authd/zone/dnsdata"
)

const maxSearchResults = 20

// searchDomains returns the best matches for in.Query or in.From that pass the other filters.
func (a *API) searchDomains(ctx context.Context, in *listDomainsInput) (out api.DomainList, err error) {
	req := request.FromContext(ctx)
	if in.Cursor != "" {
		return out, request.InvalidField("cursor", "a search has only one page: use a longer q instead")
	}
	release, err := a.Acquire(ctx)
	if err != nil {
		return out, err
	}
	defer release()
	text := strings.ToLower(strings.Trim(dnsdata.NormalizeHostInput(cmp.Or(in.From, in.Query)), "."))
	domains := searchByID(req.State, text)
	mayBePartial := in.From == "" && !strings.ContainsAny(in.Query, "@/") // not an address or a URL
	if len(domains) == 0 && text != "" {
		domains, out.Truncated = searchByName(req.State, in.Tenant, text, mayBePartial)
	}
	if in.From != "" {
		from, err := request.ParseHost("from", in.From)
		if err != nil {
			return out, err
		}
		domains, out.Truncated = chooseDomains(req.State, from, in.Tenant, domains), false
	}
	out.Items = []api.Domain{}
	for _, d := range domains {
		switch {
		case !in.matches(d):
		case len(out.Items) == in.Limit:
			out.Truncated = true
		default:
			out.Items = append(out.Items, in.view(req.State, d, req.Language()))
		}
	}
	return out, nil
}

// searchByName returns the domains whose names are at or below text. If there are none, it tries
// each ancestor of text in turn. If tenant is not empty, it searches only that tenant's domains.
// more reports whether it has omitted further matches.
//
// If mayBePartial is set, it also returns domains whose names merely contain text, unless a domain
// has exactly that name, or the results came from an ancestor.
func searchByName(st state.State, tenant, text string, mayBePartial bool) (found []*state.Domain, more bool) {
	for i, name := range searchNames(text) {
		if tenant == "" {
			found, more = st.Lists().DomainsAtOrBelow(name, maxSearchResults)
		} else {
			found, more = searchTenantDomains(st, tenant, func(n dnsdata.Name) bool { return n.In(name) })
		}
		if len(found) > 0 {
			mayBePartial = mayBePartial && i == 0 && !more
			break
		}
	}
	switch {
	case !mayBePartial, slices.ContainsFunc(found, func(d *state.Domain) bool { return d.Name.Host() == text }):
		return found, more
	case tenant != "":
		return searchTenantDomains(st, tenant, func(n dnsdata.Name) bool { return hostContains(n.Host(), text) })
	}
	return appendPartialMatches(found, st, text)
}

// searchNames returns the name text and its ancestors up to the registered domain, or nil if text is
// no host name.
func searchNames(text string) []dnsdata.Name {
	n, err := dnsdata.ParseHost(text)
	if err != nil {
		return nil
	}
	names := []dnsdata.Name{n}
	for suffix := range n.SuffixesBelow(request.RegisteredDomain(n)) {
		names = append(names, suffix.Parent())
	}
	return names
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

// chooseDomains returns the domain that authd would use for tenant's mail from the name from. If
// tenant is empty, it returns such a domain for each tenant that owns the name or waits for it, or
// else for each tenant of the domains in matches. It omits domains that were never verified, unless
// it has found no others.
func chooseDomains(st state.State, from dnsdata.Name, tenant string, matches []*state.Domain) (found []*state.Domain) {
	tenants := []string{tenant}
	if tenant == "" {
		c := st.Sending().ChooseDomain(from, state.AllDomainsFilter())
		if tenants = c.Owners; len(tenants) == 0 && c.Awaited != nil {
			tenants = []string{c.Awaited.Tenant}
		}
	}
	if len(tenants) == 0 {
		for _, d := range matches {
			tenants = append(tenants, d.Tenant)
		}
	}
	tenants = slices.Compact(slices.Sorted(slices.Values(tenants)))
	for _, tenant := range tenants[:min(len(tenants), maxSearchResults)] {
		if d := st.Sending().ChooseDomain(from, state.TenantDomainFilter(tenant)).Intended; d != nil {
			found = append(found, d)
		}
	}
	if proven := slices.DeleteFunc(slices.Clone(found), (*state.Domain).WasNeverVerified); len(proven) > 0 {
		return proven
	}
	return found
}

// appendPartialMatches adds the other domains whose names contain text to found, and reports whether
// there were too many. Those whose registered domain begins with text come first.
func appendPartialMatches(found []*state.Domain, st state.State, text string) (_ []*state.Domain, more bool) {
	fragments := strings.Split(text, ".")
	for i, f := range fragments {
		if strings.HasPrefix(f, aLabelPrefix) {
			fragments[i] = aLabelPrefix
		}
	}
	for _, match := range []func(host string) bool{
		func(host string) bool {
			registered, _ := publicsuffix.EffectiveTLDPlusOne(host) // "" for a public suffix
			return strings.HasPrefix(registered, text)
		},
		func(host string) bool { return hostContains(host, text) },
	} {
		for d := range st.Lists().DomainsMatching(fragments, match) {
			if slices.ContainsFunc(found, func(other *state.Domain) bool { return other.ID == d.ID }) {
				continue
			}
			if len(found) == maxSearchResults {
				return found, true
			}
			found = append(found, d)
		}
	}
	return found, false
}

// aLabelPrefix begins the ASCII form of an internationalized label (RFC 5890, section 2.3.2.1).
const aLabelPrefix = "xn--"

// hostContains reports whether host contains text. Both are in ASCII form. The ASCII form of "büch" is
// no part of that of "bücher", so it also compares both in Unicode.
func hostContains(host, text string) bool {
	if isFound := strings.Contains(host, text); isFound || !strings.Contains(text, aLabelPrefix) {
		return isFound
	}
	name, _ := idna.ToUnicode(host)
	part, err := idna.ToUnicode(text)
	return err == nil && part != "" && strings.Contains(name, part)
}

// searchTenantDomains returns the tenant's domains whose names match.
func searchTenantDomains(st state.State, tenant string, match func(dnsdata.Name) bool) (_ []*state.Domain, more bool) {
	var found []*state.Domain
	for d := range st.Lists().TenantDomainsMatching(tenant, match) {
		if len(found) == maxSearchResults {
			return found, true
		}
		found = append(found, d)
	}
	return found, false
}
