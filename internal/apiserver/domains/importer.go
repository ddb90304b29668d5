package domains

import (
	"cmp"
	"context"
	"fmt"
	"net/http"

	"github.com/danielgtaylor/huma/v2"

	"authd/api"
	"authd/cluster/state"
	"authd/cluster/state/accounts"
	"authd/cluster/state/apply"
	"authd/internal/apiserver/request"
	"authd/internal/dnscheck"
	"authd/zone"
)

// importBatchSize is the number of items proposed in one log entry. It is small enough that
// applying them does not delay other writes.
const importBatchSize = 256

// MaxImportBodySize is the maximum size in bytes of the body of POST /v1/import.
const MaxImportBodySize = 64 << 20

// An importer adds many domains in one request.
type importer struct {
	*request.Writer
	builder *addDomainBuilder
	prober  dnscheck.Prober // nil if this node cannot send queries
}

func (h *importer) Register(routes *request.Routes) {
	request.Register(routes, huma.Operation{
		OperationID: "import-domains", Method: http.MethodPost, Path: "/v1/import", Tags: []string{"Domains"},
		Summary: "Import domains in bulk",
		Description: "Each item succeeds or is rejected independently. The import is idempotent: existing items are reported as `exists`, so it is " +
			"safe to retry after a 503. It does not wait for key generation. " +
			"Targets outside all platform zones are replaced, and `records_to_change` lists the affected records.",
		MaxBodyBytes: MaxImportBodySize,
		// Items are validated one by one, so that a bad item does not fail the whole import. The
		// strict decoder still rejects a malformed body.
		SkipValidateBody: true,
	}, h.importDomains)
	h.registerRecoverDomainIDs(routes)
}

func (h *importer) importDomains(ctx context.Context, in *struct {
	request.WaitParam
	request.ReasonParam
	Body api.ImportRequest
}) (*struct{ Body api.ImportBatchResult }, error) {
	if len(in.Body.Items) == 0 {
		return nil, request.InvalidField("items", "items is empty: include at least one domain")
	}
	run := importRun{importer: h, wait: in.WaitParam, reason: in.ReasonParam.Reason, response: api.ImportBatchResult{DryRun: in.Body.DryRun, Results: make([]api.ImportResult, len(in.Body.Items))}}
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
		return &struct{ Body api.ImportBatchResult }{run.response}, nil
	}
	// Existing domains may have been added by a request whose response was lost, so wait for those
	// to be served too.
	index := max(run.lastBatchLogIndex, h.Replica.State().Index())
	return &struct{ Body api.ImportBatchResult }{run.response}, h.AwaitPropagationIfRequested(ctx, in.WaitParam, index, run.propagationQuestions...)
}

// An importRun holds the progress of one import request.
type importRun struct {
	importer             *importer
	dryRunState          *state.State // private copy of the state; nil unless this is a dry run
	wait                 request.WaitParam
	propagationQuestions []zone.Question
	reason               string
	lastBatchLogIndex    uint64 // log index of the last batch
	response             api.ImportBatchResult
}

// A plannedImportItem is a valid import item for which a domain is to be added.
type plannedImportItem struct {
	resultIndex    int // index in the response's results
	item           api.ImportItem
	domain         newDomainRequest
	foreignTargets state.BoundTargets // CNAME targets outside the platform zones
	command        state.AddDomain
	err            error
}

// currentState returns the state against which items are checked.
func (r *importRun) currentState() state.State {
	if r.dryRunState != nil {
		return *r.dryRunState
	}
	return r.importer.Replica.State()
}

// importItems validates items and proposes the new ones as one batch. The start argument is the
// index of the first item in the request.
func (r *importRun) importItems(ctx context.Context, start int, items []api.ImportItem) error {
	st := r.currentState()
	var plan []*plannedImportItem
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
		plan = append(plan, &plannedImportItem{resultIndex: start + i, item: item, domain: c, foreignTargets: foreignTargets})
	}
	// The leader generates the keys later, so that an import of 50,000 domains finishes within a
	// minute.
	for _, p := range plan {
		p.command, p.err = r.importer.builder.buildWithoutGeneratedKeys(p.domain)
	}
	if err := ctx.Err(); err != nil {
		return request.FromProposeError(err)
	}
	return r.propose(ctx, st, plan)
}

