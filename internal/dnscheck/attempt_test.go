package dnscheck

import (
	"testing"

	"authd/cluster/state"
	"authd/internal/dnsprobe"
	"authd/zone"
)

func TestAddressesComeFromAProxyWhereThereIsOne(t *testing.T) {
	m, d := customer(t)
	answers := dnsprobe.Trace{Views: []dnsprobe.ServerView{{Outcome: dnsprobe.OutcomeRecords, Records: []dnsprobe.RR{{Type: zone.TypeA, Value: "192.0.2.99"}}}}}
	for name, c := range map[string]struct {
		server string
		at     state.Purpose
		want   bool
	}{
		"a host with a proxy":            {"kiki.ns.cloudflare.com./192.0.2.1", state.PurposeTracking, true},
		"addresses at the name of a key": {"ns1.customer.test./192.0.2.1", state.PurposeDKIM, true},
		"a web site":                     {"ns1.customer.test./192.0.2.1", state.PurposeTracking, false},
	} {
		l := newChecker(nil, m, d)
		answers.Views[0].Server, answers.Zone, l.report.Zone = c.server, d.Name, d.Name
		for _, r := range d.CustomerRecords() {
			l.report.Records = append(l.report.Records, Record{CustomerRecord: r})
			if r.Purpose == c.at {
				l.traces[zone.Question{Name: r.Owner, Type: zone.TypeA}] = answers
			}
		}
		if got := l.proxied(); got != c.want {
			t.Errorf("%s: %t", name, got)
		}
	}
}

func TestPeopleSeeTheLettersThatTheyTyped(t *testing.T) {
	for text, want := range map[string]string{
		`TXT "\226\128\158v=DKIM1"`: `TXT "„v=DKIM1"`,
		`TXT "caf\195\169 \"1\""`:   `TXT "café \"1\""`,
		`TXT "\226\128"`:            `TXT "\226\128"`,     // cut off
		`TXT "\194\155"`:            `TXT "\194\155"`,     // a command to terminals
		`TXT "\226\128\174"`:        `TXT "\226\128\174"`, // turns what follows around
		`TXT "\299\299"`:            `TXT "\299\299"`,     // no numbers of octets
	} {
		if got := legible(text); got != want {
			t.Errorf("%s: %s, want %s", text, got, want)
		}
	}
}
