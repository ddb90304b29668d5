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
)

// One fault of each kind that needs no disk of its own, so that a change that loses writes is found before the hour's
// run. "make chaos" has the rest.
func TestAClusterSurvivesAFewFaults(t *testing.T) {
	if testing.Short() {
		t.Skip("it takes a minute: make test-all runs it, and installs nft")
	}
	dir := t.TempDir()
	authd, chaos := filepath.Join(dir, "authd"), filepath.Join(dir, "chaos")
	build(t, authd, "-tags", "lab", "authd/cmd/authd")
	build(t, chaos, "authd/bench/chaos")
	out, err := exec.Command(chaos, "-plain", "-busy", "-binary", authd, "-dir", filepath.Join(dir, "run"),
		"-faults", "leader-kill,all-kill,leader-cut,corrupt-log,corrupt-snapshot,corrupt-applied-index,wiped,restore,restore-kill,transfer,unreachable-leader,all-moved,ipv6-gone,broken-configuration", "-runs", "1", "-seed", "1", "-rate", "200").CombinedOutput()
	t.Logf("%s", out)
	if err != nil {
		// What was found goes with the test's folder, and may not come again soon.
		complaints, _ := filepath.Glob(filepath.Join(dir, "run", "found-*", "complaints"))
		for _, file := range complaints {
			text, err := os.ReadFile(file)
			t.Logf("%s: %v\n%s", filepath.Base(file), err, text)
		}
		t.Fatal(err)
	}
}

func build(t *testing.T, out string, args ...string) {
	t.Helper()
	// -buildvcs=false: the tree may seem to be another's.
	text, err := exec.Command("go", append([]string{"build", "-buildvcs=false", "-o", out}, args...)...).CombinedOutput()
	if err != nil {
		t.Fatalf("go build %v: %v\n%s", args, err, text)
	}
}

// Nodes are told where their disks are by a path: one relative to here would be another
// to them, and what is done to the disks would be done to nobody.
func TestTheDisksAreWhereTheNodesExpectThem(t *testing.T) {
	o, err := parse([]string{"-binary", "./authd", "-dir", "run"})
	if err != nil || !filepath.IsAbs(o.dir) || filepath.Base(o.dir) != "run" {
		t.Errorf("-dir run: %q, %v", o.dir, err)
	}
}

// The checker must find what it is there for.
func TestHistories(t *testing.T) {
	const a, b = "v1", "v2"
	op := func(client int, k kind, value string, from, to int, o outcome) operation {
		at := time.Unix(0, 0)
		return operation{
			client: client, key: "x", kind: k, value: value, outcome: o,
			from: at.Add(time.Duration(from) * time.Second), to: at.Add(time.Duration(to) * time.Second),
		}
	}
	for name, c := range map[string]struct {
		ops   []operation
		legal bool
	}{
		"read what was written":            {[]operation{op(1, put, a, 1, 2, done), op(2, get, a, 3, 4, done)}, true},
		"a write is lost":                  {[]operation{op(1, put, a, 1, 2, done), op(2, get, "", 3, 4, done)}, false},
		"an older value comes back":        {[]operation{op(1, put, a, 1, 2, done), op(1, put, b, 3, 4, done), op(2, get, a, 5, 6, done)}, false},
		"overlapping writes, either":       {[]operation{op(1, put, a, 1, 4, done), op(2, put, b, 2, 3, done), op(2, get, a, 5, 6, done)}, true},
		"unknown, and it happened":         {[]operation{op(1, put, a, 1, 2, unknown), op(2, get, a, 9, 10, done)}, true},
		"unknown, and it did not":          {[]operation{op(1, put, a, 1, 2, unknown), op(2, get, "", 9, 10, done)}, true},
		"unknown, happened, and undone":    {[]operation{op(1, put, a, 1, 2, unknown), op(2, get, a, 3, 4, done), op(2, get, "", 5, 6, done)}, false},
		"refused, and it happened":         {[]operation{op(1, put, a, 1, 2, refused), op(2, get, a, 3, 4, done)}, false},
		"claimed twice":                    {[]operation{op(1, add, a, 1, 2, done), op(2, add, b, 3, 4, done)}, false},
		"claimed, dropped, claimed":        {[]operation{op(1, add, a, 1, 2, done), op(1, drop, a, 3, 4, done), op(2, add, b, 5, 6, done)}, true},
		"dropped twice":                    {[]operation{op(1, add, a, 1, 2, done), op(1, drop, a, 3, 4, done), op(2, drop, a, 3, 6, done), op(2, get, "", 7, 8, done)}, true},
		"dropped, and there again":         {[]operation{op(1, add, a, 1, 2, done), op(1, drop, a, 3, 4, done), op(2, get, a, 5, 6, done)}, false},
		"a domain whose ID was lost":       {[]operation{op(1, add, "", 1, 2, unknown), op(2, get, a, 3, 4, done), op(2, get, b, 5, 6, done)}, false},
		"a lost domain, seen and dropped":  {[]operation{op(1, add, "", 1, 2, unknown), op(2, drop, a, 3, 4, done), op(2, get, "", 5, 6, done)}, true},
		"an acknowledged domain is nobody": {[]operation{op(1, add, a, 1, 2, done), op(2, get, "", 3, 4, done)}, false},
	} {
		h := &history{start: time.Unix(0, 0), ops: c.ops}
		want := porcupine.Illegal
		if c.legal {
			want = porcupine.Ok
		}
		if got := h.check(); got != want {
			t.Errorf("%s: %s", name, got)
		}
		if found := len(h.culprits()) > 0; found == c.legal {
			t.Errorf("%s: culprits %v", name, h.culprits())
		}
	}
}

