package api

import (
	"context"
	"net/http"
	"strconv"
	"time"
)

// A Webhook is a URL to which authd sends events, following Standard Webhooks 1.0.0.
type Webhook struct {
	ID                  string     `json:"id" example:"3f9a0c1211a5d0be"`
	URL                 string     `json:"url" example:"https://hooks.example" doc:"Only the scheme and host."`
	EventTypes          []string   `json:"event_types" example:"[\"domain.*\",\"key.activated\"]" doc:"Event types that the webhook receives. A pattern such as domain.* matches all types with that prefix. Empty if it receives all types."`
	Note                string     `json:"note"`
	State               string     `json:"state" enum:"ok,failing,disabled" doc:"ok: deliveries succeed. failing: an event was not accepted, and is being retried. disabled: nothing is delivered; see disabled_reason."`
	DeliveredThroughSeq uint64     `json:"delivered_through_seq" doc:"Sequence number up to which all events have been delivered. Later events may also have been delivered."`
	FailingSince        *time.Time `json:"failing_since,omitempty" doc:"Time of the first failure among the events that are being retried."`
	DisabledReason      string     `json:"disabled_reason,omitempty" doc:"Why it is disabled. A replay resumes it."`
	CreatedAt           time.Time  `json:"created_at"`

	RecentAttempts []WebhookAttempt `json:"recent_attempts,omitempty" doc:"Last 20 delivery attempts, newest first. Omitted in lists, and if the current leader has recorded none. The history is lost when the leader changes."`
}

// WebhookList holds all webhooks.
type WebhookList struct {
	Items []Webhook `json:"items"`
}

// NewWebhook is the body of POST /v1/webhooks.
type NewWebhook struct {
	URL           string   `json:"url" minLength:"1" maxLength:"1000" example:"https://hooks.customer.example/authd" doc:"URL to which events are delivered. It must use HTTPS on port 443, and its host must have a public IP address."`
	EventTypes    []string `json:"event_types,omitempty" maxItems:"50" example:"[\"domain.*\",\"key.activated\"]" doc:"Event types to deliver. A pattern such as domain.* matches all types with that prefix. Defaults to all types."`
	Note          string   `json:"note,omitempty" maxLength:"200"`
	StartAfterSeq *uint64  `json:"start_after_seq,omitempty" doc:"Sequence number after which delivery starts. By default, delivery starts with the next new event."`
}

// A CreatedWebhook is a new webhook with its secret.
type CreatedWebhook struct {
	Webhook Webhook      `json:"webhook"`
	Secret  SecretString `json:"secret" example:"whsec_…" doc:"Secret that signs the messages. The receiver needs it to verify them. It is not shown again."`
}

// A WebhookAttempt is the result of one attempt to deliver a webhook message.
type WebhookAttempt struct {
	FinishedAt      time.Time `json:"finished_at" doc:"Time at which the attempt ended."`
	MessageID       string    `json:"message_id" example:"3f9a0c1211a5d0be_81234_5c1f02aa" doc:"Value of the message's webhook-id header. It is the same for every attempt."`
	MessageType     string    `json:"message_type" example:"domain.verified"`
	EventSeq        uint64    `json:"event_seq,omitempty" doc:"Sequence number of the event."`
	Domain          string    `json:"domain,omitempty" example:"send.customer.example"`
	Accepted        bool      `json:"accepted" doc:"Whether the receiver accepted the message with a 2xx status."`
	HTTPStatus      int       `json:"http_status,omitempty" example:"204" doc:"HTTP status of the response. Omitted if there was no response."`
	Error           string    `json:"error,omitempty" doc:"Reason why there was no response."`
	ResponseBody    string    `json:"response_body,omitempty" doc:"First kilobyte of the response, only for a test."`
	DurationSeconds float64   `json:"duration_seconds" example:"0.08" doc:"Duration of the attempt, in seconds."`
}

// WebhookTest is the type of the message that [Client.TestWebhook] sends. It is not an event.
const WebhookTest = "webhook.test"

// A WebhookMessage is the body of each request to a webhook's receiver.
type WebhookMessage struct {
	Type      string      `json:"type" example:"domain.verified" doc:"Type of the event. Ignore unknown types."`
	Timestamp time.Time   `json:"timestamp" doc:"Time of the event."`
	Data      WebhookData `json:"data"`
}

// WebhookData identifies the subject of an event, and has the current state of its domain and
// tenant. Messages arrive in any order, so a receiver must compare their versions.
type WebhookData struct {
	Seq uint64 `json:"seq,omitempty" doc:"Sequence number of the event in the audit log."`
	DomainEvent
	Key          *KeyEvent      `json:"key,omitempty"`
	Rotation     *RotationEvent `json:"rotation,omitempty"`
	MissedEvents *MissedEvents  `json:"missed_events,omitempty"`

	Version       string  `json:"version,omitempty" example:"001800000000-0000000000081234" doc:"Version of domain and current_tenant. Compared as text, a later one is greater, also after a restore."`
	Domain        *Domain `json:"domain,omitempty" doc:"The domain with domain_id now. Omitted if it no longer exists."`
	CurrentTenant *Tenant `json:"current_tenant,omitempty" doc:"The tenant with the ID in tenant now. Omitted if it no longer exists."`
	SetupURL      string  `json:"setup_url,omitempty" doc:"Secret setup link for 30 days, if the status is needs_customer. It does not postpone delete_at."`
}

// AddWebhook creates a webhook and returns it with its secret.
func (c *Client) AddWebhook(ctx context.Context, w NewWebhook, options ...RequestOption) (CreatedWebhook, error) {
	return c.write[CreatedWebhook](ctx, http.MethodPost, v1Path("webhooks"), w, options)
}

// GetWebhook returns the webhook with the given ID.
func (c *Client) GetWebhook(ctx context.Context, id string) (Webhook, error) {
	return c.get[Webhook](ctx, v1Path("webhooks", id))
}

// ListWebhooks returns all webhooks.
func (c *Client) ListWebhooks(ctx context.Context) ([]Webhook, error) {
	return c.getItems[Webhook](ctx, v1Path("webhooks"))
}

// DeleteWebhook removes the webhook with the given ID.
func (c *Client) DeleteWebhook(ctx context.Context, id string, options ...RequestOption) error {
	return c.delete(ctx, v1Path("webhooks", id), options)
}

// TestWebhook sends a test message to a webhook and returns the result of the delivery attempt.
func (c *Client) TestWebhook(ctx context.Context, id string) (WebhookAttempt, error) {
	return c.control[WebhookAttempt](ctx, http.MethodPost, v1Path("webhooks", id, "test"), nil)
}

// ReplayWebhook resumes delivery immediately, starting after the event with sequence number after.
// If after is nil, delivery continues from the webhook's current position.
func (c *Client) ReplayWebhook(
	ctx context.Context, id string, after *uint64, options ...RequestOption,
) (Webhook, error) {
	if after != nil {
		options = append(options, withQuery("after", strconv.FormatUint(*after, 10)))
	}
	return c.write[Webhook](ctx, http.MethodPost, v1Path("webhooks", id, "replay"), nil, options)
}
