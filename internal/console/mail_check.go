package console

import (
	"net/url"

	"authd/api"
	"authd/zone"
)

// A mailCheckPage is the data of the page that shows how mail from an address is sent, like "authd
// mail check".
type mailCheckPage struct {
	api.MailCheck
	Title          string
	Badge          badge // of the domain
	Problems       []problemRow
	OfferSetupLink bool // the customer must act, and the token may create links
}

func (req *request) serveMailCheck() error {
	address := req.r.FormValue("from")
	req.frame.SearchQuery = address
	from, err := zone.ParseHostInput(address)
	if err != nil {
		return badParamError("email address", address)
	}
	check, err := req.CheckMail(req.ctx, from.Host(), req.r.FormValue("tenant"))
	if api.HasCode(err, api.CodeNotFound) || api.HasCode(err, api.CodeAmbiguousDomain) {
		return req.redirect(urlWithQuery("/search", url.Values{"q": {from.Host()}}))
	}
	if err != nil {
		return err
	}
	p := mailCheckPage{MailCheck: check, Title: "Mail from " + address + " " + check.Sender.Action.Summary()}
	p.Problems = req.problemRows(check.Problems())
	if d := check.Domain; d != nil {
		p.Badge = statusBadges[d.Status]
		p.OfferSetupLink = d.Status == api.StatusNeedsCustomer
	}
	return req.render("/domains", "mail-check", p)
}
