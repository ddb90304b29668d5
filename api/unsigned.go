package api

import (
	"encoding/json"
	"fmt"
	"time"

	"authd/api/english"
)

// UnsignedMail counts the messages that an agent deferred for one cause, because it may not sign them.
type UnsignedMail struct {
	Cause      UnsignedCause `json:"cause" enum:"client_deferred,forwarded_deferred"`
	Count      uint64        `json:"count" doc:"Attempts since the agent started."`
	AgeSeconds int64         `json:"age_seconds" doc:"Time since the last attempt."`
	LastOrigin string        `json:"last_origin" example:"192.0.2.30" doc:"Where the last message came from."`
}

// An UnsignedCause says why an agent may not sign a message.
type UnsignedCause string

// Values of [UnsignedCause].
const (
	// The agent does not trust the client.
	UnsignedClientDeferred UnsignedCause = "client_deferred"
	// Received fields show an outside origin.
	UnsignedForwardedDeferred UnsignedCause = "forwarded_deferred"
	// No verified domain signs for From, which is then the origin. The status has only its issue.
	UnsignedDomainDeferred UnsignedCause = "domain_deferred"
)

// IssueKind returns the kind of issue that c raises.
func (c UnsignedCause) IssueKind() IssueKind {
	switch c {
	case UnsignedClientDeferred:
		return IssueUntrustedClient
	case UnsignedDomainDeferred:
		return IssueUnknownDomain
	}
	return IssueForwardedMail
}

// IsRecent reports whether the last attempt was within an hour, so that operators are still told.
func (u UnsignedMail) IsRecent() bool { return u.AgeSeconds < int64(time.Hour/time.Second) }

// String describes u as a phrase of which the agent is the subject.
func (u UnsignedMail) String() string {
	cause := "that seemed to come from outside"
	switch u.Cause {
	case UnsignedClientDeferred:
		cause = "from outside its trusted_networks"
	case UnsignedDomainDeferred:
		cause = "for which no verified domain signs"
	}
	return fmt.Sprintf("has deferred %s %s, last from %s", english.Count(int(u.Count), "message"), cause, u.LastOrigin)
}

// WithUnsignedMail makes [Client.ListSigningChanges] tell the node which mail the agent could not
// sign, so that the cluster's status can show that.
func WithUnsignedMail(mail []UnsignedMail) RequestOption {
	return func(r *request) {
		if len(mail) > 0 {
			text, _ := json.Marshal(mail) // strings and numbers always encode
			r.header.Set("Authd-Unsigned-Mail", string(text))
		}
	}
}
