package dnscheck

import (
	"context"
	"fmt"
	"net/netip"
	"strings"
	"testing"

	"authd/cluster/state"
	"authd/cluster/state/platform"
	"authd/internal/dnsprobe"
	"authd/internal/i18n"
	"authd/zone"
)

// verbose is a customer's DNS that says as much as internal/dnsprobe reads, whatever it is asked.
type verbose struct{ answers }

// Trace implements Prober.
func (verbose) Trace(_ context.Context, r dnsprobe.TraceRequest) (traces []dnsprobe.Trace, err error) {
	long := strings.Repeat(strings.Repeat("x", 60)+".", 3)
	for _, q := range r.Questions {
		t := dnsprobe.Trace{Question: q, Zone: q.Name.Parent()}
		for i := range 8 {
			v := dnsprobe.ServerView{Server: fmt.Sprintf("a/192.0.2.%d", i), Outcome: dnsprobe.OutcomeRecords}
			for n := range 16 {
				one := dnsprobe.RR{Type: q.Type, Name: parsed(fmt.Sprintf("%d-%d.%stest", i, n, long)), Value: fmt.Sprintf("%d %s", n, strings.Repeat("y", 290))}
				if q.Type == zone.TypeTXT && n == 0 {
					one.Strings = []string{"v=DMARC1; p=none; x=" + strings.Repeat("z", 8000)}
				}
				v.Records = append(v.Records, one)
			}
			t.Views = append(t.Views, v)
		}
		traces = append(traces, t)
	}
	return traces, nil
}

// Nodes keep what ten thousand checks found. Somebody with a DNS server and a few free accounts must not fill their memory.
func TestLongAnswersMakeNoLongReports(t *testing.T) {
	const most = 10 << 10 // without bounds, it was 19 KiB
	m, d := customer(t)
	for _, c := range []state.Command{
		state.SetSettings{Settings: state.Settings{ClusterID: "test", Settings: platform.Settings{DMARCReportHost: parsed("reports.p-dns.test")}}},
		platform.PutNameServer{Label: "ns1", Addresses: []netip.Addr{netip.MustParseAddr("192.0.2.53")}},
		platform.PutNameServer{Label: "ns2", Addresses: []netip.Addr{netip.MustParseAddr("192.0.2.54")}},
		state.AddDomain{ID: state.ID{2, 2, 2, 2, 2, 2, 2, 2, 2}, Name: parsed("send.customer.test"), Mode: zone.ModeDelegated, Tenant: "acme", Pool: "default", RegisteredDomain: parsed("customer.test")},
	} {
		next, results, _ := m.Apply(m.Index()+1, []state.Entry{{At: 1767225600, Actor: "test", Command: c}})
		if r := results[0].Rejection; r != nil {
			t.Fatalf("%T: %s: %s", c, r.Field, r.Message)
		}
		m = next
	}
	other, _ := m.Domain(state.ID{2, 2, 2, 2, 2, 2, 2, 2, 2})
	size := func(list ...i18n.Message) (bytes int) {
		for _, one := range list {
			bytes += len(one.Text)
			for _, text := range one.Values {
				bytes += len(text)
			}
		}
		return bytes
	}
	for _, d := range []*state.Domain{d, other} {
		r, err := CheckFull(t.Context(), verbose{}, m, d)
		if err != nil {
			t.Fatal(err)
		}
		bytes := size(r.Notes...)
		for _, one := range r.Records {
			bytes += len(one.Answer) + size(one.Advice)
		}
		if bytes > most {
			t.Errorf("a report takes %d bytes", bytes)
		}
	}
	for _, mode := range []zone.Mode{zone.ModeCNAME, zone.ModeDelegated} {
		p, err := Preflight(t.Context(), verbose{}, m, "acme", parsed("send.customer.test"), mode)
		if err != nil {
			t.Fatal(err)
		}
		bytes := size(p.Notes...) + len(p.DMARC) + len(strings.Join(p.CAA, ""))
		for _, e := range p.Conflicts {
			bytes += len(e.Name) + len(strings.Join(e.Records, ""))
		}
		if bytes > most {
			t.Errorf("a pre-flight takes %d bytes", bytes)
		}
	}
}
