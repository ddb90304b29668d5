package keys

import (
	"bytes"
	"context"
	"encoding/binary"
	"encoding/gob"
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
)

// The test binary is its own key generator child: by its arguments, because a key generator gives
// its child no environment.
func TestMain(m *testing.M) {
	if len(os.Args) > 1 && strings.HasPrefix(os.Args[1], "generator-") {
		os.Exit(generatorChild(os.Args[1], os.Args[2:]))
	}
	os.Exit(m.Run())
}

func generatorChild(what string, args []string) int {
	switch what {
	case "generator-real": // at normal priority, so that tests do not wait for an idle CPU
		if err := runGenerator(context.Background()); err != nil {
			return 1
		}
	case "generator-idle":
		if err := RunGenerator(context.Background()); err != nil {
			return 1
		}
	case "generator-signs":
		if err := RunSigningProcess(); err != nil {
			return 1
		}
	case "generator-never-signs": // reports that it is ready, and ignores all tasks
		_ = gob.NewEncoder(os.Stdout).Encode(signed{})
		_, _ = io.Copy(io.Discard, os.Stdin)
	case "generator-dies": // after saying why
		os.Stderr.WriteString("no entropy today\n")
		return 3
	case "generator-lies": // a pair whose halves do not match
		p, _ := fresh(RSA2048)
		other, _ := fresh(RSA2048)
		p.payload = other.payload
		_ = writePair(os.Stdout, p)
		_, _ = io.Copy(io.Discard, os.Stdin)
	case "generator-silent": // lives and makes nothing
		_, _ = io.Copy(io.Discard, os.Stdin)
	case "generator-once": // gives one pair and dies
		p, _ := fresh(RSA2048)
		_ = writePair(os.Stdout, p)
	case "generator-environment": // tells what it was given, on standard error
		os.Stderr.WriteString(strings.Join(os.Environ(), ","))
		return 1
	case "generator-stubborn": // neither gives pairs nor goes
		os.Stdout.Close()
		time.Sleep(time.Hour) // without cgo, the runtime would end an empty select as a deadlock
	case "generator-parent": // starts a key generator, tells its child's ID, and waits to be killed
		m, err := StartGenerator(GeneratorConfig{Command: []string{args[0], "generator-real"}, BufferedPairs: 1, Logger: slog.New(slog.DiscardHandler)})
		if err != nil {
			return 1
		}
		if _, err := m.TakePair(context.Background(), RSA2048); err != nil {
			return 1
		}
		os.Stdout.WriteString("started " + children() + "\n")
		time.Sleep(time.Hour) // without cgo, the runtime would end an empty select as a deadlock
	}
	return 0
}

// children are the process IDs of this process's children, whichever of its
// threads started them.
func children() string {
	var all strings.Builder
	lists, _ := filepath.Glob("/proc/self/task/*/children")
	for _, list := range lists {
		ids, _ := os.ReadFile(list)
		all.Write(ids)
	}
	return all.String()
}

func self(t *testing.T) string {
	t.Helper()
	path, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	return path
}

// journal is a logger's output that may be read while it is written.
type journal struct {
	mu   sync.Mutex // guards text
	text bytes.Buffer
	grew chan struct{} // has an item once something was written
}

func newJournal() *journal { return &journal{grew: make(chan struct{}, 1)} }

func (j *journal) Write(b []byte) (int, error) {
	j.mu.Lock()
	defer j.mu.Unlock()
	select {
	case j.grew <- struct{}{}:
	default:
	}
	return j.text.Write(b)
}

// ample bounds every wait, generously enough for a busy machine.
const ample = 5 * time.Minute

// wait waits until the journal says something.
func (j *journal) wait(t *testing.T, want string) {
	t.Helper()
	for {
		j.mu.Lock()
		text := j.text.String()
		j.mu.Unlock()
		if strings.Contains(text, want) {
			return
		}
		select {
		case <-j.grew:
		case <-t.Context().Done():
			t.Fatal("the test is over")
		case <-time.After(ample):
			t.Fatalf("the journal does not say %q:\n%s", want, text)
		}
	}
}

