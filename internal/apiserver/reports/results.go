package reports

import (
	"context"
	"slices"

	"authd/api"
	"authd/internal/apiserver/request"
	"authd/internal/mail/dmarc"
	"authd/state"
)

func showTotals(ctx context.Context, in *request.DomainPath) (*struct{ Body api.DMARCTotals }, error) {
	req := request.FromContext(ctx)
	d, err := req.FindDomain(in.Domain)
	if err != nil {
		return nil, err
	}
	totals := api.DMARCTotals{Domain: ViewDMARCResults(req.State, d), Keys: map[string]api.KeyDMARCResults{}}
	for s := range d.Slots() {
		if r := ViewKeyDMARCResults(d, state.DMARCKeyID(s)); r != nil {
			totals.Keys[s.Selector] = *r
		}
	}
	return request.Reply(totals), nil
}

// ViewDMARCResults returns what receivers have reported about d's mail, or nil if no report has
// been counted.
func ViewDMARCResults(st state.State, d *state.Domain) *api.DMARCResults {
	if d.DMARCTotals.LastReportDay == 0 {
		return nil
	}
	out := &api.DMARCResults{
		LastReportedDay:  request.UnixTime(d.DMARCTotals.LastReportDay),
		FailedMessages:   d.DMARCTotals.Failed,
		FailedCountSince: request.UnixTimeOrNil(d.DMARCTotals.FailedCountSince),
		TopFailedSources: []api.DMARCFailureSource{},
		DKIMFailure:      viewDKIMFailure(st, d),
	}
	if len(d.DMARCTotals.TopFailureSources) == 0 {
		return out
	}
	var classifier dmarc.SourceClassifier
	if p, ok := st.PlatformConfig().Pool(d.Pool); ok {
		classifier.AddSPF(p.SPF)
	}
	for _, s := range d.DMARCTotals.TopFailureSources {
		out.TopFailedSources = append(out.TopFailedSources, api.DMARCFailureSource{
			Address:        s.Address.String(),
			FailedMessages: s.Failed,
			OwnerKind:      classifier.Classify(s.Address),
		})
	}
	return out
}

func viewDKIMFailure(st state.State, d *state.Domain) *api.DKIMFailure {
	key, isNew, ok := st.KeyWithFailingMail(d)
	if !ok {
		return nil
	}
	out := &api.DKIMFailure{
		FailingSince:       request.UnixTime(d.DMARCTotals.KeyFailingSince),
		Selector:           key.Selector,
		KeyIsNew:           isNew,
		ReportingReceivers: []string{},
	}
	for i, address := range largeReceivers {
		if d.DMARCTotals.FailingReceiverBits&(1<<i) != 0 {
			out.ReportingReceivers = append(out.ReportingReceivers, address)
		}
	}
	return out
}

// ViewKeyDMARCResults returns what receivers have reported about mail signed with one of d's keys,
// or nil if no report has mentioned the key.
func ViewKeyDMARCResults(d *state.Domain, keyID uint32) *api.KeyDMARCResults {
	i := slices.IndexFunc(d.DMARCTotals.Keys, func(k state.DMARCKeyTotals) bool { return k.KeyID == keyID })
	if i < 0 {
		return nil
	}
	totals := d.DMARCTotals.Keys[i]
	return &api.KeyDMARCResults{
		FirstReportedDay: request.UnixTime(totals.Since),
		PassedMessages:   totals.Passed,
		FailedMessages:   totals.Failed,
	}
}
