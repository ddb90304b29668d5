package console

import (
	"net/http"
	"slices"

	"authd/api"
	"authd/internal/i18n"
	"authd/internal/web/webui"
	"authd/zone/dnsdata"
)

// A mailCheckPage is the data of the page that shows how mail from an address is sent, like "authd
// mail check".
type mailCheckPage struct {
	Title   string
	Issues  []api.Issue  // those that can affect domains
	From    string       // the domain of the address
	Answers []mailAnswer // empty if no tenant has a domain for the name
	HasMore bool         // the search for such tenants has stopped early
}

// A mailAnswer is one tenant's section of the mail check page. It shows what an application would
// be told if it asked before a message whether that tenant may send from the address.
type mailAnswer struct {
	api.MailCheck
	Badge          badge
	Problems       []problemRow
	OfferSetupLink bool   // the customer must act, and can
	KnownAsOf      string // when the customer's DNS was last seen, or "" if that is unknown
}

var actionBadges = map[api.SendAction]badge{
	api.ActionSend:     {"good", "Can be sent"},
	api.ActionFallback: {"warn", "Sent from the fallback address"},
	api.ActionDefer:    {"bad", "Deferred"},
	api.ActionReject:   {"bad", "Rejected"},
}

func (req *request) serveMailCheck() error {
	address := req.r.FormValue("from")
	req.frame.SearchQuery = address
	name, err := dnsdata.ParseHostInput(address)
	if err != nil {
		return req.renderError(errorPage{
			Status: http.StatusUnprocessableEntity,
			Title:  "This email address is not valid",
			Text:   "The part after the @ must be a domain name. " + i18n.ToSentence(err.Error()),
		})
	}
	from := name.Host()
	p := mailCheckPage{From: from}
	tenants := []string{req.r.FormValue("tenant")}
	if tenants[0] == "" {
		if tenants, p.HasMore, err = req.tenantsForName(from); err != nil {
			return err
		}
	}
	check := req.CheckMail
	for _, tenant := range tenants {
		result, err := check(req.ctx, from, tenant)
		if err != nil {
			return err
		}
		p.Answers = append(p.Answers, req.newMailAnswer(result))
		check = req.CheckSender // the issues are the same for all
	}
	verdict := "cannot be sent"
	if len(p.Answers) > 0 {
		first := p.Answers[0]
		p.Issues = slices.Concat(first.Issues, first.Warnings)
		verdict = first.Sender.Action.Summary()
		if slices.ContainsFunc(p.Answers, func(a mailAnswer) bool { return a.Sender.Action != first.Sender.Action }) {
			verdict = "depends on the tenant"
		} else if first.Sender.Action == api.ActionSend && len(first.Issues) > 0 {
			verdict = "is approved, but the platform has a critical issue"
		}
	}
	if address == from {
		address = webui.UnicodeName(from)
	}
	p.Title = "Mail from " + address + " " + verdict
	return req.render("/domains", "mail-check", p)
}

// tenantsForName returns the tenants that a customer who sends from the name may belong to: its
// owners, and those that have added it but not verified it. If there are none, it returns those
// with a domain nearby, such as send.shop.example for news.shop.example. hasMore reports whether
// the search has stopped early.
func (req *request) tenantsForName(from string) (tenants []string, hasMore bool, err error) {
	chosen, err := req.ListDomainsPage(req.ctx, api.DomainFilter{AllTenants: true, From: from}, "", maxSearchResults)
	if err != nil {
		return nil, false, err
	}
	// As an address, the name matches no longer one that contains it.
	filter := api.DomainFilter{AllTenants: true, Query: "@" + from}
	nearby, err := req.ListDomainsPage(req.ctx, filter, "", maxSearchResults)
	if err != nil {
		return nil, false, err
	}
	list := chosen.Items
	for _, d := range nearby.Items {
		if len(chosen.Items) == 0 || d.Name == from || slices.Contains(d.FromDomains, from) {
			list = append(list, d)
		}
	}
	for _, d := range list {
		if !slices.Contains(tenants, d.Tenant) {
			tenants = append(tenants, d.Tenant)
		}
	}
	return tenants, nearby.Truncated, nil
}

func (req *request) newMailAnswer(check api.MailCheck) mailAnswer {
	a := mailAnswer{MailCheck: check}
	if a.Domain != nil {
		a.OfferSetupLink = a.Domain.Status == api.StatusNeedsCustomer && a.Sender.Action != api.ActionReject
		details, err := req.GetDomainDetails(req.ctx, a.Domain.ID, api.WithAge())
		if err == nil && details.DNSKnownAsOf != nil {
			a.KnownAsOf = formatDayWithTimeIfToday(req.now, *details.DNSKnownAsOf)
		}
	}
	a.Badge = actionBadges[a.Sender.Action]
	a.Problems = req.problemRows(a.MailCheck.Problems())
	return a
}
