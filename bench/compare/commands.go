//go:build linux

package main

import (
	"context"
	"fmt"
	"log"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"time"
)

// measureCommands reports the costs of the commands that handle all domains, or many records.
func measureCommands() {
	check(os.Setenv("AUTHD_LAB_SIGNING", "1")) // for bench/data
	forEachSize("Commands", func(c *cluster, n int) {
		c.start(c.program, "https", bothCPUs)
		c.measureCommand("`backup save`", "backup", "save", c.dir+"/backup")
		c.measureCommand("`domain list`", "domain", "list")
		c.measureCommand("`domain list -o json`", "domain", "list", "-o", "json")
		c.measureCommand("`export`", "export", c.dir+"/export")
		list := writeImportFile(c.dir, n)
		c.measureCommand("An import's dry run, with 40% RSA keys", "domain", "import", list, "--dry-run")
		for _, numRecords := range []int{500, 4900} {
			c.measureZoneImport(numRecords)
		}
	})
}

// measureFollow reports the costs of the requests of "rotation show --follow", while an emergency
// waits for its revocations. Before that, the switches would hide them.
func measureFollow() {
	forEachSize("Following an emergency", func(c *cluster, _ int) {
		c.start(c.labProgram(), "https", bothCPUs)
		runEmergency(c.clients[0])
		c.nodes[0].waitUntilIdle()
		id := must(c.clients[0].ListRotations(context.Background()))[0].ID
		c.measureCommand("`rotation list`, which `--follow` polls", "rotation", "list")
		c.measureCommand("`rotation show`", "rotation", "show", id)
	})
}

// forEachSize prints a table for each of two sizes. It calls measure for each build, with a stopped
// node that has n domains, and uses TLS.
func forEachSize(heading string, measure func(c *cluster, n int)) {
	for _, n := range []int{*numDomains / 10, *numDomains} {
		template := generateTemplate(fmt.Sprint("commands-", n), 1, n-n/10, n/10, "-q=1")
		template.enableTLS()
		printHeader(fmt.Sprintf("%s: %d domains", heading, n), "Operation",
			"Build | Time | Node's CPU time | Node's peak memory | Client's CPU time | Client's peak memory")
		for _, b := range builds() {
			c := template.copyFor(b)
			measure(c, n)
			stop(c.nodes...)
			// After many deletions, ext4 would take longer to create the next build's files.
			check(os.Rename(c.dir, fmt.Sprint(b.name, "-", n)))
		}
	}
}

// measureCommand runs authd with args as root of the only node, and prints a row.
func (c *cluster) measureCommand(title string, args ...string) {
	node := c.nodes[0]
	cmd := exec.Command("taskset", append([]string{"-c", bothCPUs, c.program}, args...)...)
	cmd.Env = append(os.Environ(), "AUTHD_ADDR=unix:"+must(filepath.Abs(node.name+"/api.sock")))
	var stderr strings.Builder
	cmd.Stderr = &stderr
	// This resets the peaks. The client's starts at that of its parent.
	writeFile(fmt.Sprintf("/proc/%d/clear_refs", node.pids[0]), "5")
	writeFile("/proc/self/clear_refs", "5")
	before, began := cpuTime(node.pids), time.Now()
	if err := cmd.Run(); err != nil {
		log.Fatalf("%s: %v\n%s", cmd, err, &stderr)
	}
	elapsed := time.Since(began)
	nodeCPU := cpuTime(node.pids) - before
	nodeKiB := numberAfter("VmHWM:", readFile(fmt.Sprintf("/proc/%d/status", node.pids[0])))
	client := cmd.ProcessState
	clientKiB := client.SysUsage().(*syscall.Rusage).Maxrss
	fmt.Printf("| %s | %s | %.2f s | %.3f s | %.0f MiB | %.2f s | %d MiB |\n", title, c.name, elapsed.Seconds(),
		nodeCPU.Seconds(), nodeKiB/1024, (client.UserTime() + client.SystemTime()).Seconds(), clientKiB/1024)
	node.waitUntilIdle()
}

// writeImportFile writes a list of n new domains, and returns its path. Four in ten have a key from the
// export in dir.
func writeImportFile(dir string, n int) string {
	var b strings.Builder
	b.WriteString("tenant,domain,mode,pool,key_file,selector\n")
	for i := range n {
		key := ","
		if i < n*4/10 {
			files := must(filepath.Glob(fmt.Sprintf("%s/export/opendkim/keys/k%07d.test/*", dir, i)))
			key = must(filepath.Abs(files[0])) + ",old"
		}
		fmt.Fprintf(&b, "new%d,new%[1]d.test,cname,pool0,%s\n", i, key)
	}
	writeFile(dir+"/import.csv", b.String())
	return dir + "/import.csv"
}

// measureZoneImport imports n records into a new platform zone.
func (c *cluster) measureZoneImport(n int) {
	name := fmt.Sprintf("z%d.test", n)
	run(c.program, "zone", "add", name, "--no-used-for-new-domains", "--yes",
		"--addr", "unix:"+must(filepath.Abs(c.nodes[0].name+"/api.sock")))
	c.nodes[0].waitUntilIdle()
	var b strings.Builder
	for i := range n {
		fmt.Fprintf(&b, "h%d 300 A 192.0.2.1\n", i)
	}
	writeFile(name, b.String())
	c.measureCommand(fmt.Sprintf("Zone import, %d records", n), "record", "import", name, name, "--yes")
}
