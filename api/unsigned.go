package api

import (
	"encoding/json"
	"fmt"
	"time"

	"authd/api/english"
)

// UnsignedMail counts the customers' messages that an agent could not sign for one cause.
type UnsignedMail struct {
	Cause      UnsignedCause `json:"cause" enum:"client_deferred,forwarded_deferred,forwarded_passed"`
	Count      uint64        `json:"count" doc:"Attempts since the agent started."`
	AgeSeconds int64         `json:"age_seconds" doc:"Time since the last attempt."`
	LastOrigin string        `json:"last_origin" example:"192.0.2.30" doc:"Where the last message came from."`
}

// An UnsignedCause says why an agent did not sign a message, and what became of it.
type UnsignedCause string

// Values of [UnsignedCause].
const (
	// Postfix relays for a client that the agent does not trust.
	UnsignedClientDeferred UnsignedCause = "client_deferred"
	// Received fields show an outside origin, but MAIL FROM is at the customer's bounce host.
	UnsignedForwardedDeferred UnsignedCause = "forwarded_deferred"
	// Received fields show an outside origin, and the message left unsigned.
	UnsignedForwardedPassed UnsignedCause = "forwarded_passed"
)

// IssueKind returns the kind of issue that c raises.
func (c UnsignedCause) IssueKind() IssueKind {
	if c == UnsignedClientDeferred {
		return IssueUntrustedClient
	}
	return IssueForwardedMail
}

// IsRecent reports whether the last attempt was within an hour, so that operators are still told.
func (u UnsignedMail) IsRecent() bool { return u.AgeSeconds < int64(time.Hour/time.Second) }

// String describes u as a phrase of which the agent is the subject.
func (u UnsignedMail) String() string {
	format := "has left %s unsigned that seemed to come from outside, last from %s"
	switch u.Cause {
	case UnsignedClientDeferred:
		format = "has deferred %s from outside its trusted_networks, last from %s"
	case UnsignedForwardedDeferred:
		format = "has deferred %s that seemed to come from outside, last from %s"
	}
	return fmt.Sprintf(format, english.Count(int(u.Count), "message"), u.LastOrigin)
}

// WithUnsignedMail makes [Client.ListSigningChanges] report mail for the cluster's status.
func WithUnsignedMail(mail []UnsignedMail) RequestOption {
	return func(r *request) {
		if len(mail) > 0 {
			text, _ := json.Marshal(mail) // strings and numbers always encode
			r.header.Set("Authd-Unsigned-Mail", string(text))
		}
	}
}
