package dnscheck

import (
	"context"
	"fmt"
	"net/netip"
	"strings"
	"testing"

	"authd/internal/dnscheck/dnsprobe"
	"authd/state"
	"authd/state/platform"
	"authd/zone"
	"authd/zone/dnsdata"
)

// A maxSizeAnswerProber is a Prober that answers every question with the most data that package
// dnsprobe can return.
type maxSizeAnswerProber struct{ fixedViewsProber }

// Trace implements Prober.
func (maxSizeAnswerProber) Trace(_ context.Context, r dnsprobe.TraceRequest) (traces []dnsprobe.Trace, err error) {
	long := strings.Repeat(strings.Repeat("x", 60)+".", 3)
	for _, q := range r.Questions {
		t := dnsprobe.Trace{Question: q, Zone: q.Name.Parent()}
		for i := range 8 {
			v := dnsprobe.ServerView{Server: fmt.Sprintf("a/192.0.2.%d", i), Outcome: dnsprobe.OutcomeRecords}
			for n := range 16 {
				rr := dnsprobe.RR{
					Type:       q.Type,
					TargetName: parseNameOrEmpty(fmt.Sprintf("%d-%d.%stest", i, n, long)),
					Value:      fmt.Sprintf("%d %s", n, strings.Repeat("y", 290)),
				}
				if q.Type == dnsdata.TypeTXT && n == 0 {
					rr.TXTStrings = []string{"v=DMARC1; p=none; x=" + strings.Repeat("z", 8000)}
				}
				v.Records = append(v.Records, rr)
			}
			t.Views = append(t.Views, v)
		}
		traces = append(traces, t)
	}
	return traces, nil
}

// A check's result becomes a log entry, whose size a hostile name server must not control.
func TestResultSizeIsBounded(t *testing.T) {
	const maxSize = 12 << 10
	st, d := newTestDomain(t)
	for _, c := range []state.Command{
		state.SetSettings{
			Settings: state.Settings{
				ClusterID: "test",
				Settings:  platform.Settings{DMARCReportHost: parseNameOrEmpty("reports.p-dns.test")},
			},
		},
		platform.PutNameServer{Label: "ns1", Addresses: []netip.Addr{netip.MustParseAddr("192.0.2.53")}},
		platform.PutNameServer{Label: "ns2", Addresses: []netip.Addr{netip.MustParseAddr("192.0.2.54")}},
		state.AddDomain{
			ID:               state.ID{2, 2, 2, 2, 2, 2, 2, 2, 2},
			Name:             parseNameOrEmpty("send.customer.test"),
			Mode:             zone.ModeDelegated,
			Tenant:           "acme",
			Pool:             "default",
			RegisteredDomain: parseNameOrEmpty("customer.test"),
		},
	} {
		next, results, _ := st.Apply(st.Index()+1, []state.Entry{{At: 1767225600, Actor: "test", Command: c}})
		if r := results[0].Rejection; r != nil {
			t.Fatalf("Apply(%T) rejected field %q: %s; want success", c, r.Field, r.Message)
		}
		st = next
	}
	other, _ := st.Domain(state.ID{2, 2, 2, 2, 2, 2, 2, 2, 2})
	for _, d := range []*state.Domain{d, other} {
		check, err := Check(t.Context(), maxSizeAnswerProber{}, st, d, state.ID{})
		if err != nil || !check.Valid() {
			t.Errorf("Check(%s) = %v, want a valid result", d.Name, err)
		}
		if size := len(fmt.Sprint(check)); size > maxSize {
			t.Errorf("Check(%s) = %d bytes, want at most %d", d.Name, size, maxSize)
		}
	}
}
