package main

import (
	"bytes"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"time"
)

// clockTick is the unit of the times in /proc. USER_HZ is 100 on every architecture that Go
// supports.
const clockTick = 10 * time.Millisecond

// descendantCPUTime returns the CPU time used so far by all descendants of this process, which are
// the servers being measured. Processes that have exited are not counted.
func descendantCPUTime() time.Duration {
	type process struct {
		parent  int
		cpuTime time.Duration
	}
	all := make(map[int]process)
	files, _ := filepath.Glob("/proc/[0-9]*/stat")
	for _, file := range files {
		text, err := os.ReadFile(file)
		if err != nil {
			continue // the process has exited
		}
		// The command name in parentheses may contain any character; see proc(5).
		nameEnd := bytes.LastIndexByte(text, ')')
		fields := strings.Fields(string(text[nameEnd+1:]))
		intField := func(i int) int { n, _ := strconv.Atoi(fields[i]); return n }
		pid, _ := strconv.Atoi(filepath.Base(filepath.Dir(file)))
		all[pid] = process{parent: intField(1), cpuTime: time.Duration(intField(11)+intField(12)) * clockTick}
	}
	var total time.Duration
	for pid, p := range all {
		for parent := p.parent; pid != os.Getpid() && parent != 0; parent = all[parent].parent {
			if parent == os.Getpid() {
				total += p.cpuTime
				break
			}
		}
	}
	return total
}
