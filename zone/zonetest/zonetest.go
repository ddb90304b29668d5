// Package zonetest gives tests a network of their own with real name servers in it. A test that enters
// runs again as the first process of new network and process namespaces: port 53 is free there, the
// documentation addresses are local, and the kernel ends everything that was started, however the test
// ends.
//
// Only tests may import this package; internal/archtest enforces that.
package zonetest

import (
	"bytes"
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
)

// Network is local in the namespace, every address of it (RFC 5737).
const Network = "192.0.2.1/24"

// programs are what the labs drive.
var labPrograms = [...]string{"ip", "dig", "knotd", "unbound"}

// inside marks the process that is in the namespaces: it names the test.
const labTestEnvVar = "AUTHD_LAB_TEST"

// Lab is a namespace with the programs started in it.
type Lab struct {
	*testing.T
	Dir string
}

// Enter runs the test in a namespace of its own. It returns nil in the process that the test began in,
// once the other has ended: the caller returns.
func EnterLab(t *testing.T) *Lab {
	t.Helper()
	return enterLab(t, false)
}

// EnterNow is Enter for a test that waits for many minutes. It does not wait for its turn among the parallel tests. Go starts
// those in no certain order, so it might run alone at the end.
func EnterLabNow(t *testing.T) *Lab {
	t.Helper()
	return enterLab(t, true)
}

func enterLab(t *testing.T, startNow bool) *Lab {
	t.Helper()
	if os.Getenv(labTestEnvVar) == t.Name() {
		l := &Lab{T: t, Dir: t.TempDir()}
		l.Run("ip", "link", "set", "lo", "up")
		l.Run("ip", "addr", "add", Network, "dev", "lo")
		return l
	}
	RequirePrograms(t, labPrograms[:]...)
	if startNow {
		runInNamespace(t, t.Parallel)
		return nil
	}
	t.Parallel() // it has its own network, and mostly waits
	runInNamespace(t, func() {})
	return nil
}

// Need gives the paths of programs and files that "make programs" installs. A quick run leaves the test out, because it needs Go alone.
func RequirePrograms(t testing.TB, programs ...string) (paths []string) {
	t.Helper()
	if testing.Short() {
		t.Skip("make test-all runs it")
	}
	for _, name := range programs {
		path, err := FindProgram(name)
		if err != nil {
			FailUnlessShort(t, "%v: make programs installs it", err)
		}
		paths = append(paths, path)
	}
	return paths
}

// Missing ends a test that cannot run here. Only a quick run goes on without it, so that no test is ever left out by accident.
func FailUnlessShort(t testing.TB, format string, args ...any) {
	t.Helper()
	if testing.Short() {
		t.Skipf(format, args...)
	}
	t.Fatalf(format, args...)
}

// runInNamespace runs this test binary again, for this test alone. It calls started once the process runs.
func runInNamespace(t *testing.T, started func()) {
	t.Helper()
	limit := 8 * time.Minute
	if end, ok := t.Deadline(); ok {
		limit = max(limit, time.Until(end)-10*time.Second)
	}
	c := exec.Command(os.Args[0], "-test.run="+runPatternFor(t.Name(), flag.Lookup("test.run").Value.String()), "-test.v", "-test.count=1", "-test.timeout="+limit.String())
	flag.Visit(func(f *flag.Flag) { // such as -update
		if !strings.HasPrefix(f.Name, "test.") {
			c.Args = append(c.Args, "-"+f.Name+"="+f.Value.String())
		}
	})
	c.Env = append(os.Environ(), labTestEnvVar+"="+t.Name())
	c.SysProcAttr = &syscall.SysProcAttr{
		Cloneflags: syscall.CLONE_NEWNET | syscall.CLONE_NEWPID,
		Pdeathsig:  syscall.SIGKILL,
	}
	if os.Getuid() != 0 {
		c.SysProcAttr.Cloneflags |= syscall.CLONE_NEWUSER
		c.SysProcAttr.UidMappings = []syscall.SysProcIDMap{{ContainerID: 0, HostID: os.Getuid(), Size: 1}}
		c.SysProcAttr.GidMappings = []syscall.SysProcIDMap{{ContainerID: 0, HostID: os.Getgid(), Size: 1}}
	}
	var out bytes.Buffer
	c.Stdout, c.Stderr = &out, &out
	// Pdeathsig fires when the thread that started the child ends.
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	if err := c.Start(); err != nil {
		FailUnlessShort(t, "starting a process in new network and process namespaces: %v: run as root", err)
		return
	}
	started()
	err := c.Wait()
	var filtered strings.Builder
	for line := range strings.Lines(out.String()) {
		if line != "PASS\n" && !strings.HasPrefix(line, "=== ") {
			filtered.WriteString(line)
		}
	}
	t.Logf("in the namespace:\n%s", filtered.String())
	if err != nil {
		t.Fatalf("in the namespace: %v", err)
	}
	if !strings.Contains(out.String(), "--- PASS: "+t.Name()) {
		t.Fatal("in the namespace: the test did not run")
	}
}

