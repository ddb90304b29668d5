package domains

import (
	"context"

	"authd/api"
	"authd/internal/apiserver/request"
	"authd/state"
)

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
	if renamed, ok := a.Replica.State().Domain(d.ID); ok && err == nil && result.Changed {
		ctx, cancel := context.WithTimeout(ctx, firstCheckTimeout)
		defer cancel()
		_ = a.dnsChecker.Verify(ctx, renamed) // so that the response warns of a name that is in use
	}
	return domainResponseAfterWrite(ctx, a.Writer, d.ID, err)
}
