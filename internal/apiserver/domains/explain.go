package domains

import (
	"cmp"
	"context"
	"net/http"
	"slices"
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
// its From address to its receivers, and stops at the first problem.
//
// It runs the steps of [mailEvaluator], which every view of a domain shares, and adds steps that
// query the customer's DNS, the nodes and the parent zones.
type mailExplainer struct {
	dnsChecker      *DNSChecker
	evaluator       *mailEvaluator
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
			"servers or mail vendor, and the DMARC policy. Stops at the first problem, and reports the remedy and who must apply it. The " +
			"customer's name servers are queried during the request.",
	}, request.AccessRead|request.AccessTenantOrApp, h.explain)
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
	req                *request.Request
	st                 state.State
	in                 *explainInput
	fromDomain         zone.Name
	sender             state.DomainFilter
	signingDomain      *state.Domain // the domain that signs, or will sign
	ring               keys.Ring
	lastDNSCheck       leader.DNSCheckStatus // result of the most recent DNS check
	freshDNSReport     *dnscheck.Report      // result of a check run for this request, or nil
	foreignKeyRecords  map[string]string     // TXT records of the message's keys that are not authd's, by selector
	preflight          *api.DNSPreflight     // what a missing delegation would break; nil if not checked
	stepDataReportedAt int64                 // when the last step's data was reported, in Unix seconds; 0 for authd's own data
}

func (h *mailExplainer) explain(ctx context.Context, in *explainInput) (*struct{ Body api.MailExplanation }, error) {
	name, err := zone.ParseHostInput(in.From)
	if err != nil {
		return nil, request.InvalidField("from", "%q is not an email address or a domain: %s", request.TruncateInput(in.From), err)
	}
	req := request.FromContext(ctx)
	t := &mailTrace{req: req, st: req.State, in: in, fromDomain: name, sender: state.AllDomainsFilter()}
	if tenant := cmp.Or(req.Caller.Tenant, in.Tenant); tenant != "" {
		if _, ok := t.st.Accounts().Tenant(tenant); !ok || in.Tenant != "" && !req.Caller.CanAccessTenant(in.Tenant) {
			return nil, request.NotFound("tenant", "tenant %q not found", request.TruncateInput(in.Tenant))
		}
		t.sender = state.TenantDomainFilter(tenant)
	}
	if err := h.checkQueryLimit(ctx, t.st, req.Caller.Tenant); err != nil {
		return nil, err
	}
	out := api.MailExplanation{FromDomain: name.Host(), Steps: []api.ExplanationStep{}}
	steps := slices.Concat([]mailTraceStep{{"signing_domain", h.findSigningDomain}, {"bounces", h.checkBounceHosts}, {"records", h.queryCustomerDNS}}, h.evaluator.steps(), []mailTraceStep{
		{"propagation", h.checkPropagation}, {"delegation", h.checkDelegation}, {"dmarc_policy", h.checkDMARCAlignment}, {"dmarc_results", h.summarizeDMARCReports}, {"message", h.checkMessageSignatures},
	})
	for _, step := range steps {
		message, problem := step.run(ctx, t)
		if problem != nil {
			message = problem.Message
		}
		if message != "" {
			out.Steps = append(out.Steps, api.ExplanationStep{Step: step.name, OK: problem == nil, Message: message})
		}
		if t.signingDomain != nil {
			out.SigningDomain = t.signingDomain.Name.Host()
			out.DomainID = t.signingDomain.ID.String()
			out.Tenant = t.signingDomain.Tenant
		}
		if problem != nil || step.name == "signers" {
			status := newMailStatus(t, "", problem)
			out.State = status.State
			out.VerificationDisabled = status.VerificationDisabled
		}
		out.Problem = problem
		if problem != nil {
			break
		}
	}
	out.Compromised = viewCompromises(req, slices.Values(t.relatedDomains()), h.now())
	if t.signingDomain != nil {
		out.KeyTXTByName = t.messageKeyRecords()
	}
	return &struct{ Body api.MailExplanation }{out}, nil
}

// checkQueryLimit returns an error if the tenant has exceeded its limit of DNS queries. An
// explanation also sends requests to all nodes, so it is rejected altogether in that case.
func (h *mailExplainer) checkQueryLimit(ctx context.Context, st state.State, tenant string) error {
	if tenant == "" || h.dnsChecker.prober == nil {
		return nil
	}
	_, budget, err := h.dnsChecker.AcquireQueryBudget(ctx, st, tenant, true)
	if err == nil {
		budget.ReleaseAndCharge() // no query was sent, so nothing is charged
	}
	return err
}
