package signing

import (
	"context"
	"strings"
	"time"

	"authd/api"
	"authd/internal/apiserver/request"
	"authd/state"
	"authd/zone/dnsdata"
)

// registerAlignment adds the operation that tells mail servers whether a tenant's message would pass
// DMARC as another tenant.
func registerAlignment(routes *request.Routes) {
	routes.Register(request.Op("check-alignment", "GET /v1/alignment",
		"Check whether a tenant may send a message with these sender domains",
		"Tenants share SPF addresses, so an unsigned message can pass DMARC as another customer. Call this before",
		"you accept a tenant's message, and defer the message if no node responds. The domains of all tenants are",
		"protected, even if the token is limited to one tenant.",
	), checkAlignment)
}

type alignmentQuery struct {
	Tenant   string `query:"tenant" maxLength:"255" doc:"The sending tenant. If it is omitted, unknown or not covered by the token, the sender is treated as owning no domains."`
	From     string `query:"from" required:"true" maxLength:"1024" example:"customer.example" doc:"The address in the From header. Its domain is enough, except for a fallback address."`
	MailFrom string `query:"mail_from" maxLength:"1024" doc:"The address in MAIL FROM. Omit it for the null sender. With only a domain, other tenants' fallback addresses are not detected."`
}

func checkAlignment(ctx context.Context, in *alignmentQuery) (*struct{ Body api.AlignmentResponse }, error) {
	var mail state.DMARCIdentifiers
	var err error
	fromDomain := in.From
	if localPart, domain, ok := strings.Cut(in.From, "@"); ok {
		mail.FromLocalPart, fromDomain = localPart, domain
	}
	if mail.From, err = dnsdata.ParseMailDomain(fromDomain); err != nil {
		return nil, request.InvalidField("from", "%s", err)
	}
	mail.FromOrgDomain, _ = request.LookupRegistrableDomain(mail.From)
	if in.MailFrom != "" {
		at := strings.LastIndexByte(in.MailFrom, '@')
		mail.MailFromLocalPart = unquoteLocalPart(in.MailFrom[:max(0, at)])
		if mail.MailFrom, err = dnsdata.ParseMailDomain(in.MailFrom[at+1:]); err != nil {
			return nil, request.InvalidField("mail_from", "%s", err)
		}
	}

	// A stale node would treat a new domain as unknown, which would let an attacker forge it.
	req := request.FromContext(ctx)
	_, hasData := req.State.PlatformConfig().FirstZone()
	if !hasData || req.Condition.MayLackChanges() {
		return nil, request.NoLeader(5*time.Second, "this node's data may be out of date; retry on another node")
	}

	tenant := in.Tenant
	if _, ok := req.Caller.SenderFor(tenant); !ok {
		tenant = ""
	}
	_, exists := req.State.Accounts().Tenant(tenant)
	out := api.AlignmentResponse{Result: api.AlignmentForeignFrom, UnknownTenant: tenant != "" && !exists}
	switch req.State.Sending().CheckAlignment(tenant, mail) {
	case state.AlignmentForeignFrom:
	case state.AlignmentForeignMailFrom:
		out.Result = api.AlignmentForeignMailFrom
	case state.AlignmentForeignFallback:
		out.Result = api.AlignmentForeignFallback
	case state.AlignmentSuspended:
		out.Result = api.AlignmentTenantSuspended
	case state.AlignmentOwnFrom, state.AlignmentAwaitedFrom:
		out.Result = api.AlignmentOwnDomain
	case state.AlignmentFallbackFrom:
		out.Result = api.AlignmentFallbackAddress
	case state.AlignmentUnknownFrom:
		out.Result = api.AlignmentUnknownDomain
	}
	return request.Reply(out), nil
}

// unquoteLocalPart removes all quotes, backslashes and white space, which can disguise an address.
func unquoteLocalPart(localPart string) string {
	return strings.Join(strings.FieldsFunc(localPart, func(r rune) bool { return strings.ContainsRune("\"\\ \t", r) }), "")
}
