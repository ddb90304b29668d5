package accounts

import (
	"slices"
	"strings"
)

// KeepLiveTokens copies the access tokens and ended sessions of the live cluster into a, which was
// read from a backup.
//
// If the backup is of the same cluster, its tokens are discarded, because restoring them would
// revive revoked ones. A new cluster keeps the backup's tokens, which the platform's programs
// still hold. It drops the backup's admin tokens, however, because they may have been revoked since
// and it has its own. It also drops those of the lost nodes' milters.
func (a *Accounts) KeepLiveTokens(live *Accounts, sameCluster bool) {
	for _, t := range slices.Collect(a.Tokens()) {
		if sameCluster || t.Role == RoleAdmin || strings.HasPrefix(t.Note, MilterNotePrefix) {
			a.dropToken(t)
		}
	}
	for t := range live.Tokens() {
		a.storeToken(t)
	}
	a.endedSessions = live.endedSessions
	if sameCluster {
		a.revokedTokens = live.revokedTokens
	}
}

// ReplaceOrDisableWebhooks adjusts the webhooks of a, which was read from a backup. If the backup
// is of the same cluster, the live cluster's webhooks replace them. Otherwise they are disabled, so
// that a copy of a platform does not notify its customers. Delivery continues after the event
// lastEvent.
func (a *Accounts) ReplaceOrDisableWebhooks(live *Accounts, sameCluster bool, lastEvent uint64, now int64) {
	if sameCluster {
		a.webhooks = live.webhooks
	}
	a.webhooks = slices.Clone(a.webhooks)
	for i := range a.webhooks {
		h := &a.webhooks[i]
		h.LastDeliveredSeq = lastEvent
		h.FailingSince = 0
		h.RestoreNoticePending = true
		h.CursorRevision++
		if !sameCluster && h.DisabledReason == "" {
			h.DisabledReason = "it was restored from another cluster's backup"
			h.FailingSince = now
		}
	}
}
