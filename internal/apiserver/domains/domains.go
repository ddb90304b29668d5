package domains

import (
	"context"
	"net/http"
	"time"

	"github.com/danielgtaylor/huma/v2"

	"authd/api"
	"authd/cluster/state"
	"authd/internal/apiserver/request"
	"authd/zone"
)

type (
	domainResponse struct {
		ETag string `header:"ETag" doc:"Version of the fields that PATCH can change. Send it in If-Match."`
		Body api.Domain
	}
	deleteDomainResponse struct {
		Status int
		Body   *api.Domain
	}
)

func (h *API) registerDomains(routes *request.Routes) {
	tags := []string{"Domains"}
	op := func(id, method, path, summary string) huma.Operation {
		return huma.Operation{OperationID: id, Method: method, Path: path, Tags: tags, Summary: summary}
	}
	customerOp := func(id, method, path, summary string) huma.Operation {
		return huma.Operation{OperationID: id, Method: method, Path: path, Tags: []string{request.TagCustomers}, Summary: summary}
	}
	create := customerOp("add-domain", http.MethodPost, "/v1/domains", "Add a domain and create its setup link")
	create.Description = "Adds the domain, and creates its tenant if necessary. Send the returned setup link to the customer. Repeating the request " +
		"returns the same domain with a new link."
	create.DefaultStatus = http.StatusCreated
	create.Responses = routes.DocumentExtraResponse(http.StatusOK, "The domain already exists", api.AddDomainResult{})
	routes.OmitProperties(api.NewDomain{}, "existing_keys", "signing_scope") // admins find these documented at POST /v1/import
	request.Register(routes, create, request.AccessApp, h.addDomain)
	list := customerOp("list-domains", http.MethodGet, "/v1/domains", "List domains")
	list.Description = "The sort order depends on the filter. All domains and verified domains are sorted by name, grouped by suffix. Pending domains " +
		"are sorted by waiting time, longest first. Lists for one tenant or any other state are sorted by ID."
	request.Register(routes, list, request.AccessRead|request.AccessApp, h.listDomains)
	request.Register(routes, customerOp("get-domain", http.MethodGet, "/v1/domains/{domain}", "Get a domain, including its state, keys and required DNS records"), request.AccessRead|request.AccessApp, h.showDomain)
	request.Register(routes, customerOp("delete-domain", http.MethodDelete, "/v1/domains/{domain}", "Delete a domain: signing stops immediately, and the domain is deleted after 16 days"), request.AccessApp|request.SupportsPreconditions, h.deleteDomain)
	request.Register(routes, op("update-domain", http.MethodPatch, "/v1/domains/{domain}", "Update a domain's pool, labels, policy, tenant, or the parent names that it signs for"),
		request.AccessApp|request.SupportsPreconditions, h.patchDomain)
	request.Register(routes, customerOp("restore-domain", http.MethodPost, "/v1/domains/{domain}/restore", "Restore a domain that is scheduled for deletion, keeping its ID"), request.AccessApp, h.restoreDomain)
}

func (h *API) showDomain(ctx context.Context, in *struct {
	request.DomainPath
	IncludeKeys bool `query:"include_public_keys" doc:"Include the public_key field of each key."`
}) (*domainResponse, error) {
	req := request.FromContext(ctx)
	d, err := req.FindDomain(in.Domain)
	if err != nil {
		return nil, err
	}
	out := newDomainResponse(req.State, d)
	if in.IncludeKeys {
		out.Body = viewDomainWithKeys(req.State, d)
	}
	if d.State == state.DomainPending && d.Mode == zone.ModeCNAME {
		out.Body.CNAMELabels = &api.CNAMELabels{DKIM: d.CustomerNames.DKIMSelectors, Bounce: d.CustomerNames.Bounce, Tracking: d.CustomerNames.Tracking}
	}
	h.keyHandler.addBlockers(ctx, req.State, d, out.Body.Keys)
	if d.IsVerifiedByImportOnly() {
		h.dnsChecker.leader.CheckDNSSoon(ctx, d.ID)
	}
	h.mailAdvisor.addSending(ctx, req.State, d, h.dnsChecker.FillLastCheck(ctx, d, &out.Body), &out.Body)
	out.Body.FirstKeyExpectedAt, err = h.mailAdvisor.firstKeyEstimator.expectedAt(ctx, req.State, d)
	return out, err
}

