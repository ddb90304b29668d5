package api

import (
	"context"
	"net/http"
	"slices"
)

// A SendAction tells an application what to do with a message.
type SendAction string

// The values of [SendAction].
const (
	ActionSend     SendAction = "send"     // send it from the customer's address
	ActionFallback SendAction = "fallback" // send it from the platform's fallback address
	ActionDefer    SendAction = "defer"    // keep it, and ask again later
	ActionReject   SendAction = "reject"   // do not send it
)

// Sending describes how a tenant's mail from one domain is sent now. [Sender], [Domain] and
// [MailExplanation] all present the same decision.
type Sending struct {
	Action           SendAction  `json:"action" enum:"send,fallback,defer,reject" doc:"send: use the customer's address. fallback: use the platform's fallback address. defer: keep the message, and ask again later. reject: do not send it, because the tenant is suspended."`
	SigningDomain    *string     `json:"signing_domain" example:"customer.example" doc:"Domain that signs the message. Null for defer and reject."`
	ReturnPathDomain *string     `json:"return_path_domain" example:"mailer-bounce-iegg.customer.example" doc:"Domain for the bounce address (MAIL FROM). If it is null, use your own."`
	TrackingDomain   *string     `json:"tracking_domain" example:"links-iegg.customer.example" doc:"Host for tracked links. If it is null, use your own."`
	Problem          *Diagnosis  `json:"problem" doc:"Reason why mail cannot be sent from the customer's address, with the remedy. Null for send."`
	Warnings         []Diagnosis `json:"warnings" nullable:"false" doc:"Problems that do not change the action, such as a stolen key that still verifies."`
}

// A Sender tells an application how to send a message from one address.
type Sender struct {
	Sending
	From        *string `json:"from" example:"help@customer.example" doc:"Address for the From header. Null for defer and reject."`
	DisplayName *string `json:"display_name" example:"Jane via Acme" doc:"Suggested name for the From header, not yet quoted or encoded. Null unless the action is fallback."`
	ReplyTo     *string `json:"reply_to" example:"help@customer.example" doc:"Address for the Reply-To header. Null unless the action is fallback and the tenant has proven that it controls the address's domain."`
}

// DiagnosisVerificationDisabled is the code of the warning that authd does not check a domain's
// records, so that it is unknown whether receivers can verify its mail.
const DiagnosisVerificationDisabled = "verification_disabled"

// CanSend reports whether mail can be sent from the customer's address. It returns false if s is
// nil.
func (s *Sending) CanSend() bool { return s != nil && s.Action == ActionSend }

// HasWarning reports whether s is not nil and has a warning with the given code.
func (s *Sending) HasWarning(code string) bool {
	return s != nil && slices.ContainsFunc(s.Warnings, func(w Diagnosis) bool { return w.Code == code })
}

// Summary describes the action in words that follow "Mail", such as "is deferred".
func (s *Sending) Summary() string {
	switch s.Action {
	case ActionSend:
		return "can be sent"
	case ActionFallback:
		return "is sent from the fallback address instead"
	case ActionReject:
		return "is rejected"
	}
	return "is deferred"
}

// SenderOptions holds the optional parameters of [Client.GetSender].
type SenderOptions struct {
	Pool string // consider only the tenant's domains in this pool
	Name string // the author's name, from which [Sender.DisplayName] is built
}

// GetSender returns how tenant should send a message from address. The result may be reused for 20
// seconds, and for a day while no node responds.
func (c *Client) GetSender(ctx context.Context, tenant, address string, options SenderOptions) (Sender, error) {
	req := newRequest(http.MethodGet, v1Path("tenants", tenant, "senders", address))
	if options.Pool != "" {
		req.query.Set("pool", options.Pool)
	}
	if options.Name != "" {
		req.query.Set("name", options.Name)
	}
	return doJSON[Sender](ctx, c, req, nil)
}
