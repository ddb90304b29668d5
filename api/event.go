package api

import (
	"encoding/json"
	"time"
)

// An Event records one change: the resulting state, the actor, the time and the reason. The same
// events appear in GET /v1/audit, GET /v1/events, a domain's timeline, and the nodes' audit files.
// An event never contains a secret.
type Event struct {
	Seq      uint64          `json:"seq" doc:"The number of the event. Numbers start at 1 and have no gaps. To continue after this event, pass it as after or Last-Event-ID."`
	Index    uint64          `json:"index" doc:"Index of the log entry that made the change. One entry may make several events."`
	Time     time.Time       `json:"time" doc:"The cluster's time of the change."`
	Type     string          `json:"type" example:"domain.added" doc:"What happened. New types will come: ignore those that you do not know."`
	Domain   string          `json:"domain,omitempty" example:"send.customer.example" doc:"The domain concerned. Absent where the event is not about one."`
	DomainID string          `json:"domain_id,omitempty" example:"b6tk3kfkxn4hnxvvwmrgjm4jwa" doc:"The domain's ID: two tenants may have a domain of one name."`
	Tenant   string          `json:"tenant,omitempty" example:"acme" doc:"The tenant concerned; absent: the platform."`
	Actor    string          `json:"actor" doc:"Who made the change: an access token's ID, local (a node's own socket), or link: plus a domain's ID (a customer on the set-up page). dns-checks: authd saw it in the customer's DNS. Others, such as rotator, are authd itself."`
	Source   string          `json:"source,omitempty" doc:"Address of the client."`
	Reason   string          `json:"reason,omitempty" doc:"Why, as the actor gave it."`
	Data     json.RawMessage `json:"data" doc:"The state after the change. Its fields depend on the type. If the change can be undone, undo holds the request: method, path and body. It restores the previous values, and is left out if it is longer than 8192 bytes. A field that is absent is empty, false or 0."`
	Hash     string          `json:"hash" doc:"SHA-256 of the hash before it and this event, in hex: authd log --verify."`
}

// An AuditPage is one page of the events that the cluster retains. First and Last refer to the
// whole audit log, regardless of the filter and the caller.
type AuditPage struct {
	Items    []Event `json:"items" nullable:"false"`
	Next     *uint64 `json:"next,omitempty" doc:"For the next page, pass this as after (with latest: as before). Absent on the last page."`
	First    uint64  `json:"first" doc:"The oldest change that is remembered; older ones are in the nodes' audit files."`
	Last     uint64  `json:"last" doc:"The newest change; 0: none yet."`
	BaseHash string  `json:"base" doc:"The hash before the oldest change. Zeroes: it is the first change of all."`
	HeadHash string  `json:"head" doc:"Hash of the newest change."`
}

// A KeyAccessLog is the last reported head of one node's log of private key reads.
type KeyAccessLog struct {
	Node     string    `json:"node" example:"node-1"`
	Entries  uint64    `json:"entries" doc:"First releases of a key to a token."`
	HeadHash string    `json:"head" doc:"Hash of the last entry."`
	Repeats  uint64    `json:"repeats" doc:"Repeat releases, which are only counted."`
	At       time.Time `json:"at"`
}

// A KeyAccessLogList holds the key access logs of all nodes, including some that have been removed.
type KeyAccessLogList struct {
	Items []KeyAccessLog `json:"items" nullable:"false"`
}

// A Timeline holds a domain's keys and its retained history.
type Timeline struct {
	Domain  string    `json:"domain" example:"send.customer.example"`
	ID      string    `json:"id"`
	At      time.Time `json:"at" doc:"The cluster's time."`
	Keys    []Key     `json:"keys" nullable:"false" doc:"Keys that the domain has, with the times of their stages and what is next."`
	Changes []Event   `json:"changes" nullable:"false" doc:"What happened to the domain, oldest first."`
	// Complete is false if the domain is older than the oldest retained event.
	Complete bool       `json:"complete" doc:"false: older changes are only in the nodes' audit files."`
	Policy   DKIMPolicy `json:"policy" doc:"How the domain's keys rotate, as its pool says."`

	Compromised *Compromise `json:"compromised,omitempty" doc:"Same as the domain's mail.compromised."`
}
