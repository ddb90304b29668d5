package reports

import (
	"slices"

	"authd/api"
	"authd/cluster/state"
	"authd/internal/apiserver/request"
	"authd/internal/dmarc"
)

// ViewDMARCResults returns what receivers have reported about d's mail, or nil if no report has
// been counted.
func ViewDMARCResults(st state.State, d *state.Domain) *api.DMARCResults {
	if d.DMARCTotals.LastReportDay == 0 {
		return nil
	}
	out := &api.DMARCResults{Until: request.UnixTime(d.DMARCTotals.LastReportDay), Failed: d.DMARCTotals.Failed, FailedSince: request.UnixTimeOrNil(d.DMARCTotals.FailedSince), Sources: []api.FailedSource{}, DKIMFailure: viewDKIMFailure(st, d)}
	if len(d.DMARCTotals.Sources) == 0 {
		return out
	}
	classifier := poolClassifier(st, d.Pool)
	for _, s := range d.DMARCTotals.Sources {
		out.Sources = append(out.Sources, api.FailedSource{Address: s.Address.String(), Messages: s.Failed, Owner: classifier.Classify(s.Address)})
	}
	return out
}

// poolClassifier returns a classifier that recognizes the mail servers in a pool's SPF record.
func poolClassifier(st state.State, pool string) *dmarc.SourceClassifier {
	classifier := new(dmarc.SourceClassifier)
	if p, ok := st.PlatformConfig().Pool(pool); ok {
		classifier.AddSPF(p.SPF)
	}
	return classifier
}

func viewDKIMFailure(st state.State, d *state.Domain) *api.DKIMFailure {
	key, isNew, ok := st.FailingKey(d)
	if !ok {
		return nil
	}
	out := &api.DKIMFailure{Since: request.UnixTime(d.DMARCTotals.FailingSince), Selector: d.Selector(key), NewKey: isNew, Receivers: []string{}}
	for i, address := range largeReceivers {
		if d.DMARCTotals.FailingReceivers&(1<<i) != 0 {
			out.Receivers = append(out.Receivers, address)
		}
	}
	return out
}

// ViewKeyDMARCResults returns what receivers have reported about mail signed with one of d's keys,
// or nil if no report has mentioned the key.
func ViewKeyDMARCResults(d *state.Domain, keyID uint32) *api.KeyDMARCResults {
	i := slices.IndexFunc(d.DMARCTotals.Keys, func(k state.KeyTotals) bool { return k.Key == keyID })
	if i < 0 {
		return nil
	}
	totals := d.DMARCTotals.Keys[i]
	return &api.KeyDMARCResults{Since: request.UnixTime(totals.Since), Passed: totals.Passed, Failed: totals.Failed}
}
