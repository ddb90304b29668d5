package events

import (
	"context"
	"encoding/json"
	"fmt"
	"time"

	"authd/api"
	"authd/cluster/state"
	"authd/cluster/state/accounts"
	"authd/cluster/state/audit"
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
}

// deriveSecret returns the signing secret of hook for the given generation. Secrets are never
// stored.
func (w *Webhooks) deriveSecret(hook *accounts.Webhook, generation uint32) ([32]byte, error) {
	return w.DeriveKey(fmt.Sprintf("webhook %s %d", hook.ID, generation))
}

// Deliver sends one event to one receiver. It is the function for [leader.Config.DeliverWebhook].
func (w *Webhooks) Deliver(ctx context.Context, d leader.WebhookDelivery) leader.WebhookDeliveryResult {
	m := api.WebhookMessage{Type: api.EventsMissed, Timestamp: w.Now().UTC().Truncate(time.Second)}
	if d.Event == nil {
		m.Data.MissedEvents = &api.MissedEvents{FirstSeq: d.FirstMissingSeq, LastSeq: d.LastMissingSeq, CausedByRestore: d.FirstMissingSeq == 0}
	} else {
		m = w.buildMessage(d.State, d.Event)
	}
	return leader.WebhookDeliveryResult(w.post(ctx, &d.Webhook, d.ID, m))
}

// buildMessage returns the message for e. It includes the current state of the event's domain, and
// a setup link if its customer must act. The same event yields the same link.
func (w *Webhooks) buildMessage(st state.State, e *audit.Event) api.WebhookMessage {
	data := api.Event(*e).Decode()
	out := api.WebhookMessage{Type: e.Type, Timestamp: e.Time, Data: api.WebhookData{Seq: e.Seq, Key: data.Key, Rotation: data.Rotation}}
	out.Data.Tenant = e.Tenant
	out.Data.DomainID = e.DomainID
	out.Data.DomainName = e.Domain
	id, err := state.ParseID(e.DomainID)
	if err != nil {
		return out // the event is not about a domain
	}
	if d, ok := st.Domain(id); ok {
		view := w.ViewDomain(st, d)
		out.Data.Domain = &view
		needsLink := view.Status == api.StatusNeedsCustomer
		wasTransferred := d.Tenant != e.Tenant
		if needsLink && !wasTransferred && d.State != state.DomainDeleting {
			out.Data.SetupURL = w.SetupLink(st, d, e.Time)
		}
	}
	return out
}

// post signs m with the secret of hook and sends it. For a day after a secret rotation, it also
// signs with the previous secret.
func (w *Webhooks) post(ctx context.Context, hook *accounts.Webhook, id string, m api.WebhookMessage) webhook.Result {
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
