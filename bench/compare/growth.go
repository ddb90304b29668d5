//go:build linux

package main

import (
	"context"
	"crypto/rand"
	"fmt"
	"io"
	"os"
	"time"
)

// measureGrowth reports the costs of one node at three sizes. Three in ten domains are delegated,
// and each has three fake keys, as after its first rotation.
func measureGrowth() {
	printHeader("Growth", "Domains", "Memory | Writes a second | First answer after a crash when quiet | "+
		"After a burst | One backup")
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

		ctx := context.Background()
		backup := must(os.Create(dir + "/backup"))
		snapshot := must(client.GetBackup(ctx))
		size := must(io.Copy(backup, snapshot))
		check(snapshot.Close())
		check(backup.Close())
		stop(node)
		check(os.RemoveAll(dir))
		fmt.Printf("| %d | %.0f MiB | %.0f | %.1f s | %.1f s | %d MiB |\n",
			n, memory, set.rate.mean(), quietStartup.Seconds(), burstStartup.Seconds(),
			size>>20)
	}
}

// crashAndRestart kills the only node right after a write, and starts it again. It returns the idle
// node, and the time until it answered with that write.
func crashAndRestart(node server, write func(name, value string)) (server, time.Duration) {
	const name = "restart." + platformZone
	value := rand.Text()
	write(name, value)
	stop(node)
	began := time.Now()
	node = start(node.name, "", bothCPUs, *binDir+"/authd", "serve", "--config", node.name+".toml")
	waitForAnswer(nodeDNSPort, name, value)
	startup := time.Since(began)
	write(name, "elected") // a restore does not wait for a leader
	node.waitUntilIdle()
	return node, startup
}
