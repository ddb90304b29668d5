package events

import (
	"context"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"time"

	"github.com/danielgtaylor/huma/v2"

	"authd/api"
	"authd/cluster/state"
	"authd/cluster/state/accounts"
	"authd/internal/apiserver/request"
	"authd/internal/leader"
	"authd/internal/webhook"
)

type (
	// WebhookPath holds the path parameter that identifies a webhook.
	WebhookPath struct {
		ID string `path:"id" maxLength:"63" example:"3f9a0c1211a5d0be"`
	}
	// WebhookWriteParams holds the parameters of an operation that changes a webhook.
	WebhookWriteParams struct {
		WebhookPath
		request.WaitParam
		request.ReasonParam
	}
	webhookResponse       struct{ Body api.Webhook }
	webhookSecretResponse struct{ Body api.WebhookSecret }
)

// A webhookHandler serves the operations that manage webhooks, the URLs to which events are posted.
type webhookHandler struct {
	*request.Writer
	webhooks       *Webhooks
	recentAttempts func(ctx context.Context, webhookID string) ([]leader.WebhookAttempt, bool)
	now            func() time.Time
}

func (h *webhookHandler) Register(routes *request.Routes) {
	opWithTag := func(tag string) func(method, path, id, summary, description string) huma.Operation {
		return func(method, path, id, summary, description string) huma.Operation {
			return huma.Operation{OperationID: id, Method: method, Path: "/v1/webhooks" + path, Tags: []string{tag}, Summary: summary, Description: description}
		}
	}
	customerOp := opWithTag(request.TagCustomers)
	webhookOp := opWithTag("Webhooks")
	request.Register(routes, customerOp("GET", "", "list-webhooks", "List webhooks", ""), h.listWebhooks)
	addOp := customerOp("POST", "", "add-webhook", "Add a webhook",
		"The leader posts each event to the URL as JSON, signed according to Standard Webhooks 1.0.0. Events of one domain are "+
			"delivered in order. Any status other than 2xx, including a redirect, is a failure. Failed deliveries are retried for five "+
			"days, but status 410 disables the webhook immediately. An event may be delivered more than once, with the same `webhook-id`. "+
			"An `app` token creates webhooks only for events about customers.")
	addOp.DefaultStatus = http.StatusCreated
	request.Register(routes, addOp, h.addWebhook)
	request.Register(routes, webhookOp("GET", "/{id}", "get-webhook", "Get a webhook and its recent delivery attempts", ""), h.showWebhook)
	request.Register(routes, customerOp("DELETE", "/{id}", "delete-webhook", "Delete a webhook", ""), func(ctx context.Context, in *WebhookWriteParams) (*struct{}, error) {
		return nil, h.changeWebhook(ctx, in, func(*accounts.Webhook) state.Command { return accounts.RemoveWebhook{ID: in.ID} })
	})
	request.Register(routes, webhookOp("POST", "/{id}/secret", "rotate-webhook-secret", "Rotate a webhook's signing secret",
		"For one day, each message is signed with both the new and the previous secret."), h.rotateWebhookSecret)
	request.Register(routes, customerOp("POST", "/{id}/test", "test-webhook", "Send a test event to a webhook",
		"The node that handles the request sends a `webhook.test` event and returns the receiver's response. The status is 200 even if the delivery fails."), h.testWebhook)
	request.Register(routes, webhookOp("POST", "/{id}/replay", "replay-webhook", "Replay events or resume delivery",
		"Delivery restarts after the event given in `after`, or at the webhook's current position if `after` is omitted. In both "+
			"cases, any retry delay ends and a disabled webhook is enabled."), h.replayWebhook)
	h.documentWebhookMessages(routes)
}

// documentWebhookMessages adds the requests that receivers get to the OpenAPI document.
func (h *webhookHandler) documentWebhookMessages(routes *request.Routes) {
	headerParam := func(name, doc string) *huma.Param {
		return &huma.Param{Name: name, In: "header", Required: true, Description: doc, Schema: &huma.Schema{Type: huma.TypeString}}
	}
	routes.API.OpenAPI().Webhooks = map[string]*huma.PathItem{"event": {Post: &huma.Operation{
		Security:    []map[string][]string{}, // messages are signed and carry no token
		OperationID: "receive-event", Summary: "Event delivered to your webhook receiver", Tags: []string{request.TagCustomers},
		Parameters: []*huma.Param{
			headerParam("webhook-id", "Message ID, identical for all delivery attempts. Use it to discard duplicates."),
			headerParam("webhook-timestamp", "Start of this delivery attempt, in Unix seconds."),
			headerParam("webhook-signature", "`v1,` followed by the base64-encoded HMAC-SHA256 of `id.timestamp.body`. Multiple signatures are separated by spaces."),
		},
		RequestBody: &huma.RequestBody{Required: true, Content: map[string]*huma.MediaType{"application/json": {Schema: routes.Schema(api.WebhookMessage{})}}},
		Responses:   map[string]*huma.Response{"204": {Description: "Any 2xx status acknowledges the event."}},
	}}}
}

