//go:build linux

package cluster

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"go/types"
	"log/slog"
	"net"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"runtime"
	"strings"
	"syscall"
	"testing"
	"time"

	"authd/internal/testenv"
	"authd/state"
	"authd/state/accounts"
	"authd/zone"
	"authd/zone/dnsdata"
)

// This file holds the few tests that cannot run in simulated time. The comment of each says why.

// maxRealTimeTests limits the tests in this file.
const maxRealTimeTests = 9

// TestFewTestsUseRealTime checks that only this file has tests that start a cluster outside a
// bubble, use sockets or run the test binary, and that each of them gives a reason. Benchmarks are
// exempt. [newSimCluster] panics outside a bubble, so there is no other way to get a cluster.
func TestFewTestsUseRealTime(t *testing.T) {
	realTime := regexp.MustCompile(`^(newRealTimeCluster|(net|tls|zone)\.(Listen|Dial)(TCP|UDP|Packet|Timeout)?|os\.Args)$`)
	paths, err := filepath.Glob("*_test.go")
	must(t, err)
	count := 0
	for _, path := range paths {
		file, err := parser.ParseFile(token.NewFileSet(), path, nil, parser.ParseComments)
		must(t, err)
		for _, decl := range file.Decls {
			fn, ok := decl.(*ast.FuncDecl)
			if !ok || fn.Name.Name == t.Name() || strings.HasPrefix(fn.Name.Name, "Benchmark") {
				continue
			}
			if path != "real_time_test.go" {
				for node := range ast.Preorder(fn) {
					if e, ok := node.(ast.Expr); ok && realTime.MatchString(types.ExprString(e)) {
						t.Errorf("%s: %s uses %s; use runCluster, or move it to real_time_test.go",
							path, fn.Name, types.ExprString(e))
					}
				}
			} else if strings.HasPrefix(fn.Name.Name, "Test") {
				count++
				if doc := strings.Join(strings.Fields(fn.Doc.Text()), " "); !strings.Contains(doc, "real time because") {
					t.Errorf("the comment of %s must say that it uses \"real time because\" of what", fn.Name)
				}
			}
		}
	}
	if count > maxRealTimeTests {
		t.Errorf("%d tests use real time, want at most %d", count, maxRealTimeTests)
	}
}

// newRealTimeCluster returns a cluster that uses the real clock, the real disk and TCP over
// loopback. It cannot settle, so callers use [simCluster.waitLeader].
func newRealTimeCluster(t testing.TB, size int) *simCluster {
	t.Helper()
	tuning := defaultTuning()
	// A busy machine must neither depose the leader nor fail a write.
	tuning.diskStallTimeout = testTimeout
	tuning.leaderWaitTimeout = testTimeout
	c := newCluster(t, size, tuning, t.TempDir())
	for i := range size {
		// Outgoing connections come from 127.0.0.1, so they do not take the port meanwhile.
		l, err := net.Listen("tcp", "127.0.73.1:0")
		must(t, err)
		defer l.Close() // keep the port in use until all are found
		c.members[i].Address = l.Addr().String()
		c.initialMembers[i] = c.members[i]
	}
	return c
}

// The test uses real time because Raft never resolves the write's future on the fenced node, and a
// bubble does not tolerate the goroutine that waits for it. See [Node.waitFuture].
func TestAppliedIndexWriteErrorFences(t *testing.T) {
	c := newRealTimeCluster(t, 1)
	c.startAll()
	n := c.waitLeader()
	fail := func() error { return errors.New("the disk is gone") }
	n.diskFaultHooks.applied.Store(&fail)
	_, _, err := n.Propose(timeoutContext(t, testTimeout), Actor{ID: "test"}, accounts.AddTenant{ID: "x", Name: "x"})
	if !errors.Is(err, ErrOutcomeUnknown) {
		t.Errorf("Propose() = %v, want ErrOutcomeUnknown because the entry is in the log", err)
	}
	if n.fence.err() == nil {
		t.Error("node is not fenced after the applied index could not be written")
	}
}

const fullDiskEnv = "AUTHD_TEST_FULL_DISK"

