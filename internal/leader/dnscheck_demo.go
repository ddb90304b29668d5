package leader

import (
	"context"

	"authd/cluster/state"
	"authd/internal/dnscheck"
)

// roundsPerDemoDNSCheck is the number of rounds between two checks of a domain in development mode.
// It keeps the demo from using too much CPU.
const roundsPerDemoDNSCheck = 3

// maxDemoDomains limits the domains that are checked in development mode, where a user may create a
// hundred thousand.
const maxDemoDomains = 100

// demoDomains returns the domains that are checked in development mode: those of the demo tenant
// with the lowest IDs.
func demoDomains(st state.State) (list []*state.Domain) {
	domains := st.Domains(state.ID{})
	tenant := st.Settings().AlwaysVerifyTenant
	if tenant != state.VerifyAllTenants {
		domains = st.DomainsOfTenant(tenant, state.ID{})
	}
	for d := range domains {
		list = append(list, d)
		if len(list) == maxDemoDomains {
			break
		}
	}
	return list
}

// checkDemoDomains runs one round of checks in development mode, where verification is otherwise
// off. The command authd dev simulates these customers' DNS, and a user edits records there to see
// the effect. The checks are therefore frequent, and a single one decides.
func (c *dnsChecker) checkDemoDomains(st state.State, round int) {
	for i, d := range demoDomains(st) {
		if (i+round)%roundsPerDemoDNSCheck != 0 || d.State == state.DomainDeleting || c.term.ctx.Err() != nil {
			continue
		}
		ctx, cancel := context.WithTimeout(c.term.ctx, helperDNSCheckTimeout)
		report, err := dnscheck.CheckFull(ctx, c.term.Prober, st, d)
		cancel()
		now := c.term.Now().Unix()
		if obs := report.Command(); err == nil && d.WouldChangeOnDNSCheck(obs, now) {
			_ = c.commitObservation(c.term.ctx, obs) // a later round tries again
		}
		c.mu.Lock()
		c.storeResult(d.ID, NewDNSCheckStatus(report, err, max(now, c.term.Node.State().Time())))
		c.mu.Unlock()
	}
}
