package state

import (
	"slices"

	"authd/cluster/state/apply"
	"authd/cluster/state/platform"
	"authd/zone"
)

// A tenant's customer may not have added any records yet. Then the tenant can send as a name of its own below a
// domain of the platform's: From: orders@acme.notify-platform.example. Such a name is an ordinary domain with keys
// of its own. It belongs to the platform's tenant, so the sending tenant can neither read its keys nor change it.

// RewritePolicy is the DMARC policy of these names. It is strict, because they share a registered domain:
// otherwise, one tenant's signature would count for another's name.
const FallbackDMARCPolicy = "v=DMARC1; p=reject; adkim=s; aspf=s"

// Rewrite is the name as which a tenant can send.
type FallbackDomain struct {
	Name   zone.Name
	Parent *Domain // the platform's domain that the name is below
	// Domain is nil until the tenant needs the name for the first time.
	Domain *Domain
}

// RewriteFor is the name as which a tenant can send if no domain of its own can sign. ok is false if there is none.
func (st State) FallbackFor(tenant string) (fb FallbackDomain, ok bool) {
	t := st.tables()
	if t.settings().FallbackParent == "" {
		return fb, false
	}
	account, found := t.accounts.Tenant(tenant)
	if fb.Parent = t.ownerOf(t.settings().FallbackParent); !found || account.Suspended || fb.Parent == nil || fb.Parent.Tenant != t.settings().FallbackTenant || !st.CanSign(fb.Parent) {
		return fb, false
	}
	name, err := fb.Parent.Name.Child(tenant)
	if err != nil {
		return fb, false // it is too long
	}
	if fb.Name, fb.Domain = name, t.existingFallback(tenant); fb.Domain == nil {
		return fb, !t.isNameTaken(name, fb.Parent)
	}
	return fb, st.CanSign(fb.Domain)
}

// stands says whether something of the platform's is at a name below its domain already. Tenants' IDs may come from
// whoever opens an account, so one may be "www".
func (t *tables) isNameTaken(name zone.Name, parent *Domain) bool {
	if label := name.FirstLabel(); label == platform.LabelBounce || label == platform.LabelTracking {
		return true
	}
	isAtOrBelow := func(s zone.RRset) bool { return s.Owner.In(name) }
	return slices.ContainsFunc(parent.Records, isAtOrBelow) || slices.ContainsFunc(t.domainsNamed(name), func(d *Domain) bool { return !d.isUnproven() })
}

// RewriteOf is the domain as which a tenant sends, also while it is suspended; nil: none was made.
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

// senderSuspended says whether the tenant is suspended that sends as a name of the platform's.
func (t *tables) isSendingTenantSuspended(d *Domain) bool {
	sender, ok := t.accounts.Tenant(d.SendingTenant)
	return ok && sender.Suspended
}

// rewriteTenant is who has the domain below which tenants are to send. It refuses one for which authd does not answer.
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
