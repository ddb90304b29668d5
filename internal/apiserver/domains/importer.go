package domains

import (
	"context"
	"fmt"
	"net/http"

	"github.com/danielgtaylor/huma/v2"

	"authd/api"
	"authd/cluster/state"
	"authd/cluster/state/apply"
	"authd/internal/apiserver/request"
	"authd/internal/dnscheck"
	"authd/zone"
)

// importBatch is how many items are proposed together: few enough that applying
// them does not hold up other writes.
const importBatch = 256

// MaxImportBody bounds the body of POST /v1/import.
const MaxImportBodySize = 64 << 20

// importer adds many domains at once.
type importer struct {
	*request.Writer
	maker     *AddDomainBuilder
	customers dnscheck.Prober // nil: this node cannot ask
}

func (h *importer) Register(to *request.Routes) {
	request.Register(to, huma.Operation{
		OperationID: "import", Method: http.MethodPost, Path: "/v1/import", Tags: []string{"Domains"},
		Summary: "Claim many domains",
		Description: "Each item succeeds or is refused separately. Sending the same import again changes nothing: " +
			"existing items are reported as exists. After a 503 send it again. The import does not wait for new keys: " +
			"keys_expected_at of a domain says when its first one is expected. Targets that lie in no platform zone " +
			"are replaced, and must_change lists these records.",
		MaxBodyBytes: MaxImportBodySize,
		// Items are checked one by one, so that one bad line is not all lines; the
		// strict decoder still refuses what is not an import.
		SkipValidateBody: true,
	}, request.AccessAdmin, h.importDomains)
	h.registerIDs(to)
}

func (h *importer) importDomains(ctx context.Context, in *struct {
	request.WaitParam
	request.ReasonParam
	Body api.ImportRequest
}) (*struct{ Body api.ImportResponse }, error) {
	if len(in.Body.Items) == 0 {
		return nil, request.Invalid("items", "there are no items to import")
	}
	run := importRun{h: h, wait: in.WaitParam, reason: in.ReasonParam.Reason, out: api.ImportResponse{DryRun: in.Body.DryRun, Results: make([]api.ImportResult, len(in.Body.Items))}}
	if in.Body.DryRun {
		machine := request.FromContext(ctx).State
		run.dry = &machine
	}
	for start := 0; start < len(in.Body.Items); start += importBatch {
		end := min(start+importBatch, len(in.Body.Items))
		if err := run.batch(ctx, start, in.Body.Items[start:end]); err != nil {
			return nil, err
		}
	}
	if in.Body.DryRun {
		return &struct{ Body api.ImportResponse }{run.out}, nil
	}
	// What was there already may have been added by a request whose reply was lost:
	// that it is served is waited for as well.
	index := max(run.index, h.Replica.State().Index())
	return &struct{ Body api.ImportResponse }{run.out}, h.WaitIfRequested(ctx, in.WaitParam, index, run.shown...)
}

// importRun is one import under way.
type importRun struct {
	h      *importer
	dry    *state.State // a dry run's own, thrown away; nil: it is none
	wait   request.WaitParam
	shown  []zone.Question
	reason string
	index  uint64 // of the last batch
	out    api.ImportResponse
}

// planned is an item that a command was made for.
type planned struct {
	at      int // in the results
	item    api.ImportItem
	domain  newDomain
	foreign state.BoundTargets // names that authd does not answer
	command state.AddDomain
	problem error
}

// machine is the one that items are checked against.
func (r *importRun) machine() state.State {
	if r.dry != nil {
		return *r.dry
	}
	return r.h.Replica.State()
}

// batch proposes some items together.
func (r *importRun) batch(ctx context.Context, start int, items []api.ImportItem) error {
	m := r.machine()
	var plan []*planned
	added := map[string]bool{}
	for i, item := range items {
		c, problem := readItem(m, item)
		if problem != nil {
			r.refuse(start+i, item, problem)
			continue
		}
		foreign := splitTargets(m, &c.BoundTargets)
		if d := c.listed(m, item); d != nil {
			r.exists(start+i, item, c, d, foreign)
			continue
		}
		key := fmt.Sprint(item.Tenant, " ", c.Name)
		if added[key] {
			r.refuse(start+i, item, problemTwice(item))
			continue
		}
		added[key] = true
		plan = append(plan, &planned{at: start + i, item: item, domain: c, foreign: foreign})
	}
	// Keys are made later, so that 50,000 customers are answered within a minute.
	for _, p := range plan {
		p.command, p.problem = r.h.maker.drawn(p.domain)
	}
	if err := ctx.Err(); err != nil {
		return request.FromProposeError(err)
	}
	return r.propose(ctx, m, plan)
}

// listed is the domain that an item of a list means, if the tenant has it. A list has a customer's domain once, so it may be in the other mode.
func (c *newDomain) listed(m state.State, item api.ImportItem) *state.Domain {
	if d := c.find(m, item.NewDomain); d != nil {
		return d
	}
	for _, d := range m.DomainsNamed(c.Name) {
		if d.Tenant == c.Tenant && d.State != state.DomainDeleting {
			return d
		}
	}
	return nil
}

// exists says that an item is there already; in a dry run that may be from an
// earlier line.
func (r *importRun) exists(at int, item api.ImportItem, c newDomain, d *state.Domain, foreign state.BoundTargets) {
	if r.dry != nil && c.listed(r.h.Replica.State(), item) == nil {
		r.refuse(at, item, problemTwice(item))
		return
	}
	r.done(at, item, "exists", d, foreign)
	r.out.Results[at].DifferingFields = c.differs(d, item.NewDomain)
}

