package apiserver

import (
	"slices"
	"time"

	"authd/api"
	"authd/internal/apiserver/request"
	"authd/state"
	"authd/state/accounts"
)

const (
	// minManyDomains is the smallest number of failing domains that is an issue. They must also be
	// a tenth of the verified ones, because platforms suspend spammers every day.
	minManyDomains = 10
	// maxSuspensionAge is how long a suspension may be a mistake. Older ones accumulate for ever.
	maxSuspensionAge = 24 * time.Hour
)

// addPools adds issues for the pools whose fallback address or second signature uses a domain that
// cannot sign.
func (l *issueList) addPools() {
	if slices.ContainsFunc(l.found, isUnresolvableZone) {
		return
	}
	for p := range l.st.PlatformConfig().Pools() {
		if p.Fallback.IsSet() && l.st.Sending().FallbackRoute(p, request.ClusterTime(l.st, l.now)).Signer == nil {
			const format = "the fallback address %s of pool %s is unusable, so mail that needs it is deferred"
			l.add(api.IssueFallbackUnusable, p.ID, format, p.Fallback, p.ID).Severity = api.IssueCritical
		}
		if _, err := l.st.Sending().CosigningDomain(p); err != nil {
			const format = "mail of pool %s gets no second signature: %v"
			l.add(api.IssueFallbackUnusable, p.ID, format, p.ID, err).Remedy = remedySecondSignature
		}
	}
}

// addFailingDomains adds a critical issue if many verified domains were recently suspended, or
// their mail fails DKIM since they got new keys. If that happens to many at once, the fault is
// probably the platform's, and not the customers'.
func (l *issueList) addFailingDomains() {
	many := max(minManyDomains, l.st.Lists().DomainCountInState(state.DomainVerified)/10)
	l.addSuspensions(many)
	if n := l.st.CountDomainsWithFailingMail(true, maxCountedDomains); n >= min(many, maxCountedDomains) {
		const format = "mail from at least %d domains has been failing DKIM at receivers since new keys were activated"
		l.add(api.IssueManyDomainsFailing, "new keys", format, n).Severity = api.IssueCritical
	}
}

// addSuspensions adds a critical issue if the recently suspended tenants together have as many
// verified domains as the argument many, or more.
func (l *issueList) addSuspensions(many int) {
	var tenants []*accounts.Tenant
	proven := 0 // includes deleted domains, but usually saves the scan
	oldest := request.ClusterTime(l.st, l.now) - int64(maxSuspensionAge/time.Second)
	for t := range l.st.Accounts().Tenants("") {
		if t.Suspended && t.SuspendedAt > oldest {
			tenants = append(tenants, t)
			proven += t.DomainCount - t.NeverVerifiedCount
		}
	}
	if proven < many {
		return
	}
	slices.SortStableFunc(tenants, func(a, b *accounts.Tenant) int { return b.DomainCount - a.DomainCount })
	var owners []string // of each verified domain
	for _, t := range tenants {
		for d := range l.st.DomainsOfTenant(t.ID, state.ID{}) {
			if d.State == state.DomainVerified {
				owners = append(owners, t.ID)
			}
			if len(owners) == many {
				const format = "applications must reject mail from at least %d domains of %s"
				names := countWithNames("suspended tenant", slices.Compact(owners))
				i := l.add(api.IssueManyDomainsFailing, api.SubjectSuspendedTenants, format, many, names)
				i.Severity = api.IssueCritical
				i.Remedy = remedySuspensions
				return
			}
		}
	}
}
