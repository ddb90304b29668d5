package accounts

import "slices"

// KeepTokens leaves a cluster its access tokens and log-outs when a backup takes the place of its data. A backup of the same cluster (own) would bring
// back those that were revoked since, and lose those that were made since. A new cluster takes those of the backup, because
// mail servers and tenants have them. But nobody knows which were revoked since, so it takes no admin tokens: it has its own.
func (a *Accounts) CarryOverTokens(live *Accounts, sameCluster bool) {
	for _, t := range slices.Collect(a.Tokens()) {
		if sameCluster || t.Scope == ScopeAdmin {
			a.dropToken(t)
		}
	}
	for t := range live.Tokens() {
		if tenant := t.Scope.Tenant(); tenant != "" {
			if _, ok := a.tenants.Get(tenant); !ok {
				continue
			}
		}
		a.storeToken(t)
	}
	a.endedSessions = live.endedSessions
	if sameCluster {
		a.revoked = live.revoked
	}
}

// KeepWebhooks leaves a cluster its webhooks when a backup takes the place of its data. Those of another
// cluster's backup get nothing until somebody says so: a copy of a platform must not speak to its customers.
// lastEvent is the number of the last event now, and at is the time.
func (a *Accounts) CarryOverWebhooks(live *Accounts, sameCluster bool, lastEvent uint64, now int64) {
	if sameCluster {
		a.webhooks = live.webhooks
	}
	a.webhooks = slices.DeleteFunc(slices.Clone(a.webhooks), func(h Webhook) bool {
		_, ok := a.tenants.Get(h.Tenant)
		return !ok && h.Tenant != ""
	})
	for i := range a.webhooks {
		h := &a.webhooks[i]
		h.After, h.FailingSince, h.RestoreNoticePending = lastEvent, 0, true
		h.Revision++
		if !sameCluster && h.DisabledReason == "" {
			h.DisabledReason, h.DisabledAt = "it came with the backup of another cluster", now
		}
	}
}
