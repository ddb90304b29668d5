package console

import (
	"testing"
	"time"

	"authd/api"
)

// A key can be active in a domain for which nobody signs: its records are not there yet, or its tenant is suspended.
func TestAKeySignsOnlyIfItsDomainDoes(t *testing.T) {
	now := time.Date(2026, 12, 22, 12, 0, 0, 0, time.UTC)
	began := now.Add(-30 * 24 * time.Hour)
	line := api.Timeline{At: now, Keys: []api.Key{{Selector: "k1", Algorithm: "rsa2048", Stage: "active", CreatedAt: began, ActivatedAt: &began}}}
	for signs, want := range map[bool][2]string{true: {"Signs now", "Signs until the next key can"}, false: {"Does not sign yet", "Signs when the domain can"}} {
		row := drawKeys(line, signs, now).Rows[0]
		says := ""
		for _, b := range row.Bars {
			says += b.Label
		}
		if says != want[0] || row.NextStep != want[1] {
			t.Errorf("signs %v: %q, next %q", signs, says, row.NextStep)
		}
	}
}
