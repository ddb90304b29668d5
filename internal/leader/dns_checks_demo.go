package leader

import (
	"context"

	"authd/cluster/state"
	"authd/internal/dnscheck"
)

// demoRounds is in how many rounds the leader checks each of these domains once: a demo must not keep the machine busy.
const demoRounds = 3

// maxDemo is how many domains are checked so. Somebody may try authd dev with a hundred thousand.
const maxDemo = 100

// demoDomains are the domains whose records are looked for: the first ones by ID.
func demoDomains(m state.State) (all []*state.Domain) {
	domains, tenant := m.Domains(state.ID{}), m.Settings().DemoTenant
	if tenant != state.AllTenants {
		domains = m.DomainsOfTenant(tenant, state.ID{})
	}
	for d := range domains {
		if all = append(all, d); len(all) == maxDemo {
			break
		}
	}
	return all
}

// demo checks the domains that are verified although verification is off. authd dev plays the DNS of these
// customers, and somebody changes a record there to see what happens. So the leader checks again and again, and one check
// decides.
func (c *dnsChecks) demo(m state.State, round int) {
	for i, d := range demoDomains(m) {
		if (i+round)%demoRounds != 0 || d.State == state.DomainDeleting || c.term.ctx.Err() != nil {
			continue
		}
		ctx, cancel := context.WithTimeout(c.term.ctx, checkTime)
		report, err := dnscheck.CheckFull(ctx, c.term.Prober, m, d)
		cancel()
		now := c.term.Now().Unix()
		if news := report.Command(); err == nil && d.IsChangedByCheck(news, now) {
			c.propose(c.term.ctx, news)
		}
		c.mu.Lock()
		c.record(d.ID, NewDNSCheckStatus(report, err, max(now, c.term.Node.State().Time())))
		c.mu.Unlock()
	}
}
