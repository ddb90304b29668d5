package api

import (
	"context"
	"net/http"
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

// Summary describes the action in words that follow "Mail", such as "is deferred".
func (a SendAction) Summary() string {
	switch a {
	case ActionSend:
		return "can be sent"
	case ActionFallback:
		return "is sent from the fallback address instead"
	case ActionReject:
		return "is rejected"
	}
	return "is deferred"
}

// A Sender tells an application how to send a tenant's mail from one domain.
type Sender struct {
	Action           SendAction     `json:"action" enum:"send,fallback,defer,reject" doc:"send: use the customer's address. fallback: use fallback_address. defer: keep the message, and ask again later. reject: do not send it, because the tenant is suspended."`
	FallbackAddress  *string        `json:"fallback_address" example:"via-acme@notify.example" doc:"Address for the From header. Null unless the action is fallback."`
	OwnsDomain       bool           `json:"owns_domain" doc:"Whether the tenant has proven that it controls the domain. If not, put the customer's address in Reply-To only if you have confirmed it yourself."`
	ReturnPathDomain *string        `json:"return_path_domain" example:"mailer-bounce-iegg.customer.example" doc:"Domain for the bounce address (MAIL FROM). If it is null, use your own."`
	TrackingDomain   *string        `json:"tracking_domain" example:"links-iegg.customer.example" doc:"Host for tracked links. If it is null, use your own."`
	Problem          *DomainProblem `json:"problem" doc:"Reason why mail cannot be sent from the customer's address. Null for send."`
}

// GetSender returns how tenant should send mail from addresses at domain. The caller may reuse the
// result for a minute, and [ActionSend] and [ActionFallback] for a day while no node responds.
func (c *Client) GetSender(ctx context.Context, tenant, domain string) (Sender, error) {
	req := newRequest(http.MethodGet, v1Path("tenants", tenant, "senders", domain))
	req.timeout = senderRequestTimeout
	return doJSON[Sender](ctx, c, req, nil)
}