func viewWebhook(w *accounts.Webhook) api.Webhook {
	out := api.Webhook{
		ID: w.ID, URL: w.URL, EventTypes: append([]string{}, w.Types...), Note: w.Note, State: w.State(), DeliveredThroughSeq: w.LastDeliveredSeq,
		FailingSince: request.UnixTimeOrNil(w.FailingSince), DisabledReason: w.DisabledReason, DisabledAt: request.UnixTimeOrNil(w.DisabledAt), CreatedAt: request.UnixTime(w.CreatedAt), SecretRotatedAt: request.UnixTimeOrNil(w.SecretRotatedAt),
	}
	return out
}

// customerEventTypes are the event patterns to which a token with role app may subscribe.
var customerEventTypes = []string{"domain.*", "key.*", "rotation.*", "tenant.*"}

// onlyCustomerEvents reports whether types matches only events in [customerEventTypes]. An empty
// list matches all events.
func onlyCustomerEvents(types []string) bool {
	isOtherEvent := func(pattern string) bool {
		return !slices.ContainsFunc(customerEventTypes, func(allowed string) bool { return api.MatchEventType(allowed, pattern) })
	}
	return len(types) > 0 && !slices.ContainsFunc(types, isOtherEvent)
}

func canAccessWebhook(caller request.Identity, w *accounts.Webhook) bool {
	return caller.Role != accounts.RoleApp || onlyCustomerEvents(w.Types)
}

// findWebhook returns the webhook with the given ID, or a 404 error if it does not exist or the
// caller may not access it.
func findWebhook(st state.State, caller request.Identity, id string) (accounts.Webhook, error) {
	w, ok := st.Accounts().Webhook(id)
	if !ok || !canAccessWebhook(caller, &w) {
		return w, request.NotFound("id", "webhook %q not found", request.TruncateInput(id))
	}
	return w, nil
}

func (h *webhookHandler) listWebhooks(ctx context.Context, in *request.PageParams) (*struct{ Body api.WebhookList }, error) {
	req := request.FromContext(ctx)
	all := func(yield func(*accounts.Webhook) bool) {
		for _, w := range req.State.Accounts().Webhooks() {
			if canAccessWebhook(req.Caller, &w) && !yield(&w) {
				return
			}
		}
	}
	var out struct{ Body api.WebhookList }
	var err error
	out.Body.Items, out.Body.NextCursor, err = request.Paginate(*in, all, func(w *accounts.Webhook) string { return w.ID }, viewWebhook)
	return &out, err
}

func (h *webhookHandler) showWebhook(ctx context.Context, in *WebhookPath) (*webhookResponse, error) {
	w, err := findWebhook(request.FromContext(ctx).State, request.FromContext(ctx).Caller, in.ID)
	if err != nil {
		return nil, err
	}
	out := webhookResponse{viewWebhook(&w)}
	// The rest of the response does not need the leader, so ignore a failure.
	attempts, _ := h.recentAttempts(ctx, in.ID)
	for _, a := range attempts {
		out.Body.RecentAttempts = append(out.Body.RecentAttempts, viewAttempt(&a))
	}
	return &out, nil
}

func (h *webhookHandler) addWebhook(ctx context.Context, in *struct {
	request.WaitParam
	request.ReasonParam
	Body api.NewWebhook
}) (*struct {
	request.LocationHeader
	Body api.CreatedWebhook
}, error) {
	req := request.FromContext(ctx)
	w, err := h.parseNewWebhook(req, in.Body)
	if err != nil {
		return nil, err
	}
	if _, err := h.Write(ctx, in.WaitParam, in.ReasonParam.Reason, accounts.AddWebhook{Webhook: w}); err != nil {
		return nil, err
	}
	current, err := findWebhook(h.Replica.State(), req.Caller, w.ID)
	if err != nil {
		return nil, err // removed concurrently
	}
	secret, err := h.secretResponse(&current)
	if err != nil {
		return nil, err
	}
	return &struct {
		request.LocationHeader
		Body api.CreatedWebhook
	}{request.LocationHeader{Location: "/v1/webhooks/" + w.ID}, api.CreatedWebhook{Webhook: viewWebhook(&current), Secret: secret.Body.Secret}}, nil
}

func (h *webhookHandler) parseNewWebhook(req *request.Request, in api.NewWebhook) (w accounts.Webhook, err error) {
	w = accounts.Webhook{URL: in.URL, Types: in.EventTypes, Note: in.Note}
	if err := h.webhooks.Sender.CheckURL(in.URL); err != nil {
		return w, request.InvalidField("url", "%q: %s", request.TruncateInput(in.URL), err)
	}
	eventTypes := api.EventTypes()
	for i, t := range in.EventTypes {
		if !slices.ContainsFunc(eventTypes, func(k api.EventType) bool { return api.MatchEventType(t, k.Name) }) {
			return w, request.InvalidField(request.IndexedField("event_types", i), "unknown event type %q; see GET /openapi.json for the list, or use a prefix such as domain.*", request.TruncateInput(t))
		}
	}
	if req.Caller.Role == accounts.RoleApp {
		if len(w.Types) == 0 {
			w.Types = slices.Clone(customerEventTypes)
		}
		if !onlyCustomerEvents(w.Types) {
			return w, request.Forbidden("event_types", "a token with role app can subscribe only to customer events: %s", strings.Join(customerEventTypes, ", "))
		}
	}
	head, _ := req.State.AuditLog().Head()
	w.LastDeliveredSeq = head
	if in.StartAfterSeq != nil {
		w.LastDeliveredSeq = *in.StartAfterSeq
	}
	if trimmed, _ := req.State.AuditLog().LastEvicted(); w.LastDeliveredSeq < trimmed {
		return w, eventsTrimmedError("start_after_seq", w.LastDeliveredSeq, trimmed)
	}
	w.ID = req.NewObjectID()
	return w, nil
}

