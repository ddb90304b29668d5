//go:build linux

package main

import (
	"context"
	"fmt"
	"io"
	"os"
	"time"
)

// measureGrowth reports the costs of one node at three sizes. Three in ten domains are delegated,
// and each has three fake keys, as after its first rotation.
func measureGrowth() {
	printHeader("Growth", "Domains", "Memory | Writes a second | First answer after a crash | One backup | "+
		"Time to restore it | Peak memory in the restore | Disk after the restore")
	for _, n := range []int{*maxDomains / 100, *maxDomains / 10, *maxDomains} {
		dir := fmt.Sprint("growth-", n)
		generateCluster(dir, 1, n-n*3/10, n*3/10, "-bare")
		nodes, client := startCluster(dir, "authd", "http", bothCPUs)
		memory := nodes[0].memory().values[0]
		set := replicaSet{write: recordWriter(client)}
		for range 5 {
			set.rate.add(set.writesPerSecond())
		}
		set.write("restart."+platformZone, "written")

		stop(nodes...)
		began := time.Now()
		node := start(nodes[0].name, "", bothCPUs, *binDir+"/authd", "serve", "--config", nodes[0].name+".toml")
		waitForAnswer(nodeDNSPort, "restart."+platformZone, "written")
		startup := time.Since(began)
		set.write("restart."+platformZone, "elected") // a restore does not wait for a leader
		node.waitUntilIdle()

		ctx := context.Background()
		backup := must(os.Create(dir + "/backup"))
		snapshot := must(client.GetBackup(ctx))
		size := must(io.Copy(backup, snapshot))
		check(snapshot.Close())
		must(backup.Seek(0, io.SeekStart))
		began = time.Now()
		check(client.RestoreBackup(ctx, backup, false, false))
		restore := time.Since(began)
		peak := numberAfter("VmHWM:", readFile(fmt.Sprintf("/proc/%d/status", node.pids[0]))) / 1024
		disk := numberAfter("^", " "+run("du", "-sm", nodes[0].name))
		stop(node)
		check(os.RemoveAll(dir))
		fmt.Printf("| %d | %.0f MiB | %.0f | %.1f s | %d MiB | %.1f s | %.0f MiB | %.0f MiB |\n",
			n, memory, set.rate.mean(), startup.Seconds(), size>>20, restore.Seconds(), peak, disk)
	}
}
