package request

import (
	"fmt"
	"net/http"
	"net/netip"
	"net/url"
	"slices"
	"strings"

	"golang.org/x/net/publicsuffix"

	"authd/api"
	"authd/internal/i18n"
	"authd/state"
	"authd/state/accounts"
	"authd/state/platform"
	"authd/zone"
	"authd/zone/dnsdata"
)

// ParseHost parses a host name from a request. An error refers to field.
func ParseHost(field, text string) (dnsdata.Name, error) {
	if text == "" {
		return "", InvalidField(field, "the DNS name is missing")
	}
	n, err := dnsdata.ParseHostInput(text)
	if err != nil {
		return "", InvalidField(field, "%s", err)
	}
	return n, nil
}

// ParseMailDomain is like [ParseHost], but also checks that mail can be sent from the name.
func ParseMailDomain(field, text string) (dnsdata.Name, error) {
	n, err := ParseHost(field, text)
	if err != nil {
		return "", err
	}
	if err := dnsdata.CheckMailDomain(n); err != nil {
		return "", InvalidField(field, "%s", err)
	}
	return n, nil
}

// ParseFromName parses an element of from_domains: a mail domain, or a wildcard such as *.desk.example.
func ParseFromName(field, text string) (dnsdata.Name, error) {
	text, isWildcard := strings.CutPrefix(strings.TrimSpace(text), "*.")
	n, err := ParseMailDomain(field, text)
	if err != nil || !isWildcard {
		return n, err
	}
	if n.Wildcard() == "" {
		return "", InvalidField(field, "%s is so long that no name can be below it", n.Host())
	}
	return n.Wildcard(), nil
}

// RelativeName returns n relative to apex, or "@" for the apex itself. It is the inverse of
// [dnsdata.ParseOwner], so it returns the absolute name if the relative one would be taken for another.
func RelativeName(n, apex dnsdata.Name) string {
	if n == apex {
		return "@"
	}
	relative := strings.TrimSuffix(n.String(), "."+apex.String())
	if other, err := dnsdata.ParseOwner(relative, apex); err == nil && other != n {
		return n.String()
	}
	return relative
}

// LookupRegistrableDomain returns the registrable domain of n according to this binary's public
// suffix list. If n is itself a public suffix, it returns n and true. The result must travel in the
// command, because nodes of different releases have different lists.
func LookupRegistrableDomain(n dnsdata.Name) (registrable dnsdata.Name, isSuffix bool) {
	etldPlusOne, err := publicsuffix.EffectiveTLDPlusOne(n.Host())
	if err != nil {
		return n, true
	}
	registrable, err = dnsdata.ParseName(etldPlusOne)
	if err != nil {
		return n, true
	}
	return registrable, false
}

// RegisteredDomain returns the registrable domain of n, or "" if n is a public suffix.
func RegisteredDomain(n dnsdata.Name) dnsdata.Name {
	registrable, isSuffix := LookupRegistrableDomain(n)
	if isSuffix {
		return ""
	}
	return registrable
}

// DomainBoughtFromRegistry returns the domain that contains n and was bought from a registry.
// Unlike [RegisteredDomain], it ignores private suffixes, such as those of free DNS providers: for
// a name below one, it returns the provider's domain.
func DomainBoughtFromRegistry(n dnsdata.Name) dnsdata.Name {
	for parent := range n.Parent().Suffixes() {
		publicSuffix, icann := publicsuffix.PublicSuffix(parent.Host())
		if publicSuffix == parent.Host() && (icann || parent.NumLabels() == 1) {
			break
		}
		n = parent
	}
	return n
}

// IsWebOrigin reports whether text is a web origin in the form that browsers compare: a lowercase
// scheme and host, and an optional port.
func IsWebOrigin(text string) bool {
	u := ParseWebURL(text)
	return u != nil && u.Scheme+"://"+u.Host == text && strings.ToLower(text) == text && !strings.HasSuffix(u.Host, ":")
}

// ParseLanguage returns the catalog's tag for the requested language. It returns "" if tag is
// empty, and an error if there is no such translation.
func ParseLanguage(catalog *i18n.Catalog, tag string) (string, error) {
	if tag == "" {
		return "", nil
	}
	l := catalog.Find(tag)
	if l == nil {
		return "", InvalidField("language",
			"unsupported language %q: must be one of %s", TruncateInput(tag), strings.Join(catalog.Tags(), ", "))
	}
	return l.Tag, nil
}

