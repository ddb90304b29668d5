package dnscheck

import (
	"testing"

	"authd/internal/dnscheck/dnsprobe"
	"authd/state"
	"authd/zone"
	"authd/zone/dnsdata"
)

func TestProxyDetection(t *testing.T) {
	st, d := newTestDomain(t)
	answers := dnsprobe.Trace{
		Views: []dnsprobe.ServerView{
			{Outcome: dnsprobe.OutcomeRecords, Records: []dnsprobe.RR{{Type: dnsdata.TypeA, Value: "192.0.2.99"}}},
		},
	}
	for name, tt := range map[string]struct {
		server  string
		purpose state.RecordPurpose
		want    bool
	}{
		"provider that offers a proxy": {"kiki.ns.cloudflare.com./192.0.2.1", state.PurposeTracking, true},
		"addresses at a DKIM name":     {"ns1.customer.test./192.0.2.1", state.PurposeDKIM, true},
		"ordinary website":             {"ns1.customer.test./192.0.2.1", state.PurposeTracking, false},
	} {
		c := newChecker(nil, st, d)
		answers.Views[0].Server, answers.Zone, c.zone = tt.server, d.Name, d.Name
		for _, r := range d.CustomerRecords() {
			c.records = append(c.records, record{CustomerRecord: r})
			if r.Purpose == tt.purpose {
				c.traces[zone.Question{Name: r.Owner, Type: dnsdata.TypeA}] = answers
			}
		}
		if got := c.mayBeProxied(); got != tt.want {
			t.Errorf("%s: mayBeProxied() = %t, want %t", name, got, tt.want)
		}
	}
}

func TestDecodeUTF8Escapes(t *testing.T) {
	for text, want := range map[string]string{
		`TXT "\226\128\158v=DKIM1"`: `TXT "„v=DKIM1"`,
		`TXT "caf\195\169 \"1\""`:   `TXT "café \"1\""`,
		`TXT "\226\128"`:            `TXT "\226\128"`,     // truncated
		`TXT "\194\155"`:            `TXT "\194\155"`,     // terminal control character
		`TXT "\226\128\174"`:        `TXT "\226\128\174"`, // right-to-left override
		`TXT "\299\299"`:            `TXT "\299\299"`,     // out of range for a byte
	} {
		if got := decodeUTF8Escapes(text); got != want {
			t.Errorf("decodeUTF8Escapes(%s) = %s, want %s", text, got, want)
		}
	}
}