func (h *API) patchDomain(ctx context.Context, in *struct {
	request.DomainPath
	request.WaitParam
	request.ReasonParam
	Body api.DomainPatch
}) (*domainResponse, error) {
	d, err := request.FromContext(ctx).FindDomain(in.Domain)
	if err != nil {
		return nil, err
	}
	if mode := in.Body.Mode; mode != nil {
		if in.Body != (api.DomainPatch{Mode: mode}) {
			return nil, request.InvalidField("mode", "changing the mode recreates the domain, so it cannot be combined with other changes: send a separate request")
		}
		return domainResponseAfterWrite(h.Writer, d.ID, h.ChangeMode(ctx, in.WaitParam, in.ReasonParam.Reason, d, *mode))
	}
	if tenant := in.Body.Tenant; tenant != nil {
		if !request.FromContext(ctx).Caller.IsAdmin() {
			return nil, request.Forbidden("tenant", "only an admin can transfer a domain to another tenant: omit tenant")
		}
		if in.Body != (api.DomainPatch{Tenant: tenant}) {
			return nil, request.InvalidField("tenant", "a transfer to another tenant cannot be combined with other changes: send a separate request")
		}
		result, err := h.Write(ctx, in.WaitParam, in.ReasonParam.Reason, state.TransferDomain{ID: d.ID, Tenant: *tenant})
		out, err := domainResponseAfterWrite(h.Writer, d.ID, err)
		if err != nil {
			return nil, err
		}
		for _, s := range result.DeletedRecords {
			out.Body.RecordsDeletedByTransfer = append(out.Body.RecordsDeletedByTransfer, viewRemovedRecord(s))
		}
		// The response must state until when the previous tenant's keys verify.
		st := h.Replica.State()
		if d, ok := st.Domain(d.ID); ok {
			h.mailAdvisor.addSending(ctx, st, d, h.dnsChecker.FillLastCheck(ctx, d, &out.Body), &out.Body)
		}
		return out, nil
	}
	command := state.PatchDomain{ID: d.ID, Pool: in.Body.Pool, Labels: in.Body.Labels, DMARC: in.Body.DMARCPolicy}
	if command.DMARC != nil {
		if err := request.CheckDMARCPolicy(*command.DMARC); err != nil {
			return nil, err
		}
		if err := checkDMARCReportHosts(request.FromContext(ctx).State, *command.DMARC, request.FromContext(ctx).Caller.IsAdmin()); err != nil {
			return nil, err
		}
	}
	if in.Body.SigningScope != nil {
		scope := zone.Name("")
		if *in.Body.SigningScope != "" {
			if scope, err = request.ParseHost("signing_scope", *in.Body.SigningScope); err != nil {
				return nil, err
			}
		}
		command.SigningScope = &scope
	}
	if in.Body.CNAMELabels != nil {
		command.CustomerNames = new(toCustomerNames(in.Body.CNAMELabels))
	}
	result, err := h.Write(ctx, in.WaitParam, in.ReasonParam.Reason, command)
	out, err := domainResponseAfterWrite(h.Writer, d.ID, err)
	if err == nil {
		out.ETag = request.FormatETag(result.ETag)
	}
	return out, err
}

