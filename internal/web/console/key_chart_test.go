package console

import (
	"strings"
	"testing"
	"time"

	"authd/api"
)

// A key can be active although its domain does not sign, because the records are missing or the
// tenant is suspended.
func TestKeyChartShowsWhetherDomainSigns(t *testing.T) {
	now := time.Date(2026, 12, 22, 12, 0, 0, 0, time.UTC)
	key := api.KeyDetails{Until: new(now.AddDate(0, 1, 0))}
	key.Stage = api.KeyActive
	key.Since = now.AddDate(-1, 0, 0)
	for canSign, want := range map[bool]string{true: "Will be retired on 22 Jan", false: "Unused"} {
		row := newKeyChart([]api.KeyDetails{key}, canSign, now).Rows[0]
		if !strings.HasPrefix(row.NextStep, want) {
			t.Errorf("canSign = %t: row = %+v, want the next step %q", canSign, row, want)
		}
		if row.X != "0.0%" || row.Width != "94.8%" {
			t.Errorf("canSign = %t: row = %+v, want a bar from August to 22 January", canSign, row)
		}
	}
}