func startGenerator(t *testing.T, what string, stock int) (*Generator, *journal) {
	t.Helper()
	log := newJournal()
	m, err := StartGenerator(GeneratorConfig{Command: []string{self(t), what}, BufferedPairs: stock, Logger: slog.New(slog.NewTextHandler(log, nil))})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := m.Close(); err != nil {
			t.Error(err)
		}
	})
	return m, log
}

func soon(t *testing.T) context.Context {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), ample)
	t.Cleanup(cancel)
	return ctx
}

func TestGeneratorGivesDistinctPairsThatSign(t *testing.T) {
	m, _ := startGenerator(t, "generator-real", 2)
	seen := map[string]bool{}
	for range 4 {
		p, err := m.TakePair(soon(t), RSA2048)
		if err != nil {
			t.Fatal(err)
		}
		if err := p.SelfTest(); err != nil {
			t.Error(err)
		}
		if seen[p.Payload()] {
			t.Error("a pair was given twice")
		}
		seen[p.Payload()] = true
	}
	p, err := m.TakePair(soon(t), Ed25519)
	if err != nil {
		t.Fatal(err)
	}
	if p.Algorithm() != Ed25519 {
		t.Errorf("asked for ed25519, got %s", p.Algorithm())
	}
}

func TestGeneratorIsStartedAgainWhenItsChildDies(t *testing.T) {
	m, log := startGenerator(t, "generator-once", 8)
	for range 3 { // three children
		if _, err := m.TakePair(soon(t), RSA2048); err != nil {
			t.Fatal(err)
		}
	}
	log.wait(t, "it ended by itself")
}

func TestGeneratorSaysWhyItsChildDies(t *testing.T) {
	m, log := startGenerator(t, "generator-dies", 1)
	log.wait(t, "exit status 3: no entropy today")
	ctx, cancel := context.WithCancel(soon(t))
	cancel()
	var err error
	for err == nil { // what this process made has gone
		_, err = m.TakePair(ctx, RSA2048)
	}
	if !errors.Is(err, context.Canceled) || !strings.Contains(err.Error(), "no entropy today") {
		t.Errorf("%v", err)
	}
}

// faulty waits until a key generator says what is wrong, or that nothing is.
func faulty(t *testing.T, m *Generator, want string) {
	t.Helper()
	var err error
	for end := time.Now().Add(ample); time.Now().Before(end); time.Sleep(5 * time.Millisecond) {
		if err = m.Fault(); want == "" && err == nil || want != "" && err != nil && strings.Contains(err.Error(), want) {
			return
		}
	}
	t.Errorf("the fault is %v, want %q", err, want)
}

func TestGeneratorSaysThatItMakesNothing(t *testing.T) {
	dead, _ := startGenerator(t, "generator-dies", 1)
	faulty(t, dead, "no entropy today")
	silent, _ := startGenerator(t, "generator-silent", 1)
	if err := silent.Fault(); err != nil {
		t.Errorf("before a pair can be there: %v", err)
	}
	silent.mu.Lock()
	silent.silence = time.Millisecond
	silent.mu.Unlock()
	faulty(t, silent, "has made nothing")
	// One whose stock is full makes nothing and is well.
	full, _ := startGenerator(t, "generator-real", 1)
	faulty(t, full, "")
	for end := time.Now().Add(ample); ; time.Sleep(5 * time.Millisecond) {
		full.mu.Lock()
		is := full.full
		full.silence = time.Nanosecond
		full.mu.Unlock()
		if is {
			break
		}
		if time.Now().After(end) {
			t.Fatal("the stock does not fill")
		}
	}
	if err := full.Fault(); err != nil {
		t.Errorf("with a full stock: %v", err)
	}
}

// Other programs have all processors, so the child makes nothing. Customers can be added all the same.
func TestSomePairsAreReadyWithoutTheChild(t *testing.T) {
	m, _ := startGenerator(t, "generator-silent", 2)
	for end := time.Now().Add(ample); m.NumReady() < 2; time.Sleep(10 * time.Millisecond) {
		if time.Now().After(end) {
			t.Fatalf("%d pairs are ready, want 2", m.NumReady())
		}
	}
	if p, err := m.TakePair(soon(t), RSA2048); err != nil || p.SelfTest() != nil {
		t.Error(err)
	}
}

