package api

import "time"

// A Webhook is a URL to which authd sends events, following Standard Webhooks 1.0.0.
type Webhook struct {
	ID              string     `json:"id" example:"3f9a0c1211a5d0be"`
	URL             string     `json:"url" example:"https://hooks.customer.example/authd"`
	Tenant          string     `json:"tenant,omitempty" example:"acme" doc:"The tenant whose events it gets; absent: all events of the cluster."`
	Types           []string   `json:"types" nullable:"false" example:"[\"domain.*\",\"key.needs_record\"]" doc:"Types of events that it gets. domain.* matches all with that prefix. Empty: all types."`
	Note            string     `json:"note"`
	State           string     `json:"state" enum:"ok,failing,disabled"`
	After           uint64     `json:"after" doc:"The receiver has all events up to this one. Another domain's later events may have arrived too."`
	FailingSince    *time.Time `json:"failing_since,omitempty" doc:"When delivery of the next event began to fail. If the receiver accepts nothing for five days, the webhook is disabled."`
	DisabledReason  string     `json:"disabled,omitempty" example:"the receiver says that it is gone (410)" doc:"Why it gets no events. Replay resumes it."`
	DisabledAt      *time.Time `json:"disabled_at,omitempty"`
	CreatedAt       time.Time  `json:"created_at"`
	SecretRotatedAt *time.Time `json:"secret_rotated_at,omitempty" doc:"For a day after that, the previous secret also signs."`

	Attempts []WebhookAttempt `json:"attempts,omitempty" nullable:"false" doc:"The last 20 tries, the newest first. Absent in lists, and if the leader remembers none: a new leader starts with none."`
}

// WebhookList is one page of webhooks.
type WebhookList struct {
	Items []Webhook `json:"items" nullable:"false"`
	Next  string    `json:"next,omitempty" doc:"Cursor of the next page; absent on the last."`
}

// NewWebhook is the body of POST /v1/webhooks.
type NewWebhook struct {
	URL    string   `json:"url" minLength:"1" maxLength:"1000" example:"https://hooks.customer.example/authd" doc:"Where events are sent. It must use https on port 443, and its host must have a public address."`
	Tenant string   `json:"tenant,omitempty" maxLength:"63" example:"acme" doc:"Only this tenant's events. With a tenant's own token it may be left out."`
	Types  []string `json:"types,omitempty" maxItems:"50" nullable:"false" example:"[\"domain.*\",\"key.needs_record\"]" doc:"Only events of these types. domain.* matches all with that prefix. Left out: all types."`
	Note   string   `json:"note,omitempty" maxLength:"200"`
	After  *uint64  `json:"after,omitempty" doc:"Begin after this event. Left out: with the next one."`
}

// A CreatedWebhook is a new webhook with its secret.
type CreatedWebhook struct {
	Webhook Webhook      `json:"webhook"`
	Secret  SecretString `json:"secret" example:"whsec_…" doc:"It signs the messages. The receiver needs it."`
}

// A WebhookSecret is the secret with which a receiver verifies webhook messages.
type WebhookSecret struct {
	Secret                  SecretString `json:"secret" example:"whsec_…"`
	PreviousSecretExpiresAt *time.Time   `json:"former_until,omitempty" doc:"Until then, each message also has a signature from the previous secret."`
}

// A WebhookAttempt is the result of one attempt to deliver a webhook message.
type WebhookAttempt struct {
	At      time.Time `json:"at" doc:"When it ended."`
	ID      string    `json:"id" example:"3f9a0c1211a5d0be_81234_5c1f02aa" doc:"The webhook-id of the message. It is the same for each try."`
	Type    string    `json:"type" example:"domain.verified"`
	Seq     uint64    `json:"seq,omitempty" doc:"Number of the event."`
	Domain  string    `json:"domain,omitempty" example:"send.customer.example"`
	OK      bool      `json:"ok" doc:"The receiver accepted it: its status was 200 to 299."`
	Status  int       `json:"status,omitempty" example:"204" doc:"The reply's HTTP status; absent: no reply."`
	Problem string    `json:"problem,omitempty" doc:"Why there was no reply."`
	Reply   string    `json:"reply,omitempty" doc:"The first kilobyte of the reply's body."`
	Seconds float64   `json:"seconds" example:"0.08" doc:"How long it took."`
}

// Types of webhook messages that are not events in the audit log.
const (
	// WebhookTest is the type of the message that [Client.TestWebhook] sends.
	WebhookTest = "webhook.test"
	// WebhookEventsMissed is the type of the message that announces a gap in the events.
	WebhookEventsMissed = "webhook.events_missed"
)

// A WebhookMessage is the body of each request to a webhook's receiver.
type WebhookMessage struct {
	Type      string      `json:"type" example:"domain.verified" doc:"The event's type, or webhook.test, or webhook.events_missed."`
	Timestamp time.Time   `json:"timestamp" doc:"When it happened."`
	Data      WebhookData `json:"data"`
}

// WebhookData is the payload of a [WebhookMessage]: the event and the current state of its domain.
type WebhookData struct {
	Event  *Event  `json:"event,omitempty" doc:"The event, as GET /v1/events returns it. seq is its number: of two messages about a domain, the one with the higher number is newer."`
	Domain *Domain `json:"domain,omitempty" doc:"The event's domain as it was when the message was sent. Absent if the domain is gone, or if the message would be longer than 20,000 bytes."`
	// SetupURL must be kept secret, like any setup link.
	SetupURL string        `json:"setup_url,omitempty" example:"https://setup.acme.example/s/…" doc:"For domain.degraded, domain.lost, domain.link_wanted and key.needs_record: a page for the customer, with what is missing and how to add it. You can mail this link to them. It works for 30 days. Absent if the address of the pages is not set."`
	Missed   *MissedEvents `json:"missed,omitempty" doc:"For webhook.events_missed: read the state again."`
}

// MissedEvents is a range of events that a receiver will not get, because the cluster no longer
// retains them.
type MissedEvents struct {
	From     uint64 `json:"from,omitempty" doc:"Number of the first missing event."`
	To       uint64 `json:"to" doc:"Number of the last one. The next message is about a later event."`
	Restored bool   `json:"restored,omitempty" doc:"A backup replaced the state. Event numbers restart after the value of to."`
}
