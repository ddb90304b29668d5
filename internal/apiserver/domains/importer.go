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
const importBatchSize = 256

// MaxImportBody bounds the body of POST /v1/import.
const MaxImportBodySize = 64 << 20

// importer adds many domains at once.
type importer struct {
	*request.Writer
	builder *AddDomainBuilder
	prober  dnscheck.Prober // nil: this node cannot ask
}

func (h *importer) Register(routes *request.Routes) {
	request.Register(routes, huma.Operation{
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
	h.registerFindIDs(routes)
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
		st := request.FromContext(ctx).State
		run.dryRunState = &st
	}
	for start := 0; start < len(in.Body.Items); start += importBatchSize {
		end := min(start+importBatchSize, len(in.Body.Items))
		if err := run.importItems(ctx, start, in.Body.Items[start:end]); err != nil {
			return nil, err
		}
	}
	if in.Body.DryRun {
		return &struct{ Body api.ImportResponse }{run.out}, nil
	}
	// What was there already may have been added by a request whose reply was lost:
	// that it is served is waited for as well.
	index := max(run.index, h.Replica.State().Index())
	return &struct{ Body api.ImportResponse }{run.out}, h.WaitIfRequested(ctx, in.WaitParam, index, run.questions...)
}

// importRun is one import under way.
type importRun struct {
	h           *importer
	dryRunState *state.State // a dry run's own, thrown away; nil: it is none
	wait        request.WaitParam
	questions   []zone.Question
	reason      string
	index       uint64 // of the last batch
	out         api.ImportResponse
}

// planned is an item that a command was made for.
type plannedItem struct {
	resultIndex    int // in the results
	item           api.ImportItem
	domain         newDomain
	foreignTargets state.BoundTargets // names that authd does not answer
	command        state.AddDomain
	err            error
}

// machine is the one that items are checked against.
func (r *importRun) currentState() state.State {
	if r.dryRunState != nil {
		return *r.dryRunState
	}
	return r.h.Replica.State()
}

// batch proposes some items together.
func (r *importRun) importItems(ctx context.Context, start int, items []api.ImportItem) error {
	st := r.currentState()
	var plan []*plannedItem
	added := map[string]bool{}
	for i, item := range items {
		c, err := parseImportItem(st, item)
		if err != nil {
			r.recordRejection(start+i, item, err)
			continue
		}
		foreignTargets := extractForeignTargets(st, &c.BoundTargets)
		if d := c.findForImport(st, item); d != nil {
			r.recordExisting(start+i, item, c, d, foreignTargets)
			continue
		}
		key := fmt.Sprint(item.Tenant, " ", c.Name)
		if added[key] {
			r.recordRejection(start+i, item, duplicateItemError(item))
			continue
		}
		added[key] = true
		plan = append(plan, &plannedItem{resultIndex: start + i, item: item, domain: c, foreignTargets: foreignTargets})
	}
	// Keys are made later, so that 50,000 customers are answered within a minute.
	for _, p := range plan {
		p.command, p.err = r.h.builder.buildBase(p.domain)
	}
	if err := ctx.Err(); err != nil {
		return request.FromProposeError(err)
	}
	return r.propose(ctx, st, plan)
}

// listed is the domain that an item of a list means, if the tenant has it. A list has a customer's domain once, so it may be in the other mode.
func (c *newDomain) findForImport(st state.State, item api.ImportItem) *state.Domain {
	if d := c.findExisting(st, item.NewDomain); d != nil {
		return d
	}
	for _, d := range st.DomainsNamed(c.Name) {
		if d.Tenant == c.Tenant && d.State != state.DomainDeleting {
			return d
		}
	}
	return nil
}

// exists says that an item is there already; in a dry run that may be from an
// earlier line.
func (r *importRun) recordExisting(resultIndex int, item api.ImportItem, c newDomain, d *state.Domain, foreignTargets state.BoundTargets) {
	if r.dryRunState != nil && c.findForImport(r.h.Replica.State(), item) == nil {
		r.recordRejection(resultIndex, item, duplicateItemError(item))
		return
	}
	r.recordSuccess(resultIndex, item, "exists", d, foreignTargets)
	r.out.Results[resultIndex].DifferingFields = c.differingFields(d, item.NewDomain)
}

func duplicateItemError(item api.ImportItem) *request.Error {
	return request.Errorf(http.StatusConflict, api.CodeConflict, "domain", "%s is there twice for tenant %s in this import", request.Truncate(item.Domain), request.Truncate(item.Tenant))
}

func (r *importRun) propose(ctx context.Context, st state.State, plan []*plannedItem) error {
	var commands []state.Command
	var items []*plannedItem // by command; nil for an AddTenant
	seenTenants := map[string]bool{}
	for _, p := range plan {
		if p.err != nil {
			if request.AsError(p.err) == nil {
				return p.err
			}
			r.recordRejection(p.resultIndex, p.item, p.err)
			continue
		}
		if !seenTenants[p.item.Tenant] {
			seenTenants[p.item.Tenant] = true
			commands, items = append(commands, ensureTenantCommand(st, p.item.Tenant, p.item.TenantName)), append(items, nil)
		}
		commands, items = append(commands, p.command), append(items, p)
	}
	if len(commands) == 0 {
		return nil
	}
	if r.dryRunState != nil {
		r.recordBatchResults(items, commands, r.applyDryRun(commands))
		return nil
	}
	results, index, err := r.h.Propose(ctx, r.reason, commands...)
	if err != nil {
		return err
	}
	r.index = index
	// One domain stands for the others of a batch, which are in the same log entry.
	r.questions = append(r.questions, r.h.PropagationQuestions(ctx, r.wait, commands[len(commands)-1:], results[len(results)-1:])...)
	r.recordBatchResults(items, commands, results)
	return nil
}

// settleAll says what became of the items of a batch. Where the tenant of one could not
// be added, that is the reason.
func (r *importRun) recordBatchResults(items []*plannedItem, commands []state.Command, results []state.Result) {
	tenantRejections := map[string]*apply.Rejection{}
	for i, result := range results {
		p := items[i]
		if p == nil {
			if result.Rejection != nil {
				rejection := *result.Rejection
				rejection.Field = "tenant"
				tenantRejections[items[i+1].item.Tenant] = &rejection // whose command is the next one
			}
			continue
		}
		if rejection := tenantRejections[p.item.Tenant]; rejection != nil {
			r.recordRejection(p.resultIndex, p.item, request.FromRejection(rejection))
			continue
		}
		r.recordResult(p, result)
	}
}

// settle notes what became of an item that was proposed.
func (r *importRun) recordResult(p *plannedItem, result state.Result) {
	d, found := findSameDomain(r.currentState(), p.command)
	switch {
	case result.Rejection == nil && found:
		r.recordSuccess(p.resultIndex, p.item, "added", d, p.foreignTargets)
		return
	case result.Rejection == nil: // and removed since
		r.recordSuccess(p.resultIndex, p.item, "added", &state.Domain{ID: p.command.ID}, p.foreignTargets)
		return
	case found: // somebody added it meanwhile
		r.recordSuccess(p.resultIndex, p.item, "exists", d, p.foreignTargets)
		return
	}
	r.recordRejection(p.resultIndex, p.item, request.FromRejection(result.Rejection))
}

// try applies commands to the run's own machine.
func (r *importRun) applyDryRun(commands []state.Command) []state.Result {
	entries := make([]state.Entry, len(commands))
	for i, c := range commands {
		entries[i] = state.Entry{At: r.dryRunState.Time(), Command: c}
	}
	next, results, _ := r.dryRunState.Apply(r.dryRunState.Index()+1, entries)
	*r.dryRunState = next
	return results
}

// readItem checks an item as the body of a single domain would be.
func parseImportItem(st state.State, item api.ImportItem) (newDomain, error) {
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
	c, err := parseNewDomain(st, item.NewDomain, true)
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
func findSameDomain(st state.State, c state.AddDomain) (*state.Domain, bool) {
	for _, d := range st.DomainsNamed(c.Name) {
		if d.Tenant == c.Tenant && d.Mode == c.Mode && d.State != state.DomainDeleting {
			return d, true
		}
	}
	return nil, false
}

func (r *importRun) recordSuccess(resultIndex int, item api.ImportItem, status string, d *state.Domain, foreignTargets state.BoundTargets) {
	result := api.ImportResult{Line: item.Line, Tenant: item.Tenant, Domain: item.Domain, Status: status}
	isSimulated := r.dryRunState != nil && status == "added"
	result.RecordsToChange = recordsToChange(d, foreignTargets, isSimulated)
	if !isSimulated { // a dry run's ID means nothing
		result.ID = d.ID.String()
	}
	if status == "added" {
		r.out.Added++
	} else {
		r.out.Exists++
	}
	r.out.Results[resultIndex] = result
}

func (r *importRun) recordRejection(resultIndex int, item api.ImportItem, err error) {
	p := request.AsError(err)
	if p == nil {
		r.h.Logger.Error("an item was not imported", "domain", request.Truncate(item.Domain), "error", err)
		p = request.InternalServerError()
	}
	r.out.Rejected++
	r.out.Results[resultIndex] = api.ImportResult{
		Line: item.Line, Tenant: item.Tenant, Domain: item.Domain, Status: "refused", Problem: &p.Problem,
	}
}
