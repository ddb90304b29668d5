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
func demoDomains(m state.Machine) (all []*state.Domain) {
	domains, tenant := m.Domains(state.ID{}), m.Settings().DemoTenant
	if tenant != state.EveryTenant {
		domains = m.DomainsOf(tenant, state.ID{})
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
func (c *dnsChecks) demo(m state.Machine, round int) {
	for i, d := range demoDomains(m) {
		if (i+round)%demoRounds != 0 || d.State == state.Leaving || c.term.ctx.Err() != nil {
			continue
		}
		ctx, cancel := context.WithTimeout(c.term.ctx, checkTime)
		report, err := dnscheck.Full(ctx, c.term.Customers, m, d)
		cancel()
		now := c.term.Now().Unix()
		if news := report.Command(); err == nil && d.DNSCheckChanges(news, now) {
			c.propose(c.term.ctx, news)
		}
		c.mu.Lock()
		c.record(d.ID, NewDNSCheckState(report, err, max(now, c.term.Node.Machine().Time())))
		c.mu.Unlock()
	}
}
