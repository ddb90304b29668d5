package keys

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"io"
	"log/slog"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"authd/internal/testenv"
)

// TestMain lets the test binary act as a child process. An argument selects the behavior, because a
// child inherits no environment.
func TestMain(m *testing.M) {
	if len(os.Args) > 1 && strings.HasPrefix(os.Args[1], "generator-") {
		os.Exit(runTestChild(os.Args[1], os.Args[2:]))
	}
	testenv.ConfigureRapid()
	os.Exit(m.Run())
}

func runTestChild(mode string, args []string) int {
	switch mode {
	case "generator-real":
		// Run at normal priority, so that tests do not wait for an idle CPU.
		if err := runGeneratorAtCurrentPriority(context.Background()); err != nil {
			return 1
		}
	case "generator-idle":
		if err := RunGeneratorProcess(context.Background()); err != nil {
			return 1
		}
	case "generator-dies": // prints an error and exits
		os.Stderr.WriteString("no entropy today\n")
		return 3
	case "generator-lies": // sends a pair whose private and public keys do not match
		p, _ := generateTestedPair(RSA)
		other, _ := generateTestedPair(RSA)
		p.payload = other.payload
		_ = writePair(os.Stdout, p)
		_, _ = io.Copy(io.Discard, os.Stdin)
	case "generator-silent": // runs, but sends nothing
		_, _ = io.Copy(io.Discard, os.Stdin)
	case "generator-once": // sends one pair and exits
		p, _ := generateTestedPair(RSA)
		_ = writePair(os.Stdout, p)
	case "generator-environment": // prints its environment to standard error
		os.Stderr.WriteString(strings.Join(os.Environ(), ","))
		return 1
	case "generator-stubborn": // closes its output, but does not exit
		os.Stdout.Close()
		time.Sleep(time.Hour) // without cgo, the runtime would end an empty select as a deadlock
	case "generator-parent": // starts a Generator, prints its child's PID, and waits to be killed
		g, err := StartGenerator(GeneratorConfig{
			Command:       []string{args[0], "generator-real"},
			BufferedPairs: 1,
			Logger:        slog.New(slog.DiscardHandler),
		})
		if err != nil {
			return 1
		}
		<-g.readyPairs
		os.Stdout.WriteString("started " + childPIDs() + "\n")
		time.Sleep(time.Hour) // without cgo, the runtime would end an empty select as a deadlock
	}
	return 0
}

// childPIDs returns the process IDs of the children of all threads of this process, separated by
// spaces.
func childPIDs() string {
	var all strings.Builder
	lists, _ := filepath.Glob("/proc/self/task/*/children")
	for _, list := range lists {
		ids, _ := os.ReadFile(list)
		all.Write(ids)
	}
	return all.String()
}

func testExecutable(t *testing.T) string {
	t.Helper()
	path, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	return path
}

// A logBuffer collects log output, and can be read concurrently.
type logBuffer struct {
	mu      sync.Mutex // guards text
	text    bytes.Buffer
	written chan struct{} // signaled after each write
}

func newLogBuffer() *logBuffer { return &logBuffer{written: make(chan struct{}, 1)} }

func (lb *logBuffer) Write(b []byte) (int, error) {
	lb.mu.Lock()
	defer lb.mu.Unlock()
	select {
	case lb.written <- struct{}{}:
	default:
	}
	return lb.text.Write(b)
}

// testTimeout limits every wait in these tests. It is long enough for a busy host.
const testTimeout = 5 * time.Minute

// waitForText waits until the log contains want.
func (lb *logBuffer) waitForText(t *testing.T, want string) {
	t.Helper()
	for {
		lb.mu.Lock()
		text := lb.text.String()
		lb.mu.Unlock()
		if strings.Contains(text, want) {
			return
		}
		select {
		case <-lb.written:
		case <-t.Context().Done():
			t.Fatal("test context canceled while waiting for log output")
		case <-time.After(testTimeout):
			t.Fatalf("timed out waiting for %q in the log:\n%s", want, text)
		}
	}
}

func startTestGenerator(t *testing.T, mode string, bufferedPairs int) (*Generator, *logBuffer) {
	t.Helper()
	log := newLogBuffer()
	g, err := StartGenerator(GeneratorConfig{
		Command:       []string{testExecutable(t), mode},
		BufferedPairs: bufferedPairs,
		Logger:        slog.New(slog.NewTextHandler(log, nil)),
	})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := g.Close(); err != nil {
			t.Error(err)
		}
	})
	return g, log
}

func timeoutContext(t *testing.T) context.Context {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), testTimeout)
	t.Cleanup(cancel)
	return ctx
}

