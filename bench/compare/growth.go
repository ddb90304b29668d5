//go:build linux

package main

import (
	"context"
	"crypto/rand"
	"fmt"
	"io"
	"log"
	"net/http"
	"os"
	"strings"
	"time"

	"authd/api"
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

		ctx := context.Background()
		backup := must(os.Create(dir + "/backup"))
		snapshot := must(client.GetBackup(ctx))
		size := must(io.Copy(backup, snapshot))
		check(snapshot.Close())
		must(backup.Seek(0, io.SeekStart))
		began := time.Now()
		check(client.RestoreBackup(ctx, backup, false, false))
		restore := time.Since(began)
		peak := numberAfter("VmHWM:", readFile(fmt.Sprintf("/proc/%d/status", node.pids[0]))) / 1024
		// The log has a copy of the backup, until a snapshot covers it.
		token := must(client.AddToken(ctx, api.AddTokenRequest{Role: "metrics"})).Secret
		waitFor("the snapshot after the restore", func() bool {
			time.Sleep(time.Second) // collecting the metrics competes with the snapshot
			return readMetric(string(token), "authd_raft_log_since_snapshot_bytes") < float64(size)/2
		})
		node.waitUntilIdle()
		disk := numberAfter("^", " "+run("du", "-sm", nodes[0].name))
		stop(node)
		check(os.RemoveAll(dir))
		fmt.Printf("| %d | %.0f MiB | %.0f | %.1f s | %.1f s | %d MiB | %.1f s | %.0f MiB | %.0f MiB |\n",
			n, memory, set.rate.mean(), quietStartup.Seconds(), burstStartup.Seconds(),
			size>>20, restore.Seconds(), peak, disk)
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

// readMetric returns a metric of the first node, which must have no labels.
func readMetric(token, name string) (value float64) {
	req := must(http.NewRequest(http.MethodGet, "http://"+nodeAPI+"/metrics", nil))
	req.Header.Set("Authorization", "Bearer "+token)
	resp := must(http.DefaultClient.Do(req))
	defer resp.Body.Close()
	_, rest, _ := strings.Cut(string(must(io.ReadAll(resp.Body))), "\n"+name+" ")
	if _, err := fmt.Sscan(rest, &value); err != nil {
		log.Fatalf("read %s from a response with status %d: %v", name, resp.StatusCode, err)
	}
	return value
}