// findForImport returns the tenant's existing domain for an import item, or nil if there is none.
// An import lists each customer's domain once, so a domain in the other mode matches too.
func (c *newDomainRequest) findForImport(st state.State, item api.ImportItem) *state.Domain {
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

// recordExisting records that the item's domain d already exists. In a dry run, d may have come
// from an earlier item, in which case this one is rejected as a duplicate.
func (r *importRun) recordExisting(resultIndex int, item api.ImportItem, c newDomainRequest, d *state.Domain, foreignTargets state.BoundTargets) {
	if r.dryRunState != nil && c.findForImport(r.importer.Replica.State(), item) == nil {
		r.recordRejection(resultIndex, item, duplicateItemError(item))
		return
	}
	r.recordSuccess(resultIndex, item, "exists", d, foreignTargets)
	r.response.Results[resultIndex].DifferingFields = c.differingFields(d, item.NewDomain)
}

func duplicateItemError(item api.ImportItem) *request.Error {
	return request.Errorf(http.StatusConflict, api.CodeConflict, "domain", "%s appears more than once for tenant %s in this import", request.TruncateInput(item.Domain), request.TruncateInput(item.Tenant))
}

func (r *importRun) propose(ctx context.Context, st state.State, plan []*plannedImportItem) error {
	var commands []state.Command
	var items []*plannedImportItem // parallel to commands; nil for a tenant's command
	seenTenants := map[string]bool{}
	for _, p := range plan {
		if p.err != nil {
			if request.AsClientError(p.err) == nil {
				return p.err
			}
			r.recordRejection(p.resultIndex, p.item, p.err)
			continue
		}
		if !seenTenants[p.item.Tenant] {
			seenTenants[p.item.Tenant] = true
			commands = append(commands, ensureTenantCommand(st, p.item.Tenant, p.item.TenantName))
			items = append(items, nil)
		}
		commands = append(commands, p.command)
		items = append(items, p)
	}
	items, commands = r.dropRejectedTenants(st, items, commands)
	if len(commands) == 0 {
		return nil
	}
	if r.dryRunState != nil {
		r.recordBatchResults(items, r.applyDryRun(commands))
		return nil
	}
	results, index, err := r.importer.Propose(ctx, r.reason, commands...)
	if err != nil {
		return err
	}
	r.lastBatchLogIndex = index
	// All domains of a batch are in the same log entry, so it is enough to query the last one.
	r.propagationQuestions = append(r.propagationQuestions, r.importer.PropagationQuestions(ctx, r.wait, commands[len(commands)-1:], results[len(results)-1:])...)
	r.recordBatchResults(items, results)
	return nil
}

// dropRejectedTenants removes from a batch each tenant that it would create or rename without
// adding any of the tenant's domains. It records the rejections of those domains, and returns the
// rest of the batch.
func (r *importRun) dropRejectedTenants(st state.State, items []*plannedImportItem, commands []state.Command) (keptItems []*plannedImportItem, keptCommands []state.Command) {
	drop := map[string]bool{} // by tenant ID
	for i, p := range items {
		if p == nil && changesTenant(st, items[i+1].item.Tenant, items[i+1].item.TenantName) {
			drop[items[i+1].item.Tenant] = true
		}
	}
	if len(drop) == 0 {
		return items, commands
	}
	_, results := applyToCopy(st, commands)
	for i, p := range items {
		if p != nil && results[i].Rejection == nil {
			delete(drop, p.item.Tenant)
		}
	}
	var droppedItems []*plannedImportItem
	var droppedResults []state.Result
	for i, p := range items {
		owner := p
		if owner == nil {
			owner = items[i+1] // the tenant's first domain follows its command
		}
		if drop[owner.item.Tenant] {
			droppedItems = append(droppedItems, p)
			droppedResults = append(droppedResults, results[i])
		} else {
			keptItems = append(keptItems, p)
			keptCommands = append(keptCommands, commands[i])
		}
	}
	r.recordBatchResults(droppedItems, droppedResults)
	return keptItems, keptCommands
}

// recordBatchResults records the outcome of each item in a batch. If an item's tenant could not be
// added, the item is rejected for that reason.
func (r *importRun) recordBatchResults(items []*plannedImportItem, results []state.Result) {
	tenantRejections := map[string]*apply.Rejection{}
	for i, result := range results {
		p := items[i]
		if p == nil {
			if result.Rejection != nil {
				rejection := *result.Rejection
				rejection.Field = "tenant"
				tenantRejections[items[i+1].item.Tenant] = &rejection // the tenant's first domain follows its command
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

// recordResult records the outcome of a proposed item.
func (r *importRun) recordResult(p *plannedImportItem, result state.Result) {
	d, found := findSameDomain(r.currentState(), p.command)
	switch {
	case result.Rejection == nil && found:
		r.recordSuccess(p.resultIndex, p.item, "added", d, p.foreignTargets)
		return
	case result.Rejection == nil:
		// The domain was added and has since been deleted.
		r.recordSuccess(p.resultIndex, p.item, "added", &state.Domain{ID: p.command.ID}, p.foreignTargets)
		return
	case found:
		// A concurrent request added the domain.
		r.recordSuccess(p.resultIndex, p.item, "exists", d, p.foreignTargets)
		return
	}
	r.recordRejection(p.resultIndex, p.item, request.FromRejection(result.Rejection))
}

// applyDryRun applies commands to the run's private copy of the state.
func (r *importRun) applyDryRun(commands []state.Command) []state.Result {
	next, results := applyToCopy(*r.dryRunState, commands)
	*r.dryRunState = next
	return results
}

// applyToCopy returns the state and the results that applying commands to st would produce.
func applyToCopy(st state.State, commands []state.Command) (state.State, []state.Result) {
	entries := make([]state.Entry, len(commands))
	for i, c := range commands {
		entries[i] = state.Entry{At: st.Time(), Command: c}
	}
	next, results, _ := st.Apply(st.Index()+1, entries)
	return next, results
}

// parseImportItem validates an import item by the same rules as a request for a single domain.
func parseImportItem(st state.State, item api.ImportItem) (newDomainRequest, error) {
	if item.Mode == "" && item.FromAddress == "" {
		item.FromAddress, item.Domain = item.Domain, ""
	}
	if item.Tenant == "" {
		return newDomainRequest{}, request.InvalidField("tenant", "tenant is required")
	}
	for i, k := range item.ExistingKeys {
		if len(k.PrivateKey) > 16<<10 {
			return newDomainRequest{}, request.InvalidField(request.IndexedField("existing_keys", i)+".private_key", "private key is longer than 16 KiB")
		}
	}
	c, err := parseNewDomain(st, item.NewDomain, true)
	if err != nil || item.RecoveredID == "" {
		return c, err
	}
	if c.ID, err = state.ParseID(item.RecoveredID); err != nil {
		return c, request.InvalidField("recovered_id", "%s", err)
	}
	c.RecoveredTargets, err = request.ParseHosts("existing_target_names", item.ExistingTargetNames)
	return c, err
}

// findSameDomain returns the domain with the name, tenant and mode of c, unless it is scheduled for
// deletion.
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
	if !isSimulated {
		// The ID from a dry run is meaningless.
		result.DomainID = d.ID.String()
	}
	if status == "added" {
		r.response.AddedCount++
	} else {
		r.response.ExistingCount++
	}
	r.response.Results[resultIndex] = result
}

func (r *importRun) recordRejection(resultIndex int, item api.ImportItem, err error) {
	p := request.AsClientError(err)
	if p == nil {
		r.importer.Logger.Error("cannot import item", "domain", request.TruncateInput(item.Domain), "error", err)
		p = request.InternalServerError()
	}
	r.response.RejectedCount++
	r.response.Results[resultIndex] = api.ImportResult{
		Line: item.Line, Tenant: item.Tenant, Domain: item.Domain, Status: "rejected", Problem: &p.Problem,
	}
}

// changesTenant reports whether [ensureTenantCommand] would create or rename the tenant.
func changesTenant(st state.State, id, name string) bool {
	t, exists := st.Accounts().Tenant(id)
	return !exists || cmp.Or(name, t.Name) != t.Name
}

// ensureTenantCommand returns a command that creates the tenant if it does not exist, and otherwise
// renames it if name is set and differs from its current name.
func ensureTenantCommand(st state.State, id, name string) state.Command {
	t, exists := st.Accounts().Tenant(id)
	if !exists {
		return accounts.AddTenant{ID: id, Name: cmp.Or(name, id)}
	}
	if name == "" || name == t.Name {
		// The state may be stale, so writing the same name back could undo a concurrent rename.
		return accounts.PatchTenant{ID: id}
	}
	return accounts.PatchTenant{ID: id, Name: &name}
}
