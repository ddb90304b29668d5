package node

import (
	"context"
	"time"

	"authd/zone"
)

// cookiePoll is how soon a node takes up secrets that were committed. Cookies made
// with them elsewhere count as old until then, and are answered.
const cookiePollInterval = time.Second

// followCookies gives the DNS server the cluster's cookie secrets, at once and
// whenever they change, until ctx is done.
func (p *process) syncCookieSecrets(ctx context.Context, dns *zone.Server) {
	update := func(last zone.CookieSecrets) zone.CookieSecrets {
		current := p.node.State().Nodes().CookieSecrets().ForServer()
		if current != last {
			dns.SetCookieSecrets(current)
		}
		return current
	}
	last := update(zone.CookieSecrets{})
	p.tasks.Go(func() {
		tick := time.NewTicker(cookiePollInterval)
		defer tick.Stop()
		for {
			select {
			case <-ctx.Done():
				return
			case <-tick.C:
				last = update(last)
			}
		}
	})
}
