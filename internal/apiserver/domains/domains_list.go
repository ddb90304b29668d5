package domains

import (
	"context"
	"iter"
	"strings"

	"authd/api"
	"authd/internal/apiserver/request"
	"authd/internal/i18n"
	"authd/state"
	"authd/state/health"
	"authd/zone/dnsdata"
)

// listDomainsInput holds the query parameters of GET /v1/domains.
type listDomainsInput struct {
	request.PageParams
	Tenant   string           `query:"tenant" maxLength:"63"`
	Pool     string           `query:"pool" maxLength:"63"`
	State    api.DomainState  `query:"state" enum:"pending,verified,lost,deleting"`
	Status   api.DomainStatus `query:"status" enum:"ready,waiting,needs_operator,needs_customer"`
	Problem  string           `query:"problem" maxLength:"63" example:"key_copied" doc:"Return only domains that have a problem with this code."`
	Rotation string           `query:"rotation" maxLength:"63" doc:"Return only domains for which the rotation with this ID still waits."`

	RotationDue    bool `query:"rotation_due" doc:"If true, return only verified domains that sign with a key that is due for rotation."`
	NeedsRepair    bool `query:"needs_repair" doc:"If true, return only domains whose needs_repair is true."`
	NeedsAttention bool `query:"needs_attention" doc:"If true, return only domains for which the operator must act, or whose records broke within the last week. Suspended and deleted ones are left out."`

	Query string `query:"q" maxLength:"1024" example:"initech" doc:"Search by ID, or by any part of a name. For an email address or a URL, its domain name is used. If no domain has that name, domains at its parent names match. Returns at most the 20 best matches, without a cursor."`
	From  string `query:"from" maxLength:"1024" example:"customer.example" doc:"Instead of searching, return the domain that authd chooses when asked before a message from this name. Without tenant, there is one for each tenant that owns the name or, if none does, that waits for it."`

	order *state.Rotation // the rotation that Rotation names, or nil
	now   int64           // the cluster's time
	keys  state.KeyStatus
}

func (in *listDomainsInput) matchesState(s state.DomainState, status health.Status) bool {
	return (in.State == "" || string(in.State) == s.String()) &&
		(in.Status == "" || string(in.Status) == status.String())
}

// matches reports whether d passes the filters.
func (in *listDomainsInput) matches(d *state.Domain) bool {
	switch {
	case in.Tenant != "" && in.Tenant != d.Tenant,
		in.Pool != "" && in.Pool != d.Pool,
		!in.matchesState(d.State, d.Status()),
		in.NeedsAttention && !d.NeedsAttention(in.now),
		in.NeedsRepair && !d.NeedsRepair(),
		in.Problem != "" && !hasProblem(d, i18n.MessageCode(in.Problem)),
		in.RotationDue && in.keys.DueRing(d, in.now) == nil,
		in.order != nil && !in.order.Awaits(d):
		return false
	}
	return true
}

// view converts d, which passes the filters, to its API form.
func (in *listDomainsInput) view(st state.State, d *state.Domain, l *i18n.Language) api.Domain {
	out := ViewDomainIn(st, d, l)
	if in.RotationDue {
		out.RotationWaitReason = explainLateKey(st, d, in.now)
	}
	return out
}

func (a *API) listDomains(ctx context.Context, in *listDomainsInput) (_ *struct{ Body api.DomainList }, err error) {
	if in.Problem != "" && !isProblemCode(i18n.MessageCode(in.Problem)) {
		const format = "unknown problem %q: use a code from a domain's problems, such as record_missing"
		return nil, request.InvalidField("problem", format, request.TruncateInput(in.Problem))
	}
	if in.Rotation != "" {
		if in.order, err = findRotation(request.FromContext(ctx).State, in.Rotation); err != nil {
			return nil, err
		}
	}
	in.now = request.ClusterTime(request.FromContext(ctx).State, a.now())
	in.keys = request.FromContext(ctx).State.KeyStatus()
	list := a.collectPage
	if in.Query != "" || in.From != "" {
		list = a.searchDomains
	}
	out, err := list(ctx, in)
	out.Version = request.FromContext(ctx).State.Version()
	return request.Reply(out), err
}

// collectPage returns one page of the domains that match the filters. The cursor holds the ID and
// the name of the domain that ended the previous page.
func (a *API) collectPage(ctx context.Context, in *listDomainsInput) (out api.DomainList, err error) {
	req := request.FromContext(ctx)
	after, err := in.LastSeenID()
	if err != nil {
		return out, err
	}
	var id state.ID
	var name dnsdata.Name
	if after != "" {
		idText, host, _ := strings.Cut(after, " ")
		if id, err = state.ParseID(idText); err == nil {
			name, err = dnsdata.ParseHost(host)
		}
		if err != nil {
			const format = "cursor %q is not valid for this list: use the value of next from the previous page"
			return out, request.InvalidField("cursor", format, request.TruncateInput(in.Cursor))
		}
	}
	release, err := a.Acquire(ctx)
	if err != nil {
		return out, err
	}
	defer release()

	out.Items = []api.Domain{}
	scanned := 0
	for d := range in.candidates(req.State, id, name) {
		if d.ID == id {
			continue
		}
		if len(out.Items) == in.Limit || scanned == request.MaxScanPerPage {
			out.NextCursor = request.CursorAfter(id.String() + " " + name.Host())
			break
		}
		id, name = d.ID, d.Name
		scanned++
		if in.matches(d) {
			out.Items = append(out.Items, in.view(req.State, d, req.Language()))
		}
	}
	return out, nil
}

// candidates returns an iterator over the most selective index for the filters, beginning at the
// domain with the given ID and name.
func (in *listDomainsInput) candidates(st state.State, id state.ID, name dnsdata.Name) iter.Seq[*state.Domain] {
	switch {
	case in.Tenant != "":
		return st.DomainsOfTenant(in.Tenant, id)
	case in.order != nil:
		return st.KeyStatus().DomainsAwaiting(in.order, id)
	case in.NeedsAttention:
		return st.Lists().DomainsNeedingAttention(in.now, in.matchesState, id)
	case in.Problem == i18n.ProblemCode(health.CodeDKIMFailing):
		return st.DomainsWithFailingMail(id)
	case in.Problem == i18n.ProblemCode(health.CodeStolenKeyPublished):
		return st.Lists().DomainsPublishingStolenKeys(id)
	case in.Status == api.StatusWaiting:
		return st.Lists().DomainsWithStatus(health.Waiting, id)
	case in.Status == api.StatusNeedsOperator:
		return st.Lists().DomainsWithStatus(health.NeedsOperator, id)
	case in.Status == api.StatusNeedsCustomer && in.State == api.DomainVerified:
		return st.Lists().VerifiedDomainsNeedingCustomer(id)
	case in.NeedsRepair, in.Status == api.StatusNeedsCustomer && in.State == "":
		return st.Lists().DomainsWithStatus(health.NeedsCustomer, id)
	}
	for _, s := range States() {
		if s != state.DomainVerified && s.String() == string(in.State) {
			return st.Lists().DomainsInState(s, id)
		}
	}
	return st.Lists().DomainsSortedByName(name, id)
}

// States returns the states that a domain can be in.
func States() []state.DomainState {
	return []state.DomainState{state.DomainPending, state.DomainVerified, state.DomainLost, state.DomainDeleting}
}
