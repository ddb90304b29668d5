package console

import (
	"testing"
	"time"

	"authd/api"
)

// A key can be active although its domain does not sign, because the records are missing or the
// tenant is suspended.
func TestKeyChartShowsWhetherDomainSigns(t *testing.T) {
	now := time.Date(2026, 12, 22, 12, 0, 0, 0, time.UTC)
	activated := now.Add(-30 * 24 * time.Hour)
	timeline := api.DomainTimeline{GeneratedAt: now, Keys: []api.Key{{Selector: "k1", Algorithm: "rsa2048", Stage: api.KeyActive, CreatedAt: activated, ActivatedAt: &activated}}}
	for canSign, want := range map[bool][2]string{true: {"Signing now", "Active until the standby key is ready"}, false: {"Not signing", "Unused until the domain can sign"}} {
		row := newKeyChart(timeline, canSign, now).Rows[0]
		labels := ""
		for _, b := range row.Bars {
			labels += b.Label
		}
		if labels != want[0] || row.NextStep != want[1] {
			t.Errorf("canSign = %t: label %q and next step %q, want %q", canSign, labels, row.NextStep, want)
		}
	}
}
