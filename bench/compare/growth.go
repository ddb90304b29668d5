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
	printHeader("Growth", "Domains", "Build | Memory | Writes a second | First answer after a crash when quiet | "+
		"After a burst | One backup | Time to restore it | Peak memory in the restore | Disk after the restore")
	for _, n := range []int{*maxDomains / 100, *maxDomains / 10, *maxDomains} {
		for _, c := range generateRotatedClusters(fmt.Sprint("growth-", n), n) {
			measureSize(c, n)
		}
	}
}

// generateRotatedClusters returns a stopped node with n domains for each build. Three in ten
// domains are delegated, and each has three fake keys, as after its first rotation.
func generateRotatedClusters(name string, n int) []*cluster {
	return generateClusters(name, 1, n-n*3/10, n*3/10, "-bare")
}

// measureSize prints the row for a stopped cluster with n domains, and removes its files.
func measureSize(c *cluster, n int) {
	c.start(c.program, "http", bothCPUs)
	client := c.clients[0]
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

	began := time.Now()
	peak := c.restoreBackup(node, backup.Name(), c.dir+"/authd/recovery.key")
	node = c.startAndWaitForAnswer(node, value)
	restore := time.Since(began)
	node.waitUntilIdle()
	peak = max(peak, numberAfter("VmHWM:", readFile(fmt.Sprintf("/proc/%d/status", node.pids[0])))/1024)
	disk := numberAfter("^", " "+run("du", "-sm", node.name)) // includes the data that was set aside
	stop(node)
	check(os.RemoveAll(c.dir))
	fmt.Printf("| %d | %s | %.0f MiB | %.0f | %.1f s | %.1f s | %d MiB | %.1f s | %.0f MiB | %.0f MiB |\n",
		n, c.name, memory, rate.mean(), quietStartup.Seconds(), burstStartup.Seconds(),
		size>>20, restore.Seconds(), peak, disk)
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

// restoreBackup makes a stopped node the first of a new cluster. It returns the peak memory of
// "authd init" in MiB.
func (b build) restoreBackup(node server, backup, recoveryFile string) float64 {
	cmd := exec.Command("taskset", "-c", bothCPUs, b.program, "init", "--restore", backup,
		"--replace", "--yes", "--no-start", "--config", node.name+".toml", "--recovery-file", recoveryFile,
		"--public-ip", "198.51.100.1")
	if output, err := cmd.CombinedOutput(); err != nil {
		log.Fatalf("%s: %v\n%s", cmd, err, output)
	}
	return float64(cmd.ProcessState.SysUsage().(*syscall.Rusage).Maxrss) / 1024
}
