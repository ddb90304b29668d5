package node

import (
	"slices"

	"authd/internal/apiserver"
	"authd/internal/apiserver/events"
	"authd/internal/webhook"
)

// newWebhooks gives this node what sends events, when it leads, and test messages.
func (s *process) newWebhooks() *events.Webhooks {
	allow := s.config.Webhooks.Allow
	if s.config.Bootstrap.VerificationOff {
		allow = slices.Concat(allow, devNetworks)
	}
	return apiserver.NewWebhooks(webhook.New(allow, s.now), s.node.Keyring.DerivedKey, s.now)
}
