//go:build linux

package main

import (
	"fmt"
	"log"
	"os"
	"os/exec"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sys/unix"
)

const (
	waitTimeout  = 30 * time.Minute
	pollInterval = 250 * time.Millisecond
	// releaseDelay is long enough for an idle node to collect its garbage and release the memory. With
	// many domains, that would slow the server whose turn is next.
	releaseDelay = 7 * time.Second
)

// A server is a running program.
type server struct {
	name    string
	address string // in the form that its client needs
	pids    []int  // of the processes whose costs count, without their descendants
}

// start starts a server on the given CPUs. Its output goes to the file NAME.log.
func start(name, address, cpus string, command ...string) server {
	output := must(os.Create(strings.ReplaceAll(name, "/", "-") + ".log"))
	defer output.Close()
	cmd := exec.Command("taskset", append([]string{"-c", cpus}, command...)...)
	cmd.Stdout = output
	cmd.Stderr = output
	check(cmd.Start())
	go func() {
		if err := cmd.Wait(); cmd.ProcessState.ExitCode() > 0 {
			log.Fatalf("%s: %v; see %s", name, err, output.Name())
		}
	}()
	return server{name, address, []int{cmd.Process.Pid}}
}

// stop kills servers.
func stop(servers ...server) {
	for _, s := range servers {
		for _, pid := range s.processes() {
			unix.Kill(pid, unix.SIGKILL)
		}
		s.waitForExit()
	}
}

func (s server) waitForExit() {
	waitFor(s.name+" to exit", func() bool { return unix.Kill(s.pids[0], 0) != nil })
}

// waitUntilIdle waits for the end of the work that follows a start. Heartbeats alone can take
// several percent of a virtual core.
func (s server) waitUntilIdle() {
	waitFor(s.name+" to become idle", func() bool {
		pids := s.processes()
		before := cpuTime(pids)
		time.Sleep(time.Second)
		return cpuTime(pids)-before < 150*time.Millisecond
	})
}

// waitForSocket waits until s has created its Unix socket, and is idle.
func (s server) waitForSocket() {
	waitFor("the socket of "+s.name, func() bool {
		_, err := os.Stat(s.address)
		return err == nil
	})
	s.waitUntilIdle()
}

// processes returns s.pids and their descendants.
func (s server) processes() []int {
	pids := slices.Clone(s.pids)
	for i := 0; i < len(pids); i++ {
		children, _ := exec.Command("pgrep", "-P", strconv.Itoa(pids[i])).Output() // fails if there are none
		for child := range strings.FieldsSeq(string(children)) {
			pids = append(pids, must(strconv.Atoi(child)))
		}
	}
	return pids
}

// memory returns the proportional set size in MiB, in which shared pages count once.
func (s server) memory() series {
	kiB := 0.0
	for _, pid := range s.processes() {
		kiB += numberAfter("Pss:", readFile(fmt.Sprintf("/proc/%d/smaps_rollup", pid)))
	}
	return series{s.name, []float64{kiB / 1024}}
}

// cpuTime returns the time that processes have run, in the kernel or not.
func cpuTime(pids []int) (sum time.Duration) {
	for _, pid := range pids {
		var t unix.Timespec
		check(unix.ClockGettime(int32(^pid<<3|2), &t)) // as clock_getcpuclockid(3) computes it
		sum += time.Duration(t.Nano())
	}
	return sum
}

func waitFor(what string, isDone func() bool) {
	for start := time.Now(); !isDone(); time.Sleep(pollInterval) {
		if time.Since(start) > waitTimeout {
			log.Fatal("timed out waiting for ", what)
		}
	}
}

// run runs a program and returns its output.
func run(program string, args ...string) string {
	output, err := exec.Command(program, args...).CombinedOutput()
	if err != nil {
		log.Fatalf("%s %s: %v\n%s", program, args, err, output)
	}
	return string(output)
}

// withVersion appends to name the first version number that a program prints.
func withVersion(name, program string, args ...string) string {
	return name + " " + regexp.MustCompile(`\d+(\.\d+)+`).FindString(run(program, args...))
}

// numberAfter returns the integer that follows label in text.
func numberAfter(label, text string) float64 {
	match := regexp.MustCompile(label + `\s+(\d+)`).FindStringSubmatch(text)
	if match == nil {
		log.Fatalf("no %q in:\n%s", label, text)
	}
	return must(strconv.ParseFloat(match[1], 64))
}

func readFile(name string) string { return string(must(os.ReadFile(name))) }
func writeFile(name, text string) { check(os.WriteFile(name, []byte(text), 0o600)) }
