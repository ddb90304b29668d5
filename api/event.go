package api

import (
	"encoding/json"
	"time"
)

// An Event records one change: the resulting state, the actor, the time and the reason. The same
// events appear in GET /v1/audit, a domain's timeline, and the nodes' audit files.
// An event never contains a secret.
type Event struct {
	Seq           uint64          `json:"seq" doc:"Sequence number of the event, starting at 1 with no gaps. To resume after this event, pass it as after."`
	RaftIndex     uint64          `json:"raft_index" doc:"Index of the log entry that made the change. One entry can produce several events."`
	Time          time.Time       `json:"time" doc:"Cluster time of the change."`
	Type          string          `json:"type" example:"domain.added" doc:"Event type. Clients must ignore unknown types, because more will be added."`
	Domain        string          `json:"domain,omitempty" example:"send.customer.example" doc:"Name of the affected domain. Omitted if the event does not concern a domain."`
	DomainID      string          `json:"domain_id,omitempty" example:"b6tk3kfkxn4hnxvvwmrgjm4jwa" doc:"ID of the affected domain. Names are not unique across tenants."`
	Tenant        string          `json:"tenant,omitempty" example:"acme" doc:"ID of the affected tenant. Omitted for platform events."`
	Actor         string          `json:"actor" doc:"Originator of the change: an access token's ID, local (a node's local socket), setup-link: followed by a domain ID (a customer on the setup page), or dns-checks (a change observed in the customer's DNS). Other values, such as key-rotator, are components of authd."`
	ClientAddress string          `json:"client_address,omitempty" doc:"IP address of the client."`
	Reason        string          `json:"reason,omitempty" doc:"Reason given by the actor."`
	Data          json.RawMessage `json:"data" doc:"State after the change. The fields depend on the event type, and omitted fields are empty, false or 0."`
	Hash          string          `json:"hash" doc:"Hex-encoded SHA-256 hash of the previous hash and this event. To verify the chain, run authd audit verify."`
}

// An AuditPage is one page of the events that the cluster retains. OldestSeq and NewestSeq
// refer to the whole audit log, regardless of the filter and the caller.
type AuditPage struct {
	Items            []Event `json:"items" nullable:"false"`
	NextCursor       *uint64 `json:"next,omitempty" doc:"Cursor for the next page. Pass it as after, or as before when using latest. Omitted on the last page."`
	OldestSeq        uint64  `json:"oldest_seq" doc:"Sequence number of the oldest retained event. Older events are in the nodes' audit files."`
	NewestSeq        uint64  `json:"newest_seq" doc:"Sequence number of the newest event, or 0 if there are no events."`
	HashBeforeOldest string  `json:"hash_before_oldest" doc:"Hash that precedes the oldest retained event. All zeros if that is the cluster's first event."`
	HeadHash         string  `json:"head_hash" doc:"Hash of the newest event."`
}

// A KeyAccessLogHead is the last reported head of one node's log of private key reads.
type KeyAccessLogHead struct {
	Node            string    `json:"node" example:"node-1"`
	EntryCount      uint64    `json:"entry_count" doc:"Number of log entries. Each records the first delivery of a key to a token."`
	HeadHash        string    `json:"head_hash" doc:"Hash of the last log entry."`
	RepeatReadCount uint64    `json:"repeat_read_count" doc:"Number of repeat deliveries, which are counted but not logged."`
	ReportedAt      time.Time `json:"reported_at"`
}
