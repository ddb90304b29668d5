package state

import (
	"slices"

	"authd/cluster/state/apply"
	"authd/cluster/state/platform"
	"authd/zone"
)

// Until its customer has added the DNS records, a tenant can send from its own subdomain of one of
// the platform's domains, as in From: orders@acme.notify-platform.example. This fallback domain is
// an ordinary domain with its own keys. It belongs to the platform's tenant, so the sending
// tenant's token can neither read its keys nor change it.

// FallbackDMARCPolicy is the DMARC policy of fallback domains. It requires strict alignment because
// they share a registered domain, so one tenant's signature would otherwise pass for another's
// name.
const FallbackDMARCPolicy = "v=DMARC1; p=reject; adkim=s; aspf=s"

// A FallbackDomain is a subdomain of the platform from which a tenant can send while none of its
// own domains can sign.
type FallbackDomain struct {
	Name   zone.Name
	Parent *Domain // the platform's domain above Name
	// Domain is nil until the tenant first needs the name.
	Domain *Domain
}

// FallbackFor returns the fallback domain of tenant, which may not have been created yet. It
// reports false if the tenant cannot use one.
func (st State) FallbackFor(tenant string) (fb FallbackDomain, ok bool) {
	t := st.tables()
	if t.settings().FallbackParent == "" {
		return fb, false
	}
	account, found := t.accounts.Tenant(tenant)
	fb.Parent = t.ownerOf(t.settings().FallbackParent)
	if !found || account.Suspended || fb.Parent == nil || fb.Parent.Tenant != t.settings().FallbackTenant || !st.CanSign(fb.Parent) {
		return fb, false
	}
	name, err := fb.Parent.Name.Child(tenant)
	if err != nil {
		return fb, false // the name is too long
	}
	fb.Name = name
	fb.Domain = t.existingFallback(tenant)
	if fb.Domain == nil {
		return fb, !t.isNameTaken(name, fb.Parent)
	}
	return fb, st.CanSign(fb.Domain)
}

// isNameTaken reports whether the platform already uses name, a child of parent. Tenant IDs may be
// chosen by users, so one could be "www".
func (t *tables) isNameTaken(name zone.Name, parent *Domain) bool {
	if label := name.FirstLabel(); label == platform.LabelBounce || label == platform.LabelTracking {
		return true
	}
	isAtOrBelow := func(s zone.RRset) bool { return s.Owner.In(name) }
	return slices.ContainsFunc(parent.Records, isAtOrBelow) || slices.ContainsFunc(t.domainsNamed(name), func(d *Domain) bool { return !d.isUnproven() })
}

// ExistingFallback returns the fallback domain that was created for tenant, even if the tenant is
// suspended, or nil.
func (st State) ExistingFallback(tenant string) *Domain { return st.tables().existingFallback(tenant) }

func (t *tables) existingFallback(tenant string) *Domain {
	if t.settings().FallbackParent == "" {
		return nil
	}
	name, err := t.settings().FallbackParent.Child(tenant)
	if err != nil {
		return nil
	}
	for _, d := range t.domainsNamed(name) {
		if d.Tenant == t.settings().FallbackTenant && d.SendingTenant == tenant {
			return d
		}
	}
	return nil
}

// isSendingTenantSuspended reports whether d is the fallback domain of a suspended tenant.
func (t *tables) isSendingTenantSuspended(d *Domain) bool {
	sender, ok := t.accounts.Tenant(d.SendingTenant)
	return ok && sender.Suspended
}

// checkFallbackParent validates n as the parent of fallback domains, and returns the tenant that
// owns it. A new parent must be a verified delegated domain.
func (w clusterRules) checkFallbackParent(n zone.Name) (string, *apply.Rejection) {
	if n == "" || n == w.settings().FallbackParent {
		return ifElse(n == "", "", w.settings().FallbackTenant), nil
	}
	if !apply.IsCanonicalName(n) {
		return "", apply.Invalid("rewrite_below", "%s is no name of a domain", apply.QuoteName(n))
	}
	d := w.ownerOf(n)
	if d == nil || d.State != DomainVerified {
		return "", apply.Conflict("rewrite_below", "%s is no delegated domain that is verified here: add it for a tenant of your own, and delegate it", apply.QuoteName(n))
	}
	return d.Tenant, nil
}
