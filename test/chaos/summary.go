//go:build linux

package main

import (
	"fmt"
	"slices"
	"strings"
	"time"
)

// A faultSummary aggregates the trials of one fault. It is one row of the result table.
type faultSummary struct {
	fault                              string
	runs                               int
	linearizableRuns                   int // conclusive trials with a linearizable history
	inconsistentRuns                   int
	ops                                int
	lostWrites                         int
	wrongAnswers                       int
	abortedRuns                        int // trials that were aborted or needed a manual restart
	queries                            int64
	healthyNodeQueries                 int64 // queries to nodes without a fault
	healthyNodeTimeouts                int64
	faultyNodeTimeouts                 int64
	maxWriteGap                        time.Duration
	writeRecoveryP50, writeRecoveryP99 time.Duration // time from the fault to the next successful write
}

// summarizeByFault returns one summary for each fault that occurs in results.
func summarizeByFault(results []trialResult) (rows []faultSummary) {
	for _, f := range allFaults() {
		r := faultSummary{fault: f.name}
		var recoveries []time.Duration
		for _, result := range results {
			if result.Fault != f.name {
				continue
			}
			r.addResult(result)
			if result.WriteRecoveryTime > 0 {
				recoveries = append(recoveries, result.WriteRecoveryTime)
			}
		}
		if r.runs == 0 {
			continue
		}
		slices.Sort(recoveries)
		if n := len(recoveries); n > 0 {
			r.writeRecoveryP50 = recoveries[n/2]
			r.writeRecoveryP99 = recoveries[min(n-1, n*99/100)]
		}
		rows = append(rows, r)
	}
	return rows
}

func (s *faultSummary) addResult(result trialResult) {
	s.runs++
	s.ops += result.SucceededOps
	s.lostWrites += result.LostWrites
	s.wrongAnswers += result.WrongAnswers
	s.queries += result.Queries
	s.healthyNodeQueries += result.HealthyNodeQueries
	s.healthyNodeTimeouts += result.HealthyNodeTimeouts
	s.faultyNodeTimeouts += result.FaultyNodeTimeouts
	s.maxWriteGap = max(s.maxWriteGap, result.MaxWriteGap)
	switch {
	case result.AbortReason != "":
		s.abortedRuns++
	case result.NotLinearizable || result.StatesDiffer || result.LinearizabilityCheckTimedOut:
		s.inconsistentRuns++
	case result.ManualRestarts > 0:
		s.abortedRuns++
	case result.isConclusive() && !result.MayHaveForked:
		s.linearizableRuns++
	}
}

// merge returns the combination of two summaries. Percentiles cannot be combined, so it keeps the
// higher ones.
func (s faultSummary) merge(o faultSummary) faultSummary {
	s.runs += o.runs
	s.linearizableRuns += o.linearizableRuns
	s.inconsistentRuns += o.inconsistentRuns
	s.ops += o.ops
	s.lostWrites += o.lostWrites
	s.wrongAnswers += o.wrongAnswers
	s.abortedRuns += o.abortedRuns
	s.queries += o.queries
	s.healthyNodeQueries += o.healthyNodeQueries
	s.healthyNodeTimeouts += o.healthyNodeTimeouts
	s.faultyNodeTimeouts += o.faultyNodeTimeouts
	s.maxWriteGap = max(s.maxWriteGap, o.maxWriteGap)
	s.writeRecoveryP50 = max(s.writeRecoveryP50, o.writeRecoveryP50)
	s.writeRecoveryP99 = max(s.writeRecoveryP99, o.writeRecoveryP99)
	return s
}

const summaryTableHeader = "| fault | runs | legal histories | illegal | stuck | writes | lost | wrong | DNS queries | at nodes left alone | failed there | failed at the node | worst gap | back p50 | back p99 |\n" +
	"|---|--:|--:|--:|--:|--:|--:|--:|--:|--:|--:|--:|--:|--:|--:|\n"

func (s faultSummary) formatRow() string {
	seconds := func(d time.Duration) string { return fmt.Sprintf("%.2f s", d.Seconds()) }
	return fmt.Sprintf("| %s | %d | %d | %d | %d | %d | %d | %d | %d | %d | %d | %d | %s | %s | %s |\n",
		s.fault, s.runs, s.linearizableRuns, s.inconsistentRuns, s.abortedRuns, s.ops,
		s.lostWrites, s.wrongAnswers, s.queries, s.healthyNodeQueries, s.healthyNodeTimeouts,
		s.faultyNodeTimeouts, seconds(s.maxWriteGap), seconds(s.writeRecoveryP50), seconds(s.writeRecoveryP99))
}

// formatSummaryTable returns a Markdown table of rows, followed by their total.
func formatSummaryTable(rows []faultSummary) string {
	var b strings.Builder
	b.WriteString(summaryTableHeader)
	total := faultSummary{fault: "all"}
	for _, r := range rows {
		b.WriteString(r.formatRow())
		total = total.merge(r)
	}
	b.WriteString(total.formatRow())
	return b.String()
}