// ParseWebURL parses a URL that pages may link to, and returns nil if it is not acceptable. The
// scheme must be https, except that http is allowed on loopback for trying authd out.
func ParseWebURL(text string) *url.URL {
	u, err := url.Parse(text)
	if err != nil || u.Host == "" || u.User != nil || u.Opaque != "" || strings.ContainsAny(text, " \"'<>\\") {
		return nil
	}
	ip, err := netip.ParseAddr(u.Hostname())
	loopback := ip.IsLoopback() || u.Hostname() == "localhost"
	if err != nil && !loopback {
		if _, err := dnsdata.ParseHost(u.Hostname()); err != nil {
			return nil
		}
	}
	isLocalHTTP := u.Scheme == "http" && loopback
	if u.Scheme == "https" || isLocalHTTP {
		return u
	}
	return nil
}

// DomainPath is embedded in the input of operations whose path contains {domain}.
type DomainPath struct {
	Domain string `path:"domain" maxLength:"1024" example:"send.customer.example" doc:"The domain's name, its ID, or the name that the customer entered when it was added. For example, customer.example also matches send.customer.example."`
}

// FindExactDomain is like [Request.FindDomain], but accepts only the domain's own name or its ID.
// It is for changes that cannot be undone.
func (r *Request) FindExactDomain(text string) (*state.Domain, error) {
	d, err := r.FindDomain(text)
	if err != nil {
		return nil, err
	}
	isID := !strings.Contains(text, ".")
	if n, _ := dnsdata.ParseHostInput(text); !isID && n != d.Name {
		const format = "domain %q not found. If you mean %s, give that name or its ID"
		return nil, NotFound("domain", format, n.Host(), d.Name.Host())
	}
	return d, nil
}

// maxListedAmbiguousDomains limits the candidates that are listed in the error for an ambiguous
// name.
const maxListedAmbiguousDomains = 20

// FindDomain finds a domain by its ID, by its name, or by the name that its customer typed when it
// was added. It searches the domains of all tenants.
//
// The closest match of each tenant is a candidate. If there are several, FindDomain returns an
// error that asks for the ID. Anyone can add any name, so a tenant that has never verified the name
// counts only if no tenant has. An attacker can therefore neither take a customer's place nor delay
// an emergency.
//
// If the caller is an application, even another tenant's pending domain makes a name ambiguous. The
// application may be acting for that tenant, which must not reach the verified domain.
func (r *Request) FindDomain(text string) (*state.Domain, error) {
	st := r.State
	if id, err := state.ParseID(text); err == nil || !strings.Contains(text, ".") {
		if d, ok := st.Domain(id); ok {
			return d, nil
		}
		p := NotFound("domain", "domain with ID %q not found", TruncateInput(text))
		p.isPurged = st.IsTombstoned(id)
		return nil, p
	}
	n, err := ParseHost("domain", text)
	if err != nil {
		return nil, err
	}
	var owners []string
	for _, name := range CandidateDomainNames(n) {
		for _, d := range st.OnceVerifiedDomainsNamed(name) {
			if r.Caller.Role != accounts.RoleApp && !slices.Contains(owners, d.Tenant) {
				owners = append(owners, d.Tenant)
			}
		}
	}
	var found []*state.Domain
	for _, name := range CandidateDomainNames(n) {
		var named []*state.Domain
		for _, tenant := range owners {
			named = append(named, st.TenantDomainsNamed(tenant, name)...)
		}
		if len(owners) == 0 {
			named = st.DomainsNamed(name)
		}
		closer := found
		for _, d := range named {
			hides := func(c *state.Domain) bool { return c.Tenant == d.Tenant && c.State != state.DomainDeleting }
			if !slices.ContainsFunc(closer, hides) {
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
	p := Errorf(http.StatusConflict, api.CodeAmbiguousDomain, "domain",
		"%s matches %d domains. Specify one by its ID: %s", n.Host(), len(found), strings.Join(choices, ", "))
	p.ConflictingDomainIDs = ids
	return nil, p
}

// CandidateDomainNames returns the names that a domain may have been given if its customer typed n,
// with the closest match first.
func CandidateDomainNames(n dnsdata.Name) []dnsdata.Name {
	names := []dnsdata.Name{n}
	if RegisteredDomain(n) != n && n.FirstLabel() == "www" {
		n = n.Parent()
		names = append(names, n)
	}
	delegated, r := platform.DomainToSetUpFor(n, RegisteredDomain(n), zone.ModeDelegated)
	if r == nil && delegated != n {
		names = append(names, delegated)
	}
	return names
}
