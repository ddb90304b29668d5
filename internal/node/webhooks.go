package node

import (
	"slices"

	"authd/internal/server"
	"authd/internal/server/events"
	"authd/internal/webhook"
)

// newWebhooks gives this node what sends events, when it leads, and test messages.
func (s *process) newWebhooks() *events.Webhooks {
	allow := s.config.Webhooks.Allow
	if s.config.Bootstrap.VerificationOff {
		allow = slices.Concat(allow, devNetworks)
	}
	return server.NewWebhooks(webhook.New(allow, s.now), s.node.Material.DerivedKey, s.now)
}
