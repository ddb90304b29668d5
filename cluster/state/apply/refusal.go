package apply

import (
	"fmt"
	"strconv"
	"strings"

	"authd/zone"
)

// Refusal is why a command was not done, the same on every node.
type Rejection struct {
	Kind  RejectionKind
	Field string // the field of the command concerned, as the API names it; may be empty
	// Message says what is wrong, names the input, and the remedy where there is one.
	Message string
	// Conflicts are the IDs of the domains in the way, where that is the reason.
	Conflicts []string
	// At is from when it is not TooEarly any more, in seconds since 1970; 0: not known.
	RetryAt int64
	// Owner and Type identify the rejected RRset, if the refusal concerns one.
	Owner zone.Name
	Type  zone.Type
}

// Kind sorts refusals for the API.
type RejectionKind uint8

// Kinds of refusals, each with its HTTP status.
const (
	KindInvalid   RejectionKind = 1 // 422
	KindNotFound  RejectionKind = 2 // 404
	KindConflict  RejectionKind = 3 // 409
	KindStale     RejectionKind = 4 // 412: a Condition or From does not fit any more
	KindTooEarly  RejectionKind = 5 // 409 with a time
	KindForbidden RejectionKind = 6 // 403
)

// Error makes a Refusal an error for callers that propagate it.
func (r *Rejection) Error() string { return r.Message }

// Invalid refuses an input, whatever the data are.
func Invalid(field, format string, args ...any) *Rejection {
	return &Rejection{Kind: KindInvalid, Field: field, Message: fmt.Sprintf(format, args...)}
}

// NotFound says that something named in a command is not there.
func NotFound(field, format string, args ...any) *Rejection {
	return &Rejection{Kind: KindNotFound, Field: field, Message: fmt.Sprintf(format, args...)}
}

// Forbidden returns a refusal for a command that its actor is not authorized to apply.
func Forbidden(field, format string, args ...any) *Rejection {
	return &Rejection{Kind: KindForbidden, Field: field, Message: fmt.Sprintf(format, args...)}
}

// Conflict says what of the data is in the way.
func Conflict(field, format string, args ...any) *Rejection {
	return &Rejection{Kind: KindConflict, Field: field, Message: fmt.Sprintf(format, args...)}
}

// InTheWay is a conflict with domains, which have these IDs.
func DomainConflict(ids []string, field, format string, args ...any) *Rejection {
	r := Conflict(field, format, args...)
	r.Conflicts = ids
	return r
}

// Some names the first few of a list in a message.
func JoinTruncated(list []string) string {
	const maxItems = 4
	text := strings.Join(list[:min(len(list), maxItems)], ", ")
	if len(list) > maxItems {
		text += fmt.Sprintf(" and %d more", len(list)-maxItems)
	}
	return text
}

// Stale says that somebody else changed an object since the caller read it.
func Stale(field, format string, args ...any) *Rejection {
	return &Rejection{Kind: KindStale, Field: field, Message: fmt.Sprintf(format, args...)}
}

// TooEarly says from when on the command can be done, in seconds since 1970; 0: not known.
func TooEarly(field string, at int64, format string, args ...any) *Rejection {
	return &Rejection{Kind: KindTooEarly, Field: field, RetryAt: at, Message: fmt.Sprintf(format, args...)}
}

// maxQuote bounds how much of an input a message repeats.
const maxQuoteLen = 80

// Quote repeats an input in a message, bounded and printable.
func Quote(text string) string {
	if len(text) > maxQuoteLen {
		return strconv.QuoteToASCII(text[:maxQuoteLen]) + "…"
	}
	return strconv.QuoteToASCII(text)
}

// QuoteName repeats a name in a message.
func QuoteName(n zone.Name) string {
	if !IsCanonicalName(n) {
		return Quote(string(n))
	}
	return Quote(n.Host())
}
