package console

import (
	"net/url"

	"authd/api"
)

// A mailCheckPage is the data of the page that diagnoses mail from an address, like "authd check".
type mailCheckPage struct {
	api.MailExplanation
	Title           string
	ResponsibleName string // who must fix the problem, or ""
	Path            string // of the domain's page
	OfferSetupLink  bool   // the customer must act, and the token may create links
	OfferAuditLink  bool   // the domain does not exist, and the token may search the audit log for it

	Warnings []string // about compromised keys
}

// responsiblePartyLabels maps each responsible party to display text. It has no entry for
// [api.ResponsibleNone].
var responsiblePartyLabels = map[api.ResponsibleParty]string{
	api.ResponsibleCustomer:  "Customer",
	api.ResponsibleOperator:  "authd operator",
	api.ResponsibleMailAdmin: "Mail server administrator",
}

// VerificationDisabled reports whether authd does not check the domain's records.
func (p mailCheckPage) VerificationDisabled() bool {
	return p.Sending.HasWarning(api.DiagnosisVerificationDisabled)
}

// StepBadge returns the badge for the result of a step.
func (p mailCheckPage) StepBadge(s api.ExplanationStep) badge {
	switch {
	case s.OK && p.VerificationDisabled() && s.Step == "records":
		return badge{"wait", "Not checked"}
	case s.OK:
		return badge{"good", "OK"}
	case s.Advisory:
		return badge{"warn", "Warning"}
	case p.Problem.Responsible == api.ResponsibleNone:
		return badge{"wait", "Pending"}
	}
	return badge{"bad", "Failed"}
}

// serveMailCheck diagnoses mail from an address. That can take seconds, because it queries the
// customer's DNS and all nodes.
func (req *request) serveMailCheck() error {
	from := req.r.FormValue("from")
	req.frame.SearchQuery = from
	explanation, err := req.Client.CheckMail(req.ctx, from, req.r.FormValue("tenant"), nil)
	if err != nil {
		return err
	}
	for i := range explanation.Steps {
		explanation.Steps[i].Message = localizeTimes(req.now, explanation.Steps[i].Message)
	}
	p := mailCheckPage{MailExplanation: explanation, Title: "No domain signs mail from " + from, Path: "/domains/" + explanation.DomainID}
	if p.Sending != nil {
		p.Title = "Mail from " + from + " " + p.Sending.Summary()
	}
	for i := range p.Compromised {
		p.Title = "Forged mail from " + from + " may pass DKIM"
		p.Warnings = append(p.Warnings, describeCompromise(&p.Compromised[i], req.now))
	}
	if p.Problem != nil {
		p.Problem.Message = localizeTimes(req.now, p.Problem.Message)
		p.ResponsibleName = responsiblePartyLabels[p.Problem.Responsible]
		p.OfferSetupLink = p.DomainID != "" && p.Problem.Responsible == api.ResponsibleCustomer && req.canDoSupportTasks()
		p.OfferAuditLink = p.DomainID == "" && req.canDoSupportTasks()
	}
	return req.render("/domains", "mail-check", p)
}

// mailCheckURL returns the URL of the page that diagnoses mail from an address.
func mailCheckURL(from, tenant string) string {
	query := url.Values{"from": {from}}
	if tenant != "" {
		query.Set("tenant", tenant)
	}
	return urlWithQuery("/mail-check", query)
}
