package api

import (
	"context"
	"encoding/json"
	"iter"
	"strconv"
	"strings"
	"time"
)

// The types of the events that webhooks receive. [EventTypes] describes them.
const (
	EventTenantUpdated         = "tenant.updated"
	EventDomainAdded           = "domain.added"
	EventDomainVerified        = "domain.verified"
	EventDomainProblemsChanged = "domain.problems_changed"
	EventDomainNeedsRepair     = "domain.needs_repair"
	EventDomainUpdated         = "domain.updated"
	EventDomainDeleted         = "domain.deleted"
	EventDomainPurged          = "domain.purged"
	EventKeyActivated          = "key.activated"
	EventKeyRevoked            = "key.revoked"
	EventRotationStarted       = "rotation.started"
	EventRotationFinished      = "rotation.finished"
	EventsMissed               = "webhook.events_missed"
)

// An EventType names and describes a type of event that webhooks receive.
type EventType struct{ Name, Doc string }

// EventTypes returns the types of the events that webhooks receive.
func EventTypes() []EventType {
	return []EventType{
		{EventTenantUpdated, "A tenant was changed, suspended or resumed."},
		{EventDomainAdded, "A domain was added. Its initial keys have no events of their own."},
		{EventDomainVerified, "The customer's records prove ownership. can_send tells whether mail flows."},
		{EventDomainProblemsChanged, "The problems changed."},
		{EventDomainNeedsRepair, "Something broke, or got worse. Write to the customer if needs_repair is still true."},
		{EventDomainUpdated, "A domain was changed or restored."},
		{EventDomainDeleted, "A domain was deleted, and signing has stopped. It can be restored until delete_at."},
		{EventDomainPurged, "A domain was removed permanently."},
		{EventKeyActivated, "A key now signs mail."},
		{EventKeyRevoked, "A key was removed from its record."},
		{EventRotationStarted, "A rotation started."},
		{EventRotationFinished, "A rotation finished or was canceled."},
		{EventsMissed, "Events can no longer be delivered. Read the current state again."},
	}
}

// MatchEventType reports whether pattern selects eventType. A pattern is a type, or an [Object]
// with an optional ".*", which selects all the events about such objects.
func MatchEventType(pattern, eventType string) bool {
	object, _, _ := strings.Cut(eventType, ".")
	return pattern == eventType || strings.TrimSuffix(pattern, ".*") == object
}

// A TenantEvent identifies the tenant of an event.
type TenantEvent struct {
	Tenant string `json:"tenant,omitempty" example:"acme" doc:"ID of the tenant at the time of the event."`
}

// A DomainEvent identifies the domain of an event, and its tenant.
type DomainEvent struct {
	TenantEvent
	DomainID   string `json:"domain_id,omitempty" example:"b6tk3kfkxn4hnxvvwmrgjm4jwa"`
	DomainName string `json:"domain_name,omitempty" example:"send.customer.example"`
}

// A KeyEvent identifies the key of an event.
type KeyEvent struct {
	Selector    string `json:"selector" example:"mailer1-x7k2"`
	Algorithm   string `json:"algorithm" enum:"rsa,ed25519"`
	Fingerprint string `json:"fingerprint" doc:"Identifies the key. The selector does not, because it is reused."`
	Leaked      bool   `json:"leaked,omitempty" doc:"Whether an emergency has reported the key as stolen."`
}

// A RotationEvent identifies the rotation of an event.
type RotationEvent struct {
	ID        string `json:"id"`
	Emergency bool   `json:"emergency,omitempty"`
	Canceled  bool   `json:"canceled,omitempty"`
}

// MissedEvents is a range of events that a webhook will not get, because the cluster no longer
// retains them, or their delivery has failed for five days. It may include delivered events.
type MissedEvents struct {
	FirstSeq        uint64 `json:"first_seq,omitempty" doc:"Sequence number of the first missed event."`
	LastSeq         uint64 `json:"last_seq" doc:"Sequence number of the last event that may have been missed."`
	CausedByRestore bool   `json:"caused_by_restore,omitempty" doc:"Whether a restore or a recovery may have undone changes."`
}

