//go:build linux

package main

import (
	"context"
	"crypto/rand"
	"fmt"
	"io"
	"log"
	"os"
	"os/exec"
	"syscall"
	"time"
)

// measureGrowth reports the costs of one node at three sizes.
func measureGrowth() {
	for _, n := range []int{*maxDomains / 100, *maxDomains / 10, *maxDomains} {
		printHeader(fmt.Sprintf("Growth: %d domains", n), "One node", comparisonColumns)
		compareBuilds(generateRotatedTemplate(n), func(c *cluster) []figure { return measureSize(c, n) })
	}
}

// generateRotatedTemplate returns a stopped node with n domains. Three in ten domains are
// delegated, and each has three fake keys, as after its first rotation.
func generateRotatedTemplate(n int) *cluster {
	return generateTemplate(fmt.Sprint("rotated-", n), 1, n-n*3/10, n*3/10, "-bare")
}

// measureSize returns the figures for a stopped cluster with n domains.
func measureSize(c *cluster, n int) []figure {
	c.start(c.program, "http", bothCPUs)
	client := c.clients[0]
	time.Sleep(releaseDelay)
	memory := c.nodes[0].memory().values[0]
	write := recordWriter(client)
	node, quietStartup := c.crashAndRestart(c.nodes[0], write)
	var rate series
	for range 5 {
		rate.add(writesPerSecond(write, numWriters, time.Second))
	}
	node, burstStartup := c.crashAndRestart(node, write)

	value := rand.Text()
	write(probeName, value)
	backup := must(os.Create(c.dir + "/backup"))
	snapshot := must(client.GetBackup(context.Background()))
	size := must(io.Copy(backup, snapshot))
	check(snapshot.Close())
	check(backup.Close())
	stop(node)

	restore, peak := c.restoreBackup(backup.Name(), value, "--replace")
	disk := numberAfter("^", " "+run("du", "-sm", node.name)) // includes the data that was set aside
	figures := []figure{
		{"Memory when idle", "%.0f MiB", memory},
		{"Writes a second (higher is better)", "%.0f", rate.mean()},
		{"First answer after a crash in a quiet period", "%.1f s", quietStartup.Seconds()},
		{"First answer after a crash in a burst of writes", "%.1f s", burstStartup.Seconds()},
		{"One backup", "%.0f MiB", float64(size) / (1 << 20)},
		{"First answer after the start of a restore with `--replace`", "%.1f s", restore.Seconds()},
		{"Peak memory in that restore", "%.0f MiB", peak},
		{"Disk after that restore", "%.0f MiB", disk},
	}
	if n < *maxDomains { // at the largest size, another restore takes too long
		check(os.RemoveAll(node.name))
		_, peak := c.restoreBackup(backup.Name(), value)
		figures = append(figures, figure{"Peak memory in a restore without old data", "%.0f MiB", peak})
	}
	return figures
}

// probeName is the record whose value shows that a node has the latest write.
const probeName = "restart." + platformZone

// crashAndRestart kills the only node right after a write, and starts it again. It returns the idle
// node, and the time until it answered with that write.
func (b build) crashAndRestart(node server, write writeFunc) (server, time.Duration) {
	value := rand.Text()
	write(probeName, value)
	stop(node)
	began := time.Now()
	node = b.startAndWaitForAnswer(node, value)
	startup := time.Since(began)
	write(probeName, "elected") // later measurements must not include the election
	node.waitUntilIdle()
	return node, startup
}

// startAndWaitForAnswer starts a stopped node, and returns once it serves value at probeName.
func (b build) startAndWaitForAnswer(node server, value string) server {
	node = start(node.name, node.address, bothCPUs, b.program, "serve", "--config", node.name+".toml")
	waitForAnswer(node.address, probeName, value)
	return node
}

// restoreBackup runs "authd init --restore" with the flags for the stopped node of c, and then starts
// and stops the node. It returns the time until that served value at probeName, and the peak memory
// of either program in MiB.
func (c *cluster) restoreBackup(backup, value string, flags ...string) (time.Duration, float64) {
	node := c.nodes[0]
	cmd := exec.Command("taskset", "-c", bothCPUs, c.program, "init", "--restore", backup,
		"--yes", "--no-start", "--config", node.name+".toml", "--recovery-file", c.dir+"/authd/recovery.key",
		"--public-ip", "198.51.100.1")
	cmd.Args = append(cmd.Args, flags...)
	began := time.Now()
	if output, err := cmd.CombinedOutput(); err != nil {
		log.Fatalf("%s: %v\n%s", cmd, err, output)
	}
	node = c.startAndWaitForAnswer(node, value)
	defer stop(node)
	elapsed := time.Since(began)
	node.waitUntilIdle()
	initKiB := float64(cmd.ProcessState.SysUsage().(*syscall.Rusage).Maxrss)
	nodeKiB := numberAfter("VmHWM:", readFile(fmt.Sprintf("/proc/%d/status", node.pids[0])))
	return elapsed, max(initKiB, nodeKiB) / 1024
}
