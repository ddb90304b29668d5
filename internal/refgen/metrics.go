package main

import (
	"cmp"
	"fmt"
	"go/ast"
	"go/types"
	"io/fs"
	"regexp"
	"slices"
	"strings"
)

// writeMetricReference reads the definitions from the source, because a scrape omits the metrics
// that have no samples yet.
func writeMetricReference(page *markdown, repo fs.FS) error {
	page.paragraph("# Metrics")
	page.paragraph("Names that end in `_total` are counters, those that end in `_duration_seconds` are histograms, and the others are gauges.")
	namePattern := regexp.MustCompile(`[( \t]"(authd_[a-z_]+)"`) // excludes struct tags
	for _, exporter := range []struct{ pkg, title, intro string }{
		{"internal/apiserver", "Node", "The API serves these at `/metrics`, with the standard `go_` and `process_` metrics. Use a token with the role `metrics`."},
		{"internal/agent", "Agent", "The agent serves these at `/metrics` on its `metrics_listen` addresses."},
	} {
		sources, err := parseTree(repo, exporter.pkg)
		if err != nil {
			return err
		}
		var rows [][]string
		for _, s := range sources {
			for n := range ast.Preorder(s.file) {
				if row := metricRow(n); row != nil {
					rows = append(rows, row)
				}
			}
			for _, m := range namePattern.FindAllStringSubmatch(string(s.text), -1) {
				if !slices.ContainsFunc(rows, func(row []string) bool { return row[0] == codeSpans(m[1]) }) {
					return fmt.Errorf("%s: metricRow does not recognize the definition of %s", s.path, m[1])
				}
			}
		}
		slices.SortFunc(rows, func(a, b []string) int { return cmp.Compare(a[0], b[0]) })
		page.paragraph("## " + exporter.title)
		page.paragraph(exporter.intro)
		page.table(rows, "Metric", "Labels", "Description")
	}
	return nil
}

// metricRow returns the name, labels and help of the metric that n defines, or nil if it defines
// none.
func metricRow(n ast.Node) []string {
	call, ok := n.(*ast.CallExpr)
	if !ok {
		return nil
	}
	args := stringLiterals(call)
	if len(args) < 2 {
		return nil
	}
	switch types.ExprString(call.Fun) {
	case "newDesc":
		return []string{codeSpans("authd_" + args[0]), codeSpans(args[2:]...), args[1]}
	case "prometheus.NewCounter", "prometheus.NewCounterFunc", "prometheus.NewCounterVec", "prometheus.NewHistogramVec":
		return []string{codeSpans(args[0]), codeSpans(args[2:]...), args[1]}
	case "writeMetric", "writeMetricHeader":
		return []string{codeSpans(args[0]), "", args[2]}
	case "writeGauge":
		labels := strings.Fields(strings.NewReplacer("{", "", "=%q,", " ", "=%q}", "").Replace(args[2]))
		return []string{codeSpans(args[0]), codeSpans(labels...), args[1]}
	}
	return nil
}
