package apply

import (
	"fmt"
	"strconv"
	"strings"

	"authd/zone/dnsdata"
)

// A Rejection is the reason why the state machine declined a command. It is not stored.
type Rejection struct {
	Kind  RejectionKind
	Field string // API name of the offending field, or empty
	// Message describes the problem, quotes the input, and names the remedy if there is one.
	Message string
	// Conflicts lists the IDs of the conflicting domains, if any.
	Conflicts []string
	// RetryAt is the time from which a KindTooEarly command can succeed, in Unix seconds, or 0 if
	// that is unknown.
	RetryAt int64
	// Owner and Type identify the rejected RRset, if the rejection concerns one.
	Owner dnsdata.Name
	Type  dnsdata.Type
}

// A RejectionKind classifies a Rejection, and determines the HTTP status of the API's response.
type RejectionKind uint8

// The kinds of rejections, with their HTTP status codes.
const (
	KindInvalid            RejectionKind = 1 // 422
	KindNotFound           RejectionKind = 2 // 404
	KindConflict           RejectionKind = 3 // 409
	KindPreconditionFailed RejectionKind = 4 // 412: a precondition no longer holds
	KindTooEarly           RejectionKind = 5 // 409, with a retry time
	KindForbidden          RejectionKind = 6 // 403
	KindSuspended          RejectionKind = 7 // 409: the tenant is suspended
)

// Error returns r.Message.
func (r *Rejection) Error() string { return r.Message }

// Invalid returns a rejection for invalid input.
func Invalid(field, format string, args ...any) *Rejection {
	return &Rejection{Kind: KindInvalid, Field: field, Message: fmt.Sprintf(format, args...)}
}

// NotFound returns a rejection for a command that refers to an object that does not exist.
func NotFound(field, format string, args ...any) *Rejection {
	return &Rejection{Kind: KindNotFound, Field: field, Message: fmt.Sprintf(format, args...)}
}

// Forbidden returns a rejection for a command that its actor is not authorized to apply.
func Forbidden(field, format string, args ...any) *Rejection {
	return &Rejection{Kind: KindForbidden, Field: field, Message: fmt.Sprintf(format, args...)}
}

// Conflict returns a rejection for a command that conflicts with the current state.
func Conflict(field, format string, args ...any) *Rejection {
	return &Rejection{Kind: KindConflict, Field: field, Message: fmt.Sprintf(format, args...)}
}

// DomainConflict is like [Conflict], and also records the IDs of the conflicting domains.
func DomainConflict(ids []string, field, format string, args ...any) *Rejection {
	r := Conflict(field, format, args...)
	r.Conflicts = ids
	return r
}

// JoinTruncated formats the first four items of list for a message, followed by "and N more" if
// there are others.
func JoinTruncated(list []string) string {
	const maxItems = 4
	text := strings.Join(list[:min(len(list), maxItems)], ", ")
	if len(list) > maxItems {
		text += fmt.Sprintf(" and %d more", len(list)-maxItems)
	}
	return text
}

// PreconditionFailed returns a rejection for a command whose object has changed since the client read it.
func PreconditionFailed(field, format string, args ...any) *Rejection {
	return &Rejection{Kind: KindPreconditionFailed, Field: field, Message: fmt.Sprintf(format, args...)}
}

// TooEarly returns a rejection for a command that cannot succeed before the time at, in Unix
// seconds. A time of 0 means unknown.
func TooEarly(field string, at int64, format string, args ...any) *Rejection {
	return &Rejection{Kind: KindTooEarly, Field: field, RetryAt: at, Message: fmt.Sprintf(format, args...)}
}

// maxQuoteLen is the maximum number of input bytes that a message quotes.
const maxQuoteLen = 80

// Quote formats untrusted input for a message: quoted, escaped to ASCII, and truncated if long.
func Quote(text string) string {
	if len(text) > maxQuoteLen {
		return strconv.QuoteToASCII(text[:maxQuoteLen]) + "…"
	}
	return strconv.QuoteToASCII(text)
}

// QuoteName is like [Quote] for a domain name, which may be malformed.
func QuoteName(n dnsdata.Name) string {
	if !n.IsCanonical() {
		return Quote(string(n))
	}
	return Quote(n.Host())
}