// An Object is a kind of thing whose changes the audit log records.
type Object string

// The objects in the audit log.
const (
	ObjectCluster     Object = "cluster"
	ObjectSettings    Object = "settings"
	ObjectSecret      Object = "secret"
	ObjectNode        Object = "node"
	ObjectJoinToken   Object = "join_token"
	ObjectZone        Object = "zone"
	ObjectNameServer  Object = "nameserver"
	ObjectPool        Object = "pool"
	ObjectToken       Object = "token"
	ObjectWebhook     Object = "webhook"
	ObjectTenant      Object = "tenant"
	ObjectDomain      Object = "domain"
	ObjectRecords     Object = "records"
	ObjectSetupLink   Object = "setup_link"
	ObjectDKIMFailure Object = "dkim_failure"
	ObjectKey         Object = "key"
	ObjectRotation    Object = "rotation"
)

// Objects returns all the objects in the audit log.
func Objects() []Object {
	return []Object{
		ObjectCluster, ObjectSettings, ObjectSecret, ObjectNode, ObjectJoinToken, ObjectZone, ObjectNameServer,
		ObjectPool, ObjectToken, ObjectWebhook, ObjectTenant, ObjectDomain, ObjectRecords, ObjectSetupLink,
		ObjectDKIMFailure, ObjectKey, ObjectRotation,
	}
}

// A Change holds the old and new values of an object's changed fields, as text for people. It
// contains no secrets.
type Change struct {
	Object Object `json:"object" example:"pool"`
	ID     string `json:"id,omitempty" doc:"Omitted for the event's domain, and if there is only one such object."`

	Before map[string]string `json:"before,omitzero" required:"false" doc:"Old values. Omitted for an addition."`
	After  map[string]string `json:"after,omitzero" required:"false" doc:"New values. Omitted for a deletion."`

	OmittedFields int `json:"omitted_fields,omitempty" doc:"Number of changed fields that did not fit."`
}

// Updates reports whether c changes the named field of an object that is neither added nor deleted.
func (c Change) Updates(field string) bool {
	return c.Before != nil && c.After != nil && c.Before[field] != c.After[field]
}

// EventData is the content of [Event.Data]. Every node hashes its encoding, and the hashes must
// agree. A field that a release adds must therefore stay empty until all nodes run that release.
type EventData struct {
	Change
	Key      *KeyEvent      `json:"key,omitempty"`
	Rotation *RotationEvent `json:"rotation,omitempty"`
}

// An Event is an entry of the audit log: a change, and who made it, when and why. It never
// contains a secret.
type Event struct {
	Seq           uint64          `json:"seq" doc:"Sequence number of the event, starting at 1 with no gaps. To resume after this event, pass it as after."`
	RaftIndex     uint64          `json:"raft_index" doc:"Index of the log entry that made the change. One entry can produce several events."`
	Time          time.Time       `json:"time" doc:"Cluster time of the change."`
	Type          string          `json:"type" doc:"A webhook type, or else the changed object, such as pool."`
	Domain        string          `json:"domain,omitempty" example:"send.customer.example" doc:"Name of the affected domain. Omitted if the event does not concern a domain."`
	DomainID      string          `json:"domain_id,omitempty" example:"b6tk3kfkxn4hnxvvwmrgjm4jwa" doc:"ID of the affected domain. Names are not unique across tenants."`
	Tenant        string          `json:"tenant,omitempty" example:"acme" doc:"ID of the affected tenant. Omitted for platform events."`
	Actor         string          `json:"actor" doc:"Originator of the change: an access token's ID, local (a node's local socket), setup-link: followed by a domain ID (a customer on the setup page), sso: followed by a name (a person who logs in through single sign-on), or dns-checks (a change observed in the customer's DNS). Other values, such as key-rotator, are components of authd."`
	ClientAddress string          `json:"client_address,omitempty" doc:"IP address of the client."`
	Reason        string          `json:"reason,omitempty" doc:"Reason given by the actor."`
	Data          json.RawMessage `json:"data" doc:"The change. The hash covers its exact text."`
	Hash          string          `json:"hash" doc:"Hex-encoded SHA-256 hash of the previous hash and this event."`
}

