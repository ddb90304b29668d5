//go:build lab

package e2e_test

import (
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"
)

// A commitSample records the timing of one acknowledged write.
type commitSample struct {
	ackedAt time.Time // when the response arrived
	latency time.Duration
}

// A snapshotWindow is the period during which a node wrote a snapshot.
type snapshotWindow struct{ from, to time.Time }

// measureSnapshotUnderWrites writes until the leader has taken an automatic snapshot. It compares
// commits during any node's snapshot with the other commits.
func (m *scaleBench) measureSnapshotUnderWrites() {
	m.Helper()
	leader := m.waitForLeader(1, 2, 3)
	before := len(m.snapshotWindows(leader))
	commits, peak := m.writeUntil(leader, func() bool { return len(m.snapshotWindows(leader)) > before })
	var all []snapshotWindow
	for i := range m.processByNode {
		all = append(all, m.snapshotWindows(i)...)
	}
	leaderWindows := m.snapshotWindows(leader)
	last := leaderWindows[len(leaderWindows)-1]
	var idle, busy, followerBusy []time.Duration
	var maxGap, maxIdleGap time.Duration
	for i, c := range commits {
		since := c.ackedAt.Sub(commits[max(i-1, 0)].ackedAt)
		switch within := func(w snapshotWindow) bool { return c.ackedAt.After(w.from) && c.ackedAt.Before(w.to) }; {
		case within(last):
			busy = append(busy, c.latency)
			maxGap = max(maxGap, since)
			if since > 30*time.Millisecond {
				m.Logf("no commit for %s, %s into the snapshot", since, c.ackedAt.Sub(last.from))
			}
		case slices.ContainsFunc(all, within):
			followerBusy = append(followerBusy, c.latency)
		default:
			idle = append(idle, c.latency)
			maxIdleGap = max(maxIdleGap, since)
		}
	}
	if len(idle) == 0 || len(busy) == 0 {
		m.Fatalf("got %d commits outside snapshots and %d during the leader's, want at least 1 of each",
			len(idle), len(busy))
	}
	m.addRow("the leader's snapshot, 8 clients writing, takes", "",
		last.to.Sub(last.from).Round(10*time.Millisecond).String())
	m.addRow("VmRSS, most during it", "3.5 GiB", formatGiB(peak))
	m.addRow("longest gap between commits during it", "50 ms", maxGap.Round(100*time.Microsecond).String())
	m.addRow("the same while no node makes one", "", maxIdleGap.Round(100*time.Microsecond).String())
	m.addRow("commit p99 during it", "2 × "+p99(idle).String(), p99(busy).String())
	if len(followerBusy) > 0 {
		m.addRow("commit p99 during a follower's", "2 × "+p99(idle).String(), p99(followerBusy).String())
	}
}

// writeUntil makes small writes from eight clients until done returns true. It returns the commits
// in order of time, and the node's peak resident memory in KiB.
func (m *scaleBench) writeUntil(node int, done func() bool) (commits []commitSample, peak int) {
	m.Helper()
	var stop atomic.Bool
	var mu sync.Mutex // guards commits
	var wg sync.WaitGroup
	for w := range 8 {
		wg.Go(func() {
			for n := w; !stop.Load(); n += 8 {
				start := time.Now()
				body := json.RawMessage(fmt.Sprintf(`{"dmarc_policy":"v=DMARC1; p=none; ri=%d"}`, n))
				r, err := m.tryRequest(node, "PATCH", "/v1/domains/"+m.domainIDs[n%len(m.domainIDs)], body)
				if err != nil || r.status != 200 {
					m.Errorf("write %d: error %v, reply %v; want status 200", n, err, r)
					return
				}
				mu.Lock()
				commits = append(commits, commitSample{time.Now(), time.Since(start)})
				mu.Unlock()
			}
		})
	}
	start := time.Now()
	for !done() && time.Since(start) < 10*time.Minute && !m.Failed() {
		peak = max(peak, m.memoryKiB(node, "VmRSS"))
		time.Sleep(20 * time.Millisecond)
	}
	stop.Store(true)
	wg.Wait()
	if !done() {
		m.Fatal("the awaited condition is not met after up to 10 minutes of writes")
	}
	slices.SortFunc(commits, func(a, b commitSample) int { return a.ackedAt.Compare(b.ackedAt) })
	return commits, peak
}

// snapshotWindows returns the periods in which node i wrote snapshots, according to its log.
func (m *scaleBench) snapshotWindows(i int) (list []snapshotWindow) {
	text, err := os.ReadFile(m.processByNode[i].LogFile)
	if err != nil {
		m.Fatal(err)
	}
	for line := range strings.Lines(string(text)) {
		if !strings.Contains(line, `msg="snapshot saved"`) {
			continue
		}
		at, err := time.Parse(time.RFC3339Nano, logField(line, "time="))
		took, err2 := time.ParseDuration(logField(line, "duration="))
		if err != nil || err2 != nil {
			m.Fatalf("reading %q: %v %v", line, err, err2)
		}
		list = append(list, snapshotWindow{at.Add(-took), at})
	}
	return list
}

func logField(line, name string) string {
	_, rest, _ := strings.Cut(line, name)
	rest, _, _ = strings.Cut(strings.TrimSpace(rest), " ")
	return rest
}

const (
	numImportClients  = 4
	importBatchSize   = 500
	bulkImportDomains = 20_000 // total for the bulk import measurement
)