// changeWebhook checks that the caller may access the webhook, and proposes the command that
// makeCommand returns.
func (h *webhookHandler) changeWebhook(ctx context.Context, in *WebhookWriteParams, makeCommand func(*accounts.Webhook) state.Command) error {
	w, err := findWebhook(request.FromContext(ctx).State, request.FromContext(ctx).Caller, in.ID)
	if err != nil {
		return err
	}
	_, err = h.Write(ctx, in.WaitParam, in.ReasonParam.Reason, makeCommand(&w))
	return err
}

func (h *webhookHandler) secretResponse(w *accounts.Webhook) (*webhookSecretResponse, error) {
	secret, err := h.webhooks.deriveSecret(w, w.SecretGeneration)
	if err != nil {
		return nil, request.Errorf(http.StatusServiceUnavailable, api.CodeNoLeader, "", "the webhook secret is not available yet: %s", err).WithHeader("Retry-After", "1")
	}
	out := api.WebhookSecret{Secret: api.SecretString(webhook.FormatSecret(secret))}
	if until := w.SecretRotatedAt + accounts.SecretOverlapPeriod; w.SecretRotatedAt != 0 && h.now().Unix() < until {
		out.PreviousSecretExpiresAt = request.UnixTimeOrNil(until)
	}
	return &webhookSecretResponse{out}, nil
}

func (h *webhookHandler) rotateWebhookSecret(ctx context.Context, in *WebhookWriteParams) (*webhookSecretResponse, error) {
	if err := h.changeWebhook(ctx, in, func(w *accounts.Webhook) state.Command {
		return accounts.RotateWebhookSecret{ID: in.ID, FromGeneration: w.SecretGeneration}
	}); err != nil {
		return nil, err
	}
	current, err := findWebhook(h.Replica.State(), request.FromContext(ctx).Caller, in.ID)
	if err != nil {
		return nil, err
	}
	return h.secretResponse(&current)
}

func (h *webhookHandler) replayWebhook(ctx context.Context, in *struct {
	WebhookWriteParams
	After int64 `query:"after" default:"-1" minimum:"-1" doc:"Number of the last event that does not need to be delivered again."`
}) (*webhookResponse, error) {
	c := accounts.SetWebhook{ID: in.ID}
	if in.After >= 0 {
		after := uint64(in.After)
		if trimmed, _ := request.FromContext(ctx).State.AuditLog().LastEvicted(); after < trimmed {
			return nil, eventsTrimmedError("after", after, trimmed)
		}
		c.ResumeAfterSeq = &after
	}
	if err := h.changeWebhook(ctx, &in.WebhookWriteParams, func(*accounts.Webhook) state.Command { return c }); err != nil {
		return nil, err
	}
	current, err := findWebhook(h.Replica.State(), request.FromContext(ctx).Caller, in.ID)
	return &webhookResponse{viewWebhook(&current)}, err
}

func (h *webhookHandler) testWebhook(ctx context.Context, in *WebhookPath) (*struct{ Body api.WebhookAttempt }, error) {
	req := request.FromContext(ctx)
	w, err := findWebhook(req.State, req.Caller, in.ID)
	if err != nil {
		return nil, err
	}
	now := h.now().UTC()
	id := fmt.Sprintf("%s_test_%d", w.ID, now.UnixNano())
	result := h.webhooks.post(ctx, &w, id, api.WebhookMessage{Type: api.WebhookTest, Timestamp: now.Truncate(time.Second)})
	return &struct{ Body api.WebhookAttempt }{viewAttempt(&leader.WebhookAttempt{FinishedAt: h.now().Unix(), DeliveryID: id, EventType: api.WebhookTest, Result: leader.WebhookDeliveryResult(result)})}, nil
}

func viewAttempt(a *leader.WebhookAttempt) api.WebhookAttempt {
	out := api.WebhookAttempt{
		FinishedAt: request.UnixTime(a.FinishedAt), MessageID: a.DeliveryID, MessageType: a.EventType, EventSeq: a.EventSeq, Domain: a.Domain,
		Accepted: a.Result.OK(), HTTPStatus: a.Result.Status, Error: a.Result.Failure, ResponseBody: a.Result.Body, DurationSeconds: a.Result.Duration.Round(time.Millisecond).Seconds(),
	}
	if out.MessageType == "" {
		out.MessageType = api.EventsMissed
	}
	return out
}
