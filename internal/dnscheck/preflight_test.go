package dnscheck

import (
	"context"
	"slices"
	"strings"
	"testing"

	"authd/internal/dnscheck/dnsprobe"
	"authd/internal/dnscheck/dnsprovider"
	"authd/state"
	"authd/zone"
	"authd/zone/dnsdata"
)

// A caaProber is a Prober for a zone that has only CAA records.
type caaProber struct {
	fixedViewsProber
	values map[string][]string // by host name
}

// Trace implements Prober.
func (p caaProber) Trace(_ context.Context, r dnsprobe.TraceRequest) (traces []dnsprobe.Trace, err error) {
	for _, q := range r.Questions {
		v := dnsprobe.ServerView{Server: "a/192.0.2.1", Outcome: dnsprobe.OutcomeNoData}
		if q.Type == dnsdata.TypeCAA {
			for _, value := range p.values[q.Name.Host()] {
				v.Outcome = dnsprobe.OutcomeRecords
				v.Records = append(v.Records, dnsprobe.RR{Type: q.Type, Value: value})
			}
		}
		traces = append(traces,
			dnsprobe.Trace{Question: q, Zone: parseNameOrEmpty("customer.test"), Views: []dnsprobe.ServerView{v}})
	}
	return traces, nil
}

// Only the "issue" properties of the closest CAA RRset restrict the certificates for a host name
// (RFC 8659, sections 3 and 4).
func TestPreflightUsesRelevantCAARecords(t *testing.T) {
	for _, tt := range []struct{ atName, atParent, want []string }{
		{nil, []string{`0 issue "a.test"`}, []string{"a.test"}},
		{[]string{`0 ISSUE "a.test"`, `0 issuewild "b.test"`}, nil, []string{"a.test"}},
		{[]string{`0 issuewild "a.test"`, `0 issuemail "b.test"`}, nil, nil},
		{[]string{`0 iodef "mailto:a@customer.test"`}, []string{`0 issue "a.test"`}, nil},
	} {
		prober := caaProber{values: map[string][]string{"send.customer.test": tt.atName, "customer.test": tt.atParent}}
		st, d := newTestDomain(t)
		c := newChecker(prober, st, &state.Domain{Name: parseNameOrEmpty("send.customer.test"), Pool: d.Pool})
		c.domain.RegisteredDomain = c.domain.Name.Parent()
		c.noteCAA(t.Context())
		var got []string
		for _, tip := range c.tips {
			got = append(got, tip.Args.Values()["others"])
		}
		if !slices.Equal(got, tt.want) {
			t.Errorf("%q at the name and %q at its parent: CAA = %q, want %q", tt.atName, tt.atParent, got, tt.want)
		}
	}
}

// A typeDroppingProber is a Prober whose name servers never answer queries of one type.
type typeDroppingProber struct {
	fixedViewsProber
	dropped dnsdata.Type
}

// Trace implements Prober.
func (p typeDroppingProber) Trace(_ context.Context, r dnsprobe.TraceRequest) (traces []dnsprobe.Trace, err error) {
	for _, q := range r.Questions {
		t := dnsprobe.Trace{Question: q}
		if q.Type != p.dropped {
			t.Views = []dnsprobe.ServerView{
				{
					Server:  "a/192.0.2.1",
					Outcome: dnsprobe.OutcomeRecords,
					Records: []dnsprobe.RR{{Type: q.Type, Value: "value"}},
				},
			}
		}
		traces = append(traces, t)
	}
	return traces, nil
}

// A customer who copies an incomplete list loses the other records.
func TestWildcardRecordsAdmitUnansweredTypes(t *testing.T) {
	st, d := newTestDomain(t)
	for _, typ := range inheritedRRTypes {
		records, err := newChecker(typeDroppingProber{dropped: typ}, st, d).wildcardRecords(t.Context(), d.Name)
		if err == nil && !slices.Contains(records, typ.String()+" …") {
			t.Errorf("wildcardRecords without an answer for %s = %q, want an error or a marked omission", typ, records)
		}
	}
}

func TestPreflightNotesControlPanelQuirks(t *testing.T) {
	for _, c := range []struct {
		server, want string
		mode         zone.Mode
	}{
		{"ns1.dns-parking.com", "Use CNAME records instead", zone.ModeDelegated},
		{"ns1.dns-parking.com", "Enter only the part before it", zone.ModeCNAME},
		{"kiki.ns.cloudflare.com", `"DNS only"`, zone.ModeCNAME},
		{"kiki.ns.cloudflare.com", "", zone.ModeDelegated}, // NS records are not proxied
		{"kiki.ns.cloudflare.com", "orange cloud", zone.ModeCNAME},
		{"dns104.ovh.net", "a dot at the end of each value", zone.ModeCNAME}, // documented by the provider
		{"ns-43-a.gandi.net", "a dot at the end of each value", zone.ModeDelegated},
	} {
		s := checker{domain: &state.Domain{Mode: c.mode}}
		s.notePanelQuirks(dnsprovider.Detect([]string{c.server}))
		if got := joinNoteTexts(s.tips); !strings.Contains(got, c.want) || c.want == "" && got != "" {
			t.Errorf("%s, mode %d: notes = %q, want %q in them", c.server, c.mode, got, c.want)
		}
	}
}