// measureLogReplay kills node 1 and measures its restart twice: right after a bulk import, and when
// it has almost finished a snapshot during an import, which is when the log tail is longest. Node 2
// generates the keys, so it runs the lab binary.
func (m *scaleBench) measureLogReplay() {
	m.Helper()
	m.processByNode[2].SignalAndWait(syscall.SIGTERM)
	m.startNodeWithBinary(m.fakeKeygenBinary, 2)
	m.waitForLeader(2)

	var sample struct{ Pool string }
	m.mustRequest(2, "GET", "/v1/domains/"+m.domainIDs[0], nil, &sample)
	m.pool = sample.Pool

	var imported atomic.Int64
	start := time.Now()
	m.importUntil(func() bool { return imported.Load() >= bulkImportDomains }, &imported)
	m.addRow(fmt.Sprintf("bulk import of %d domains, beside nothing else", imported.Load()),
		"", time.Since(start).Round(100*time.Millisecond).String())
	m.processByNode[1].SignalAndWait(syscall.SIGKILL)
	m.addRow("first right answer, right after a bulk import", "10 s", m.startNodeAndReport(1))
	m.addRow("the tail it replayed", "", m.describeLogTail(1))

	m.importUntil(func() bool {
		return m.partialSnapshotSize(1) > 9*m.largestSnapshotSize(1)/10 || time.Since(start) > 5*time.Minute
	}, &imported)
	if m.partialSnapshotSize(1) == 0 {
		m.Fatal("node 1 did not start a snapshot within 5 minutes")
	}
	m.processByNode[1].SignalAndWait(syscall.SIGKILL)
	m.addRow("first right answer, behind the longest tail", "10 s", m.startNodeAndReport(1))
	m.addRow("the tail it replayed", "", m.describeLogTail(1))
}

// importUntil imports domains through node 2 until done returns true. Later startup measurements
// query the names of these domains.
func (m *scaleBench) importUntil(done func() bool, imported *atomic.Int64) {
	m.Helper()
	var wg sync.WaitGroup
	var mu sync.Mutex // guards names
	var names []string
	for range numImportClients {
		wg.Go(func() {
			for !done() && !m.Failed() {
				items := make([]map[string]any, importBatchSize)
				from := imported.Add(importBatchSize) - importBatchSize
				for k := range items {
					items[k] = map[string]any{
						"tenant": "importer",
						"pool":   m.pool,
						"mode":   "cname",
						"domain": fmt.Sprintf("imported-%d.test", from+int64(k)),
					}
				}
				r, err := m.tryRequest(2, "POST", "/v1/import", map[string]any{"items": items})
				var got struct {
					Added   int `json:"added_count"`
					Results []struct {
						ID string `json:"domain_id"`
					}
				}
				if err == nil && r.status == 200 {
					err = json.Unmarshal(r.body, &got)
				}
				if err != nil || got.Added != importBatchSize {
					m.Errorf("import starting at %d: error %v, reply %.500s; want every domain added",
						from, err, formatReply(r))
					return
				}
				mu.Lock()
				names = append(names, fmt.Sprintf("k1.%s.dkim.platform.test.", got.Results[importBatchSize-1].ID))
				mu.Unlock()
			}
		})
	}
	wg.Wait()
	m.queryNames = names
}

func formatReply(r *apiResponse) string {
	if r == nil {
		return "no reply"
	}
	return fmt.Sprint(r.status, " ", string(r.body))
}

// partialSnapshotSize returns the size in bytes of the snapshot that node i is writing, or 0 if it
// is not writing one.
func (m *scaleBench) partialSnapshotSize(i int) (size int64) {
	files, _ := filepath.Glob(filepath.Join(m.dir, fmt.Sprintf("node-%d", i), "snapshots", "*.tmp", "state.bin"))
	for _, path := range files {
		if info, err := os.Stat(path); err == nil {
			size = max(size, info.Size())
		}
	}
	return size
}

// largestSnapshotSize returns the size in bytes of the largest complete snapshot of node i.
func (m *scaleBench) largestSnapshotSize(i int) (total int64) {
	files, _ := filepath.Glob(filepath.Join(m.dir, fmt.Sprintf("node-%d", i), "snapshots", "*[0-9]", "state.bin"))
	for _, path := range files {
		if info, err := os.Stat(path); err == nil {
			total = max(total, info.Size())
		}
	}
	return total
}

// describeLogTail formats the size of the log tail that node i replayed at startup, or would replay
// at its next start.
func (m *scaleBench) describeLogTail(i int) string {
	m.Helper()
	r := m.mustRequest(i, "GET", "/metrics", nil, nil)
	value := func(name string) float64 {
		for line := range strings.Lines(string(r.body)) {
			if rest, ok := strings.CutPrefix(line, name+" "); ok {
				v, err := strconv.ParseFloat(strings.TrimSpace(rest), 64)
				if err != nil {
					m.Fatal(err)
				}
				return v
			}
		}
		m.Fatalf("node %d has no metric %s", i, name)
		return 0
	}
	return fmt.Sprintf("%.0f entries, %.0f MiB; %s", value("authd_raft_log_entries_since_snapshot"),
		value("authd_raft_log_since_snapshot_bytes")/(1<<20), m.describeStartupPhases(i))
}

// describeStartupPhases formats the duration of each startup phase of node i, according to its log.
func (m *scaleBench) describeStartupPhases(i int) string {
	m.Helper()
	text, err := os.ReadFile(m.processByNode[i].LogFile)
	if err != nil {
		m.Fatal(err)
	}
	_, line, _ := strings.Cut(string(text), `msg="state loaded"`)
	line, _, _ = strings.Cut(line, "\n")
	var parts []string
	for _, part := range []string{"read", "replay", "published"} {
		took, err := time.ParseDuration(logField(line, " "+part+"="))
		if err != nil {
			m.Fatalf("parsing the startup times of node %d: %v", i, err)
		}
		parts = append(parts, part+" "+took.Round(10*time.Millisecond).String())
	}
	return strings.Join(parts, ", ")
}
