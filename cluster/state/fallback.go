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

// FromRewriteDMARCPolicy is the DMARC policy of fallback domains. It requires strict alignment
// because they share a registered domain, so one tenant's signature would otherwise pass for
// another's name.
const FromRewriteDMARCPolicy = "v=DMARC1; p=reject; adkim=s; aspf=s"

// A FromRewriteDomain is a subdomain of the platform from which a tenant can send while none of its
// own domains can sign.
type FromRewriteDomain struct {
	Name       zone.Name
	BaseDomain *Domain // the platform's domain above Name
	// Domain is nil until the tenant first needs the name.
	Domain *Domain
}

// FromRewriteDomainFor returns the fallback domain of tenant, which may not have been created yet.
// It reports false if the tenant cannot use one.
func (st State) FromRewriteDomainFor(tenant string) (fb FromRewriteDomain, ok bool) {
	t := st.tables()
	if t.settings().FromRewriteBase == "" {
		return fb, false
	}
	account, found := t.accounts.Tenant(tenant)
	fb.BaseDomain = t.domainOwningZone(t.settings().FromRewriteBase)
	if !found || account.Suspended || fb.BaseDomain == nil || fb.BaseDomain.Tenant != t.settings().FromRewriteBaseOwner || !st.CanSign(fb.BaseDomain) {
		return fb, false
	}
	name, err := fb.BaseDomain.Name.Child(tenant)
	if err != nil {
		return fb, false // the name is too long
	}
	fb.Name = name
	fb.Domain = t.existingFromRewriteDomain(tenant)
	if fb.Domain == nil {
		return fb, !t.isFromRewriteNameTaken(name, fb.BaseDomain)
	}
	return fb, st.CanSign(fb.Domain)
}

// isFromRewriteNameTaken reports whether the platform already uses name, a child of parent. Tenant
// IDs may be chosen by users, so one could be "www".
func (t *tables) isFromRewriteNameTaken(name zone.Name, parent *Domain) bool {
	if label := name.FirstLabel(); label == platform.BounceSubtreeLabel || label == platform.TrackingSubtreeLabel {
		return true
	}
	isAtOrBelow := func(s zone.RRset) bool { return s.Owner.In(name) }
	return slices.ContainsFunc(parent.Records, isAtOrBelow) || slices.ContainsFunc(t.domainsNamed(name), func(d *Domain) bool { return !d.isUnproven() })
}

// ExistingFromRewriteDomain returns the fallback domain that was created for tenant, even if the
// tenant is suspended, or nil.
func (st State) ExistingFromRewriteDomain(tenant string) *Domain {
	return st.tables().existingFromRewriteDomain(tenant)
}

func (t *tables) existingFromRewriteDomain(tenant string) *Domain {
	if t.settings().FromRewriteBase == "" {
		return nil
	}
	name, err := t.settings().FromRewriteBase.Child(tenant)
	if err != nil {
		return nil
	}
	for _, d := range t.domainsNamed(name) {
		if d.Tenant == t.settings().FromRewriteBaseOwner && d.FromRewriteTenant == tenant {
			return d
		}
	}
	return nil
}

// isFromRewriteTenantSuspended reports whether d is the fallback domain of a suspended tenant.
func (t *tables) isFromRewriteTenantSuspended(d *Domain) bool {
	sender, ok := t.accounts.Tenant(d.FromRewriteTenant)
	return ok && sender.Suspended
}

// checkFromRewriteBase validates n as the parent of fallback domains, and returns the tenant that
// owns it. A new parent must be a verified delegated domain.
func (w clusterRules) checkFromRewriteBase(n zone.Name) (string, *apply.Rejection) {
	if n == "" || n == w.settings().FromRewriteBase {
		return ifElse(n == "", "", w.settings().FromRewriteBaseOwner), nil
	}
	if !apply.IsCanonicalName(n) {
		return "", apply.Invalid("fallback_domain", "%s is not a domain name", apply.QuoteName(n))
	}
	d := w.domainOwningZone(n)
	if d == nil || d.State != DomainVerified {
		return "", apply.Conflict("fallback_domain", "%s is not a verified delegated domain in this cluster: add it under your own tenant, and delegate it to authd", apply.QuoteName(n))
	}
	return d.Tenant, nil
}
