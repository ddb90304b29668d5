package events

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"authd/api"
	"authd/internal/apiserver/request"
	"authd/internal/leader/webhook"
	"authd/state"
	"authd/state/accounts"
	"authd/state/apply"
)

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
	// ViewTenant does the same for GET /v1/tenants.
	ViewTenant func(*accounts.Tenant) api.Tenant
	// SetupLink returns the domain's setup link as if it had been created at the given time, or ""
	// if there is none.
	SetupLink func(st state.State, d *state.Domain, createdAt time.Time) string
}

// secret returns the signing secret of a webhook, which is never stored.
func (w *Webhooks) secret(id string) ([32]byte, error) { return w.DeriveKey("webhook " + id) }

// Deliver implements [webhook.Config.Deliver].
func (w *Webhooks) Deliver(ctx context.Context, d webhook.Delivery) webhook.Result {
	return w.post(ctx, d.Webhook, d.ID, w.Message(d))
}

// Message returns the body of d. It attaches the event's domain and tenant as they are now, and a
// setup link if the customer must act. The same event yields the same link.
func (w *Webhooks) Message(d webhook.Delivery) api.WebhookMessage {
	e := d.Event
	if e == nil {
		data := api.WebhookData{Version: d.State.Version(), MissedEvents: d.Missed}
		return api.WebhookMessage{Type: api.EventsMissed, Timestamp: w.Now(), Data: data}
	}
	logged := api.Event(*e).Decode()
	data := api.WebhookData{Seq: e.Seq, Version: d.State.Version(), Key: logged.Key, Rotation: logged.Rotation}
	data.Tenant = e.Tenant
	data.DomainID = e.DomainID
	data.DomainName = e.Domain
	if tenant, ok := d.State.Accounts().Tenant(e.Tenant); ok {
		data.CurrentTenant = new(w.ViewTenant(tenant))
	}
	id, err := state.ParseID(e.DomainID)
	if domain, ok := d.State.Domain(id); ok && err == nil {
		data.Domain = new(w.ViewDomain(d.State, domain))
		needsLink := data.Domain.Status == api.StatusNeedsCustomer && domain.State != state.DomainDeleting
		// Never give a tenant the link of another, whatever events a backup has brought.
		if needsLink && domain.Tenant == e.Tenant {
			data.SetupURL = w.SetupLink(d.State, domain, e.Time)
		}
	}
	return api.WebhookMessage{Type: e.Type, Timestamp: e.Time, Data: data}
}

func (w *Webhooks) post(ctx context.Context, hook accounts.Webhook, id string, m api.WebhookMessage) webhook.Result {
	m.Timestamp = m.Timestamp.UTC().Truncate(time.Second)
	body, err := request.Marshal(m)
	if err != nil {
		return webhook.Result{Failure: "encode message: " + err.Error()}
	}
	secret, err := w.secret(hook.ID)
	if err != nil {
		return webhook.Result{Failure: err.Error()}
	}
	return w.Sender.Post(ctx, webhook.Message{URL: hook.URL, ID: id, Secret: secret, Body: body})
}

// WebhookPath holds the path parameter that identifies a webhook.
type WebhookPath struct {
	ID string `path:"id" maxLength:"63" example:"3f9a0c1211a5d0be"`
}

// WebhookWriteParams holds the parameters of an operation that changes a webhook.
type WebhookWriteParams struct {
	WebhookPath
	request.WaitParam
	request.ReasonParam
}

type webhookResponse struct{ Body api.Webhook }

func viewWebhook(w accounts.Webhook) api.Webhook {
	return api.Webhook{
		ID:                  w.ID,
		URL:                 w.DisplayURL(),
		EventTypes:          append([]string{}, w.Types...),
		Note:                w.Note,
		State:               w.State(),
		DeliveredThroughSeq: w.DeliveredThrough(),
		FailingSince:        request.UnixTimeOrNil(w.FailingSince),
		DisabledReason:      w.DisabledReason,
		CreatedAt:           request.UnixTime(w.CreatedAt),
	}
}

func findWebhook(st state.State, id string) (accounts.Webhook, error) {
	w, ok := st.Accounts().Webhook(id)
	if !ok {
		return w, request.NotFound("id", "webhook %q not found", request.TruncateInput(id))
	}
	return w, nil
}

func (h *API) listWebhooks(ctx context.Context, _ *struct{}) (*struct{ Body api.WebhookList }, error) {
	list := api.WebhookList{Items: []api.Webhook{}}
	for _, w := range request.FromContext(ctx).State.Accounts().Webhooks() {
		list.Items = append(list.Items, viewWebhook(w))
	}
	return request.Reply(list), nil
}

