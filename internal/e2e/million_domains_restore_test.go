//go:build lab

package e2e_test

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"time"
)

// restoreEndMargin is how long before and after the end of a restore commit gaps are attributed to
// that end, at which the leader frees the old state and the followers load the new one.
const restoreEndMargin = 5 * time.Second

// measureRestoreUnderWrites saves a backup, and measures restoring it while clients write.
func (m *scaleBench) measureRestoreUnderWrites() {
	m.Helper()
	leader := m.waitForLeader(1, 2, 3)
	backup := filepath.Join(m.generatedDataDir, "backup")
	start := time.Now()
	if out, err := m.runCLI(leader, "backup", "save", backup); err != nil {
		m.Fatalf("saving a backup: %v\n%s", err, out)
	}
	took := time.Since(start)
	info, err := os.Stat(backup)
	if err != nil {
		m.Fatal(err)
	}
	m.addRow("backup save", "", fmt.Sprintf("%s, %d MiB", took.Round(100*time.Millisecond), info.Size()>>20))

	before := m.cpuTime(leader)
	var out string
	done := make(chan struct{})
	start = time.Now()
	go func() {
		defer close(done)
		out, err = m.runCLI(leader, "backup", "restore", "--yes", backup)
		took = time.Since(start)
	}()
	commits, peak := m.writeUntil(leader, func() bool {
		select {
		case <-done:
			return time.Since(start) > took+restoreEndMargin
		default:
			return false
		}
	})
	if err != nil {
		m.Fatalf("restoring a backup: %v\n%s", err, out)
	}
	m.addRow("backup restore, 8 clients writing", "", took.Round(100*time.Millisecond).String())
	m.addRow("leader CPU time during the restore", "",
		(m.cpuTime(leader) - before).Round(100*time.Millisecond).String())
	m.addRow("peak VmRSS of the leader during the restore", "", formatGiB(peak))
	replacedAt := m.stateReplacedAt(leader)
	var maxTransferGap, maxEndGap time.Duration
	for i, c := range commits[1:] {
		gap := c.ackedAt.Sub(commits[i].ackedAt)
		if c.ackedAt.After(replacedAt.Add(-restoreEndMargin)) {
			maxEndGap = max(maxEndGap, gap)
		} else {
			maxTransferGap = max(maxTransferGap, gap)
		}
	}
	m.addRow("longest gap between commits while the backup is read and sent",
		"", maxTransferGap.Round(time.Millisecond).String())
	m.addRow("longest gap between commits at the end of the restore", "1 s", maxEndGap.Round(time.Millisecond).String())
}

// stateReplacedAt returns the time at which node i logged that a restore replaced its state.
func (m *scaleBench) stateReplacedAt(i int) time.Time {
	m.Helper()
	text, err := os.ReadFile(m.processByNode[i].LogFile)
	if err != nil {
		m.Fatal(err)
	}
	for line := range strings.Lines(string(text)) {
		if strings.Contains(line, `msg="state replaced by a restore"`) {
			at, err := time.Parse(time.RFC3339Nano, logField(line, "time="))
			if err != nil {
				m.Fatalf("reading %q: %v", line, err)
			}
			return at
		}
	}
	m.Fatalf("log of node %d does not mention a restore", i)
	return time.Time{}
}