func (h *API) deleteDomain(ctx context.Context, in *struct {
	request.DomainPath
	request.WaitParam
	request.ReasonParam
	Now          bool `query:"now" doc:"Delete the domain immediately instead of after 16 days. Requires the admin scope and a reason."`
	ConfirmCount int  `query:"confirm_count" minimum:"0" maximum:"50000000" doc:"Total number of domains that you intend to delete in this series of requests. Required to delete more than 100 within an hour; without it, the request fails with the code confirmation_required."`
}) (*deleteDomainResponse, error) {
	req := request.FromContext(ctx)
	if previous, done, err := h.PreviousIdempotentResult(ctx, in.WaitParam); done {
		return h.respondDeleted(previous.ID, err)
	}
	d, err := req.FindDomain(in.Domain)
	if err != nil {
		return nil, err
	}
	if in.Now && !req.Caller.IsAdmin() {
		return nil, request.Forbidden("now", "only an admin can delete a domain immediately: omit now")
	}
	if in.Now && in.ReasonParam.Reason == "" {
		return nil, request.InvalidField("reason", "a reason is required to delete a domain immediately")
	}
	if d.State != state.DomainDeleting || in.Now {
		if p := h.removalLimiter.allow(req.Caller.ID, d.Tenant, in.ConfirmCount, h.now()); p != nil {
			return nil, p
		}
	}
	result, err := h.Write(ctx, in.WaitParam, in.ReasonParam.Reason, state.DeleteDomain{ID: d.ID, Immediate: in.Now})
	if result.Changed {
		h.removalLimiter.deletionCounter.Inc()
	}
	return h.respondDeleted(d.ID, err)
}

// respondDeleted returns the response for a deletion, or err if it failed. The response has no body
// if the domain no longer exists.
func (h *API) respondDeleted(id state.ID, err error) (*deleteDomainResponse, error) {
	if err != nil {
		return nil, err
	}
	out := &deleteDomainResponse{Status: http.StatusNoContent}
	if resp, err := domainResponseAfterWrite(h.Writer, id, nil); err == nil {
		out.Status, out.Body = http.StatusOK, &resp.Body
	}
	return out, nil
}

func (h *API) restoreDomain(ctx context.Context, in *struct {
	request.DomainPath
	request.WaitParam
	request.ReasonParam
}) (*domainResponse, error) {
	d, err := request.FromContext(ctx).FindDomain(in.Domain)
	if err != nil {
		return nil, err
	}
	if _, done, err := h.PreviousIdempotentResult(ctx, in.WaitParam); done {
		return domainResponseAfterWrite(h.Writer, d.ID, err)
	}
	command := state.RestoreDomain{ID: d.ID}
	if d.State == state.DomainDeleting {
		keyCtx, cancel := context.WithTimeout(ctx, keyGenerationTimeout)
		defer cancel()
		command.ActiveKeys, err = h.keyring.GenerateNextKeys(keyCtx, request.FromContext(ctx).Caller.FairQueueFlow(), d.ID, d.Ring().AlgorithmsNeedingUndeleteKey(d.Algorithms))
		if err != nil {
			return nil, keyGenerationError(d.Name, err)
		}
	}
	if _, err = h.Write(ctx, in.WaitParam, in.ReasonParam.Reason, command); err == nil {
		h.dnsChecker.leader.CheckDNSSoon(ctx, d.ID) // it was not checked while it was scheduled for deletion
	}
	return domainResponseAfterWrite(h.Writer, d.ID, err)
}

// ChangeMode switches d to the named mode, which changes the records that its customer must add.
func (h *API) ChangeMode(ctx context.Context, wait request.WaitParam, reason string, d *state.Domain, modeName api.DomainMode) error {
	mode, err := parseMode(modeName)
	if err != nil {
		return err
	}
	if _, err = h.Write(ctx, wait, reason, state.ChangeMode{Domain: d.ID, Mode: mode}); err == nil {
		h.dnsChecker.leader.CheckDNSSoon(ctx, d.ID)
	}
	return err
}

// A firstKeyEstimator estimates when imported domains get their first keys.
type firstKeyEstimator struct {
	*request.ScanLimiter
	now func() time.Time
}

// expectedAt returns the time at which d is expected to get its first key, or nil if d is not
// waiting for one.
func (e *firstKeyEstimator) expectedAt(ctx context.Context, st state.State, d *state.Domain) (*time.Time, error) {
	if len(d.Ring().Keys) > 0 || d.State == state.DomainDeleting {
		return nil, nil
	}
	release, err := e.Acquire(ctx)
	if err != nil {
		return nil, err
	}
	defer release()
	position, queued := st.FirstKeyQueuePosition(d)
	if !queued {
		return nil, nil
	}
	at := request.UnixTime(e.now().Add(time.Duration(position+1) * rsaKeyGenerationDuration).Unix())
	return &at, nil
}
