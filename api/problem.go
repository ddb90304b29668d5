package api

import (
	"cmp"
	"fmt"
	"strings"
	"time"
)

// Problem is what every error of the API looks like (RFC 9457). Status, Code and
// Field are for programs, Detail is for people; Code never changes its meaning.
type Problem struct {
	Type   string `json:"type" example:"about:blank" doc:"Always about:blank: code tells problems apart."`
	Title  string `json:"title" example:"Unprocessable Entity" doc:"The status in words."`
	Status int    `json:"status" example:"422" doc:"The HTTP status."`
	Code   string `json:"code" example:"invalid" doc:"Stable identifier of the kind of problem."`
	Detail string `json:"detail" doc:"What is wrong, with the input, and the remedy where there is one."`
	Field  string `json:"field,omitempty" example:"domain" doc:"The field, path or query parameter or header concerned."`
	Reason string `json:"reason,omitempty" enum:"not_a_domain,public_suffix,whole_domain,mail_provider" doc:"Why a new domain's name is invalid, for a sentence of your own. not_a_domain: no mail can come from that name. public_suffix: nobody owns it, such as co.uk. whole_domain: the entire domain would be delegated; use a name below it, or the mode cname. mail_provider: it belongs to a mail provider such as gmail.com."`
	// Errors has every fault where a request has several.
	Errors    []FieldError `json:"errors,omitempty" doc:"Every error, where there are several."`
	Conflicts []string     `json:"conflicts,omitempty" doc:"IDs of the domains in the way."`
	// CanAskForLink is set where the page of an expired link may have a button.
	CanRequestLink bool       `json:"can_ask_for_link,omitempty" doc:"For link_expired: POST /v1/setup/link asks for a new link, and a webhook receives the event domain.link_wanted."`
	ReadyAt        *time.Time `json:"ready_at,omitempty" doc:"When the same request can succeed, where that is known."`

	// RetryAfter is how long the node asks to wait (RFC 9110 section 10.2.3). Client sets it.
	RetryAfter time.Duration `json:"-"`
}

// Error is one line with all that a person needs.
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

// FieldError is one fault of a request.
type FieldError struct {
	Field  string `json:"field" example:"mx[0].host"`
	Detail string `json:"detail"`
}

// Reasons why a new domain's name is invalid.
const (
	ReasonNotADomain   = "not_a_domain"
	ReasonPublicSuffix = "public_suffix"
	ReasonWholeDomain  = "whole_domain"
	ReasonMailProvider = "mail_provider"
)

// NoSignerSuspended begins the detail of a problem with CodeNoSigner if the name's tenant is suspended.
const SuspendedDetailPrefix = CodeNoSigner + ": " + CodeSuspended

// Codes of problems. A code never changes its meaning.
const (
	CodeMalformed            = "malformed"       // 400: not the JSON or HTTP that was expected
	CodeUnauthorized         = "unauthorized"    // 401
	CodeSetupLinkExpired     = "link_expired"    // 401: a set-up link that was valid
	CodeForbidden            = "forbidden"       // 403
	CodeSuspended            = "suspended"       // 403, 409: the tenant may not send now, so its customers set nothing up
	CodeNotFound             = "not_found"       // 404
	CodeNoSigner             = "no_signer"       // 404: nobody may sign mail From: that name, so refuse the message
	CodeNoSender             = "no_sender"       // 403: the request for keys does not say which tenant sends the message
	CodeMethodNotAllowed     = "method"          // 405
	CodeConflict             = "conflict"        // 409
	CodeAmbiguous            = "ambiguous"       // 409: a name that several domains have
	CodeConfirmCountRequired = "confirm"         // 409: it was not done, because it concerns unusually many: say that it is meant
	CodeConfirmationRequired = "many_domains"    // 409: it was not done, because it concerns many domains, and the caller wanted to be asked: AskHeader
	CodeTooEarly             = "too_early"       // 409
	CodeGone                 = "gone"            // 410: changes that are not remembered any more; a domain that was removed since
	CodePreconditionFailed   = "stale"           // 412
	CodeTooLarge             = "too_large"       // 413, 414
	CodeUnsupportedMediaType = "media_type"      // 415
	CodeInvalid              = "invalid"         // 422
	CodeTooManyRequests      = "too_many"        // 429: streams, requests or writes
	CodeInternal             = "internal"        // 500
	CodeNotImplemented       = "not_implemented" // 501: a later release has it, or not all nodes are upgraded yet
	CodeUpstreamDNSFailure   = "could_not_ask"   // 502: the customer's servers gave no answer
	CodeNoKeys               = "no_keys"         // 503: the write did not happen
	CodeNoLeader             = "no_leader"       // 503: the write did not happen
	CodeNotCommitted         = "not_committed"   // 503: the write did not happen
	CodeWritesStopped        = "writes_stopped"  // 503: the write did not happen, for the reason that detail names
	CodeOutcomeUnknown       = "outcome_unknown" // 503: the write may have happened
	CodePropagationTimeout   = "not_served_yet"  // 504: committed, but not confirmed by every node
)
