//go:build linux

package main

import (
	"encoding/xml"
	"slices"
	"testing"
)

func TestChartBarsAreProportional(t *testing.T) {
	svg := drawChart("<build>",
		panel{"First", "%.1f µs", []series{{"authd", []float64{1, 3}}, {"A & B", []float64{6}}}},
		panel{"Second", "%.0f µs", []series{{"authd", []float64{800}}, {baselineName, []float64{900}}, {"C", []float64{400}}}})
	var chart struct {
		Texts []string `xml:"text"`
		Rects []struct {
			Width string `xml:"width,attr"`
		} `xml:"rect"`
	}
	if err := xml.Unmarshal([]byte(svg), &chart); err != nil {
		t.Fatal(err)
	}
	var widths []string
	for _, r := range chart.Rects {
		widths = append(widths, r.Width)
	}
	if want := []string{"100%", "130", "390", "390", "195"}; !slices.Equal(widths, want) {
		t.Errorf("widths of the background and the bars = %q, want %q", widths, want)
	}
	if want := []string{"First", "authd", "2.0 µs", "A & B", "6.0 µs"}; !slices.Equal(chart.Texts[1:6], want) {
		t.Errorf("labels of the first panel = %q, want %q", chart.Texts[1:6], want)
	}
}
