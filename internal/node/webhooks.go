package node

import (
	"slices"

	"authd/internal/apiserver"
	"authd/internal/apiserver/events"
	"authd/internal/webhook"
)

// newWebhooks returns the node's webhook sender, which sends test messages and, on the leader,
// delivers events.
func (p *process) newWebhooks() *events.Webhooks {
	allow := p.config.Webhooks.AllowedPrivateNetworks
	if p.config.Demo.Enabled {
		allow = slices.Concat(allow, devNetworks)
	}
	return apiserver.NewWebhooks(webhook.New(allow, p.now), p.node.Keyring.DerivedKey, p.now)
}