// chosen returns a -test.run pattern that selects only the named test, with those of its subtests
// that the pattern run selects.
func runPatternFor(name, run string) string {
	levels := strings.Split(name, "/")
	exact := "^" + strings.ReplaceAll(regexp.QuoteMeta(name), "/", "$/^") + "$"
	var patterns []string
	for _, alternative := range splitPattern(run, '|') {
		elements := splitPattern(alternative, '/')
		n := min(len(levels), len(elements))
		if slices.EqualFunc(elements[:n], levels[:n], matchesLevel) {
			patterns = append(patterns, strings.Join(append([]string{exact}, elements[n:]...), "/"))
		}
	}
	return cmp.Or(strings.Join(patterns, "|"), exact)
}

// matchesLevel reports whether one element of a -test.run pattern matches one level of a test's name.
func matchesLevel(element, level string) bool {
	ok, err := regexp.MatchString(strings.ReplaceAll(element, " ", "_"), level)
	return ok && err == nil
}

// splitPattern splits a -test.run pattern at each sep outside brackets and parentheses, as package
// testing does.
func splitPattern(pattern string, sep byte) []string {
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

// Find finds a program, also where only root's PATH would, or a file.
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
	return "", fmt.Errorf("no program %s here", name)
}

// Program is Find for a program that Enter checked for.
func (l *Lab) ProgramPath(name string) string {
	l.Helper()
	path, err := FindProgram(name)
	if err != nil {
		l.Fatal(err)
	}
	return path
}

// Run runs a program to its end and gives its output.
func (l *Lab) Run(name string, args ...string) string {
	l.Helper()
	out, err := exec.Command(l.ProgramPath(name), args...).CombinedOutput()
	if err != nil {
		l.Fatalf("%s %s: %v\n%s", name, strings.Join(args, " "), err, out)
	}
	return string(out)
}

// Process is a program that goes on running.
type Process struct {
	Cmd     *exec.Cmd
	LogFile string        // the file with what it prints
	Done    chan struct{} // closed once it has ended and was waited for
	Err     error         // why it ended; read after Done
}

// Start starts a program in a session of its own; what it prints goes to a file that is shown if the test
// fails.
func (l *Lab) Start(name string, c *exec.Cmd) *Process {
	l.Helper()
	log, err := os.CreateTemp(l.Dir, name+"-*.log")
	if err != nil {
		l.Fatal(err)
	}
	defer log.Close()
	c.Stdout, c.Stderr = log, log
	c.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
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
			l.Logf("the end of what %s printed:\n%s", name, TailFile(p.LogFile, 40))
		}
	})
	return p
}

// End sends the process a signal and waits until it is gone.
func (p *Process) SignalAndWait(s syscall.Signal) {
	if !p.IsRunning() {
		return
	}
	_ = p.Cmd.Process.Signal(s) // an error means that it ended meanwhile
	<-p.Done
}

// Running says whether the process has not ended.
func (p *Process) IsRunning() bool {
	select {
	case <-p.Done:
		return false
	default:
		return true
	}
}

// Tail is the last lines of a file.
func TailFile(path string, lines int) string {
	text, err := os.ReadFile(path)
	if err != nil {
		return err.Error()
	}
	allLines := strings.Split(strings.TrimSuffix(string(text), "\n"), "\n")
	return strings.Join(allLines[max(0, len(allLines)-lines):], "\n")
}

// ErrStop tells Eventually that waiting longer is of no use.
var ErrStopWaiting = errors.New("no use waiting")

// Eventually tries until there is no error, and fails the test with the last one when the time is over.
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
			l.Fatalf("%s: not within %v: %v", desc, timeout, err)
		}
		time.Sleep(backoff)
		backoff = min(2*backoff, 100*time.Millisecond)
	}
}

// Write writes a file below the lab's directory and gives its path.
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
