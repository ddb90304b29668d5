package console

import (
	"net/url"

	"authd/api"
)

// explainPage says why mail from an address fails, as "authd check" does.
type explainPage struct {
	api.Explanation
	Title           string
	ResponsibleName string // must do something
	Path            string // of the domain
	OfferSetupLink  bool   // the customer must do something, and this token can make them a set-up link
	OfferAddDomain  bool   // there is no such domain, and this token can add it
	OfferAuditLink  bool   // there is none now, and this token may see whether there was one

	Warnings []string // about compromised keys
}

// whoMust are those who can end a problem.
var responsibleNames = map[string]string{
	"customer": "The customer", "operator": "The operator of authd", "mail_admin": "The operator of the mail server", "nobody": "Nobody has to do anything",
}

// Mark says how a step went. What authd cannot know is neither right nor wrong.
func (p explainPage) StepBadge(s api.ExplanationStep) badge {
	switch {
	case s.OK && p.VerificationDisabled && s.Step == "records":
		return badge{"wait", "Not checked"}
	case s.OK:
		return badge{"good", "OK"}
	case p.State == api.MailUnknown:
		return badge{"warn", "Not known"}
	case p.Problem.Responsible == "nobody":
		return badge{"wait", "Not yet"}
	}
	return badge{"bad", "Wrong"}
}

// explain asks the customer's DNS, all nodes and others on the way of a message. So it may take some seconds.
func (req *request) serveExplain() error {
	from := req.r.FormValue("from")
	req.frame.SearchQuery = from
	explanation, err := req.Client.Explain(req.ctx, from, req.r.FormValue("tenant"), nil)
	if err != nil {
		return err
	}
	for i := range explanation.Steps {
		explanation.Steps[i].Message = localizeTimes(req.now, explanation.Steps[i].Message)
	}
	p := explainPage{Explanation: explanation, Title: "Mail from " + from + " can be signed", Path: "/domains/" + explanation.ID}
	for i := range p.Compromised {
		p.Title = "Forged mail from " + from + " may verify"
		p.Warnings = append(p.Warnings, describeCompromise(&p.Compromised[i], req.now))
	}
	if p.Problem != nil {
		p.Problem.Message = localizeTimes(req.now, p.Problem.Message)
		p.Title, p.ResponsibleName = "Mail from "+from+" fails", responsibleNames[p.Problem.Responsible]
		switch p.State {
		case api.MailUnknown:
			p.Title = "Nobody knows whether mail from " + from + " works"
		case api.MailWaiting:
			p.Title = "Mail from " + from + " is not ready yet"
		}
		p.OfferSetupLink = p.ID != "" && p.Problem.Responsible == "customer" && req.canSupport()
		p.OfferAddDomain, p.OfferAuditLink = p.ID == "" && req.canEdit(), p.ID == "" && req.canSupport()
	}
	return req.render("/domains", "explain", p)
}

// explainPath is the address of that page.
func explainPath(from, tenant string) string {
	query := url.Values{"from": {from}}
	if tenant != "" {
		query.Set("tenant", tenant)
	}
	return urlWithQuery("/explain", query)
}
