package domains

import (
	"cmp"
	"context"
	"net/http"
	"slices"
	"strings"
	"time"

	"authd/api"
	"authd/internal/apiserver/reports"
	"authd/internal/apiserver/request"
	"authd/internal/i18n"
	"authd/keys"
	"authd/state"
	"authd/state/health"
	"authd/zone"
	"authd/zone/dnsdata"
)

// ViewDomain converts a domain to its API form, in English.
func ViewDomain(st state.State, d *state.Domain) api.Domain {
	return ViewDomainIn(st, d, i18n.English())
}

// ViewDomainIn is like [ViewDomain], but describes the problems in the language l.
func ViewDomainIn(st state.State, d *state.Domain, l *i18n.Language) api.Domain {
	problems := d.ShownProblems()
	out := api.Domain{
		ID:          d.ID.String(),
		Name:        d.Name.Host(),
		Tenant:      d.Tenant,
		Pool:        d.Pool,
		Mode:        ModeName(d.Mode),
		State:       api.DomainState(d.State.String()),
		Status:      api.DomainStatus(d.Status().String()),
		CanSend:     d.CanSend(),
		NeedsRepair: d.NeedsRepair(),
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
	for i, p := range problems {
		isSame := func(q health.Problem) bool { return q.Code == p.Code && q.Responsible == p.Responsible }
		isRepeated := p.Code == codeNotInDNS && slices.IndexFunc(problems, isSame) != i
		if !isRepeated && !isAcceptedOffer(p) {
			out.Problems = append(out.Problems, viewProblem(st, d, p, l))
		}
	}
	out.MailDoubt = mailDoubt(&out)
	return out
}

// mailDoubt returns why mail from d may fail even though applications are told to send it, or "" if
// there is no such doubt. See [api.MailDoubt]. A confirmed problem that the customer must fix is no
// doubt, because the answer to applications already accounts for it. The exception is name servers
// that do not answer, because authd then cannot see the records.
func mailDoubt(d *api.Domain) (doubt api.MailDoubt) {
	for _, r := range d.Records {
		p := d.ProblemOf(r)
		hasFix := r.Fix != "" && r.Fix != api.FixWait
		if hasFix && p != nil && p.Severity != api.SeverityTip && p.Responsible == api.ResponsibleNone {
			return api.DoubtRecord
		}
	}
	for _, p := range d.Problems {
		switch p.Code {
		case api.ProblemKeyCompromised, api.ProblemImportUnfinished: // the key verifies
		case api.ProblemKeyNotReady, api.ProblemOldAnswerCached, api.ProblemNotCheckedYet:
			if p.Severity != api.SeverityTip {
				doubt = api.DoubtDelay
			}
		case api.ProblemNameserversUnreachable:
			return api.DoubtFailure
		default:
			if p.Severity != api.SeverityTip && p.Responsible != api.ResponsibleCustomer {
				return api.DoubtFailure
			}
		}
	}
	return doubt
}

// ViewDetails returns the details of d, except those that describe its setup.
func ViewDetails(st state.State, d *state.Domain, l *i18n.Language) api.DomainDetails {
	return api.DomainDetails{
		Domain:       ViewDomainIn(st, d, l),
		SigningScope: d.SigningScope().Host(),
		Keys:         viewKeyDetails(st, d),
		DMARCResults: reports.ViewDMARCResults(st, d),
		DeletedAt:    request.UnixTimeOrNil(d.DeletingSince),
		DeletedBy:    d.DeletedBy,
	}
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
	if hasProblem(d, health.CodeDomainDeleting) {
		out.Status = api.RecordUnknown // this problem hides all others
	}
	p, ok := d.Problems().About(r.Subject)
	if !ok || asksForOtherNS(d, r, p) {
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

// asksForOtherNS reports whether p, the problem of the NS record r, asks the customer to fix a
// different NS record of d. If one NS record is mistyped, the delegation as a whole is wrong. The
// correct records then get the same problem, although they need no change.
func asksForOtherNS(d *state.Domain, r state.CustomerRecord, p health.Problem) bool {
	value := strings.TrimSuffix(p.Args.Values()["value"], ".")
	isOther := func(s zone.ServerName) bool { return s.Name != r.Target && s.Name.Host() == value }
	return r.Purpose == state.PurposeDelegation && slices.ContainsFunc(d.Servers, isOther)
}

func hasProblem(d *state.Domain, code string) bool {
	return slices.ContainsFunc(d.ShownProblems(), func(p health.Problem) bool { return p.Code == code })
}

func hostNames(names []dnsdata.Name) []string {
	hosts := make([]string, len(names))
	for i, n := range names {
		hosts[i] = n.Host()
	}
	return hosts
}

// ModeNamed is the inverse of [ModeName]. The default is CNAME mode.
func ModeNamed(name api.DomainMode) zone.Mode {
	if name == api.ModeDelegated {
		return zone.ModeDelegated
	}
	return zone.ModeCNAME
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
	st := w.LocalNode.State()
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
		"the change was applied, but another request has since deleted domain %s, so there is no result to "+
			"return. Do not retry", id)
}

func newDomainResponse(ctx context.Context, st state.State, d *state.Domain) *domainResponse {
	view := ViewDomainIn(st, d, request.FromContext(ctx).Language())
	return &domainResponse{ETag: request.FormatETag(d.ETag()), Body: view}
}

// viewKeys returns the published keys of d, and the time at which an active one is next replaced.
func viewKeys(st state.State, d *state.Domain) (list []api.Key, nextRotationAt *time.Time) {
	list = []api.Key{}
	for s := range d.Slots() {
		list = append(list, viewKey(st, s))
	}
	var next int64
	for i := range d.Rings {
		r := &d.Rings[i]
		if r.Active() < 0 {
			continue
		}
		at, _ := st.KeyStatus().NextSwitch(d, r, st.Time())
		if at != 0 && (next == 0 || at < next) {
			next = at
		}
	}
	return list, request.UnixTimeOrNil(next)
}

func viewKey(st state.State, s keys.Slot) api.Key {
	if s.Since == 0 {
		s.Since = s.FirstSigned // the key is active again
	}
	return api.Key{
		Selector:  s.Selector,
		Algorithm: s.Key.Algorithm().String(),
		Bits:      s.Key.Bits(),
		Stage:     api.KeyStage(s.Stage.String()),
		Since:     request.UnixTime(st.UnixTime(s.Since)),
		Imported:  s.Key.Imported,
	}
}

// viewKeyDetails returns the published keys of d, with their schedule.
func viewKeyDetails(st state.State, d *state.Domain) []api.KeyDetails {
	list := []api.KeyDetails{}
	for i := range d.Rings {
		plan := st.KeyStatus().Forecast(d, &d.Rings[i], st.Time())
		for slot, s := range d.Rings[i].Slots {
			if s.Stage == keys.Empty {
				continue
			}
			k := api.KeyDetails{
				Key:          viewKey(st, s),
				Leaked:       s.Stolen,
				PublicKey:    s.Key.Payload,
				Pasted:       d.HasKeyCopy(&d.Rings[i], slot),
				DMARCResults: reports.ViewKeyDMARCResults(d, state.DMARCKeyID(s)),
			}
			endsStage := func(p state.PlannedStep) bool {
				replaces := s.Stage == keys.Active && p.To == keys.Active
				return replaces || p.Slot == slot
			}
			if n := slices.IndexFunc(plan, endsStage); n >= 0 {
				k.Until = request.UnixTimeOrNil(plan[n].At)
			}
			list = append(list, k)
		}
	}
	return list
}

// keyRecordName returns the name at which receivers look up a selector of d.
func keyRecordName(d *state.Domain, selector string) string {
	return selector + "._domainkey." + d.Name.Host()
}
