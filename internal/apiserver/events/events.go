// Package events serves the audit log and webhook subscriptions, and builds the messages that
// webhooks receive.
//
// Start with [API], which registers the operations. [Webhooks] builds, signs and posts messages.
//
// The package does not decide when an event is delivered to a webhook. Package leader does; read it
// next.
package events

import (
	"context"
	"net/http"
	"time"

	"github.com/danielgtaylor/huma/v2"

	"authd/api"
	"authd/internal/apiserver/request"
	"authd/state"
)

// An API serves the operations for events and webhooks. Its fields are its dependencies.
type API struct {
	Writer      *request.Writer
	ScanLimiter *request.ScanLimiter
	LocalNode   LocalNode
	Webhooks    *Webhooks

	// RecentDeliveryAttempts returns the latest delivery attempts for a webhook. See
	// [leader.Leader.RecentWebhookAttempts].
	RecentDeliveryAttempts func(ctx context.Context, webhookID string) ([]api.WebhookAttempt, bool)
}

// LocalNode is the subset of [cluster.Node] that the audit log uses. The methods are documented there.
type LocalNode interface {
	State() state.State
	WaitApplied(ctx context.Context, index uint64) error
	LastCaughtUp() time.Time
}

// Register adds the operations for events and webhooks to routes.
func (h *API) Register(routes *request.Routes) {
	op := request.Op
	audit := op("list-audit-events", "GET /v1/audit", "List audit log events, oldest first",
		"The cluster retains the last 100,000 events, and every node writes each event to its log.",
		"To follow the log, poll with `after` and `after_hash` set to the last `newest_seq` and `head_hash`.",
		"Returns 410 if the next events are no longer retained, or if a restore has replaced that event.")
	routes.Register(audit, h.listAudit)

	add := op("add-webhook", "POST /v1/webhooks", "Add a webhook",
		"Events are delivered at least once, in any order. Any status other than 2xx is retried for",
		"five days, except that 410 disables the webhook.")
	add.DefaultStatus = http.StatusCreated
	routes.Register(add, h.addWebhook)
	routes.Register(op("list-webhooks", "GET /v1/webhooks", "List webhooks"), h.listWebhooks)
	routes.Register(op("get-webhook", "GET /v1/webhooks/{id}", "Get a webhook"), h.getWebhook)
	routes.Register(op("delete-webhook", "DELETE /v1/webhooks/{id}", "Delete a webhook"), h.deleteWebhook)
	routes.Register(op("test-webhook", "POST /v1/webhooks/{id}/test", "Send a test message",
		"Its type is `webhook.test`. The status is 200 even if the delivery fails."), h.testWebhook)
	routes.Register(op("replay-webhook", "POST /v1/webhooks/{id}/replay", "Replay or resume deliveries",
		"Enables the webhook and retries at once, by default at its current position."), h.replayWebhook)

	header := func(name, doc string) *huma.Param {
		text := &huma.Schema{Type: huma.TypeString}
		return &huma.Param{Name: name, In: "header", Required: true, Description: doc, Schema: text}
	}
	message := request.JSONContent(routes.Schema(api.WebhookMessage{}))
	doc := routes.API.OpenAPI()
	doc.Components.Schemas.Map()["Event"].Properties["data"] = routes.Schema(api.EventData{})
	doc.Webhooks = map[string]*huma.PathItem{"event": {Post: &huma.Operation{
		OperationID: "receive-event",
		Summary:     "Event delivered to your webhook receiver",
		Tags:        []string{request.TagApplications},
		Security:    []map[string][]string{}, // Messages are signed and carry no token.
		Parameters: []*huma.Param{
			header("webhook-id", "Message ID, identical for all delivery attempts. Use it to discard duplicates."),
			header("webhook-timestamp", "Start of this delivery attempt, in Unix seconds."),
			header("webhook-signature", "`v1,` followed by the base64-encoded HMAC-SHA256 of `id.timestamp.body`."),
		},
		RequestBody: &huma.RequestBody{Required: true, Content: message},
		Responses:   map[string]*huma.Response{"204": {Description: "Any 2xx status acknowledges the event."}},
	}}}
}