// Decode returns the content of e.Data, or the zero value if that is malformed.
func (e Event) Decode() EventData {
	var data EventData
	if json.Unmarshal(e.Data, &data) != nil {
		return EventData{}
	}
	return data
}

// MapValues returns a copy of e in which f has rewritten the values of its change. The copy is for
// display, because its hash no longer matches.
func (e Event) MapValues(f func(field, value string) string) Event {
	data := e.Decode()
	for _, values := range []map[string]string{data.Before, data.After} {
		for field, value := range values {
			values[field] = f(field, value)
		}
	}
	e.Data, _ = json.Marshal(data) // it was decoded from JSON
	return e
}

// An AuditPage is one page of the events that the cluster retains. OldestSeq and NewestSeq
// refer to the whole audit log, regardless of the filter.
type AuditPage struct {
	Items      []Event `json:"items"`
	NextCursor *uint64 `json:"next,omitempty" doc:"If more follow, the next after (with newest_first, before)."`
	OldestSeq  uint64  `json:"oldest_seq" doc:"Sequence number of the oldest retained event. Older events are in the nodes' logs."`
	NewestSeq  uint64  `json:"newest_seq" doc:"Sequence number of the newest event, or 0 if there are no events."`
	HeadHash   string  `json:"head_hash" doc:"Hash of the newest event."`

	TokenNotes map[string]string `json:"token_notes,omitempty" doc:"Notes of the actors' tokens by ID, even if they are revoked or have expired."`
}

// ListAuditEvents returns one page of the audit log, starting after the event with sequence number
// after. If after is negative, it starts with the oldest retained event.
func (c *Client) ListAuditEvents(ctx context.Context, f AuditFilter, after int64, limit int) (AuditPage, error) {
	if after < 0 {
		return c.getAuditPage(ctx, f, limit)
	}
	return c.getAuditPage(ctx, f, limit, withQuery("after", strconv.FormatInt(after, 10)))
}

// eventPollInterval is how long [Client.Events] waits after it has reached the newest event.
const eventPollInterval = 500 * time.Millisecond

// Events yields the events that follow sequence number after, or only new events if after is
// negative. It polls the audit log on any node, and neither loses nor repeats an event. It ends
// with an error if no node responds within [ClientConfig.RetryTimeout], or with [CodeGone] if the
// next event is no longer retained or the cluster was restored from a backup.
func (c *Client) Events(ctx context.Context, after int64) iter.Seq2[Event, error] {
	return func(yield func(Event, error) bool) {
		if err := c.pollEvents(ctx, after, func(e Event) bool { return yield(e, nil) }); err != nil {
			yield(Event{}, err)
		}
	}
}

// pollEvents passes events to yield until it returns false or a request fails.
func (c *Client) pollEvents(ctx context.Context, after int64, yield func(Event) bool) error {
	const pageSize = 1000
	seq, hash := uint64(after), ""
	if after < 0 {
		page, err := c.getAuditPage(ctx, AuditFilter{}, 1)
		if err != nil {
			return err
		}
		seq, hash = page.NewestSeq, page.HeadHash
	}
	for {
		page, err := c.getAuditPage(ctx, AuditFilter{}, pageSize,
			withQuery("after", strconv.FormatUint(seq, 10)), withQuery("after_hash", hash))
		if err != nil {
			return err
		}
		for _, e := range page.Items {
			if !yield(e) {
				return nil
			}
			seq, hash = e.Seq, e.Hash
		}
		if page.NextCursor != nil {
			continue
		}
		seq, hash = page.NewestSeq, page.HeadHash
		select {
		case <-time.After(eventPollInterval):
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}
