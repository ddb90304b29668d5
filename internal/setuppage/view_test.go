package setuppage

import (
	"slices"
	"testing"

	"authd/api"
	"authd/internal/i18n"
)

func TestInheritedRecordsAreAWarningNotAHint(t *testing.T) {
	m := i18n.NewMessage("preflight-wildcard-stops", "name", "shop.brand.test", "value", "shop A 192.0.2.99")
	s := cnameSetup()
	s.Preflight = &api.DNSPreflight{
		InheritedRecords: []api.ExistingRecord{{Name: "shop.brand.test", Records: []string{"A 192.0.2.99"}}},
		Notes:            []string{m.Text}, NotesData: []api.AdviceData{{MessageCode: m.Code, MessageArgs: m.Values}},
	}
	v := newSetupView(s, "secret", pageParams{}, i18n.English())
	if got := v.WildcardWarnings(); !slices.Equal(got, []string{m.Text}) || len(v.Hints()) > 0 {
		t.Errorf("warnings = %q and hints = %q, want only the warning %q", got, v.Hints(), m.Text)
	}
}

func TestMissingPreflightIsAWarning(t *testing.T) {
	for state, want := range map[api.DomainState]int{api.DomainPending: 1, api.DomainVerified: 0} {
		s := cnameSetup()
		s.Domain.State = state
		s.Preflight = nil
		if got := newSetupView(s, "secret", pageParams{}, i18n.English()).WildcardWarnings(); len(got) != want {
			t.Errorf("%s: warnings = %q, want %d", state, got, want)
		}
	}
}
