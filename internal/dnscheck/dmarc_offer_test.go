package dnscheck

import (
	"slices"
	"testing"

	"authd/internal/dnscheck/dnsprobe"
	"authd/state"
	"authd/state/health"
	"authd/zone/dnsdata"
)

// Below storage version 7, the cluster may have a node that would show customers the tip's bare code.
func TestAcceptedOfferIsNotedFromVersion7(t *testing.T) {
	prober := fixedViewsProber{{
		Server:  "a/192.0.2.1",
		Outcome: dnsprobe.OutcomeRecords,
		Aliases: []dnsdata.Name{parseNameOrEmpty("1.dmarc.p-dns.test")},
		Records: []dnsprobe.RR{{Type: dnsdata.TypeTXT, TXTStrings: []string{offeredPolicy}}},
	}}
	for version, want := range map[uint16]bool{6: false, 7: true} {
		st, d := newTestDomainAt(t, version)
		report, err := Check(t.Context(), prober, st, d, state.ID{})
		if err != nil {
			t.Fatal(err)
		}
		got := slices.ContainsFunc(report.Tips, func(tip health.Advice) bool { return tip.Code == CodeOfferAccepted })
		if got != want {
			t.Errorf("at storage version %d, the check notes the offer: %t, want %t", version, got, want)
		}
	}
}
