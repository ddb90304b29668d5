// Package testnet runs tests in a private network with real name servers, called a lab. A test
// that calls [EnterLab] is run again as the first process of new network and PID namespaces. Port
// 53 is free there, the documentation addresses are local, and the kernel kills all started
// programs however the test ends.
//
// Only tests may import this package; test/archtest enforces that.
package testnet

import (
	"bufio"
	"cmp"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"runtime"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"authd/internal/testenv"
)

// Network is the documentation prefix (RFC 5737) whose addresses are all local within a lab.
const Network = "192.0.2.1/24"

// labPrograms lists the programs that every lab requires.
var labPrograms = [...]string{"ip", "dig", "knotd", "unbound"}

// labTestEnvVar is set to the name of the test in the process that runs inside the namespaces.
const labTestEnvVar = "AUTHD_LAB_TEST"

// A Lab is a test that runs in its own network and PID namespaces, where it can start programs.
type Lab struct {
	*testing.T
	Dir string
}

// EnterLab runs the calling test again in its own namespaces, in parallel with other tests, and
// returns a [Lab] there. In the original process it returns nil after that run has finished, and
// the caller must then return.
func EnterLab(t *testing.T) *Lab {
	t.Helper()
	if os.Getenv(labTestEnvVar) == t.Name() {
		l := &Lab{T: t, Dir: t.TempDir()}
		l.Run("ip", "link", "set", "lo", "up")
		l.Run("ip", "addr", "add", Network, "dev", "lo")
		return l
	}
	RequirePrograms(t, labPrograms[:]...)
	t.Parallel() // the test has its own network and mostly waits
	runInNamespace(t)
	return nil
}

// RequirePrograms returns the paths of the given programs or files, which "make programs" installs,
// and fails the test if one is missing. Without the build tag integration it skips the test, so
// that the quick tests need only Go.
func RequirePrograms(t testing.TB, programs ...string) (paths []string) {
	t.Helper()
	if !testenv.Integration {
		t.Skip("needs other programs; run it with -tags integration")
	}
	for _, name := range programs {
		path, err := FindProgram(name)
		if err != nil {
			SkipOrFail(t, "%v: make programs installs it", err)
		}
		paths = append(paths, path)
	}
	return paths
}

// SkipOrFail ends a test that cannot run on this machine. With the build tag integration it
// fails the test, so that a full run never omits one unnoticed. Otherwise it skips the test.
func SkipOrFail(t testing.TB, format string, args ...any) {
	t.Helper()
	if !testenv.Integration {
		t.Skipf(format, args...)
	}
	t.Fatalf(format, args...)
}

// runInNamespace runs the test binary again in new namespaces, for this test only.
func runInNamespace(t *testing.T) {
	t.Helper()
	limit := 8 * time.Minute
	if end, ok := t.Deadline(); ok {
		limit = max(limit, time.Until(end)-10*time.Second)
	}
	c := exec.Command(os.Args[0], "-test.run="+runPatternFor(t.Name(), flag.Lookup("test.run").Value.String()),
		"-test.v", "-test.count=1", "-test.timeout="+limit.String())
	flag.Visit(func(f *flag.Flag) { // pass on custom flags such as -update
		if !strings.HasPrefix(f.Name, "test.") {
			c.Args = append(c.Args, "-"+f.Name+"="+f.Value.String())
		}
	})
	c.Env = append(os.Environ(), labTestEnvVar+"="+t.Name())
	c.SysProcAttr = namespaceAttr(t)
	out, err := c.StdoutPipe()
	if err != nil {
		t.Fatal(err)
	}
	c.Stderr = c.Stdout
	// Pdeathsig fires when the thread that started the child ends.
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	if err := c.Start(); err != nil {
		SkipOrFail(t, "starting a process in new network and process namespaces: %v: run as root", err)
		return
	}
	// Pass each line on at once, so that "go test -v" shows the progress of a long test.
	hasPassed := false
	for lines := bufio.NewReader(out); err == nil; {
		var line string
		line, err = lines.ReadString('\n')
		hasPassed = hasPassed || strings.Contains(line, "--- PASS: "+t.Name())
		if line != "PASS\n" && !strings.HasPrefix(line, "=== ") {
			fmt.Fprint(t.Output(), line)
		}
	}
	if err := c.Wait(); err != nil {
		t.Fatalf("in the namespace: %v", err)
	}
	if !hasPassed {
		t.Fatal("in the namespace: the test did not run")
	}
}

// runPatternFor returns a -test.run pattern that selects only the named test, with those of its
// subtests that the pattern run selects.
func runPatternFor(name, run string) string {
	levels := strings.Split(name, "/")
	exact := "^" + strings.ReplaceAll(regexp.QuoteMeta(name), "/", "$/^") + "$"
	var patterns []string
	for _, alternative := range splitRunPattern(run, '|') {
		elements := splitRunPattern(alternative, '/')
		n := min(len(levels), len(elements))
		if slices.EqualFunc(elements[:n], levels[:n], matchesTestNameLevel) {
			patterns = append(patterns, strings.Join(append([]string{exact}, elements[n:]...), "/"))
		}
	}
	return cmp.Or(strings.Join(patterns, "|"), exact)
}

// matchesTestNameLevel reports whether one element of a -test.run pattern matches one level of a
// test's name.
func matchesTestNameLevel(element, level string) bool {
	ok, err := regexp.MatchString(strings.ReplaceAll(element, " ", "_"), level)
	return ok && err == nil
}