func TestTakeNowDoesNotWaitForStock(t *testing.T) {
	m := &Generator{stock: make(chan *Pair, 1)} // nothing refills the stock
	ready := generate(t, RSA2048)
	m.stock <- ready
	for _, wantReady := range []bool{true, false} {
		p, err := m.TakePairNow(RSA2048)
		if err != nil {
			t.Fatal(err)
		}
		if got := p == ready; got != wantReady {
			t.Errorf("TakeNow returned the stocked pair: %t, want %t", got, wantReady)
		}
	}
}

func TestGeneratorTrustsNoPairWhoseHalvesDiffer(t *testing.T) {
	m, log := startGenerator(t, "generator-lies", 1)
	log.wait(t, "halves do not match")
	if p, err := m.TakePair(soon(t), RSA2048); err != nil || p.SelfTest() != nil {
		t.Errorf("the pair was given: %v", err)
	}
}

func TestGeneratorEndsAChildThatDoesNotGo(t *testing.T) {
	_, log := startGenerator(t, "generator-stubborn", 1)
	log.wait(t, "signal: killed")
}

func TestGeneratorGivesItsChildNoEnvironment(t *testing.T) {
	t.Setenv("AUTHD_TOKEN", "secret")
	_, log := startGenerator(t, "generator-environment", 1)
	log.wait(t, "exit status 1: GOTRACEBACK=none\"")
}

func TestClosedGeneratorGivesNothing(t *testing.T) {
	m, _ := startGenerator(t, "generator-dies", 1)
	if err := m.Close(); err != nil {
		t.Fatal(err)
	}
	if _, err := m.TakePair(soon(t), RSA2048); !errors.Is(err, errGeneratorClosed) {
		t.Errorf("%v", err)
	}
}

// generatorProcess is a real child with pipes in the test's hands.
func generatorProcess(t *testing.T) (in io.WriteCloser, out io.ReadCloser) {
	t.Helper()
	child := exec.Command(self(t), "generator-real")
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
		_ = child.Process.Kill() // long gone, if all is well
		_ = child.Wait()
	})
	if _, err := readPair(out); err != nil {
		t.Fatal(err)
	}
	return in, out
}

// A priority is the scheduling policy and the nice value of a thread.
type priority struct{ policy, nice int }

// readPriority parses a stat file; see proc_pid_stat(5).
func readPriority(t *testing.T, path string) priority {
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
	return priority{policy: field(41), nice: field(19)}
}

// checkPriority checks the priority of every thread of a process.
func checkPriority(t *testing.T, pid int, want priority) {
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
	startGenerator(t, "generator-idle", 1)
	pid := waitForChild(t)
	waitFor(t, "every thread of the child to have idle priority", func() bool {
		paths, _ := filepath.Glob("/proc/" + strconv.Itoa(pid) + "/task/*/stat")
		return len(paths) > 0 && !slices.ContainsFunc(paths, func(path string) bool {
			return readPriority(t, path) != priority{policy: unix.SCHED_IDLE, nice: 19}
		})
	})
}

// A child that inherits a low priority was forked by a thread that had it, and such a thread can
// stall the node; see runChild.
func TestChildStartsAtParentPriority(t *testing.T) {
	want := readPriority(t, "/proc/self/stat")
	startGenerator(t, "generator-silent", 1)
	checkPriority(t, waitForChild(t), want)
}

// waitFor polls until done reports true.
func waitFor(t *testing.T, what string, done func() bool) {
	t.Helper()
	for deadline := time.Now().Add(ample); !done(); time.Sleep(time.Millisecond) {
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
		id := strings.TrimSpace(children())
		args, _ := os.ReadFile("/proc/" + id + "/cmdline")
		pid, _ = strconv.Atoi(id)
		return pid != 0 && bytes.Contains(args, []byte("\x00generator-"))
	})
	return pid
}

