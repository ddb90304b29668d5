//go:build linux

package main

import (
	"fmt"
	"html"
	"slices"
	"strings"
)

// A panel is a group of bars that share a scale. The first bar is authd's.
type panel struct {
	title  string
	format string // of one value, with its unit
	bars   []series
}

// chartTemplate has a background of its own, because the color scheme that a browser prefers may
// not be that of the page around the picture.
const chartTemplate = `<svg xmlns="http://www.w3.org/2000/svg" width="640" height="%d" viewBox="0 0 640 %[1]d" role="img">
<title>%[2]s</title>
<style>
text { font: 14px system-ui, sans-serif; fill: #1f2328 } .heading { font-weight: 600 } .note { font-size: 12px }
.paper { fill: #fff; stroke: #8c959f } .peer { fill: #8c959f } .authd { fill: #2f81f7 }
@media (prefers-color-scheme: dark) { text { fill: #e6edf3 } .paper { fill: #0d1117 } }
</style>
<rect class="paper" width="100%%" height="100%%"/>
<text class="heading" x="20" y="32">%[2]s</text>
%s</svg>
`

// drawChart returns a bar chart of CPU times in SVG. The caption names the build that was measured.
// The baseline gets no bars.
func drawChart(caption string, panels ...panel) string {
	const barX, maxBarWidth, lineHeight = 160, 390, 24
	var b strings.Builder
	y := 32
	text := func(class string, x float64, s string) {
		fmt.Fprintf(&b, `<text class="%s" x="%.0f" y="%d">%s</text>`+"\n", class, x, y, html.EscapeString(s))
	}
	for _, p := range panels {
		y += lineHeight * 3 / 2
		text("heading", 20, p.title)
		bars := slices.DeleteFunc(slices.Clone(p.bars), func(s series) bool { return s.name == baselineName })
		longest := 0.0
		for _, bar := range bars {
			longest = max(longest, bar.mean())
		}
		class := "authd"
		for _, bar := range bars {
			y += lineHeight
			width := maxBarWidth * bar.mean() / longest
			text("name", 20, bar.name)
			fmt.Fprintf(&b, `<rect class="%s" x="%d" y="%d" width="%.0f" height="16"/>`+"\n", class, barX, y-13, width)
			text("value", barX+width+8, fmt.Sprintf(p.format, bar.mean()))
			class = "peer"
		}
	}
	y += lineHeight * 3 / 2
	text("note", 20, "Each group has its own scale. Measured with "+caption+".")
	y += lineHeight * 3 / 4
	text("note", 20, "Debian builds NSD without recvmmsg, which puts it at a disadvantage.")
	return fmt.Sprintf(chartTemplate, y+20, "CPU time in microseconds (µs). Shorter is better.", b.String())
}