// A node that is killed after it took a write has perhaps done it. That nobody listens
// there afterwards says nothing about the write.
func TestAWriteToANodeThatIsKilledIsUnknown(t *testing.T) {
	var taken atomic.Int32
	var server *httptest.Server
	server = httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if _, err := io.Copy(io.Discard, r.Body); err != nil {
			t.Error(err)
		}
		if taken.Add(1) == 1 {
			return // the connection stays open for the next
		}
		server.Listener.Close()
		panic(http.ErrAbortHandler)
	}))
	defer server.Close()
	dial := func(ctx context.Context, network, _ string) (net.Conn, error) {
		return (&net.Dialer{}).DialContext(ctx, network, server.Listener.Addr().String())
	}
	w := &world{}
	for i := range w.nodes {
		w.nodes[i] = &node{i: i + 1, w: w}
		w.client[i] = &http.Client{Transport: &http.Transport{DialContext: dial, DialTLSContext: dial}}
	}
	c := &client{l: &load{w: w}}
	for _, want := range []outcome{done, unknown, refused} {
		c.node = 0
		if _, _, got := c.try(t.Context(), http.MethodPut, "/", recordBody(1), "a key"); got != want {
			t.Errorf("outcome %d, want %d", got, want)
		}
	}
	if n := taken.Load(); n != 2 {
		t.Errorf("%d requests came, want 2", n)
	}
}

func TestRepliesAreRead(t *testing.T) {
	query := question("r1.d1.chaos.test")
	reply := append(append([]byte(nil), query...), 0xc0, 12, 0, 16, 0, 1, 0, 0, 0, 60, 0, 3, 2, 'v', '7')
	reply[2], reply[3], reply[7] = 0x84, 0, 1
	if text, err := readTXT(query, reply); text != "v7" || err != nil {
		t.Fatalf("%q, %v", text, err)
	}
	for n := range reply {
		if text, err := readTXT(query, reply[:n]); err == nil {
			t.Errorf("cut to %d bytes it reads as %q", n, text)
		}
	}
	refusal := append([]byte(nil), reply...)
	refusal[3] = 5
	if _, err := readTXT(query, refusal); err == nil {
		t.Error("REFUSED reads as an answer")
	}
}

func TestTotalsAddUp(t *testing.T) {
	path := filepath.Join(t.TempDir(), "totals.md")
	first := sumUp([]result{
		{Fault: "leader-kill", Ops: 10, Succeeded: 9, WriteGap: 4 * time.Second, WriteRecovery: 3 * time.Second, Queries: 100, HealthyQueries: 70},
		{Fault: "leader-kill", Ops: 10, Succeeded: 4, LostWrites: 1},
		{Fault: "restore", Ops: 10, Succeeded: 10, NotLinearizable: true, HealthyFailures: 2},
	}, "abc", 7)
	for range 2 {
		if err := addTotals(path, first); err != nil {
			t.Fatal(err)
		}
	}
	rows, err := readTotals(path)
	if err != nil {
		t.Fatal(err)
	}
	if !reflect.DeepEqual(rows, append(first, first...)) {
		t.Errorf("read back %+v", rows)
	}
	text, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	if !strings.Contains(string(text), "| all | 6 | 2 | 2 | 0 | 46 | 2 | 0 | 200 | 140 | 4 | 0 | 4.00 s | 3.00 s | 3.00 s |") {
		t.Errorf("%s", text)
	}
	if err := os.WriteFile(path, []byte("| a table of another |"), 0o644); err != nil {
		t.Fatal(err)
	}
	if err := addTotals(path, first); err == nil {
		t.Error("it writes over a file that it cannot read")
	}
}

// A seed stands for the same runs, so that an interrupted campaign goes on where
// it was.
func TestAPlanFollowsFromItsSeed(t *testing.T) {
	take := func(seed uint64) (all []string) {
		for f := range plan(faults(), 0, seed) {
			if all = append(all, f.name); len(all) == 100 {
				return all
			}
		}
		return all
	}
	if !reflect.DeepEqual(take(1), take(1)) {
		t.Error("the same seed gives two plans")
	}
	if reflect.DeepEqual(take(1), take(2)) {
		t.Error("two seeds give one plan")
	}
	count := map[string]int{}
	for f := range plan(faults()[:3], 4, 1) {
		count[f.name]++
	}
	if !reflect.DeepEqual(count, map[string]int{"leader-kill": 4, "follower-kill": 4, "all-kill": 4}) {
		t.Errorf("%v", count)
	}
}
