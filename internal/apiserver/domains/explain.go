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
	dnsChecks *DNSChecker
	judge     *mailJudge
	served    func(ctx context.Context, index uint64, questions ...zone.Question) error
	parent    func(ctx context.Context, apex zone.Name) leader.ParentCheck
	now       func() time.Time
}

// Times for those who are asked on the way, so that a reply comes in time.
const (
	explainServed = 2 * time.Second
	explainParent = 10 * time.Second // one of the addresses may be silent
)

func (h *explainer) Register(to *request.Routes) {
	request.Register(to, huma.Operation{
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
type way struct {
	req     *request.Request
	m       state.State
	in      *explainInput
	from    zone.Name
	sender  state.Sender
	d       *state.Domain // that signs, or will
	ring    keys.Ring
	seen    leader.DNSCheckStatus // what the last DNS check found
	report  *dnscheck.Report      // of a check that was made for this question; nil: there was none
	foreign map[string]string     // selectors with which the message is signed, and whose keys authd does not have: their records in DNS
	before  *api.Preflight        // what a delegation that is not there yet would end; nil: nobody asked
	seenAt  int64                 // when the last step's answer was reported, in seconds since 1970; 0: it is authd's own
}

func (h *explainer) explain(ctx context.Context, in *explainInput) (*struct{ Body api.Explanation }, error) {
	name, err := zone.ParseHostInput(in.From)
	if err != nil {
		return nil, request.Invalid("from", "%q is neither an address nor a domain: %s", request.Truncate(in.From), err)
	}
	req := request.FromContext(ctx)
	w := &way{req: req, m: req.State, in: in, from: name, sender: state.AnySender()}
	if only := cmp.Or(req.Caller.Tenant, in.Tenant); only != "" {
		if _, ok := w.m.Accounts().Tenant(only); !ok || in.Tenant != "" && !req.Caller.CanAccessTenant(in.Tenant) {
			return nil, request.NotFound("tenant", "there is no tenant %q", request.Truncate(in.Tenant))
		}
		w.sender = state.TenantSender(only)
	}
	if err := h.afford(ctx, w.m, req.Caller.Tenant); err != nil {
		return nil, err
	}
	out := api.Explanation{From: name.Host(), Steps: []api.ExplanationStep{}}
	steps := slices.Concat([]step{{"signer", h.signer}, {"bounces", h.bounces}, {"records", h.askCustomer}}, h.judge.steps(), []step{
		{"answers", h.answers}, {"delegation", h.delegation}, {"policy", h.policy}, {"receivers", h.receivers}, {"message", h.message},
	})
	for _, step := range steps {
		message, wrong := step.judge(ctx, w)
		if wrong != nil {
			message = wrong.Message
		}
		if message != "" {
			out.Steps = append(out.Steps, api.ExplanationStep{Step: step.name, OK: wrong == nil, Message: message})
		}
		if w.d != nil {
			out.Domain, out.ID, out.Tenant = w.d.Name.Host(), w.d.ID.String(), w.d.Tenant
		}
		if wrong != nil || step.name == "sender" {
			now := mailOf(w, "", wrong)
			out.State, out.VerificationDisabled = now.State, now.VerificationDisabled
		}
		if out.Problem = wrong; wrong != nil {
			break
		}
	}
	out.Compromised = viewCompromises(req, slices.Values(w.near()), h.now())
	if w.d != nil {
		out.KeyRecords = w.keyRecords()
	}
	return &struct{ Body api.Explanation }{out}, nil
}

// afford refuses a tenant that has had its looks for now. Each answer also costs questions to all nodes.
func (h *explainer) afford(ctx context.Context, m state.State, tenant string) error {
	if tenant == "" || h.dnsChecks.customers == nil {
		return nil
	}
	_, asked, err := h.dnsChecks.AcquireBudget(ctx, m, tenant, true)
	if err == nil {
		asked.Done() // with no question, it costs nothing
	}
	return err
}
