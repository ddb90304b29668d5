package api

import (
	"context"
	"fmt"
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
	Action           SendAction     `json:"action" enum:"send,fallback,defer,reject" doc:"send: use the customer's address. fallback: use fallback_address. defer: keep the message, and ask again later. reject: do not send it, because the tenant is suspended or deleted."`
	FallbackAddress  *string        `json:"fallback_address" example:"via-acme@notify.example" doc:"Address for the From header. Null unless the action is fallback."`
	SigningTenant    *string        `json:"signing_tenant" example:"acme" doc:"Tenant to name when you request the keys for the From address. For fallback, it is the platform's own tenant. Null for defer and reject."`
	Pool             *string        `json:"pool" example:"default" doc:"Pool whose mail servers must send the message. For fallback, it is the pool of the fallback domain. Null for defer and reject."`
	OwnsDomain       bool           `json:"owns_domain" doc:"Whether the tenant has proven that it controls the domain. If not, put the customer's address in Reply-To only if you have confirmed it yourself."`
	ReturnPathDomain *string        `json:"return_path_domain" example:"mailer-bounce-iegg.customer.example" doc:"Domain for the bounce address (MAIL FROM). It is null if it might not resolve or pass SPF, as for 61 minutes after a move to another pool. Then use your own."`
	TrackingDomain   *string        `json:"tracking_domain" example:"links-iegg.customer.example" doc:"Link host, for tracked links. It is null if it might not resolve or get a certificate, as when the customer lacks its record. Then use your own."`
	Problem          *DomainProblem `json:"problem" doc:"Reason why mail cannot be sent from the customer's address. Null for send."`
}

// GetSender returns how tenant should send mail from addresses at domain. The caller may reuse the
// result for a minute, and [ActionSend] and [ActionFallback] for a day while no node responds.
func (c *Client) GetSender(ctx context.Context, tenant, domain string) (Sender, error) {
	return c.get[Sender](ctx, v1Path("tenants", tenant, "senders", domain), withTimeout(senderRequestTimeout))
}

// A MailCheck collects what authd has stored about mail from one domain.
type MailCheck struct {
	Tenant string  `json:"tenant"`
	Sender Sender  `json:"sender"`
	Domain *Domain `json:"domain"` // the tenant's domain for that name, or nil
	Issues []Issue `json:"issues"` // the cluster's critical issues; empty if the token may not read them

	Warnings []Issue `json:"warnings,omitempty"` // its other issues that can affect domains
}

// Problems returns the reason why mail is not sent, if there is one, and then the domain's problems,
// which may repeat it.
func (c *MailCheck) Problems() (list []DomainProblem) {
	if c.Sender.Problem != nil {
		list = append(list, *c.Sender.Problem)
	}
	if c.Domain != nil {
		list = append(list, c.Domain.Problems...)
	}
	return list
}

// CheckSender combines [Client.GetSender] with the sending domain. It causes no DNS check. from is a
// domain name in lower-case ASCII.
//
// If tenant is empty, it is the tenant that owns the name or waits for it. The error then has
// [CodeNotFound] if there is none, and [CodeAmbiguousDomain] if there are several.
func (c *Client) CheckSender(ctx context.Context, from, tenant string) (MailCheck, error) {
	out := MailCheck{Tenant: tenant, Issues: []Issue{}}
	for d, err := range c.ListDomains(ctx, DomainFilter{From: from, Tenant: tenant, AllTenants: tenant == ""}) {
		if err != nil {
			return out, err
		}
		if out.Domain != nil {
			detail := fmt.Sprintf("several tenants have a domain for %s: specify the tenant", from)
			return out, &Problem{Status: http.StatusConflict, Code: CodeAmbiguousDomain, Detail: detail}
		}
		out.Domain, out.Tenant = &d, d.Tenant
	}
	if out.Tenant == "" {
		detail := fmt.Sprintf("no tenant has a domain for %s: add it, or specify the tenant", from)
		return out, &Problem{Status: http.StatusNotFound, Code: CodeNotFound, Detail: detail}
	}

	var err error
	out.Sender, err = c.GetSender(ctx, out.Tenant, from)
	return out, err
}

// CheckMail is like [Client.CheckSender], but adds the cluster's issues, for which it asks every node.
func (c *Client) CheckMail(ctx context.Context, from, tenant string) (MailCheck, error) {
	out, err := c.CheckSender(ctx, from, tenant)
	if err != nil {
		return out, err
	}
	status, err := c.GetStatus(ctx)
	if err != nil && !HasCode(err, CodeForbidden) {
		return out, err
	}
	out.Issues = append(out.Issues, status.IssuesOf(IssueCritical)...)
	for _, i := range status.IssuesOf(IssueWarning) {
		if status.AffectsDomains(i) {
			out.Warnings = append(out.Warnings, i)
		}
	}
	return out, nil
}