func problemTwice(item api.ImportItem) *request.Error {
	return request.Errorf(http.StatusConflict, api.CodeConflict, "domain", "%s is there twice for tenant %s in this import", request.Truncate(item.Domain), request.Truncate(item.Tenant))
}

func (r *importRun) propose(ctx context.Context, m state.State, plan []*planned) error {
	var commands []state.Command
	var owners []*planned // by command; nil for an AddTenant
	tenants := map[string]bool{}
	for _, p := range plan {
		if p.problem != nil {
			if request.AsError(p.problem) == nil {
				return p.problem
			}
			r.refuse(p.at, p.item, p.problem)
			continue
		}
		if !tenants[p.item.Tenant] {
			tenants[p.item.Tenant] = true
			commands, owners = append(commands, tenantNamed(m, p.item.Tenant, p.item.TenantName)), append(owners, nil)
		}
		commands, owners = append(commands, p.command), append(owners, p)
	}
	if len(commands) == 0 {
		return nil
	}
	if r.dry != nil {
		r.settleAll(owners, commands, r.try(commands))
		return nil
	}
	results, index, err := r.h.Propose(ctx, r.reason, commands...)
	if err != nil {
		return err
	}
	r.index = index
	// One domain stands for the others of a batch, which are in the same log entry.
	r.shown = append(r.shown, r.h.PropagationQuestions(ctx, r.wait, commands[len(commands)-1:], results[len(results)-1:])...)
	r.settleAll(owners, commands, results)
	return nil
}

// settleAll says what became of the items of a batch. Where the tenant of one could not
// be added, that is the reason.
func (r *importRun) settleAll(owners []*planned, commands []state.Command, results []state.Result) {
	tenantless := map[string]*apply.Rejection{}
	for i, result := range results {
		p := owners[i]
		if p == nil {
			if result.Rejection != nil {
				why := *result.Rejection
				why.Field = "tenant"
				tenantless[owners[i+1].item.Tenant] = &why // whose command is the next one
			}
			continue
		}
		if why := tenantless[p.item.Tenant]; why != nil {
			r.refuse(p.at, p.item, request.FromRejection(why))
			continue
		}
		r.settle(p, result)
	}
}

// settle notes what became of an item that was proposed.
func (r *importRun) settle(p *planned, result state.Result) {
	d, there := existing(r.machine(), p.command)
	switch {
	case result.Rejection == nil && there:
		r.done(p.at, p.item, "added", d, p.foreign)
		return
	case result.Rejection == nil: // and removed since
		r.done(p.at, p.item, "added", &state.Domain{ID: p.command.ID}, p.foreign)
		return
	case there: // somebody added it meanwhile
		r.done(p.at, p.item, "exists", d, p.foreign)
		return
	}
	r.refuse(p.at, p.item, request.FromRejection(result.Rejection))
}

// try applies commands to the run's own machine.
func (r *importRun) try(commands []state.Command) []state.Result {
	entries := make([]state.Entry, len(commands))
	for i, c := range commands {
		entries[i] = state.Entry{At: r.dry.Time(), Command: c}
	}
	next, results, _ := r.dry.Apply(r.dry.Index()+1, entries)
	*r.dry = next
	return results
}

// readItem checks an item as the body of a single domain would be.
func readItem(m state.State, item api.ImportItem) (newDomain, error) {
	if item.Mode == "" && item.From == "" {
		item.From, item.Domain = item.Domain, ""
	}
	if item.Tenant == "" {
		return newDomain{}, request.Invalid("tenant", "a tenant is missing")
	}
	for i, k := range item.Keys {
		if len(k.PrivateKey) > 16<<10 {
			return newDomain{}, request.Invalid(request.IndexedField("keys", i)+".private_key", "longer than 16 KiB")
		}
	}
	c, err := readNewDomain(m, item.NewDomain, true)
	if err != nil || item.ID == "" {
		return c, err
	}
	if c.ID, err = state.ParseID(item.ID); err != nil {
		return c, request.Invalid("id", "%s", err)
	}
	c.ExistingTargets, err = request.ParseHosts("copied", item.CopiedNames)
	return c, err
}

// existing is the domain that a command asks for, where it is there already.
func existing(m state.State, c state.AddDomain) (*state.Domain, bool) {
	for _, d := range m.DomainsNamed(c.Name) {
		if d.Tenant == c.Tenant && d.Mode == c.Mode && d.State != state.DomainDeleting {
			return d, true
		}
	}
	return nil, false
}

func (r *importRun) done(at int, item api.ImportItem, status string, d *state.Domain, foreign state.BoundTargets) {
	result := api.ImportResult{Line: item.Line, Tenant: item.Tenant, Domain: item.Domain, Status: status}
	fresh := r.dry != nil && status == "added"
	result.RecordsToChange = mustChange(d, foreign, fresh)
	if !fresh { // a dry run's ID means nothing
		result.ID = d.ID.String()
	}
	if status == "added" {
		r.out.Added++
	} else {
		r.out.Exists++
	}
	r.out.Results[at] = result
}

func (r *importRun) refuse(at int, item api.ImportItem, err error) {
	p := request.AsError(err)
	if p == nil {
		r.h.Logger.Error("an item was not imported", "domain", request.Truncate(item.Domain), "error", err)
		p = request.InternalServerError()
	}
	r.out.Rejected++
	r.out.Results[at] = api.ImportResult{
		Line: item.Line, Tenant: item.Tenant, Domain: item.Domain, Status: "refused", Problem: &p.Problem,
	}
}
