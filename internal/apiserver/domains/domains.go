package domains

import (
	"context"
	"net/http"

	"github.com/danielgtaylor/huma/v2"

	"authd/api"
	"authd/cluster/state"
	"authd/internal/apiserver/reports"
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
	request.Register(routes, create, h.addDomain)
	list := customerOp("list-domains", http.MethodGet, "/v1/domains", "List domains")
	list.Description = "Lists of all, ready or verified domains are sorted by name, grouped by suffix. " +
		"Others are sorted by ID."
	request.Register(routes, list, h.listDomains)
	const getSummary = "Get a domain, including its problems, keys and required DNS records"
	request.Register(routes, customerOp("get-domain", http.MethodGet, "/v1/domains/{domain}", getSummary), h.showDomain)
	const deleteSummary = "Delete a domain: signing stops now, and the domain is deleted after at least 16 days"
	request.Register(routes, customerOp("delete-domain", http.MethodDelete, "/v1/domains/{domain}", deleteSummary), h.deleteDomain)
	const updateSummary = "Update a domain's pool, policy, or the parent names that it signs for"
	request.Register(routes, op("update-domain", http.MethodPatch, "/v1/domains/{domain}", updateSummary), h.patchDomain)
	request.Register(routes, customerOp("restore-domain", http.MethodPost, "/v1/domains/{domain}/restore", "Restore a domain that is scheduled for deletion, keeping its ID"), h.restoreDomain)

	const path = "/v1/domains/{domain}"
	verify := customerOp("verify-domain", http.MethodPost, path+"/verify", "Check the customer's DNS now")
	verify.Description = "Stores the result, and returns the domain. A failure counts at once, whereas a " +
		"scheduled check must see it twice. Silent name servers are a problem of the domain, not an error."
	request.Register(routes, verify, h.verifyDomain)
	from := customerOp("set-from-domains", http.MethodPut, path+"/from-domains", "Set the domains of From addresses")
	from.Description = "Each is the domain's name, a name below it, or one above it up to the registered domain. " +
		"authd checks the DMARC policy of a new name before it approves mail from there."
	request.Register(routes, from, h.setFromDomains)
	details := op("get-domain-details", http.MethodGet, path+"/details", "Get a domain's keys, grants and reports")
	request.Register(routes, details, h.showDetails)
	registerOverview(routes)
}

func (h *API) showDomain(ctx context.Context, in *request.DomainPath) (*domainResponse, error) {
	req := request.FromContext(ctx)
	d, err := req.FindDomain(in.Domain)
	if err != nil {
		return nil, err
	}
	return newDomainResponse(ctx, req.State, d), nil
}

func (h *API) showDetails(ctx context.Context, in *request.DomainPath) (*struct{ Body api.DomainDetails }, error) {
	req := request.FromContext(ctx)
	d, err := req.FindDomain(in.Domain)
	if err != nil {
		return nil, err
	}
	return &struct{ Body api.DomainDetails }{api.DomainDetails{
		Domain:           ViewDomainIn(req.State, d, req.Language()),
		SigningScope:     d.SigningScope().Host(),
		Keys:             viewKeyDetails(req.State, d),
		Grants:           viewGrants(req.State, d, h.now()),
		DMARCResults:     reports.ViewDMARCResults(req.State, d),
		ReplyHostMissing: lacksReplyHost(req.State, d),
		DeletedAt:        request.UnixTimeOrNil(d.DeletingSince),
		DeletedBy:        d.DeletedBy,
	}}, nil
}

func (h *API) verifyDomain(ctx context.Context, in *struct {
	request.DomainPath
	request.WaitParam
}) (*domainResponse, error) {
	d, err := request.FromContext(ctx).FindDomain(in.Domain)
	if err != nil {
		return nil, err
	}
	if err = h.dnsChecker.Verify(ctx, d); err == nil {
		err = h.AwaitPropagationIfRequested(ctx, in.WaitParam, h.Replica.State().Index())
	}
	return domainResponseAfterWrite(ctx, h.Writer, d.ID, err)
}

func (h *API) setFromDomains(ctx context.Context, in *struct {
	request.DomainPath
	request.WaitParam
	request.ReasonParam
	Body api.FromDomains
}) (*domainResponse, error) {
	d, err := request.FromContext(ctx).FindDomain(in.Domain)
	if err != nil {
		return nil, err
	}
	command := state.SetFromNames{ID: d.ID}
	for i, text := range in.Body.FromDomains {
		name, err := request.ParseMailDomain(request.IndexedField("from_domains", i), text)
		if err != nil {
			return nil, err
		}
		command.Names = append(command.Names, name)
	}
	_, err = h.Write(ctx, in.WaitParam, in.Reason, command)
	return domainResponseAfterWrite(ctx, h.Writer, d.ID, err)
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
		err := h.ChangeMode(ctx, in.WaitParam, in.ReasonParam.Reason, d, *mode)
		return domainResponseAfterWrite(ctx, h.Writer, d.ID, err)
	}
	command := state.PatchDomain{ID: d.ID, Pool: in.Body.Pool, DMARC: in.Body.DMARCPolicy}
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
	out, err := domainResponseAfterWrite(ctx, h.Writer, d.ID, err)
	if err == nil {
		out.ETag = request.FormatETag(result.ETag)
	}
	return out, err
}

func (h *API) deleteDomain(ctx context.Context, in *struct {
	request.DomainPath
	request.WaitParam
	request.ReasonParam
	Now          bool `query:"now" doc:"Delete the domain immediately and permanently. Requires the admin scope and a reason."`
	ConfirmCount int  `query:"confirm_count" minimum:"0" maximum:"50000000" doc:"Total number of domains that you intend to delete in this series of requests. Required to delete more than 100 within an hour; without it, the request fails with the code confirmation_required."`
}) (*deleteDomainResponse, error) {
	req := request.FromContext(ctx)
	if previous, done, err := h.PreviousIdempotentResult(ctx, in.WaitParam); done {
		return h.respondDeleted(ctx, previous.ID, err)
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
	return h.respondDeleted(ctx, d.ID, err)
}

// respondDeleted returns the response for a deletion, or err if it failed. The response has no body
// if the domain no longer exists.
func (h *API) respondDeleted(ctx context.Context, id state.ID, err error) (*deleteDomainResponse, error) {
	if err != nil {
		return nil, err
	}
	out := &deleteDomainResponse{Status: http.StatusNoContent}
	if resp, err := domainResponseAfterWrite(ctx, h.Writer, id, nil); err == nil {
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
	_, err = h.Write(ctx, in.WaitParam, in.Reason, state.RestoreDomain{ID: d.ID})
	return domainResponseAfterWrite(ctx, h.Writer, d.ID, err)
}

// ChangeMode switches d to the named mode, which changes the records that its customer must add.
func (h *API) ChangeMode(ctx context.Context, wait request.WaitParam, reason string, d *state.Domain, modeName api.DomainMode) error {
	mode, err := parseMode(modeName)
	if err != nil {
		return err
	}
	_, err = h.Write(ctx, wait, reason, state.ChangeMode{Domain: d.ID, Mode: mode})
	return err
}
