package events

import (
	"context"
	"encoding/json"
	"fmt"
	"slices"
	"sync"
	"time"

	"authd/api"
	"authd/cluster/state"
	"authd/cluster/state/accounts"
	"authd/cluster/state/audit"
	"authd/internal/apiserver/request"
	"authd/internal/leader"
	"authd/internal/webhook"
)

// maxWebhookMessageSize is the size in bytes above which the domain is omitted from a message.
// Standard Webhooks recommends this limit.
const maxWebhookMessageSize = 20_000

// Webhooks builds, signs and sends webhook messages. It is safe for concurrent use. All exported
// fields are required.
type Webhooks struct {
	// Sender posts the messages.
	Sender *webhook.Sender
	// DeriveKey derives the webhook secrets. See [keyring.Keyring.DerivedKey].
	DeriveKey func(purpose string) ([32]byte, error)
	// Now returns the current time.
	Now func() time.Time
	// ViewDomain returns a domain as GET /v1/domains presents it.
	ViewDomain func(state.State, *state.Domain) api.Domain
	// SetupLink returns the domain's setup link as if it had been created at the given time, or ""
	// if there is none.
	SetupLink func(st state.State, d *state.Domain, createdAt time.Time) string

	mu sync.Mutex
	// nextUnprovenSendAt is the earliest time for the next message of a tenant without a verified
	// domain. It is guarded by mu.
	nextUnprovenSendAt time.Time
}

// Tenants do not prove that they own a webhook's receiver, because most receivers are third-party
// services that could not answer a challenge. Instead, the traffic that can be directed at a victim
// is limited. Accounts are free, so all tenants without a verified domain share one message per
// unprovenTenantSendInterval on each node. A message that would wait longer than
// unprovenTenantQueueTimeout is retried after unprovenTenantRetryDelay. Other tenants have paid for
// a domain, and are limited only by their rate of changes.
const (
	unprovenTenantSendInterval = 100 * time.Millisecond
	unprovenTenantQueueTimeout = 10 * time.Second
	unprovenTenantRetryDelay   = time.Minute
)

// waitToSend blocks until a message may be sent to hook. It returns false if the wait would be too
// long or ctx is done.
func (w *Webhooks) waitToSend(ctx context.Context, st state.State, hook *accounts.Webhook) bool {
	if tenant, ok := st.Accounts().Tenant(hook.Tenant); hook.Tenant == "" || ok && tenant.IsProven() {
		return true
	}
	w.mu.Lock()
	now := time.Now()
	sendAt := w.nextUnprovenSendAt
	if sendAt.Before(now) {
		sendAt = now
	}
	if sendAt.Sub(now) > unprovenTenantQueueTimeout {
		w.mu.Unlock()
		return false
	}
	w.nextUnprovenSendAt = sendAt.Add(unprovenTenantSendInterval)
	w.mu.Unlock()
	select {
	case <-time.After(sendAt.Sub(now)):
		return true
	case <-ctx.Done():
		return false
	}
}

// deriveSecret returns the signing secret of hook for the given generation. Secrets are never
// stored.
func (w *Webhooks) deriveSecret(hook *accounts.Webhook, generation uint32) ([32]byte, error) {
	return w.DeriveKey(fmt.Sprintf("webhook %s %d", hook.ID, generation))
}

// Deliver sends one event to one receiver. It is the function for [leader.Config.DeliverWebhook].
func (w *Webhooks) Deliver(ctx context.Context, d leader.WebhookDelivery) leader.WebhookDeliveryResult {
	m := api.WebhookMessage{Type: api.WebhookEventsMissed, Timestamp: w.Now().UTC().Truncate(time.Second)}
	if d.Event == nil {
		m.Data.MissedEvents = &api.MissedEvents{FirstSeq: d.FirstMissingSeq, LastSeq: d.LastMissingSeq, CausedByRestore: d.FirstMissingSeq == 0}
	} else {
		m = w.buildMessage(d.State, &d.Webhook, d.Event)
		if m.Data.Domain != nil {
			// The receiver is allowed to see the domain.
			m.Data.SetupURL = w.setupLinkForEvent(d.State, d.Event)
		}
	}
	return leader.WebhookDeliveryResult(w.post(ctx, d.State, &d.Webhook, d.ID, m))
}

// buildMessage returns the message for e. It includes the current state of the event's domain if
// the owner of hook may see it.
func (w *Webhooks) buildMessage(st state.State, hook *accounts.Webhook, e *audit.Event) api.WebhookMessage {
	event := request.ViewEvent(st, request.Identity{Tenant: hook.Tenant}, e)
	out := api.WebhookMessage{Type: e.Type, Timestamp: e.Time, Data: api.WebhookData{Event: &event}}
	id, err := state.ParseID(e.DomainID)
	if err != nil {
		return out // the event is not about a domain
	}
	if d, ok := st.Domain(id); ok && (hook.Tenant == "" || d.Tenant == hook.Tenant) {
		view := w.ViewDomain(st, d)
		out.Data.Domain = &view
	}
	return out
}

// setupLinkForEvent returns a setup link if e requires the customer to act, and "" otherwise. The
// same event yields the same link, unless cluster time is rewound in between.
func (w *Webhooks) setupLinkForEvent(st state.State, e *audit.Event) string {
	if id, err := state.ParseID(e.DomainID); err == nil && slices.Contains([]string{"domain.degraded", "domain.lost", "domain.setup_link_requested", "key.dns_record_required"}, e.Type) {
		if d, ok := st.Domain(id); ok && d.State != state.DomainDeleting && d.Tenant == e.Tenant {
			// The domain may have been transferred since the event.
			return w.SetupLink(st, d, st.EventTime(e))
		}
	}
	return ""
}

// post signs m with the secret of hook and sends it. For a day after a secret rotation, it also
// signs with the previous secret.
func (w *Webhooks) post(ctx context.Context, st state.State, hook *accounts.Webhook, id string, m api.WebhookMessage) webhook.Result {
	if !w.waitToSend(ctx, st, hook) {
		return webhook.Result{Failure: "not sent: too many deliveries are in progress for tenants without a verified domain", RetryAfter: unprovenTenantRetryDelay, Throttled: true}
	}
	body, err := json.Marshal(m)
	if err == nil && len(body) > maxWebhookMessageSize {
		m.Data.Domain = nil
		body, err = json.Marshal(m)
	}
	if err != nil {
		return webhook.Result{Failure: "encode message: " + err.Error()}
	}
	generations := []uint32{hook.SecretGeneration}
	if hook.SecretGeneration > 1 && w.Now().Unix() < hook.SecretRotatedAt+accounts.SecretOverlapPeriod {
		generations = append(generations, hook.SecretGeneration-1)
	}
	var secrets [][32]byte
	for _, g := range generations {
		secret, err := w.deriveSecret(hook, g)
		if err != nil {
			return webhook.Result{Failure: err.Error()}
		}
		secrets = append(secrets, secret)
	}
	return w.Sender.Post(ctx, webhook.Message{URL: hook.URL, ID: id, Secrets: secrets, Body: body})
}
