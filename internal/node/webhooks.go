package node

import (
	"slices"

	"authd/internal/apiserver"
	"authd/internal/apiserver/events"
	"authd/internal/webhook"
)

// newWebhooks gives this node what sends events, when it leads, and test messages.
func (p *process) newWebhooks() *events.Webhooks {
	allow := p.config.Webhooks.Allow
	if p.config.Bootstrap.VerificationOff {
		allow = slices.Concat(allow, devNetworks)
	}
	return apiserver.NewWebhooks(webhook.New(allow, p.now), p.node.Keyring.DerivedKey, p.now)
}
