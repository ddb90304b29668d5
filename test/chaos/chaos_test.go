//go:build linux

package main

import (
	"context"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"reflect"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/anishathalye/porcupine"

	"authd/internal/testenv"
)

// This test injects a selection of the faults that need no loop mounts, once each, to detect lost
// writes without the hour-long "make chaos".
func TestClusterSurvivesFaults(t *testing.T) {
	testenv.MarkSlow(t)
	dir := t.TempDir()
	authd := filepath.Join(dir, "authd")
	chaos := filepath.Join(dir, "chaos")
	goBuild(t, authd, "-tags", "lab", "authd/cmd/authd")
	goBuild(t, chaos, "authd/test/chaos")
	out, err := exec.Command(chaos, "-plain", "-busy", "-binary", authd, "-dir", filepath.Join(dir, "run"),
		"-faults", "leader-kill,all-kill,leader-cut,restore,wiped,rolling-restart,"+
			"unreachable-leader,all-moved,ipv6-gone,broken-configuration,damaged-byte/3,disk-rollback/3",
		"-runs", "1", "-seed", "1", "-rate", "200").CombinedOutput()
	t.Logf("%s", out)
	if err != nil {
		// Log the problem reports, because the temporary directory is removed and the failure may
		// be hard to reproduce.
		problemFiles, _ := filepath.Glob(filepath.Join(dir, "run", "found-*", "complaints"))
		for _, file := range append(problemFiles, filepath.Join(dir, "run", "journal.log")) {
			text, err := os.ReadFile(file)
			t.Logf("%s: %v\n%s", filepath.Base(file), err, text)
		}
		t.Fatalf("chaos failed: %v", err)
	}
}

func goBuild(t *testing.T, out string, args ...string) {
	t.Helper()
	// VCS stamping fails if the repository belongs to another user.
	text, err := exec.Command("go",
		append([]string{"build", "-buildvcs=false", "-o", out}, args...)...).CombinedOutput()
	if err != nil {
		t.Fatalf("go build %v: %v\n%s", args, err, text)
	}
}

// The nodes would resolve a relative path differently and store their data outside their disks, so
// disk faults would have no effect.
func TestParseOptionsMakesDirAbsolute(t *testing.T) {
	o, err := parseOptions([]string{"-binary", "./authd", "-dir", "run"})
	if err != nil || !filepath.IsAbs(o.dir) || filepath.Base(o.dir) != "run" {
		t.Errorf("parseOptions(-dir run): dir = %q, err = %v, want an absolute path ending in run", o.dir, err)
	}
}

