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
	"runtime/debug"
	"syscall"
	"time"
)

// measureGrowth reports the costs of one node at three sizes. Three in ten domains are delegated,
// and each has three fake keys, as after its first rotation.
func measureGrowth() {
	printHeader("Growth", "Domains", "Memory | Writes a second | First answer after a crash when quiet | "+
		"After a burst | One backup | Time to restore it | Peak memory in the restore | Disk after the restore")
	for _, n := range []int{*maxDomains / 100, *maxDomains / 10, *maxDomains} {
		dir := fmt.Sprint("growth-", n)
		generateCluster(dir, 1, n-n*3/10, n*3/10, "-bare")
		nodes, client := startCluster(dir, "authd", "http", bothCPUs)
		memory := nodes[0].memory().values[0]
		set := replicaSet{write: recordWriter(client)}
		node, quietStartup := crashAndRestart(nodes[0], set.write)
		for range 5 {
			set.rate.add(set.writesPerSecond())
		}
		node, burstStartup := crashAndRestart(node, set.write)

		value := rand.Text()
		set.write(probeName, value)
		backup := must(os.Create(dir + "/backup"))
		snapshot := must(client.GetBackup(context.Background()))
		size := must(io.Copy(backup, snapshot))
		check(snapshot.Close())
		check(backup.Close())
		stop(node)

		began := time.Now()
		peak := restoreBackup(node, backup.Name(), dir+"/authd/recovery.key")
		node = startAndWaitForAnswer(node, value)
		restore := time.Since(began)
		node.waitUntilIdle()
		peak = max(peak, numberAfter("VmHWM:", readFile(fmt.Sprintf("/proc/%d/status", node.pids[0])))/1024)
		disk := numberAfter("^", " "+run("du", "-sm", node.name)) // includes the data that was set aside
		stop(node)
		check(os.RemoveAll(dir))
		fmt.Printf("| %d | %.0f MiB | %.0f | %.1f s | %.1f s | %d MiB | %.1f s | %.0f MiB | %.0f MiB |\n",
			n, memory, set.rate.mean(), quietStartup.Seconds(), burstStartup.Seconds(),
			size>>20, restore.Seconds(), peak, disk)
	}
}

// probeName is the record whose value shows that a node has the latest write.
const probeName = "restart." + platformZone

// crashAndRestart kills the only node right after a write, and starts it again. It returns the idle
// node, and the time until it answered with that write.
func crashAndRestart(node server, write func(name, value string)) (server, time.Duration) {
	value := rand.Text()
	write(probeName, value)
	stop(node)
	began := time.Now()
	node = startAndWaitForAnswer(node, value)
	startup := time.Since(began)
	write(probeName, "elected") // later measurements must not include the election
	node.waitUntilIdle()
	return node, startup
}

// startAndWaitForAnswer starts a stopped node, and returns once it serves value at probeName.
func startAndWaitForAnswer(node server, value string) server {
	node = start(node.name, "", bothCPUs, *binDir+"/authd", "serve", "--config", node.name+".toml")
	waitForAnswer(nodeDNSPort, probeName, value)
	return node
}

// restoreBackup makes a stopped node the first of a new cluster. It returns the peak memory of
// "authd init" in MiB.
func restoreBackup(node server, backup, recoveryFile string) float64 {
	// A child's peak begins at its parent's, which earlier tables have raised, so reset that.
	debug.FreeOSMemory()
	writeFile("/proc/self/clear_refs", "5")

	cmd := exec.Command("taskset", "-c", bothCPUs, *binDir+"/authd", "init", "--restore", backup,
		"--replace", "--yes", "--no-start", "--config", node.name+".toml", "--recovery-file", recoveryFile,
		"--public-ip", "198.51.100.1")
	if output, err := cmd.CombinedOutput(); err != nil {
		log.Fatalf("%s: %v\n%s", cmd, err, output)
	}
	return float64(cmd.ProcessState.SysUsage().(*syscall.Rusage).Maxrss) / 1024
}
