package domains

import (
	"context"
	"net/http"
	"time"

	"github.com/danielgtaylor/huma/v2"

	"authd/api"
	"authd/cluster/state"
	"authd/internal/apiserver/request"
	"authd/internal/dnscheck"
	"authd/internal/leader"
	"authd/keys"
	"authd/zone"
)

// A mailExplainer diagnoses why mail from an address fails. It follows the path of a message from
// its From address to its receivers, and stops at the step that explains why the
// mail is not sent.
//
// [state.State.DecideSending] gives the verdict. The steps query the customer's DNS, the nodes and
// the parent zones, but their findings are only advice.
type mailExplainer struct {
	dnsChecker      *DNSChecker
	advisor         *mailAdvisor
	waitPropagated  func(ctx context.Context, index uint64, questions ...zone.Question) error
	checkParentZone func(ctx context.Context, apex zone.Name) leader.ParentCheck
	now             func() time.Time
}

// These timeouts bound the steps that query other servers, so that the response arrives in time.
const (
	explainPropagationTimeout = 2 * time.Second
	explainParentZoneTimeout  = 10 * time.Second // one of the addresses may be unresponsive
)

func (h *mailExplainer) Register(routes *request.Routes) {
	request.Register(routes, huma.Operation{
		OperationID: "check-mail", Method: http.MethodGet, Path: "/v1/mail-check/{from}", Tags: []string{"Domains"},
		Summary: "Diagnose why mail from an address fails authentication",
		Description: "Checks, in order, the signing domain, the customer's DNS, the key, the DNS answers of all nodes, the delegation, the mail " +
			"servers, and the DMARC policy. The findings explain `sending` and add advice, but never change it. The " +
			"customer's name servers are queried during the request.",
	}, request.AccessRead|request.AccessApp, h.explain)
}

type explainInput struct {
	From       string   `path:"from" maxLength:"1024" example:"orders@customer.example" doc:"The From address, or its domain."`
	Tenant     string   `query:"tenant" maxLength:"63" doc:"The sending tenant. If omitted, the diagnosis is not limited to one tenant."`
	HasMessage bool     `query:"sent_message" doc:"Diagnose a message that has already been sent. List its signatures in signature_keys."`
	Keys       []string `query:"signature_keys" maxItems:"16" example:"2611-rhrzwr._domainkey.customer.example" doc:"With sent_message: the DNS names of the keys in the message's DKIM-Signature headers. Omit it if the message is unsigned."`
}

// A mailTrace holds the inputs and intermediate results of the steps that diagnose mail from one
// address.
type mailTrace struct {
	st                state.State
	in                *explainInput
	fromDomain        zone.Name
	sender            state.DomainFilter
	decision          *sendDecision // nil if the sending tenant is unknown
	signingDomain     *state.Domain // the domain that signs, or will sign
	ring              keys.Ring
	lastDNSCheck      leader.DNSCheckStatus // result of the most recent DNS check
	freshDNSReport    *dnscheck.Report      // result of a check run for this request, or nil
	alignment         *dnscheck.Alignment   // result of a query for this request, or nil
	foreignKeyRecords map[string]string     // TXT records of the message's keys that are not authd's, by selector
	preflight         *api.DNSPreflight     // what the missing records would break; nil if not checked
	spfIncludeErrors  []error               // records that the pool includes and receivers reject
}

func (h *mailExplainer) explain(ctx context.Context, in *explainInput) (*struct{ Body api.MailExplanation }, error) {
	name, err := zone.ParseHostInput(in.From)
	if err != nil {
		return nil, request.InvalidField("from", "%q is not an email address or a domain: %s", request.TruncateInput(in.From), err)
	}
	t := &mailTrace{st: request.FromContext(ctx).State, in: in, fromDomain: name, sender: state.AllDomainsFilter()}
	if in.Tenant != "" {
		if _, ok := t.st.Accounts().Tenant(in.Tenant); !ok {
			return nil, request.NotFound("tenant", "tenant %q not found", request.TruncateInput(in.Tenant))
		}
		t.sender = state.TenantDomainFilter(in.Tenant)
	}
	out := api.MailExplanation{FromDomain: name.Host(), Steps: []api.ExplanationStep{}}
	h.runSteps(ctx, t, &out)
	if t.decision != nil {
		out.Sending = new(t.decision.view())
	}
	out.Compromised = viewCompromises(t.st, t.relatedDomains(), h.now())
	if t.signingDomain != nil {
		out.SigningDomain = t.signingDomain.Name.Host()
		out.DomainID = t.signingDomain.ID.String()
		out.Tenant = t.signingDomain.Tenant
		out.KeyTXTByName = t.messageKeyRecords()
	}
	return &struct{ Body api.MailExplanation }{out}, nil
}