func (h *API) getWebhook(ctx context.Context, in *WebhookPath) (*webhookResponse, error) {
	w, err := findWebhook(request.FromContext(ctx).State, in.ID)
	if err != nil {
		return nil, err
	}
	view := viewWebhook(w)
	// The rest of the response does not need the leader, so ignore a failure.
	view.RecentAttempts, _ = h.RecentDeliveryAttempts(ctx, in.ID)
	for i, a := range view.RecentAttempts {
		view.RecentAttempts[i].FinishedAt = a.FinishedAt.UTC() // CBOR decodes to local time.
		view.RecentAttempts[i].ResponseBody = ""               // Staff read this, and it may echo the URL.
	}
	return &webhookResponse{view}, nil
}

type addWebhookResponse struct {
	request.LocationHeader
	Body api.CreatedWebhook
}

func (h *API) addWebhook(ctx context.Context, in *struct {
	request.WaitParam
	request.ReasonParam
	Body api.NewWebhook
}) (*addWebhookResponse, error) {
	req := request.FromContext(ctx)
	w := accounts.Webhook{ID: req.NewObjectID(), URL: in.Body.URL, Types: in.Body.EventTypes, Note: in.Body.Note}
	if err := h.Webhooks.Sender.CheckURL(w.URL); err != nil {
		return nil, request.InvalidField("url", "%q: %s", request.TruncateInput(w.URL), err)
	}
	if err := checkEventTypes(w.Types); err != nil {
		return nil, err
	}
	w.LastDeliveredSeq, _ = req.State.AuditLog().Head()
	if in.Body.StartAfterSeq != nil {
		w.LastDeliveredSeq = *in.Body.StartAfterSeq
	}
	if err := checkRetained(req.State, "start_after_seq", w.LastDeliveredSeq); err != nil {
		return nil, err
	}
	secret, err := h.Webhooks.secret(w.ID)
	if err != nil {
		return nil, request.NoLeader(time.Second, "the webhook secret is not available yet: %s", err)
	}
	if _, err := h.Writer.Write(ctx, in.WaitParam, in.Reason, accounts.AddWebhook{Webhook: w}); err != nil {
		return nil, err
	}
	w, err = findWebhook(h.LocalNode.State(), w.ID)
	created := api.CreatedWebhook{Webhook: viewWebhook(w), Secret: api.SecretString(webhook.FormatSecret(secret))}
	return &addWebhookResponse{request.LocationHeader{Location: "/v1/webhooks/" + w.ID}, created}, err
}

func checkEventTypes(patterns []string) error {
	var names []string
	for _, t := range api.EventTypes() {
		names = append(names, t.Name)
	}
	for i, pattern := range patterns {
		if !slices.ContainsFunc(names, func(name string) bool { return api.MatchEventType(pattern, name) }) {
			return request.InvalidField(apply.IndexedField("event_types", i),
				"unknown event type %q: use a pattern such as domain.*, or one of %s",
				request.TruncateInput(pattern), strings.Join(names, ", "))
		}
	}
	return nil
}

func (h *API) deleteWebhook(ctx context.Context, in *WebhookWriteParams) (*struct{}, error) {
	_, err := h.Writer.Write(ctx, in.WaitParam, in.Reason, accounts.RemoveWebhook{ID: in.ID})
	return nil, err
}

func (h *API) replayWebhook(ctx context.Context, in *struct {
	WebhookWriteParams
	After int64 `query:"after" default:"-1" minimum:"-1" doc:"Event after which delivery continues."`
}) (*webhookResponse, error) {
	c := accounts.ReplayWebhook{ID: in.ID}
	if in.After >= 0 {
		c.After = new(uint64(in.After))
		if err := checkRetained(request.FromContext(ctx).State, "after", *c.After); err != nil {
			return nil, err
		}
	}
	if _, err := h.Writer.Write(ctx, in.WaitParam, in.Reason, c); err != nil {
		return nil, err
	}
	w, err := findWebhook(h.LocalNode.State(), in.ID)
	return &webhookResponse{viewWebhook(w)}, err
}

func (h *API) testWebhook(ctx context.Context, in *WebhookPath) (*struct{ Body api.WebhookAttempt }, error) {
	w, err := findWebhook(request.FromContext(ctx).State, in.ID)
	if err != nil {
		return nil, err
	}
	m := api.WebhookMessage{Type: api.WebhookTest, Timestamp: h.Webhooks.Now()}
	id := fmt.Sprintf("%s_test_%d", w.ID, m.Timestamp.UnixNano())
	result := h.Webhooks.post(ctx, w, id, m)
	return request.Reply(result.Attempt(id, m.Type, h.Webhooks.Now())), nil
}
