package domains

import (
	"context"
	"net/url"
	"slices"
	"time"

	"authd/api"
	"authd/internal/apiserver/request"
	"authd/internal/i18n"
	"authd/state"
	"authd/state/health"
	"authd/zone/dnsdata"
)

const (
	// senderCacheControl lets the application's cache reuse an answer briefly (RFC 9111). It is
	// private, because a shared cache could give the answer to callers without a token.
	senderCacheControl = "private, max-age=60"
	// senderStaleDirectives keeps mail flowing while no node responds (RFC 5861).
	senderStaleDirectives = ", stale-while-revalidate=3600, stale-if-error=86400"
)

// A senderHandler tells applications how to send a message.
type senderHandler struct {
	localNode LocalNode
	now       func() time.Time
}

func (h *senderHandler) Register(routes *request.Routes) {
	routes.Register(request.Op("get-sender", "GET /v1/tenants/{tenant}/senders/{domain}",
		"Find out how to send a message from a domain",
		"Call this before each message. Any node responds from memory, even without a quorum. Defer",
		"the message if no node answers. If you cache answers, follow `Cache-Control`. An",
		"unknown tenant gets `defer`, because an error would not replace a cached `send`.",
	), h.getSender)
}

type senderInput struct {
	Tenant string `path:"tenant" maxLength:"63" example:"acme"`
	Domain string `path:"domain" maxLength:"1024" example:"customer.example" doc:"The part of the From address after the @."`
}

type senderOutput struct {
	CacheControl string `header:"Cache-Control"`
	Vary         string `header:"Vary"`
	Age          int64  `header:"Age" doc:"Seconds since this node was last known to have all changes."`
	Body         api.Sender
}

func (h *senderHandler) getSender(ctx context.Context, in *senderInput) (*senderOutput, error) {
	// Parse strictly, because a receiver must find the same domain in the application's header.
	from, err := dnsdata.ParseMailDomain(in.Domain)
	if err != nil {
		const format = "%q is not the domain of an email address, such as customer.example: %s"
		return nil, request.InvalidField("domain", format, request.TruncateInput(in.Domain), err)
	}
	req := request.FromContext(ctx)
	sinceCaughtUp := time.Since(h.localNode.LastCaughtUp())
	st := h.localNode.State() // at least as new
	age := max(0, min(sinceCaughtUp, h.now().Sub(request.UnixTime(st.Time()))))
	query := state.SendQuery{Tenant: in.Tenant, From: from}
	decision := st.Sending().Decide(query, request.ClusterTime(st, h.now()))
	if decision.Action == state.ActionReject && req.Condition.MayLackChanges() {
		decision.Action = state.ActionDefer // an outdated rejection would lose mail
	}
	out := &senderOutput{
		CacheControl: senderCacheControl,
		Vary:         "Authorization",
		Age:          int64(age.Seconds()),
		Body: api.Sender{
			Action:           api.SendAction(decision.Action),
			OwnsDomain:       decision.OwnsDomain,
			ReturnPathDomain: nilIfEmpty(decision.Route.ReturnPathDomain),
			TrackingDomain:   nilIfEmpty(decision.Route.TrackingDomain),
		},
	}
	if decision.Action == state.ActionSend || decision.Action == state.ActionFallback {
		out.CacheControl += senderStaleDirectives
		out.Body.SigningTenant = &decision.Route.Signer.Tenant
		out.Body.Pool = &decision.Route.Signer.Pool
	}
	if decision.Action == state.ActionFallback {
		out.Body.FallbackAddress = &decision.FallbackAddress
	}
	if decision.Action != state.ActionSend {
		out.Vary += ", Accept-Language"
		out.Body.Problem = new(viewRefusal(st, query, &decision, req.Language()))
	}
	return out, nil
}

// viewRefusal returns the problem that explains to an application why it may not send the message
// that q asks about, in the language l. decision is the answer to q.
func viewRefusal(st state.State, q state.SendQuery, decision *state.SendDecision, l *i18n.Language) api.DomainProblem {
	p, d := decision.Problem, decision.Domain
	switch {
	case d != nil && p.Subject != 0:
		return viewProblem(st, d, p, l)
	case d != nil:
		out := describeProblem(p, domainValues(d, q.From), l)
		if p.Code == health.CodeFromNotListed && d.NeedsAdminToList(q.From) {
			out.Message += " It is above that domain, so the operator must list it with an admin token."
		}
		return out
	}
	// Staff paste commands into a shell, and the ID of an unknown tenant can be any text.
	values := map[string]string{"tenant": url.QueryEscape(q.Tenant), "name": q.From.Host()}
	isMailboxProvider := slices.Contains(mailboxProviderDomains, request.RegisteredDomain(q.From).Host())
	out := describeProblem(p, values, l)
	if p.Code == health.CodeDomainNotFound && isMailboxProvider {
		out.Responsible = api.ResponsibleCustomer
		out.Command = ""
		out.Message, out.Remedy = l.FormatProblemAndRemedy(i18n.Message{Code: "mailbox-provider", Values: values})
	}
	return out
}

func nilIfEmpty(s string) *string {
	if s == "" {
		return nil
	}
	return &s
}
