package main

import (
	"bufio"
	"bytes"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"time"

	"github.com/hashicorp/raft"
	raftboltdb "github.com/hashicorp/raft-boltdb/v2"
)

// noopFSM is a Raft state machine that does nothing.
type noopFSM struct{}

func (noopFSM) Apply(*raft.Log) any                  { return nil }
func (noopFSM) Restore(io.ReadCloser) error          { return nil }
func (noopFSM) Snapshot() (raft.FSMSnapshot, error)  { return noopFSM{}, nil }
func (noopFSM) Persist(sink raft.SnapshotSink) error { return sink.Close() }
func (noopFSM) Release()                             {}
func (noopFSM) ApplyBatch(logs []*raft.Log) []any    { return make([]any, len(logs)) }

// raftAddress returns the listen address of a node. Its port is 7540 plus the node's ID.
func raftAddress(id string) raft.ServerAddress { return raft.ServerAddress("127.0.0.1:754" + id) }
func raftMember(id string) raft.Server {
	return raft.Server{ID: raft.ServerID(id), Address: raftAddress(id)}
}

// measureRaft measures hashicorp/raft alone: three processes with plain TCP, synced BoltDB and an
// empty state machine. The clients are goroutines in the leader's process.
func (b *benchmark) measureRaft() error {
	dir, err := b.makeSubdir("raft")
	if err != nil {
		return err
	}
	self, err := os.Executable()
	if err != nil {
		return err
	}
	var followers []*process
	for _, id := range []string{"2", "3"} {
		p, err := startProcess(filepath.Join(b.dir, "raft-"+id+".log"), self, "raft-node", id, dir)
		if err != nil {
			return err
		}
		defer p.stop()
		followers = append(followers, p)
	}
	cmd := exec.Command(self, "raft-node", "1", dir)
	cmd.Env = append(os.Environ(), "RAFT_SECONDS="+b.duration.String())
	cmd.Stderr = os.Stderr
	out, err := cmd.Output()
	if err != nil {
		return fmt.Errorf("%w (%d followers ran)", err, len(followers))
	}
	lines := bufio.NewScanner(bytes.NewReader(out))
	for lines.Scan() {
		var clients int
		var rate float64
		if n, _ := fmt.Sscanf(lines.Text(), "%d %g", &clients, &rate); n == 2 {
			b.changeRateByLabel[fmt.Sprintf("raft, %d", clients)] = rate
			fmt.Printf("| raft, empty machine | %d | %.0f | | | | 0 |\n", clients, rate)
		}
	}
	return nil
}

func runRaftNode(id, dir string) error {
	c := raft.DefaultConfig()
	c.LocalID = raft.ServerID(id)
	c.LogLevel = "ERROR"
	c.BatchApplyCh = true
	c.MaxAppendEntries = 512
	if id != "1" { // let node 1 win the election
		c.HeartbeatTimeout = 10 * time.Second
		c.ElectionTimeout = 10 * time.Second
	}
	store, err := raftboltdb.NewBoltStore(filepath.Join(dir, id+".db"))
	if err != nil {
		return err
	}
	snapshots := raft.NewInmemSnapshotStore()
	transport, err := raft.NewTCPTransport(string(raftAddress(id)), nil, 3, 10*time.Second, os.Stderr)
	if err != nil {
		return err
	}
	members := raft.Configuration{Servers: []raft.Server{raftMember("1"), raftMember("2"), raftMember("3")}}
	if err := raft.BootstrapCluster(c, store, store, snapshots, transport, members); err != nil {
		return err
	}
	r, err := raft.NewRaft(c, noopFSM{}, store, store, snapshots, transport)
	if err != nil {
		return err
	}
	if id != "1" {
		select {} // run until the parent stops this process
	}
	if err := waitFor("node 1 to become leader", time.Minute, func() error {
		if r.State() != raft.Leader {
			return fmt.Errorf("state is %s", r.State())
		}
		return nil
	}); err != nil {
		return err
	}
	duration, err := time.ParseDuration(os.Getenv("RAFT_SECONDS"))
	if err != nil {
		return err
	}
	for _, clients := range []int{1, 8, 64} {
		fmt.Printf("%d %.1f\n", clients, measureApplyRate(r, clients, duration))
	}
	return r.Shutdown().Error()
}

// measureApplyRate returns the number of log entries applied per second. Each entry is about the
// size of a record change.
func measureApplyRate(r *raft.Raft, clients int, duration time.Duration) float64 {
	entry := []byte(strings.Repeat("r", 600))
	var mu sync.Mutex
	var wg sync.WaitGroup
	total, startTime := 0, time.Now()
	for range clients {
		wg.Go(func() {
			applied := 0
			for time.Since(startTime) < duration {
				if r.Apply(entry, 10*time.Second).Error() == nil {
					applied++
				}
			}
			mu.Lock()
			total += applied
			mu.Unlock()
		})
	}
	wg.Wait()
	return float64(total) / time.Since(startTime).Seconds()
}
