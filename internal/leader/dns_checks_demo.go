package leader

import (
	"context"

	"authd/cluster/state"
	"authd/internal/dnscheck"
)

// demoRounds is in how many rounds the leader checks each of these domains once: a demo must not keep the machine busy.
const demoRoundsPerCheck = 3

// maxDemo is how many domains are checked so. Somebody may try authd dev with a hundred thousand.
const maxDemoDomains = 100

// demoDomains are the domains whose records are looked for: the first ones by ID.
func demoDomains(st state.State) (list []*state.Domain) {
	domains, tenant := st.Domains(state.ID{}), st.Settings().DemoTenant
	if tenant != state.AllTenants {
		domains = st.DomainsOfTenant(tenant, state.ID{})
	}
	for d := range domains {
		if list = append(list, d); len(list) == maxDemoDomains {
			break
		}
	}
	return list
}

// demo checks the domains that are verified although verification is off. authd dev plays the DNS of these
// customers, and somebody changes a record there to see what happens. So the leader checks again and again, and one check
// decides.
func (c *dnsChecker) checkDemoDomains(st state.State, round int) {
	for i, d := range demoDomains(st) {
		if (i+round)%demoRoundsPerCheck != 0 || d.State == state.DomainDeleting || c.term.ctx.Err() != nil {
			continue
		}
		ctx, cancel := context.WithTimeout(c.term.ctx, helperCheckTimeout)
		report, err := dnscheck.CheckFull(ctx, c.term.Prober, st, d)
		cancel()
		now := c.term.Now().Unix()
		if obs := report.Command(); err == nil && d.IsChangedByCheck(obs, now) {
			c.commitObservation(c.term.ctx, obs)
		}
		c.mu.Lock()
		c.storeResult(d.ID, NewDNSCheckStatus(report, err, max(now, c.term.Node.State().Time())))
		c.mu.Unlock()
	}
}
