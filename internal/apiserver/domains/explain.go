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

// explainer answers the question of all days: why does mail from this address fail? It follows the way of a message, from
// its From: address to its receivers, and stops at the first thing that is wrong.
//
// What any view of a domain depends on, the judge knows. Here, the customer's DNS is asked now, and others on the way too.
type explainer struct {
	dnsChecker     *DNSChecker
	evaluator      *mailEvaluator
	waitPropagated func(ctx context.Context, index uint64, questions ...zone.Question) error
	checkParent    func(ctx context.Context, apex zone.Name) leader.ParentCheck
	now            func() time.Time
}

// Times for those who are asked on the way, so that a reply comes in time.
const (
	explainPropagationTimeout = 2 * time.Second
	explainParentTimeout      = 10 * time.Second // one of the addresses may be silent
)

func (h *explainer) Register(routes *request.Routes) {
	request.Register(routes, huma.Operation{
		OperationID: "explain", Method: http.MethodGet, Path: "/v1/explain/{from}", Tags: []string{"Domains"},
		Summary: "Say why mail from an address fails, and who must do what",
		Description: "Follows the path of a message: the domain that signs, the customer's DNS, the key, the answers of all nodes, the delegation, " +
			"the mail servers or the mail vendor, the DMARC policy. It stops at the first thing that is wrong. The customer's name servers are asked now.",
	}, request.AccessRead|request.AccessTenantOrApp, h.explain)
}

type explainInput struct {
	From       string   `path:"from" maxLength:"1024" example:"orders@customer.example" doc:"An address, or its domain."`
	Tenant     string   `query:"tenant" maxLength:"63" doc:"Who sends. Left out: anybody."`
	HasMessage bool     `query:"message" doc:"The question is about a message that was sent. keys says what is in it."`
	Keys       []string `query:"keys" maxItems:"16" example:"2611-rhrzwr._domainkey.customer.example" doc:"With message: the names of the keys in its DKIM-Signature headers. Left out: it has none."`
}

// way is that of one message.
type mailTrace struct {
	req               *request.Request
	st                state.State
	in                *explainInput
	from              zone.Name
	sender            state.Sender
	d                 *state.Domain // that signs, or will
	ring              keys.Ring
	lastCheck         leader.DNSCheckStatus // what the last DNS check found
	report            *dnscheck.Report      // of a check that was made for this question; nil: there was none
	foreignKeyRecords map[string]string     // selectors with which the message is signed, and whose keys authd does not have: their records in DNS
	preflight         *api.Preflight        // what a delegation that is not there yet would end; nil: nobody asked
	observedAt        int64                 // when the last step's answer was reported, in seconds since 1970; 0: it is authd's own
}

func (h *explainer) explain(ctx context.Context, in *explainInput) (*struct{ Body api.Explanation }, error) {
	name, err := zone.ParseHostInput(in.From)
	if err != nil {
		return nil, request.Invalid("from", "%q is neither an address nor a domain: %s", request.Truncate(in.From), err)
	}
	req := request.FromContext(ctx)
	t := &mailTrace{req: req, st: req.State, in: in, from: name, sender: state.AnySender()}
	if tenant := cmp.Or(req.Caller.Tenant, in.Tenant); tenant != "" {
		if _, ok := t.st.Accounts().Tenant(tenant); !ok || in.Tenant != "" && !req.Caller.CanAccessTenant(in.Tenant) {
			return nil, request.NotFound("tenant", "there is no tenant %q", request.Truncate(in.Tenant))
		}
		t.sender = state.TenantSender(tenant)
	}
	if err := h.checkQueryLimit(ctx, t.st, req.Caller.Tenant); err != nil {
		return nil, err
	}
	out := api.Explanation{From: name.Host(), Steps: []api.ExplanationStep{}}
	steps := slices.Concat([]traceStep{{"signer", h.findSigningDomain}, {"bounces", h.checkBounceHosts}, {"records", h.queryCustomerDNS}}, h.evaluator.steps(), []traceStep{
		{"answers", h.checkPropagation}, {"delegation", h.checkDelegation}, {"policy", h.checkDMARCAlignment}, {"receivers", h.summarizeDMARCReports}, {"message", h.checkMessageSignatures},
	})
	for _, step := range steps {
		message, problem := step.run(ctx, t)
		if problem != nil {
			message = problem.Message
		}
		if message != "" {
			out.Steps = append(out.Steps, api.ExplanationStep{Step: step.name, OK: problem == nil, Message: message})
		}
		if t.d != nil {
			out.Domain, out.ID, out.Tenant = t.d.Name.Host(), t.d.ID.String(), t.d.Tenant
		}
		if problem != nil || step.name == "sender" {
			status := newMailStatus(t, "", problem)
			out.State, out.VerificationDisabled = status.State, status.VerificationDisabled
		}
		if out.Problem = problem; problem != nil {
			break
		}
	}
	out.Compromised = viewCompromises(req, slices.Values(t.relatedDomains()), h.now())
	if t.d != nil {
		out.KeyRecords = t.messageKeyRecords()
	}
	return &struct{ Body api.Explanation }{out}, nil
}

// afford refuses a tenant that has had its looks for now. Each answer also costs questions to all nodes.
func (h *explainer) checkQueryLimit(ctx context.Context, st state.State, tenant string) error {
	if tenant == "" || h.dnsChecker.prober == nil {
		return nil
	}
	_, budget, err := h.dnsChecker.AcquireBudget(ctx, st, tenant, true)
	if err == nil {
		budget.Done() // with no question, it costs nothing
	}
	return err
}
