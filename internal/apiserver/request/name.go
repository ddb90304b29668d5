package request

import (
	"net/netip"
	"net/url"
	"strconv"
	"strings"

	"golang.org/x/net/publicsuffix"

	"authd/internal/i18n"
	"authd/zone"
)

// Host reads a name that somebody claims or points at.
func ParseHost(field, text string) (zone.Name, error) {
	if text == "" {
		return "", Invalid(field, "a name is missing")
	}
	n, err := zone.ParseHostInput(text)
	if err != nil {
		return "", Invalid(field, "%s", err)
	}
	return n, nil
}

// MailDomain reads a name from which mail is to be sent.
func ParseMailDomain(field, text string) (zone.Name, error) {
	n, err := ParseHost(field, text)
	if err != nil {
		return "", err
	}
	if err := zone.CheckMailDomain(n); err != nil {
		return "", Invalid(field, "%s", err)
	}
	return n, nil
}

// CheckPolicy refuses a DMARC policy that receivers would not read; empty is none.
func CheckDMARCPolicy(text string) error {
	if text == "" {
		return nil
	}
	if err := zone.CheckDMARCPolicy(text); err != nil {
		return Invalid("dmarc", "%s", err)
	}
	return nil
}

// Hosts reads several.
func ParseHosts(field string, texts []string) ([]zone.Name, error) {
	var names []zone.Name
	for i, text := range texts {
		n, err := ParseHost(IndexedField(field, i), text)
		if err != nil {
			return nil, err
		}
		names = append(names, n)
	}
	return names, nil
}

// Owner reads the name of a record within a zone.
func ParseOwner(field, text string, apex zone.Name) (zone.Name, error) {
	n, err := zone.ParseOwner(text, apex)
	if err != nil {
		return "", Invalid(field, "%s", err)
	}
	return n, nil
}

// Relative is Owner's opposite, for replies.
func RelativeName(n, apex zone.Name) string {
	if n == apex {
		return "@"
	}
	return strings.TrimSuffix(n.String(), "."+apex.String())
}

// Addresses reads several IP addresses.
func ParseAddresses(field string, texts []string) ([]netip.Addr, error) {
	var addrs []netip.Addr
	for i, text := range texts {
		a, err := netip.ParseAddr(text)
		if err != nil || a.Zone() != "" || a.Is4In6() {
			return nil, Invalid(IndexedField(field, i), "%q is not an IP address", Truncate(text))
		}
		addrs = append(addrs, a)
	}
	return addrs, nil
}

// Registrable is what this binary's public suffix list knows of a name. It
// travels in the command, because nodes of two releases have two lists.
func LookupRegistrableDomain(n zone.Name) (registrable zone.Name, isSuffix bool) {
	text := n.Host()
	if publicSuffix, _ := publicsuffix.PublicSuffix(text); publicSuffix == text {
		return n, true
	}
	etldPlusOne, err := publicsuffix.EffectiveTLDPlusOne(text)
	if err != nil {
		return n, true
	}
	registrable, err = zone.ParseName(etldPlusOne)
	if err != nil {
		return n, true
	}
	return registrable, false
}

// Registered is the registrable domain that a name is in; empty: the name is a public suffix.
func RegisteredDomain(n zone.Name) zone.Name {
	registrable, isSuffix := LookupRegistrableDomain(n)
	if isSuffix {
		return ""
	}
	return registrable
}

// Paid is the domain that a name is in and for which somebody pays a registry. Below the suffixes of private companies,
// such as free DNS hosts, it is theirs.
func RegistryDomain(n zone.Name) zone.Name {
	for parent := n.Parent(); parent != zone.Root; parent = parent.Parent() {
		publicSuffix, icann := publicsuffix.PublicSuffix(parent.Host())
		if publicSuffix == parent.Host() && (icann || parent.NumLabels() == 1) {
			break
		}
		n = parent
	}
	return n
}

// Indexed names an element of a list: mx[0].
func IndexedField(field string, i int) string { return field + "[" + strconv.Itoa(i) + "]" }

// IsOrigin says whether a text is a scheme, a host and perhaps a port, in the form in which browsers compare
// them.
func IsOrigin(text string) bool {
	u := ParseWebURL(text)
	return u != nil && u.Scheme+"://"+u.Host == text && strings.ToLower(text) == text && !strings.HasSuffix(u.Host, ":")
}

// Language finds the name of a language as the pages have it. Empty: nobody chose one.
func ParseLanguage(catalog *i18n.Catalog, tag string) (string, error) {
	if tag == "" {
		return "", nil
	}
	l := catalog.Find(tag)
	if l == nil {
		return "", Invalid("language", "there are no pages in the language %q, only in %s", Truncate(tag), strings.Join(catalog.Tags(), ", "))
	}
	return l.Tag, nil
}

// WebAddress reads the address of a page that a link may point to; nil: it is none. Plain http is for
// loopback, where people try authd.
func ParseWebURL(text string) *url.URL {
	u, err := url.Parse(text)
	if err != nil || u.Host == "" || u.User != nil || u.Opaque != "" || strings.ContainsAny(text, " \"'<>\\") {
		return nil
	}
	ip, err := netip.ParseAddr(u.Hostname())
	loopback := ip.IsLoopback() || u.Hostname() == "localhost"
	if err != nil && !loopback {
		if _, err := zone.ParseHost(u.Hostname()); err != nil {
			return nil
		}
	}
	if u.Scheme == "https" || u.Scheme == "http" && loopback {
		return u
	}
	return nil
}
