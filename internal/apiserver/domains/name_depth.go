package domains

import (
	"cmp"
	"slices"

	"authd/internal/apiserver/request"
	"authd/state"
	"authd/state/apply"
	"authd/zone/dnsdata"
)

// maxNameLabels limits the labels of a new name, because DNS checks and lookups do work for each
// of its ancestors. Only the API enforces it, because a backup or an import by ID may bring deeper
// names that customers already use.
//
// A change of mode needs no check: it adds a label only to a registered domain, and the public
// suffix list has none that is deep enough.
const maxNameLabels = 10

// checkNameDepth rejects n if it has too many labels, unless one of the existing domains lists it or
// lies at or below it.
func checkNameDepth(field string, n dnsdata.Name, existing ...*state.Domain) error {
	hasName := func(d *state.Domain) bool { return d.Name.In(n) || slices.Contains(d.FromNames, n) }
	if n.NumLabels() <= maxNameLabels || slices.ContainsFunc(existing, hasName) {
		return nil
	}
	return request.InvalidField(field, "%s has %d labels, but at most %d are allowed: use a name with fewer dots",
		apply.QuoteName(n), n.NumLabels(), maxNameLabels)
}

// checkNewDomainDepth calls checkNameDepth for each name that the sender of c has chosen. The names
// of a deleted domain are not new, so that the caller learns how to restore it.
func checkNewDomainDepth(st state.State, c state.AddDomain) error {
	existing := st.TenantDomainsNamed(c.Tenant, c.Name)
	checkHost := func(field, label string) error {
		hasHost := func(d *state.Domain) bool {
			return d.CustomerNames.Bounce == label || d.CustomerNames.Tracking == label
		}
		if label == "" || slices.ContainsFunc(existing, hasHost) {
			return nil
		}
		host, _ := c.Name.Child(label) // setChosenHosts has parsed this name
		return checkNameDepth(field, host)
	}
	err := checkNameDepth("domain", c.Name, existing...)
	for _, n := range c.FromNames {
		err = cmp.Or(err, checkNameDepth("from_domains", n, existing...))
	}
	return cmp.Or(err,
		checkHost("return_path_domain", c.CustomerNames.Bounce),
		checkHost("tracking_domain", c.CustomerNames.Tracking))
}