// TestFullDiskLosesNothing fills a small tmpfs in a private mount namespace, with the disk monitor
// disabled. The node must fence itself instead of panicking, and must have every acknowledged write
// after a restart with more space. The test uses real time because it needs a process of its own.
func TestFullDiskLosesNothing(t *testing.T) {
	testenv.MarkSlow(t)
	if dir := os.Getenv(fullDiskEnv); dir != "" {
		fillDisk(t, dir)
		return
	}
	dir := t.TempDir()
	cmd := exec.Command(os.Args[0], "-test.run=^"+t.Name()+"$", "-test.count=1", "-test.timeout=2m", "-test.v")
	cmd.Env = append(os.Environ(), fullDiskEnv+"="+dir)
	cmd.SysProcAttr = &syscall.SysProcAttr{Cloneflags: syscall.CLONE_NEWNS, Pdeathsig: syscall.SIGKILL}
	if os.Getuid() != 0 {
		cmd.SysProcAttr.Cloneflags |= syscall.CLONE_NEWUSER
		cmd.SysProcAttr.UidMappings = []syscall.SysProcIDMap{{ContainerID: 0, HostID: os.Getuid(), Size: 1}}
		cmd.SysProcAttr.GidMappings = []syscall.SysProcIDMap{{ContainerID: 0, HostID: os.Getgid(), Size: 1}}
	}
	var out bytes.Buffer
	cmd.Stdout, cmd.Stderr = &out, &out
	runtime.LockOSThread() // Pdeathsig fires when this thread ends
	defer runtime.UnlockOSThread()
	if err := cmd.Run(); err != nil {
		t.Fatalf("test in a private mount namespace failed: %v\n%s", err, out.String())
	}
}

func fillDisk(t *testing.T, dir string) {
	must(t, syscall.Mount("", "/", "", syscall.MS_REC|syscall.MS_PRIVATE, ""))
	must(t, syscall.Mount("tmpfs", dir, "tmpfs", 0, "size=40m"))
	c := newRealTimeCluster(t, 1)
	c.dir = dir
	// Simulate a disk that fills up between two measurements.
	c.tuning.statfs = func(string) (free, total uint64, err error) { return 1 << 40, 1 << 40, nil }
	c.startAll()
	n := c.waitLeader()
	var acked []string
	long := strings.Repeat("x", 250)
	for i := 0; n.fence.err() == nil; i++ {
		if i > 5000 {
			t.Fatal("disk is not full after 5000 batches")
		}
		var commands []state.Command
		var ids []string
		for k := range 200 {
			ids = append(ids, fmt.Sprintf("t-%d-%d", i, k))
			commands = append(commands, accounts.AddTenant{ID: ids[k], Name: long})
		}
		ctx, cancel := context.WithTimeout(context.Background(), 20*time.Second)
		_, _, err := n.Propose(ctx, Actor{ID: "test"}, commands...)
		cancel()
		if err == nil {
			acked = append(acked, ids...)
		}
	}
	if cause := n.fence.err(); !errors.Is(cause, syscall.ENOSPC) {
		t.Fatalf("fence error = %v, want ENOSPC", cause)
	}
	if len(acked) < 1000 {
		t.Fatalf("%d writes succeeded before the disk was full, want at least 1000", len(acked))
	}
	for _, id := range acked {
		if !hasTenant(n, id) {
			t.Fatalf("fenced node lacks the acknowledged tenant %s", id)
		}
	}
	c.stop("node-1")
	must(t, syscall.Mount("tmpfs", dir, "tmpfs", syscall.MS_REMOUNT, "size=400m"))
	c.start("node-1")
	n = c.waitLeader()
	for _, id := range acked {
		if !hasTenant(n, id) {
			t.Fatalf("acknowledged tenant %s was lost in the restart", id)
		}
	}
	addTenant(t, n, "after")
	if _, err := os.Stat(filepath.Join(dir, "node-1", "raft.db")); err != nil {
		t.Error(err)
	}
	c.stopAll()
	must(t, syscall.Unmount(dir, 0))
}

// listenDNS starts a DNS server for n on a loopback port.
func (c *simCluster) listenDNS(n *Node) *zone.Server {
	c.t.Helper()
	s, err := zone.Listen(zone.ServerConfig{
		Listen: []netip.AddrPort{netip.MustParseAddrPort("127.0.0.1:0")}, Workers: 1,
		Index: n.ZoneIndex(), Logger: slog.New(slog.DiscardHandler),
	})
	must(c.t, err)
	c.t.Cleanup(func() { s.Close(timeoutContext(c.t, 5*time.Second)) })
	return s
}

// The test uses real time because the subject is a DNS connection.
func TestQueryWithManyQuestions(t *testing.T) {
	c := newRealTimeCluster(t, 1)
	c.startAll()
	n := c.waitLeader()
	questions := make([]zone.Question, 3000)
	for i := range questions {
		questions[i] = zone.Question{Name: parseName(t, fmt.Sprintf("n%d.test.", i)), Type: dnsdata.TypeTXT}
	}
	replies, err := n.ServingNodes.dnsClient.Query(t.Context(), c.listenDNS(n).Addresses()[0].String(), questions)
	must(t, err)
	for i, q := range questions {
		if !strings.Contains(string(replies[i]), string(q.Name)) {
			t.Fatalf("reply %d = %q, want one for %s", i, replies[i], q.Name)
		}
	}
}
