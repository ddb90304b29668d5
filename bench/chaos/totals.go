package main

import (
	"errors"
	"fmt"
	"os"
	"slices"
	"strconv"
	"strings"
	"time"
)

// A faultSummary aggregates the trials of one fault. It is one row of the result tables.
type faultSummary struct {
	commit                             string
	seed                               uint64
	fault                              string
	runs                               int
	linearizableRuns                   int // conclusive trials with a linearizable history
	inconsistentRuns                   int
	ops                                int
	lostWrites                         int
	wrongAnswers                       int
	abortedRuns                        int // trials that were aborted or needed a manual restart
	queries                            int64
	healthyNodeQueries                 int64 // queries to nodes without a fault; zero in the oldest rows
	healthyNodeTimeouts                int64
	faultyNodeTimeouts                 int64
	maxWriteGap                        time.Duration
	writeRecoveryP50, writeRecoveryP99 time.Duration // time from the fault to the next successful write
}

// summarizeByFault returns one summary for each fault that occurs in results.
func summarizeByFault(results []trialResult, commit string, seed uint64) (rows []faultSummary) {
	for _, f := range allFaults() {
		r := faultSummary{commit: commit, seed: seed, fault: f.name}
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

func (r *faultSummary) addResult(result trialResult) {
	r.runs++
	r.ops += result.SucceededOps
	r.lostWrites += result.LostWrites
	r.wrongAnswers += result.WrongAnswers
	r.queries += result.Queries
	r.healthyNodeQueries += result.HealthyNodeQueries
	r.healthyNodeTimeouts += result.HealthyNodeTimeouts
	r.faultyNodeTimeouts += result.FaultyNodeTimeouts
	r.maxWriteGap = max(r.maxWriteGap, result.MaxWriteGap)
	switch {
	case result.AbortReason != "":
		r.abortedRuns++
	case result.NotLinearizable || result.StatesDiffer || result.LinearizabilityCheckTimedOut:
		r.inconsistentRuns++
	case result.ManualRestarts > 0:
		r.abortedRuns++
	case result.isConclusive() && !result.MayHaveForked:
		r.linearizableRuns++
	}
}

// merge returns the combination of two summaries. Percentiles cannot be combined, so it keeps the
// higher ones.
func (r faultSummary) merge(o faultSummary) faultSummary {
	r.runs += o.runs
	r.linearizableRuns += o.linearizableRuns
	r.inconsistentRuns += o.inconsistentRuns
	r.ops += o.ops
	r.lostWrites += o.lostWrites
	r.wrongAnswers += o.wrongAnswers
	r.abortedRuns += o.abortedRuns
	r.queries += o.queries
	r.healthyNodeQueries += o.healthyNodeQueries
	r.healthyNodeTimeouts += o.healthyNodeTimeouts
	r.faultyNodeTimeouts += o.faultyNodeTimeouts
	r.maxWriteGap = max(r.maxWriteGap, o.maxWriteGap)
	r.writeRecoveryP50 = max(r.writeRecoveryP50, o.writeRecoveryP50)
	r.writeRecoveryP99 = max(r.writeRecoveryP99, o.writeRecoveryP99)
	return r
}

const (
	summaryTableHeader = "| fault | runs | legal histories | illegal | stuck | writes | lost | wrong | DNS queries | at nodes left alone | failed there | failed at the node | worst gap | back p50 | back p99 |\n" +
		"|---|--:|--:|--:|--:|--:|--:|--:|--:|--:|--:|--:|--:|--:|--:|\n"
	perCampaignTableHeader = "| commit | seed " + "| fault | runs | legal histories | illegal | stuck | writes | lost | wrong | DNS queries | at nodes left alone | failed there | failed at the node | worst gap | back p50 | back p99 |\n" +
		"|---|--:|---|--:|--:|--:|--:|--:|--:|--:|--:|--:|--:|--:|--:|--:|--:|\n"
)

func (r faultSummary) formatRow() string {
	seconds := func(d time.Duration) string { return fmt.Sprintf("%.2f s", d.Seconds()) }
	return fmt.Sprintf("| %s | %d | %d | %d | %d | %d | %d | %d | %d | %d | %d | %d | %s | %s | %s |\n", r.fault, r.runs, r.linearizableRuns, r.inconsistentRuns, r.abortedRuns, r.ops,
		r.lostWrites, r.wrongAnswers, r.queries, r.healthyNodeQueries, r.healthyNodeTimeouts, r.faultyNodeTimeouts, seconds(r.maxWriteGap), seconds(r.writeRecoveryP50), seconds(r.writeRecoveryP99))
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

// totalsFileIntro is the beginning of the totals file.
const totalsFileIntro = "# What `make chaos` has found\n\n" +
	"`make chaos` breaks a real cluster of three nodes while clients read and write, and compares the answers\n" +
	"with what the cluster had confirmed. Each node has a disk and a network of its own. The program writes this\n" +
	"file, and adds to it with each run.\n\n" +
	"A fault such as `clone/5` runs on that many nodes, together with a crash, a partition or a full disk. A simulated\n" +
	"operator then follows authd's advice. After a rollback or a recovery, the history is not linearizable. A write is then\n" +
	"lost if it survived the fault on some disk, but is neither served nor set aside.\n\n"

// formatLostWrites returns the sentence that says whether any of the runs lost a write.
func formatLostWrites(rows []faultSummary) string {
	lost := 0
	for _, r := range rows {
		lost += r.lostWrites
	}
	if lost > 0 {
		return fmt.Sprintf("**Confirmed writes were lost: %d in all runs.**", lost)
	}
	return "**No confirmed write was lost in any run.**"
}

// totalsNotes precedes the table of totals. Its list of past failures is maintained by hand.
const totalsNotes = "Some early runs failed in other ways:\n\n" +
	"- Commit 3d600ed: 31 of 133 runs failed, because of two defects that are fixed. One was that log entries had no\n" +
	"  checksums.\n" +
	"- Commit 3e5ec6e: two answers were older than others before them, in a restore. That defect is fixed.\n" +
	"- Commit 0493666: one history was called illegal by a mistake of the test.\n" +
	"- Commits edca96a and 0493666: six clusters did not come back by themselves. No later run had that.\n" +
	"- Commit 9adac7f: two clusters whose nodes got new addresses for the second time had no leader. That defect is\n" +
	"  fixed. One run with broken configurations failed by a mistake of the test.\n" +
	"- Commit 8297e094: other work took nearly all of the processors. 786 DNS queries were answered later than after two seconds, and\n" +
	"  a node without a leader was behind the others when their data were compared, which counted as \"illegal\".\n" +
	"- Commit ea5e2701: in seven runs, a node with a wrong clock added domains and replied that it had not. In one, a leader\n" +
	"  stopped again and again at a damaged entry that it did not need. Both defects are fixed. In one run, the test filled its disks.\n" +
	"- Commit 3b86d776e: a node that started on a full disk never opened its local socket. That defect is fixed.\n" +
	"- Commit 90425bf60, in an interrupted run that the tables omit: a reelected leader kept reporting two healthy nodes\n" +
	"  as unreachable. That defect is fixed.\n\n" +
	"| Column | What it counts |\n|---|---|\n" +
	"| legal histories | runs in which all reads and writes have a possible order (checked with porcupine), and at least half of them succeeded |\n" +
	"| illegal | runs without such an order, or after which the nodes had different data |\n" +
	"| stuck | clusters that did not come back by themselves |\n" +
	"| lost | confirmed writes that a node did not have |\n" +
	"| wrong | answers older than one that was seen or confirmed before, or that nobody wrote |\n" +
	"| at nodes left alone | queries to nodes without a fault, and to those that hand over to a new process. The first runs did not count them |\n" +
	"| worst gap | the longest time without a successful write |\n" +
	"| back | the time from the fault to the next successful write. Of several runs the worst |\n\n" +
	"## Sum\n\n" +
	"The sum has all runs, also those of old commits. After a killed leader, the first commits needed about five\n" +
	"seconds for the next write, and the last ones need one.\n\n"

const perCampaignHeading = "## Additions\n\n"

// appendTotals adds rows to the cumulative results file at path, and recomputes its totals.
func appendTotals(path string, rows []faultSummary) error {
	old, err := readTotals(path)
	if err != nil && !errors.Is(err, os.ErrNotExist) {
		return fmt.Errorf("read totals: %w", err)
	}
	all := append(old, rows...)
	var totals []faultSummary
	for _, r := range all { // includes faults that no longer exist
		if i := slices.IndexFunc(totals, func(total faultSummary) bool { return total.fault == r.fault }); i >= 0 {
			totals[i] = totals[i].merge(r)
		} else {
			totals = append(totals, r)
		}
	}
	var b strings.Builder
	b.WriteString(totalsFileIntro + formatLostWrites(all) + " " + totalsNotes)
	b.WriteString(formatSummaryTable(totals))
	b.WriteString("\n" + perCampaignHeading + perCampaignTableHeader)
	for _, r := range all {
		fmt.Fprintf(&b, "| %s | %d %s", r.commit, r.seed, r.formatRow())
	}
	text, err := os.ReadFile(path)
	if err != nil && !errors.Is(err, os.ErrNotExist) {
		return err
	}
	if _, runs := cutLifecycleSection(string(text)); runs != "" {
		b.WriteString("\n" + runs)
	}
	return os.WriteFile(path, []byte(b.String()), 0o644)
}

// readTotals returns the rows that appendTotals has added to the file at path.
func readTotals(path string) (rows []faultSummary, err error) {
	text, err := os.ReadFile(path)
	if err != nil {
		return nil, err
	}
	faultPart, _ := cutLifecycleSection(string(text))
	_, after, found := strings.Cut(strings.TrimRight(faultPart, "\n")+"\n", perCampaignHeading+perCampaignTableHeader)
	if !found {
		return nil, fmt.Errorf("%s has no table of additions", path)
	}
	for line := range strings.Lines(after) {
		r, err := parseSummaryRow(line)
		if err != nil {
			return nil, fmt.Errorf("%s: %w", path, err)
		}
		rows = append(rows, r)
	}
	return rows, nil
}

func parseSummaryRow(line string) (r faultSummary, err error) {
	cells := strings.Split(strings.Trim(strings.TrimSpace(line), "|"), "|")
	if len(cells) != 17 {
		return r, fmt.Errorf("%q has %d cells, want 17", line, len(cells))
	}
	number := func(i int) int64 {
		n, e := strconv.ParseInt(strings.TrimSpace(cells[i]), 10, 64)
		err = errors.Join(err, e)
		return n
	}
	seconds := func(i int) time.Duration {
		n, e := strconv.ParseFloat(strings.TrimSuffix(strings.TrimSpace(cells[i]), " s"), 64)
		err = errors.Join(err, e)
		return time.Duration(n * float64(time.Second))
	}
	r.commit = strings.TrimSpace(cells[0])
	r.fault = strings.TrimSpace(cells[2])
	seed, e := strconv.ParseUint(strings.TrimSpace(cells[1]), 10, 64)
	r.seed = seed
	err = errors.Join(err, e)
	r.runs = int(number(3))
	r.linearizableRuns = int(number(4))
	r.inconsistentRuns = int(number(5))
	r.abortedRuns = int(number(6))
	r.ops = int(number(7))
	r.lostWrites = int(number(8))
	r.wrongAnswers = int(number(9))
	r.queries = number(10)
	r.healthyNodeQueries = number(11)
	r.healthyNodeTimeouts = number(12)
	r.faultyNodeTimeouts = number(13)
	r.maxWriteGap = seconds(14)
	r.writeRecoveryP50 = seconds(15)
	r.writeRecoveryP99 = seconds(16)
	return r, err
}
