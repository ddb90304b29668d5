package console

import (
	"fmt"
	"time"

	"authd/api"
)

// A keyChart shows the current stage of each key as a bar along a time axis.
type keyChart struct {
	Rows     []keyRow
	Ticks    []axisTick
	TodayX   string // position of today's line, such as "51.2%"
	From, To time.Time
}

type keyRow struct {
	api.KeyDetails
	Badge    badge
	X, Width string // of the bar
	NextStep string
}

type axisTick struct{ X, Text string }

// maxChartMonths is how many whole months the chart can show on each side of today.
const maxChartMonths = 4

// newKeyChart lays out a domain's keys. canSign reports whether its active keys are really in use,
// which they are not while it is pending or suspended.
func newKeyChart(keys []api.KeyDetails, canSign bool, now time.Time) keyChart {
	month := func(n int) time.Time {
		return time.Date(now.Year(), now.Month()+time.Month(n), 1, 0, 0, 0, 0, now.Location())
	}
	first, last := 0, 0
	for _, k := range keys {
		for first > -maxChartMonths && k.Since.Before(month(first)) {
			first--
		}
		for last < maxChartMonths && k.Until != nil && k.Until.After(month(last+1)) {
			last++
		}
	}
	c := keyChart{From: month(first), To: month(last + 1)}
	c.TodayX = formatPercent(c.position(now))
	for n := first; n <= last; n++ {
		c.Ticks = append(c.Ticks, axisTick{formatPercent(c.position(month(n))), month(n).Format("Jan")})
	}
	for _, k := range keys {
		c.Rows = append(c.Rows, c.newRow(k, canSign, now))
	}
	return c
}

func (c *keyChart) newRow(k api.KeyDetails, canSign bool, now time.Time) keyRow {
	row := keyRow{KeyDetails: k, Badge: badge{"wait", capitalize(string(k.Stage))}, NextStep: "Waiting"}
	next := "revoked"
	switch {
	case k.Stage == api.KeyActive:
		row.Badge.Class = "good"
		next = "retired"
	case k.Stage == api.KeyStandby && !k.Leaked:
		next = "activated"
	}
	if k.Leaked {
		row.Badge = badge{"bad", row.Badge.Label + ", leaked"}
	}
	end := c.To
	if k.Until != nil {
		end = *k.Until
		row.NextStep = fmt.Sprintf("Will be %s %s", next, formatOnDay(now, end))
	}
	if k.Stage == api.KeyActive && !canSign {
		row.NextStep = "Unused until the domain can sign"
	}
	const minWidth = 0.005 // keeps a stage of a few minutes visible
	row.X = formatPercent(c.position(k.Since))
	row.Width = formatPercent(max(c.position(end)-c.position(k.Since), minWidth))
	return row
}

// position returns the horizontal position of a time in the chart, clamped to the range 0 to 1.
func (c *keyChart) position(at time.Time) float64 {
	return min(max(at.Sub(c.From).Seconds()/c.To.Sub(c.From).Seconds(), 0), 1)
}

func formatPercent(fraction float64) string { return fmt.Sprintf("%.1f%%", 100*fraction) }