// The checker must accept linearizable histories and reject all others.
func TestLinearizabilityChecker(t *testing.T) {
	const a, b = "v1", "v2"
	op := func(client int, k opKind, value string, start, end int, o outcome) operation {
		base := time.Unix(0, 0)
		return operation{
			client: client, key: "x", kind: k, value: value, outcome: o,
			start: base.Add(time.Duration(start) * time.Second), end: base.Add(time.Duration(end) * time.Second),
		}
	}
	for name, c := range map[string]struct {
		ops          []operation
		linearizable bool
	}{
		"read after write": {[]operation{op(1, opPut, a, 1, 2, outcomeApplied),
			op(2, opGet, a, 3, 4, outcomeApplied)}, true},
		"lost write": {[]operation{op(1, opPut, a, 1, 2, outcomeApplied),
			op(2, opGet, "", 3, 4, outcomeApplied)}, false},
		"stale read": {[]operation{op(1, opPut, a, 1, 2, outcomeApplied),
			op(1, opPut, b, 3, 4, outcomeApplied), op(2, opGet, a, 5, 6, outcomeApplied)}, false},
		"concurrent writes in either order": {[]operation{op(1, opPut, a, 1, 4, outcomeApplied),
			op(2, opPut, b, 2, 3, outcomeApplied), op(2, opGet, a, 5, 6, outcomeApplied)}, true},
		"unknown write applied": {[]operation{op(1, opPut, a, 1, 2, outcomeUnknown),
			op(2, opGet, a, 9, 10, outcomeApplied)}, true},
		"unknown write not applied": {[]operation{op(1, opPut, a, 1, 2, outcomeUnknown),
			op(2, opGet, "", 9, 10, outcomeApplied)}, true},
		"unknown write applied, then lost": {[]operation{op(1, opPut, a, 1, 2, outcomeUnknown),
			op(2, opGet, a, 3, 4, outcomeApplied), op(2, opGet, "", 5, 6, outcomeApplied)}, false},
		"rejected write applied": {[]operation{op(1, opPut, a, 1, 2, outcomeNotApplied),
			op(2, opGet, a, 3, 4, outcomeApplied)}, false},
		"name added twice with different IDs": {[]operation{op(1, opAddDomain, a, 1, 2, outcomeApplied),
			op(2, opAddDomain, b, 3, 4, outcomeApplied)}, false},
		"add, delete, add": {[]operation{op(1, opAddDomain, a, 1, 2, outcomeApplied),
			op(1, opDeleteDomain, a, 3, 4, outcomeApplied), op(2, opAddDomain, b, 5, 6, outcomeApplied)}, true},
		"deleted twice": {[]operation{op(1, opAddDomain, a, 1, 2, outcomeApplied),
			op(1, opDeleteDomain, a, 3, 4, outcomeApplied), op(2, opDeleteDomain, a, 3, 6, outcomeApplied),
			op(2, opGet, "", 7, 8, outcomeApplied)}, true},
		"deleted domain reappears": {[]operation{op(1, opAddDomain, a, 1, 2, outcomeApplied),
			op(1, opDeleteDomain, a, 3, 4, outcomeApplied), op(2, opGet, a, 5, 6, outcomeApplied)}, false},
		"unknown add read with two IDs": {[]operation{op(1, opAddDomain, "", 1, 2, outcomeUnknown),
			op(2, opGet, a, 3, 4, outcomeApplied), op(2, opGet, b, 5, 6, outcomeApplied)}, false},
		"unknown add, then delete": {[]operation{op(1, opAddDomain, "", 1, 2, outcomeUnknown),
			op(2, opDeleteDomain, a, 3, 4, outcomeApplied), op(2, opGet, "", 5, 6, outcomeApplied)}, true},
		"acknowledged domain missing": {[]operation{op(1, opAddDomain, a, 1, 2, outcomeApplied),
			op(2, opGet, "", 3, 4, outcomeApplied)}, false},
	} {
		h := &history{start: time.Unix(0, 0), ops: c.ops}
		want := porcupine.Illegal
		if c.linearizable {
			want = porcupine.Ok
		}
		if got := h.checkLinearizable(); got != want {
			t.Errorf("%s: checkLinearizable() = %s, want %s", name, got, want)
		}
		if found := len(h.describeViolations()) > 0; found == c.linearizable {
			t.Errorf("%s: describeViolations() = %q, want violations: %t",
				name, h.describeViolations(), !c.linearizable)
		}
	}
}