func TestGeneratorChildWaitsForItsReader(t *testing.T) {
	in, out := generatorProcess(t)
	size, err := unix.FcntlInt(out.(*os.File).Fd(), unix.F_GETPIPE_SZ, 0)
	if err != nil {
		t.Fatal(err)
	}
	if size > os.Getpagesize() {
		t.Errorf("the pipe holds %d bytes, at most %d wanted", size, os.Getpagesize())
	}
	if err := in.Close(); err != nil {
		t.Fatal(err)
	}
	// What it had made by then still comes whole, and no more.
	for {
		_, err := readPair(out)
		if errors.Is(err, io.EOF) {
			return
		}
		if err != nil {
			t.Fatal(err)
		}
	}
}

func TestGeneratorChildEndsWithItsParentHoweverThatEnds(t *testing.T) {
	parent := exec.Command(self(t), "generator-parent", self(t))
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
		t.Fatalf("it said %q: %v", text[:n], err)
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
		t.Fatal("the parent ended by itself")
	}
	polled := []unix.PollFd{{Fd: int32(handle), Events: unix.POLLIN}}
	for {
		n, err := unix.Poll(polled, int(ample.Milliseconds()))
		if errors.Is(err, unix.EINTR) {
			continue
		}
		if err != nil || n != 1 {
			t.Fatalf("child %d goes on: %v", child, err)
		}
		return
	}
}

func TestStartGeneratorRefusesWhatCannotWork(t *testing.T) {
	logger := slog.New(slog.DiscardHandler)
	for name, test := range map[string]struct {
		config GeneratorConfig
		want   string
	}{
		"no command":   {GeneratorConfig{Logger: logger, BufferedPairs: 1}, "Command is empty"},
		"no logger":    {GeneratorConfig{Command: []string{self(t)}}, "Logger is nil"},
		"stock":        {GeneratorConfig{Command: []string{self(t)}, Logger: logger, BufferedPairs: MaxBufferedPairs + 1}, "Stock is 501"},
		"no stock":     {GeneratorConfig{Command: []string{self(t)}, Logger: logger}, "Stock is 0"},
		"no such file": {GeneratorConfig{Command: []string{"/nonexistent/authd"}, Logger: logger, BufferedPairs: 1}, "/nonexistent/authd"},
	} {
		if m, err := StartGenerator(test.config); err == nil {
			_ = m.Close()
			t.Errorf("%s: it started", name)
		} else if !strings.Contains(err.Error(), test.want) {
			t.Errorf("%s: %v, want %q", name, err, test.want)
		}
	}
}

func TestGeneratorRefusesMalformedFrames(t *testing.T) {
	var whole bytes.Buffer
	p := generate(t, Ed25519)
	if err := writePair(&whole, p); err != nil {
		t.Fatal(err)
	}
	good := whole.Bytes()
	again, err := readPair(bytes.NewReader(good))
	if err != nil || again.Payload() != p.Payload() {
		t.Fatalf("%v, %v", again, err)
	}
	if _, err := readPair(bytes.NewReader(nil)); !errors.Is(err, io.EOF) {
		t.Errorf("the end: %v", err)
	}
	for length := 1; length < len(good); length++ {
		if _, err := readPair(bytes.NewReader(good[:length])); err == nil || errors.Is(err, io.EOF) {
			t.Errorf("cut to %d bytes: %v", length, err)
		}
	}
	change := func(at int, value uint16) []byte {
		b := bytes.Clone(good)
		binary.BigEndian.PutUint16(b[at:], value)
		return b
	}
	algorithm := bytes.Clone(good)
	algorithm[frameHead] = byte(RSA2048)
	for name, b := range map[string][]byte{
		"length 0":     change(0, 0),
		"length large": change(0, 65535),
		"payload long": change(frameHead+pairHead-2, 65535),
		"payload none": change(frameHead+pairHead-2, 0),
		"algorithm":    algorithm,
	} {
		if _, err := readPair(bytes.NewReader(b)); err == nil {
			t.Errorf("%s: it was read", name)
		}
	}
}
