package domains

import (
	"context"
	"errors"
	"net/http"

	"authd/api"
	"authd/internal/apiserver/request"
	"authd/state"
	"authd/state/accounts"
	"authd/state/apply"
	"authd/zone/dnsdata"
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

func (a *API) registerDomains(routes *request.Routes) {
	const path = " /v1/domains/{domain}"
	add := request.Op("add-domain", "POST /v1/domains", "Add a domain and create its setup link",
		"Send the link to the customer. Repeating the request returns the same domain with a new link.",
		"A pending domain that was deleted comes back with its ID and links, if its settings are the same.")
	add.DefaultStatus = http.StatusCreated
	add.Responses = routes.DocumentExtraResponse(http.StatusOK, "The domain already exists", api.AddDomainResult{})
	routes.Register(add, a.addDomain)
	routes.Register(request.Op("list-domains", "GET /v1/domains", "List domains",
		"Lists of all, ready or verified domains are sorted by name, grouped by suffix. Others are sorted by ID.",
	), a.listDomains)
	routes.Register(request.Op("get-domain", "GET"+path, "Get a domain"), a.showDomain)
	routes.Register(request.Op("update-domain", "PATCH"+path, "Update a domain"), a.patchDomain)
	routes.Register(request.Op("delete-domain", "DELETE"+path, "Delete a domain",
		"Signing stops now. The domain can be restored for at least 16 days, or 60 if its link host works.",
	), a.deleteDomain)
	routes.Register(request.Op("restore-domain", "POST"+path+"/restore", "Undo a deletion"), a.restoreDomain)
	routes.Register(request.Op("purge-domain", "POST"+path+"/purge", "Delete a domain now and for good",
		"Requires a reason, and the exact name or the ID. Mail in transit can no longer be verified.",
		"An application can purge only a domain that has been deleted for 16 days, and has no keys. That ends its links.",
	), a.purgeDomain)
	routes.Register(request.Op("verify-domain", "POST"+path+"/verify", "Check the customer's DNS now",
		"Stores the result, and returns the domain. A failure counts at once, whereas a scheduled check",
		"must see it twice. Silent name servers are a problem of the domain, not an error.",
	), a.verifyDomain)
	routes.Register(request.Op("set-from-domains", "PUT"+path+"/from-domains", "Set the From domains",
		"The domain signs only for its own name and these. Each is at or below its name, or above it up to the",
		"registered domain. Only an admin can add a name above, except `X` for a delegated `send.X`.",
		"Only an admin can add `*.NAME`, which stands for the names below `NAME`, except at and below a name that",
		"another verified or formerly verified domain lists. A domain can list ten names and ten wildcards.",
		"authd checks the DMARC policy of a new name before it approves mail from there.",
	), request.Edit(a.Writer, a.setFromDomains)) // the limits depend on the list that is replaced
	routes.Register(request.Op("choose-hosts", "PATCH"+path+"/hosts", "Rename the bounce or link host",
		"This works only if authd has never found the current host, and no import named it. An omitted host",
		"keeps its name. The new one counts only through its CNAME record. authd checks it before it responds.",
	), a.chooseHosts)
}

func (a *API) showDomain(ctx context.Context, in *request.DomainPath) (*domainResponse, error) {
	req := request.FromContext(ctx)
	d, err := req.FindDomain(in.Domain)
	if err != nil {
		return nil, err
	}
	return newDomainResponse(ctx, req.State, d), nil
}

func (a *API) verifyDomain(ctx context.Context, in *struct {
	request.DomainPath
	request.WaitParam
}) (*domainResponse, error) {
	d, err := request.FromContext(ctx).FindDomain(in.Domain)
	if err != nil {
		return nil, err
	}
	if err = a.dnsChecker.Verify(ctx, d); err == nil {
		err = a.AwaitPropagationIfRequested(ctx, in.WaitParam, a.LocalNode.State().Index())
	}
	return domainResponseAfterWrite(ctx, a.Writer, d.ID, err)
}

func (a *API) setFromDomains(ctx context.Context, in *struct {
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
		name, err := request.ParseFromName(apply.IndexedField("from_domains", i), text)
		if err == nil {
			err = checkNameDepth(apply.IndexedField("from_domains", i), name, d)
		}
		if err != nil {
			return nil, err
		}
		command.Names = append(command.Names, name)
	}
	// The state machine repeats this check.
	if r := d.AuthorizeFromNames(command.Names, request.FromContext(ctx).Caller.Role); r != nil {
		return nil, request.FromRejection(r)
	}
	if err := checkFromNamesLen(command.Names, d.FromNames); err != nil {
		return nil, err
	}
	_, err = a.Write(ctx, in.WaitParam, in.Reason, command)
	return domainResponseAfterWrite(ctx, a.Writer, d.ID, err)
}

// maxFromNamesLen limits a list of From names with its separators, so that an old and a new list fit
// in an event of ordinary size.
const maxFromNamesLen = 490

// checkFromNamesLen returns an error if names is too long to replace current. A list that is
// already too long may stay as it is, or lose names.
func checkFromNamesLen(names, current []dnsdata.Name) error {
	size := len(apply.FormatList(names, dnsdata.Name.Host))
	if size <= maxFromNamesLen || request.KeepsOrRemovesNames(names, current) {
		return nil
	}
	return request.InvalidField("from_domains", "the list has %d characters, and at most %d are allowed: "+
		"add some of the names as domains of their own", size, maxFromNamesLen)
}

func (a *API) patchDomain(ctx context.Context, in *struct {
	request.DomainPath
	request.WaitParam
	request.ReasonParam
	Body api.DomainPatch
}) (*domainResponse, error) {
	d, err := request.FromContext(ctx).FindDomain(in.Domain)
	if err != nil {
		return nil, err
	}
	command := state.PatchDomain{ID: d.ID, Pool: in.Body.Pool, DMARC: in.Body.DMARCPolicy}
	if command.DMARC != nil {
		if err := checkDMARCPolicy(request.FromContext(ctx).State, *command.DMARC); err != nil {
			return nil, err
		}
	}
	if in.Body.SigningScope != nil {
		scope := dnsdata.Name("")
		if *in.Body.SigningScope != "" {
			if scope, err = request.ParseHost("signing_scope", *in.Body.SigningScope); err != nil {
				return nil, err
			}
		}
		command.SigningScope = &scope
	}
	result, err := a.Write(ctx, in.WaitParam, in.Reason, command)
	out, err := domainResponseAfterWrite(ctx, a.Writer, d.ID, err)
	if err == nil {
		out.ETag = request.FormatETag(result.ETag)
	}
	return out, err
}

type removeDomainInput struct {
	request.DomainPath
	request.WaitParam
	request.ReasonParam
}

func (a *API) deleteDomain(ctx context.Context, in *removeDomainInput) (*deleteDomainResponse, error) {
	id, err := a.removeDomain(ctx, in, state.DeleteDomain{})
	if err != nil {
		return nil, err
	}
	st := a.LocalNode.State()
	if d, ok := st.Domain(id); ok {
		return &deleteDomainResponse{http.StatusOK, &newDomainResponse(ctx, st, d).Body}, nil
	}
	return &deleteDomainResponse{Status: http.StatusNoContent}, nil
}

func (a *API) purgeDomain(ctx context.Context, in *removeDomainInput) (*struct{}, error) {
	if in.Reason == "" {
		return nil, request.InvalidField("reason", "a reason is required to purge a domain")
	}
	if req := request.FromContext(ctx); !req.State.ChecksRoleOfPurge() && req.Caller.Role != accounts.RoleAdmin {
		return nil, request.Forbidden("", "only an admin can purge a domain until the cluster has storage version 6")
	}
	_, err := a.removeDomain(ctx, in, state.DeleteDomain{Immediate: true})
	return nil, err
}

// removeDomain applies command to the domain that in names, and returns that domain's ID.
func (a *API) removeDomain(ctx context.Context, in *removeDomainInput, command state.DeleteDomain) (state.ID, error) {
	req := request.FromContext(ctx)
	if previous, done, err := a.PreviousIdempotentResult(ctx, in.WaitParam); done {
		return previous.ID, err
	}
	find := req.FindDomain
	if command.Immediate {
		find = req.FindExactDomain
	}
	d, err := find(in.Domain)
	if err != nil {
		return state.ID{}, err
	}
	command.ID = d.ID
	result, err := a.Write(ctx, in.WaitParam, in.Reason, command)
	// A failed request may have taken effect. A caller must not escape the alert by hanging up.
	p, _ := errors.AsType[*request.Error](err)
	mayBeApplied := p != nil && (p.Code == api.CodeOutcomeUnknown || p.Code == api.CodePropagationTimeout)
	isRepeated := d.State == state.DomainDeleting && !command.Immediate
	// Anyone can add a domain. No mail depends on one that was never verified, unless an admin has
	// imported it.
	mayHaveMail := !d.WasNeverVerified() || d.Imported
	mayBeDeletedNow := result.Changed || (mayBeApplied && !isRepeated)
	if mayHaveMail && mayBeDeletedNow {
		a.deletionCounter.Inc()
	}
	return d.ID, err
}

func (a *API) restoreDomain(ctx context.Context, in *struct {
	request.DomainPath
	request.WaitParam
	request.ReasonParam
}) (*domainResponse, error) {
	d, err := request.FromContext(ctx).FindDomain(in.Domain)
	if err != nil {
		return nil, err
	}
	_, err = a.Write(ctx, in.WaitParam, in.Reason, state.RestoreDomain{ID: d.ID})
	return domainResponseAfterWrite(ctx, a.Writer, d.ID, err)
}

// checkDMARCPolicy validates a domain's own policy, which may be empty.
func checkDMARCPolicy(st state.State, text string) error {
	if err := dnsdata.CheckDMARCPolicy(text); text != "" && err != nil {
		return request.InvalidField("dmarc_policy", "%s", err)
	}
	if host, ok := st.PlatformConfig().UnauthorizedReportHost(text); ok {
		return request.InvalidField("dmarc_policy", "%s does not accept DMARC reports, so receivers would not "+
			"send any: first add an MX record for it with authd record set", host.Host())
	}
	return nil
}

func (a *API) chooseHosts(ctx context.Context, in *struct {
	request.DomainPath
	request.WaitParam
	request.ReasonParam
	Body api.ChosenHosts
}) (*domainResponse, error) {
	req := request.FromContext(ctx)
	d, err := req.FindDomain(in.Domain)
	if err != nil {
		return nil, err
	}
	// The names must pass the checks of a new domain.
	asNew := state.AddDomain{Name: d.Name, Mode: d.Mode, Tenant: d.Tenant}
	if err := setChosenHosts(&asNew, in.Body); err != nil {
		return nil, err
	}
	if err := checkNewDomainDepth(req.State, asNew); err != nil {
		return nil, err
	}
	command := state.ChooseHosts{ID: d.ID, Bounce: asNew.CustomerNames.Bounce, Tracking: asNew.CustomerNames.Tracking}
	result, err := a.Write(ctx, in.WaitParam, in.Reason, command)
	if renamed, ok := a.LocalNode.State().Domain(d.ID); ok && err == nil && result.Changed {
		ctx, cancel := context.WithTimeout(ctx, firstCheckTimeout)
		defer cancel()
		_ = a.dnsChecker.Verify(ctx, renamed) // so that the response warns of a name that is in use
	}
	return domainResponseAfterWrite(ctx, a.Writer, d.ID, err)
}