// A mailTraceStep checks one stage in the path of a message. Its run function returns a problem, or
// else a message that describes the finding. It returns neither if the step does not apply.
type mailTraceStep struct {
	name string
	run  func(context.Context, *mailTrace) (message string, problem *api.Diagnosis)
}

// runSteps sets out.Steps and out.Problem.
func (h *mailExplainer) runSteps(ctx context.Context, t *mailTrace, out *api.MailExplanation) {
	addStep := func(name, message string, problem *api.Diagnosis, isAdvice bool) {
		switch {
		case problem != nil:
			out.Steps = append(out.Steps, api.ExplanationStep{Step: name, Advisory: isAdvice, Message: problem.Message})
			if out.Problem == nil || !isAdvice {
				out.Problem = problem
			}
		case message != "":
			out.Steps = append(out.Steps, api.ExplanationStep{Step: name, OK: true, Message: message})
		}
	}
	message, problem := h.findSigningDomain(t)
	addStep("signing_domain", message, problem, false)
	if problem != nil {
		return
	}
	if warning := t.bounceHostWarning(); warning != "" {
		out.Steps = append(out.Steps, api.ExplanationStep{Step: "bounces", Advisory: true, Message: warning})
	}
	h.queryCustomerDNS(ctx, t)
	for _, err := range t.spfIncludeErrors {
		message := "SPF can fail because the pool includes an invalid record (" + err.Error() + "). The operator must ask its owner to correct it, or remove it from the pool."
		out.Steps = append(out.Steps, api.ExplanationStep{Step: "bounces", Advisory: true, Message: message})
	}
	for _, warning := range t.customerDNSWarnings() {
		out.Steps = append(out.Steps, api.ExplanationStep{Step: "records", Advisory: true, Message: warning})
	}
	if t.decision.Problem.Code == state.ProblemStrictAlignment && t.alignment != nil && t.alignment.Aligned {
		message := "The current DMARC policy of " + t.fromDomain.Host() + " accepts the signature, but the sending decision does not use this lookup."
		out.Steps = append(out.Steps, api.ExplanationStep{Step: "dmarc_policy", Advisory: true, Message: message})
	}

	a := h.advisor
	steps := []mailTraceStep{{"records", a.checkRecords}, {"key", a.checkKey}, {"signers", a.checkMailServers}}
	canSend := t.decision.Action == state.ActionSend
	if canSend {
		steps = append(steps, []mailTraceStep{{"propagation", h.checkPropagation}, {"delegation", h.checkDelegation}, {"dmarc_policy", a.checkDMARCAlignment}, {"dmarc_results", h.summarizeDMARCReports}}...)
	}
	for _, step := range steps {
		if !canSend && step.name == stepOfProblem(t.decision.Problem.Code) {
			break
		}
		message, problem := step.run(ctx, t)
		addStep(step.name, message, problem, true)
	}
	if !canSend {
		addStep(stepOfProblem(t.decision.Problem.Code), "", a.findCause(ctx, t), false)
		return
	}
	message, problem = h.checkMessageSignatures(ctx, t)
	addStep("message", message, problem, false)
}

// stepOfProblem returns the name of the step that presents a problem.
func stepOfProblem(code state.SendProblemCode) string {
	switch code {
	case state.ProblemNotVerified, state.ProblemDNSUnreachable, state.ProblemRecordMissing:
		return "records"
	case state.ProblemKeyNotReady, state.ProblemOldAnswerCached, state.ProblemZoneUnresolvable:
		return "key"
	case state.ProblemStrictAlignment:
		return "dmarc_policy"
	}
	return "signing_domain"
}