// A node that dies after it has received a write may have applied it. A refused connection on a
// retry must not make the client conclude otherwise.
func TestAbortedWriteHasUnknownOutcome(t *testing.T) {
	var requests atomic.Int32
	var server *httptest.Server
	server = httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if _, err := io.Copy(io.Discard, r.Body); err != nil {
			t.Error(err)
		}
		if requests.Add(1) == 1 {
			return // keep the connection open for the next request
		}
		server.Listener.Close()
		panic(http.ErrAbortHandler)
	}))
	defer server.Close()
	dial := func(ctx context.Context, network, _ string) (net.Conn, error) {
		return (&net.Dialer{}).DialContext(ctx, network, server.Listener.Addr().String())
	}
	tc := &testCluster{nodes: make([]*node, numNodes)}
	for i := range tc.nodes {
		tc.nodes[i] = &node{num: i + 1, cluster: tc}
		tc.httpClients[i] = &http.Client{Transport: &http.Transport{DialContext: dial, DialTLSContext: dial}}
	}
	c := &workloadClient{workload: &workload{cluster: tc}}
	for _, want := range []outcome{outcomeApplied, outcomeUnknown, outcomeNotApplied} {
		c.targetNodeIndex = 0
		_, _, got := c.sendOnce(t.Context(), http.MethodPut, "/", recordBody("r1", registerValue(1)), "a key")
		if got != want {
			t.Errorf("sendOnce() outcome = %d, want %d", got, want)
		}
	}
	if n := requests.Load(); n != 2 {
		t.Errorf("server received %d requests, want 2", n)
	}
}

func TestParseTXTReply(t *testing.T) {
	query := packTXTQuery("r1.d1.chaos.test")
	reply := append(append([]byte(nil), query...), 0xc0, 12, 0, 16, 0, 1, 0, 0, 0, 60, 0, 3, 2, 'v', '7')
	reply[2] = 0x84
	reply[3] = 0
	reply[7] = 1
	if text, err := parseTXTReply(query, reply); text != "v7" || err != nil {
		t.Fatalf("parseTXTReply() = %q, %v, want \"v7\", nil", text, err)
	}
	for n := range reply {
		if text, err := parseTXTReply(query, reply[:n]); err == nil {
			t.Errorf("parseTXTReply(first %d bytes) = %q, want error", n, text)
		}
	}
	refused := append([]byte(nil), reply...)
	refused[3] = 5
	if _, err := parseTXTReply(query, refused); err == nil {
		t.Error("parseTXTReply(REFUSED) succeeded, want error")
	}
}

func TestSummaryTableCountsFailures(t *testing.T) {
	rows := summarizeByFault([]trialResult{
		{
			Fault:              "leader-kill",
			Ops:                10,
			SucceededOps:       9,
			MaxWriteGap:        4 * time.Second,
			WriteRecoveryTime:  3 * time.Second,
			Queries:            100,
			HealthyNodeQueries: 70,
		},
		{Fault: "leader-kill", Ops: 10, SucceededOps: 4, LostWrites: 1},
		{Fault: "restore", Ops: 10, SucceededOps: 10, NotLinearizable: true, HealthyNodeTimeouts: 2},
	})
	const want = "| all | 3 | 1 | 1 | 0 | 23 | 1 | 0 | 100 | 70 | 2 | 0 | 4.00 s | 3.00 s | 3.00 s |"
	if got := formatSummaryTable(rows); !strings.Contains(got, want) {
		t.Errorf("formatSummaryTable() =\n%s\nwant the row %s", got, want)
	}
}

// An interrupted campaign can resume only if the same seed yields the same schedule.
func TestFaultScheduleIsDeterministic(t *testing.T) {
	firstFaults := func(seed uint64) (names []string) {
		for f := range faultSchedule(allFaults(), 0, seed) {
			names = append(names, f.name)
			if len(names) == 100 {
				return names
			}
		}
		return names
	}
	if !reflect.DeepEqual(firstFaults(1), firstFaults(1)) {
		t.Error("faultSchedule returned different schedules for the same seed")
	}
	if reflect.DeepEqual(firstFaults(1), firstFaults(2)) {
		t.Error("faultSchedule returned the same schedule for seeds 1 and 2")
	}
	count := map[string]int{}
	for f := range faultSchedule(allFaults()[:3], 4, 1) {
		count[f.name]++
	}
	if !reflect.DeepEqual(count, map[string]int{"leader-kill": 4, "follower-kill": 4, "all-kill": 4}) {
		t.Errorf("runs per fault = %v, want 4 of each of the first three faults", count)
	}
}
