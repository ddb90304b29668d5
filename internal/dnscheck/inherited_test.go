package dnscheck

import (
	"slices"
	"strings"
	"testing"

	"authd/internal/dnscheck/dnsprobe"
	"authd/zone"
)

func TestTruncatedWildcardListIsMarked(t *testing.T) {
	st, d := newTestDomain(t)
	d.Name = parseNameOrEmpty("shop.customer.test")
	for numRecords, want := range map[int]bool{1: false, 16: true} {
		c := newChecker(txtProber{"x.*.shop.customer.test": slices.Repeat([]string{"text"}, numRecords)}, st, d)
		c.zone = d.Name.Parent()
		err := c.noteInheritedRecords(t.Context())
		got := joinNoteTexts(c.tips)
		if err != nil || got == "" {
			t.Errorf("%d records: tips = %q, %v, want some", numRecords, got, err)
		}
		if strings.Contains(got, "MX …") != want || strings.Contains(got, "incomplete") != want {
			t.Errorf("%d records: tips = %q, want marked as incomplete = %t", numRecords, got, want)
		}
	}
}

func TestMissingCopies(t *testing.T) {
	for _, tt := range []struct{ inherited, existing, want string }{
		{"MX 1 a.;MX 2 b.;A 192.0.2.1", "MX 1 a.", "MX 2 b.;A 192.0.2.1"},
		{"MX 1 a.;A 192.0.2.1", "A 192.0.2.2", ""},
		{"A 192.0.2.1;TXT v=spf1 -all", "TXT v=spf1 mx", "A 192.0.2.1"},
		{"A 192.0.2.1", "CNAME a.", ""},
		{"CNAME a.", "TXT text", ""},
	} {
		got, _ := missingCopies(strings.Split(tt.inherited, ";"), strings.Split(tt.existing, ";"))
		if strings.Join(got, ";") != tt.want {
			t.Errorf("missingCopies(%q, %q) = %q, want %q", tt.inherited, tt.existing, got, tt.want)
		}
	}
}

func TestUnansweredQueryDoesNotRuleOutWildcard(t *testing.T) {
	st, d := newTestDomain(t)
	for _, rrType := range conflictingRRTypes {
		c := newChecker(fixedViewsProber{{Outcome: dnsprobe.OutcomeNoData}}, st, d)
		c.traces[zone.Question{Name: d.Name, Type: rrType}] = dnsprobe.Trace{}
		if records, err := c.wildcardRecords(t.Context(), d.Name); err == nil {
			t.Errorf("wildcardRecords() without an answer for %s = %q, want an error", rrType, records)
		}
	}
}