// splitRunPattern splits a -test.run pattern at each sep outside brackets and parentheses, as
// package testing does.
func splitRunPattern(pattern string, sep byte) []string {
	var (
		parts        []string
		start, depth int
		inClass      bool
	)
	for i := 0; i < len(pattern); i++ {
		switch c := pattern[i]; {
		case c == '\\':
			i++
		case c == '[' || c == ']':
			inClass = c == '['
		case inClass:
		case c == '(':
			depth++
		case c == ')':
			depth--
		case c == sep && depth == 0:
			parts = append(parts, pattern[start:i])
			start = i + 1
		}
	}
	return append(parts, pattern[start:])
}

// FindProgram returns the path of a program, searching PATH and the sbin directories. If name is an
// absolute path or begins with a dot, it only checks that the file exists.
func FindProgram(name string) (string, error) {
	if filepath.IsAbs(name) || strings.HasPrefix(name, ".") {
		_, err := os.Stat(name)
		return name, err
	}
	if path, err := exec.LookPath(name); err == nil {
		return path, nil
	}
	for _, dir := range []string{"/usr/sbin", "/sbin", "/usr/local/sbin"} {
		if path, err := exec.LookPath(filepath.Join(dir, name)); err == nil {
			return path, nil
		}
	}
	return "", fmt.Errorf("program %s not found", name)
}

// ProgramPath is like [FindProgram], but fails the test if the program is missing.
func (l *Lab) ProgramPath(name string) string {
	l.Helper()
	path, err := FindProgram(name)
	if err != nil {
		l.Fatal(err)
	}
	return path
}

// Run runs a program and returns its combined output. It fails the test if the program fails.
func (l *Lab) Run(name string, args ...string) string {
	l.Helper()
	out, err := exec.Command(l.ProgramPath(name), args...).CombinedOutput()
	if err != nil {
		l.Fatalf("%s %s: %v\n%s", name, strings.Join(args, " "), err, out)
	}
	return string(out)
}

// A Process is a program that runs in the background of a lab.
type Process struct {
	Cmd     *exec.Cmd
	LogFile string        // path of the file that receives its output
	Done    chan struct{} // closed once the process has exited
	Err     error         // the result of Wait; valid once Done is closed
}

// Start starts c in its own process group, and kills it when the test ends. Its output goes to a
// file, the end of which is logged if the test fails.
func (l *Lab) Start(name string, c *exec.Cmd) *Process {
	l.Helper()
	log, err := os.CreateTemp(l.Dir, name+"-*.log")
	if err != nil {
		l.Fatal(err)
	}
	defer log.Close()
	c.Stdout, c.Stderr = log, log
	c.SysProcAttr = cmp.Or(c.SysProcAttr, &syscall.SysProcAttr{})
	c.SysProcAttr.Setpgid = true
	if err := c.Start(); err != nil {
		l.Fatalf("starting %s: %v", name, err)
	}
	p := &Process{Cmd: c, LogFile: log.Name(), Done: make(chan struct{})}
	go func() {
		p.Err = c.Wait()
		close(p.Done)
	}()
	l.Cleanup(func() {
		p.SignalAndWait(syscall.SIGKILL)
		if l.Failed() {
			l.Logf("end of the output of %s:\n%s", name, TailFile(p.LogFile, 40))
		}
	})
	return p
}

// SignalAndWait sends s to the process and waits for it to exit.
func (p *Process) SignalAndWait(s syscall.Signal) {
	if !p.IsRunning() {
		return
	}
	_ = p.Cmd.Process.Signal(s) // an error means that it has already exited
	<-p.Done
}

// IsRunning reports whether the process is still running.
func (p *Process) IsRunning() bool {
	select {
	case <-p.Done:
		return false
	default:
		return true
	}
}

// TailFile returns the last lines of a file, or the error text if it cannot be read.
func TailFile(path string, lines int) string {
	text, err := os.ReadFile(path)
	if err != nil {
		return err.Error()
	}
	allLines := strings.Split(strings.TrimSuffix(string(text), "\n"), "\n")
	return strings.Join(allLines[max(0, len(allLines)-lines):], "\n")
}

// ErrStopWaiting makes [Lab.Eventually] fail immediately instead of retrying.
var ErrStopWaiting = errors.New("permanent failure")

// Eventually calls try until it returns nil. It fails the test with the last error once timeout has
// passed, or as soon as the error wraps [ErrStopWaiting].
func (l *Lab) Eventually(timeout time.Duration, desc string, try func() error) {
	l.Helper()
	deadline := time.Now().Add(timeout)
	backoff := 5 * time.Millisecond
	for {
		err := try()
		if err == nil {
			return
		}
		if errors.Is(err, ErrStopWaiting) || time.Now().After(deadline) {
			l.Fatalf("%s: did not succeed within %v: %v", desc, timeout, err)
		}
		time.Sleep(backoff)
		backoff = min(2*backoff, 100*time.Millisecond)
	}
}

// WriteFile writes a file below the lab's directory and returns its path.
func (l *Lab) WriteFile(name, text string) string {
	l.Helper()
	path := filepath.Join(l.Dir, name)
	if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
		l.Fatal(err)
	}
	if err := os.WriteFile(path, []byte(text), 0o644); err != nil {
		l.Fatal(err)
	}
	return path
}