func TestGeneratorYieldsDistinctValidPairs(t *testing.T) {
	g, _ := startTestGenerator(t, "generator-real", 2)
	seen := map[string]bool{}
	for range 4 {
		waitFor(t, "a pair from the child", func() bool { return g.NumReady() > 0 })
		p, err := g.TakePair(timeoutContext(t), RSA)
		if err != nil {
			t.Fatal(err)
		}
		if err := p.SelfTest(); err != nil {
			t.Error(err)
		}
		if seen[p.Payload()] {
			t.Error("TakePair returned the same pair twice, want distinct pairs")
		}
		seen[p.Payload()] = true
	}
	p, err := g.TakePair(timeoutContext(t), Ed25519)
	if err != nil {
		t.Fatal(err)
	}
	if p.Algorithm() != Ed25519 {
		t.Errorf("TakePair(Ed25519) returned a pair of %s, want ed25519", p.Algorithm())
	}
}

func TestGeneratorRestartsChild(t *testing.T) {
	g, log := startTestGenerator(t, "generator-once", 8)
	waitFor(t, "a pair from each of three children", func() bool { return g.NumReady() >= 3 })
	log.waitForText(t, "child exited unexpectedly")
}

func TestGeneratorReportsChildStderr(t *testing.T) {
	g, log := startTestGenerator(t, "generator-dies", 1)
	log.waitForText(t, "exit status 3: no entropy today")
	if err := g.Fault(); err == nil || !strings.Contains(err.Error(), "no entropy today") {
		t.Errorf("Fault() = %v, want the child's error output", err)
	}
}

// If other programs occupy all CPUs, the child produces nothing. Standbys must still be published.
func TestPairsAreGeneratedInProcessWhenChildStalls(t *testing.T) {
	g, _ := startTestGenerator(t, "generator-silent", 2)
	if p, err := g.TakePair(timeoutContext(t), RSA); err != nil || p.SelfTest() != nil {
		t.Errorf("TakePair() = %v, %v; want a pair that passes SelfTest", p, err)
	}
	if err := g.Fault(); err != nil {
		t.Errorf("Fault() = %v, want nil", err)
	}
}

func TestTakePairNowDoesNotWaitForBuffer(t *testing.T) {
	g := &Generator{readyPairs: make(chan *Pair, 1)} // nothing refills the buffer
	ready := mustGenerate(t, RSA)
	g.readyPairs <- ready
	for _, wantReady := range []bool{true, false} {
		p, err := g.TakePairNow(RSA)
		if err != nil {
			t.Fatal(err)
		}
		if got := p == ready; got != wantReady {
			t.Errorf("TakePairNow returned the buffered pair: %t, want %t", got, wantReady)
		}
	}
}

func TestGeneratorRejectsMismatchedPair(t *testing.T) {
	g, log := startTestGenerator(t, "generator-lies", 1)
	log.waitForText(t, "private and public keys do not match")
	if p, err := g.TakePair(timeoutContext(t), RSA); err != nil || p.SelfTest() != nil {
		t.Errorf("TakePair() error = %v, want a valid pair instead of the mismatched one", err)
	}
}

func TestGeneratorKillsHungChild(t *testing.T) {
	_, log := startTestGenerator(t, "generator-stubborn", 1)
	log.waitForText(t, "signal: killed")
}

func TestGeneratorChildInheritsNoEnvironment(t *testing.T) {
	t.Setenv("AUTHD_TOKEN", "secret")
	_, log := startTestGenerator(t, "generator-environment", 1)
	log.waitForText(t, "exit status 1: GOTRACEBACK=none\"")
}

// startGeneratorProcess starts a real generator child, waits for its first pair, and returns its
// standard input and output, and a decoder for the remaining pairs.
func startGeneratorProcess(t *testing.T) (in io.WriteCloser, out io.ReadCloser, pairs *json.Decoder) {
	t.Helper()
	child := exec.Command(testExecutable(t), "generator-real")
	in, err := child.StdinPipe()
	if err != nil {
		t.Fatal(err)
	}
	out, err = child.StdoutPipe()
	if err != nil {
		t.Fatal(err)
	}
	if err := child.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		_ = child.Process.Kill() // normally the child has already exited
		_ = child.Wait()
	})
	pairs = json.NewDecoder(out)
	if _, err := readPair(pairs); err != nil {
		t.Fatal(err)
	}
	return in, out, pairs
}

// A threadPriority is the scheduling policy and the nice value of a thread.
type threadPriority struct{ policy, nice int }

// readPriority parses a stat file; see proc_pid_stat(5).
func readPriority(t *testing.T, path string) threadPriority {
	t.Helper()
	stat, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	fields := strings.Fields(string(stat[bytes.LastIndexByte(stat, ')')+1:]))
	field := func(number int) int {
		n, err := strconv.Atoi(fields[number-3])
		if err != nil {
			t.Fatalf("%s: %v", path, err)
		}
		return n
	}
	return threadPriority{policy: field(41), nice: field(19)}
}

