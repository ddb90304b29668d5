package node

import (
	"context"
	"time"

	"authd/zone"
)

// dnsCookieSecretPollInterval is how soon a node adopts newly committed DNS cookie secrets. Until
// then it treats cookies that other nodes made with them as stale, and still answers.
const dnsCookieSecretPollInterval = time.Second

// syncDNSCookieSecrets passes the cluster's DNS cookie secrets to dns, and keeps them up to date in
// the background until ctx is done.
func (p *process) syncDNSCookieSecrets(ctx context.Context, dns *zone.Server) {
	update := func(last zone.CookieSecrets) zone.CookieSecrets {
		current := p.node.State().Nodes().CookieSecrets().ForServer()
		if current != last {
			dns.SetCookieSecrets(current)
		}
		return current
	}
	last := update(zone.CookieSecrets{})
	p.tasks.Go(func() {
		for sleep(ctx, dnsCookieSecretPollInterval) {
			last = update(last)
		}
	})
}
