package domains

import (
	"cmp"
	"context"
	"net/http"
	"slices"

	"authd/api"
	"authd/cluster/state"
	"authd/cluster/state/health"
	"authd/internal/apiserver/request"
	"authd/internal/i18n"
	"authd/zone"
)

// ViewDomain converts a domain to its API form, in English.
func ViewDomain(st state.State, d *state.Domain) api.Domain {
	return ViewDomainIn(st, d, i18n.English())
}

// ViewDomainIn is like [ViewDomain], but describes the problems in the language l.
func ViewDomainIn(st state.State, d *state.Domain, l *i18n.Language) api.Domain {
	out := api.Domain{
		ID:          d.ID.String(),
		Name:        d.Name.Host(),
		Tenant:      d.Tenant,
		Pool:        d.Pool,
		Mode:        ModeName(d.Mode),
		State:       api.DomainState(d.State.String()),
		Status:      api.DomainStatus(d.Status().String()),
		FromDomains: hostNames(d.FromNames),
		DMARCPolicy: d.DMARC,
		CreatedAt:   request.UnixTime(d.CreatedAt),
		VerifiedAt:  request.UnixTimeOrNil(d.VerifiedAt),
		DeleteAt:    request.UnixTimeOrNil(d.DeleteAt),
		Records:     []api.Record{},
		Problems:    []api.DomainProblem{},
	}
	out.Keys, out.NextRotationAt = viewKeys(st, d)
	for _, r := range st.RequiredRecords(d) {
		out.Records = append(out.Records, viewRecord(d, r))
	}
	for _, p := range d.Problems() {
		out.Problems = append(out.Problems, viewProblem(st, d, p, l))
	}
	return out
}

func viewRecord(d *state.Domain, r state.CustomerRecord) api.Record {
	apex := d.CustomerZoneApex()
	out := api.Record{
		Purpose:      api.RecordPurpose(r.Purpose),
		Type:         r.Type,
		Name:         r.Owner.Host(),
		Zone:         apex.Host(),
		RelativeName: r.Owner.RelativeHost(apex),
		Value:        r.Value,
		TTL:          r.TTL,
		Status:       api.RecordFound,
	}
	if hasProblem(d, health.CodeTenantSuspended) || hasProblem(d, health.CodeDomainDeleting) {
		out.Status = api.RecordUnknown // these problems hide all others
	}
	p, ok := d.Problems().About(r.Subject)
	if !ok {
		return out
	}
	out.Status, out.Fix = recordStatus(p)
	if out.Fix != "" && out.Fix != api.FixWait {
		out.Observed = p.Observed
	}
	if p.Code == codeOtherZone {
		args := p.Args.Values()
		out.Zone = cmp.Or(args["zone"], out.Zone)
		out.RelativeName = cmp.Or(args["name"], out.RelativeName)
	}
	return out
}

func hasProblem(d *state.Domain, code string) bool {
	return slices.ContainsFunc(d.Problems(), func(p health.Problem) bool { return p.Code == code })
}

// lacksReplyHost reports whether replies to mail from d are undeliverable, because authd serves the
// zone and has no MX record for it. In CNAME mode, replies go to the customer's own mail hosts.
func lacksReplyHost(st state.State, d *state.Domain) bool {
	pool, ok := st.PlatformConfig().Pool(d.Pool)
	isApexMX := func(r zone.RRset) bool { return r.Owner == d.Name && r.Type == zone.TypeMX }
	return ok && d.Mode == zone.ModeDelegated && len(pool.ReplyMX()) == 0 && !slices.ContainsFunc(d.Records, isApexMX)
}

func hostNames(names []zone.Name) []string {
	hosts := make([]string, len(names))
	for i, n := range names {
		hosts[i] = n.Host()
	}
	return hosts
}

// ModeName returns the name of m in the API.
func ModeName(m zone.Mode) api.DomainMode {
	if m == zone.ModeCNAME {
		return api.ModeCNAME
	}
	return api.ModeDelegated
}

// domainResponseAfterWrite returns the current state of the domain after a write, or err if the
// write failed.
func domainResponseAfterWrite(ctx context.Context, w *request.Writer, id state.ID, err error) (*domainResponse, error) {
	if err != nil {
		return nil, err
	}
	st := w.Replica.State()
	d, ok := st.Domain(id)
	if !ok {
		return nil, ConcurrentDeletionError(id)
	}
	return newDomainResponse(ctx, st, d), nil
}

// ConcurrentDeletionError returns the error for a write that was committed, but whose domain was
// deleted before the response could be built.
func ConcurrentDeletionError(id state.ID) error {
	return request.Errorf(http.StatusGone, api.CodeGone, "domain",
		"the change was applied, but another request has since deleted domain %s, so there is no result to return. Do not retry. To see both changes, run: authd audit list", id)
}

func newDomainResponse(ctx context.Context, st state.State, d *state.Domain) *domainResponse {
	view := ViewDomainIn(st, d, request.FromContext(ctx).Language())
	return &domainResponse{ETag: request.FormatETag(d.ETag()), Body: view}
}
