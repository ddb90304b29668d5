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

// maxMessage is how long a message to a receiver may be with the domain in it, as Standard Webhooks advises.
const maxMessageSize = 20_000

// Webhooks writes and sends the messages that receivers get. It is safe for concurrent use.
type Webhooks struct {
	// Sender posts them. Required, as are Key and Now.
	Sender *webhook.Sender
	// Key derives secrets: (*keyring.Maker).DerivedKey.
	DeriveKey func(purpose string) ([32]byte, error)
	// Now is the clock.
	Now func() time.Time
	// Domain shows a domain as GET /v1/domains does. Required, as is SetupLink.
	ViewDomain func(state.State, *state.Domain) api.Domain
	// SetupLink is a link to the set-up page of a domain, as if made at a time. Empty: there is none.
	SetupLink func(st state.State, d *state.Domain, createdAt time.Time) string

	mu             sync.Mutex
	nextUnprovenAt time.Time // when the next message of a tenant that has proven no domain may leave; mu guards it
}

// Nobody proves that a receiver is theirs: receivers that customers did not write themselves could not answer a challenge, and
// those are most. Instead, what strangers can be sent is bounded. Accounts are free, so all tenants that have proven no domain
// together have a node send one message each unprovenPause. A message waits for its turn for unprovenWait at most, and then
// comes again later. Other tenants had to pay for a domain, and send as many events as they may cause changes.
const (
	unprovenSendInterval = 100 * time.Millisecond
	unprovenQueueTimeout = 10 * time.Second
	unprovenRetryDelay   = time.Minute
)

// turn waits until a message to a webhook may leave, or says that it may not.
func (w *Webhooks) waitToSend(ctx context.Context, st state.State, hook *accounts.Webhook) bool {
	if tenant, ok := st.Accounts().Tenant(hook.Tenant); hook.Tenant == "" || ok && tenant.IsProven() {
		return true
	}
	w.mu.Lock()
	now := time.Now()
	sendAt := w.nextUnprovenAt
	if sendAt.Before(now) {
		sendAt = now
	}
	if sendAt.Sub(now) > unprovenQueueTimeout {
		w.mu.Unlock()
		return false
	}
	w.nextUnprovenAt = sendAt.Add(unprovenSendInterval)
	w.mu.Unlock()
	select {
	case <-time.After(sendAt.Sub(now)):
		return true
	case <-ctx.Done():
		return false
	}
}

// secret is what signs for a webhook in a generation. It is stored nowhere.
func (w *Webhooks) deriveSecret(hook *accounts.Webhook, generation uint32) ([32]byte, error) {
	return w.DeriveKey(fmt.Sprintf("webhook %s %d", hook.ID, generation))
}

// Deliver sends one event to one receiver: leader.Config.Deliver.
func (w *Webhooks) Deliver(ctx context.Context, d leader.Delivery) leader.DeliveryResult {
	m := api.WebhookMessage{Type: api.WebhookEventsMissed, Timestamp: w.Now().UTC().Truncate(time.Second)}
	if d.Event == nil {
		m.Data.Missed = &api.MissedEvents{From: d.From, To: d.To, Restored: d.From == 0}
	} else {
		m = w.buildMessage(d.State, &d.Webhook, d.Event)
		if m.Data.Domain != nil { // the receiver may know of it
			m.Data.SetupURL = w.setupLinkForEvent(d.State, d.Event)
		}
	}
	return leader.DeliveryResult(w.post(ctx, d.State, &d.Webhook, d.ID, m))
}

// message has the event, and its domain as it is now.
func (w *Webhooks) buildMessage(st state.State, hook *accounts.Webhook, e *audit.Event) api.WebhookMessage {
	event := request.ViewEvent(st, request.Identity{Tenant: hook.Tenant}, e)
	out := api.WebhookMessage{Type: e.Type, Timestamp: e.Time, Data: api.WebhookData{Event: &event}}
	id, err := state.ParseID(e.DomainID)
	if err != nil {
		return out // it is about no domain
	}
	if d, ok := st.Domain(id); ok && (hook.Tenant == "" || d.Tenant == hook.Tenant) {
		view := w.ViewDomain(st, d)
		out.Data.Domain = &view
	}
	return out
}

// setupLink is for the customer who has to do something because of an event. The same event always has the same link.
func (w *Webhooks) setupLinkForEvent(st state.State, e *audit.Event) string {
	if id, err := state.ParseID(e.DomainID); err == nil && slices.Contains([]string{"domain.degraded", "domain.lost", "domain.link_wanted", "key.needs_record"}, e.Type) {
		if d, ok := st.Domain(id); ok && d.State != state.DomainDeleting && d.Tenant == e.Tenant { // it may have moved since
			return w.SetupLink(st, d, e.Time)
		}
	}
	return ""
}

// post sends a message, signed with the webhook's secret, and for a day with the former one too.
func (w *Webhooks) post(ctx context.Context, st state.State, hook *accounts.Webhook, id string, m api.WebhookMessage) webhook.Result {
	if !w.waitToSend(ctx, st, hook) {
		return webhook.Result{Failure: "not sent: tenants without a verified domain have too many messages under way", RetryAfter: unprovenRetryDelay, Throttled: true}
	}
	body, err := json.Marshal(m)
	if err == nil && len(body) > maxMessageSize {
		m.Data.Domain = nil
		body, err = json.Marshal(m)
	}
	if err != nil {
		return webhook.Result{Failure: "writing the message: " + err.Error()}
	}
	generations := []uint32{hook.Generation}
	if hook.Generation > 1 && w.Now().Unix() < hook.RotatedAt+accounts.SecretOverlapPeriod {
		generations = append(generations, hook.Generation-1)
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