// checkAllThreadPriorities checks the priority of every thread of a process.
func checkAllThreadPriorities(t *testing.T, pid int, want threadPriority) {
	t.Helper()
	paths, err := filepath.Glob("/proc/" + strconv.Itoa(pid) + "/task/*/stat")
	if err != nil || len(paths) == 0 {
		t.Fatalf("process %d has no threads: %v", pid, err)
	}
	for _, path := range paths {
		if got := readPriority(t, path); got != want {
			t.Errorf("priority in %s = %+v, want %+v", path, got, want)
		}
	}
}

func TestGeneratorChildHasTheLowestPriority(t *testing.T) {
	startTestGenerator(t, "generator-idle", 1)
	pid := waitForChild(t)
	waitFor(t, "every thread of the child to have idle priority", func() bool {
		paths, _ := filepath.Glob("/proc/" + strconv.Itoa(pid) + "/task/*/stat")
		return len(paths) > 0 && !slices.ContainsFunc(paths, func(path string) bool {
			return readPriority(t, path) != threadPriority{policy: unix.SCHED_IDLE, nice: 19}
		})
	})
}

// A child that inherits a low priority was forked by a thread that had it, and such a thread can
// stall the node; see runChild.
func TestChildStartsAtParentPriority(t *testing.T) {
	want := readPriority(t, "/proc/self/stat")
	startTestGenerator(t, "generator-silent", 1)
	checkAllThreadPriorities(t, waitForChild(t), want)
}

// waitFor polls until done reports true.
func waitFor(t *testing.T, what string, done func() bool) {
	t.Helper()
	for deadline := time.Now().Add(testTimeout); !done(); time.Sleep(time.Millisecond) {
		if time.Now().After(deadline) {
			t.Fatalf("timed out waiting for %s", what)
		}
	}
}

// waitForChild waits until this process has exactly one child that runs the test binary, and
// returns its ID.
func waitForChild(t *testing.T) (pid int) {
	t.Helper()
	waitFor(t, "a child process", func() bool {
		id := strings.TrimSpace(childPIDs())
		args, _ := os.ReadFile("/proc/" + id + "/cmdline")
		pid, _ = strconv.Atoi(id)
		return pid != 0 && bytes.Contains(args, []byte("\x00generator-"))
	})
	return pid
}

func TestGeneratorChildShrinksPipeAndStopsAtEOF(t *testing.T) {
	in, out, pairs := startGeneratorProcess(t)
	size, err := unix.FcntlInt(out.(*os.File).Fd(), unix.F_GETPIPE_SZ, 0)
	if err != nil {
		t.Fatal(err)
	}
	if size > os.Getpagesize() {
		t.Errorf("pipe capacity = %d bytes, want at most %d", size, os.Getpagesize())
	}
	if err := in.Close(); err != nil {
		t.Fatal(err)
	}
	// The pairs already written arrive intact, followed by EOF.
	for {
		_, err := readPair(pairs)
		if errors.Is(err, io.EOF) {
			return
		}
		if err != nil {
			t.Fatal(err)
		}
	}
}

func TestGeneratorChildExitsWhenParentIsKilled(t *testing.T) {
	parent := exec.Command(testExecutable(t), "generator-parent", testExecutable(t))
	out, err := parent.StdoutPipe()
	if err != nil {
		t.Fatal(err)
	}
	if err := parent.Start(); err != nil {
		t.Fatal(err)
	}
	text := make([]byte, 64)
	n, err := out.Read(text)
	if err != nil {
		t.Fatal(err)
	}
	child, err := strconv.Atoi(strings.TrimSpace(strings.TrimPrefix(string(text[:n]), "started ")))
	if err != nil {
		t.Fatalf("parent printed %q, want its child's PID: %v", text[:n], err)
	}
	handle, err := unix.PidfdOpen(child, 0)
	if err != nil {
		t.Fatal(err)
	}
	defer unix.Close(handle)
	if err := parent.Process.Kill(); err != nil {
		t.Fatal(err)
	}
	if err := parent.Wait(); err == nil {
		t.Fatal("parent exited normally, want it killed")
	}
	polled := []unix.PollFd{{Fd: int32(handle), Events: unix.POLLIN}}
	for {
		n, err := unix.Poll(polled, int(testTimeout.Milliseconds()))
		if errors.Is(err, unix.EINTR) {
			continue
		}
		if err != nil || n != 1 {
			t.Fatalf("child %d is still running (poll error %v), want it to exit with its parent", child, err)
		}
		return
	}
}

func TestStartGeneratorRejectsMissingProgram(t *testing.T) {
	const program = "/nonexistent/authd"
	_, err := StartGenerator(GeneratorConfig{Command: []string{program}})
	if err == nil || !strings.Contains(err.Error(), program) {
		t.Errorf("StartGenerator() = %v, want an error that names %s", err, program)
	}
}
