package api

import (
	"cmp"
	"errors"
	"fmt"
	"strings"
	"time"
)

// A Problem is the body of an API error response (RFC 9457). Status, Code and Field are for
// programs, and Detail is for people. The meaning of a code never changes.
type Problem struct {
	Type                string `json:"type" example:"about:blank" doc:"Always about:blank. Use code to distinguish errors."`
	Title               string `json:"title" example:"Unprocessable Entity" doc:"Text of the HTTP status."`
	Status              int    `json:"status" example:"422" doc:"HTTP status code."`
	Code                string `json:"code" example:"invalid" doc:"Stable, machine-readable error code."`
	Detail              string `json:"detail" doc:"Human-readable description of the error, including the offending input and any remedy."`
	Field               string `json:"field,omitempty" example:"domain" doc:"Body field, path parameter, query parameter or header that caused the error."`
	InvalidDomainReason string `json:"invalid_domain_reason,omitempty" enum:"invalid_name,public_suffix,mailbox_provider" doc:"Machine-readable reason why a new domain's name is invalid. invalid_name: mail cannot be sent from the name. public_suffix: it is a public suffix, such as co.uk. mailbox_provider: it belongs to a mail provider, such as gmail.com."`
	// Errors lists the errors if the request has more than one.
	Errors               []FieldError `json:"errors,omitempty" doc:"The errors, if there is more than one. The list may end after 100."`
	ConflictingDomainIDs []string     `json:"conflicting_domain_ids,omitempty" doc:"IDs of the conflicting domains."`
	RetryAt              *time.Time   `json:"retry_at,omitempty" doc:"Earliest time at which a retry can succeed, if known."`

	// RetryAfter is the delay in the Retry-After header (RFC 9110, section 10.2.3). [Client] sets
	// it.
	RetryAfter time.Duration `json:"-"`

	etag string // version of the object that a request for confirmation describes
}

// Error returns the details, status and code on one line.
func (p *Problem) Error() string {
	var b strings.Builder
	b.WriteString(cmp.Or(p.Detail, p.Title))
	if len(p.Errors) > 1 {
		for _, e := range p.Errors[1:] {
			fmt.Fprintf(&b, "; %s: %s", e.Field, e.Detail)
		}
	}
	fmt.Fprintf(&b, " (%d %s)", p.Status, cmp.Or(p.Code, p.Title))
	return b.String()
}

// A FieldError describes one invalid field of a request.
type FieldError struct {
	Field  string `json:"field" example:"mx[0]"`
	Detail string `json:"detail"`
}

// Values of [Problem.InvalidDomainReason], which explains why the name of a new domain is invalid.
const (
	ReasonInvalidName     = "invalid_name"
	ReasonPublicSuffix    = "public_suffix"
	ReasonMailboxProvider = "mailbox_provider"
)

// SuspendedDetailPrefix begins the detail of a [CodeNoSigningDomain] problem if the domain's tenant
// is suspended.
const SuspendedDetailPrefix = CodeNoSigningDomain + ": " + CodeTenantSuspended

// Values of [Problem.Code], with their HTTP status. The meaning of a code never changes. The
// reference is generated from these comments.
const (
	// The caller must change the request.
	CodeMalformed             = "malformed_request"      // 400: invalid JSON or HTTP
	CodeSendingTenantRequired = "tenant_required"        // 403: the request for keys does not name the sending tenant
	CodeNotFound              = "not_found"              // 404: the path, or an object that the request names, is unknown
	CodeMethodNotAllowed      = "method_not_allowed"     // 405: the path takes another method
	CodeConflict              = "conflict"               // 409: the change conflicts with an existing object or a limit
	CodeAmbiguousDomain       = "ambiguous_domain"       // 409: several domains have the name, so use the ID
	CodeConfirmationRequired  = "confirmation_required"  // 409: a harmful change, or a dry run
	CodePreconditionFailed    = "precondition_failed"    // 412: the object has changed, so read it again
	CodeTooLarge              = "too_large"              // 413, 414: the body, the URL or the change is too large
	CodeUnsupportedMediaType  = "unsupported_media_type" // 415: the body has the wrong Content-Type
	CodeInvalid               = "invalid"                // 422: a field has an invalid value

	// The caller must try again later.
	CodeTooEarly           = "too_early"            // 409: the change is not possible yet
	CodeTooManyRequests    = "rate_limited"         // 429: too many requests or writes
	CodeUpstreamDNSFailure = "upstream_dns_failure" // 502: the customer's name servers did not respond
	CodeNoKeys             = "keys_unavailable"     // 503: no key could be made or decrypted; nothing changed
	CodeNoLeader           = "no_leader"            // 503: the node has no leader, or may lack the object; nothing changed
	CodeNotCommitted       = "not_committed"        // 503: the write reached no majority; nothing changed
	CodeOutcomeUnknown     = "outcome_unknown"      // 503: the write may have happened, so use the same Idempotency-Key

	// The caller must not repeat the request.
	CodeSetupLinkExpired   = "setup_link_expired"  // 401: the setup link has expired, so get a new one
	CodeTenantSuspended    = "tenant_suspended"    // 403, 409: the tenant is suspended, until that is lifted
	CodeNoSigningDomain    = "no_signing_domain"   // 404: no domain may sign; reject the message
	CodeGone               = "gone"                // 410: the events or the domain no longer exist
	CodePropagationTimeout = "propagation_timeout" // 504: committed, but not yet confirmed by every serving node

	// The operator must act.
	CodeUnauthorized   = "unauthorized"    // 401: the token is missing or invalid
	CodeTokenRevoked   = "token_revoked"   // 401, 403: revoked or expired signer token; delete its keys
	CodeForbidden      = "forbidden"       // 403: the token does not allow this
	CodeInternal       = "internal"        // 500: a bug, which the node's log describes
	CodeNotImplemented = "not_implemented" // 501: not supported, or needs a later release on all nodes
	CodeWritesStopped  = "writes_stopped"  // 503: the cluster accepts no writes, as with a full disk; nothing changed
)

// HasCode reports whether err wraps a [*Problem] with the given code.
func HasCode(err error, code string) bool {
	p, ok := errors.AsType[*Problem](err)
	return ok && p.Code == code
}

// HasStatus reports whether err wraps a [*Problem] with the given HTTP status.
func HasStatus(err error, status int) bool {
	p, ok := errors.AsType[*Problem](err)
	return ok && p.Status == status
}
