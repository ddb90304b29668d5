package cluster

import (
	"fmt"
	"slices"
	"syscall"
	"testing"
	"time"

	"authd/cluster/state/accounts"
)

// BenchmarkVisibleOnAllThree measures the time from proposing a write until three nodes have
// applied it, with TLS over loopback and with fsync. It also measures the CPU usage of idle nodes.
//
//	go test ./cluster -run '^$' -bench Visible -benchtime 300x
func BenchmarkVisibleOnAllThree(b *testing.B) {
	c := newRealTimeCluster(b, 3)
	c.startAll()
	leader := c.waitLeader()
	addTenant(b, leader, "first")
	var latencies []time.Duration
	for i := 0; b.Loop(); i++ {
		b.StopTimer()
		time.Sleep(20 * time.Millisecond) // so that each write finds an idle cluster
		b.StartTimer()
		start := time.Now()
		_, index, err := leader.Propose(b.Context(), Actor{ID: "test"},
			accounts.AddTenant{ID: fmt.Sprintf("t%d", i), Name: "x"})
		must(b, err)
		for _, n := range c.nodes {
			must(b, n.WaitApplied(b.Context(), index))
		}
		latencies = append(latencies, time.Since(start))
	}
	b.StopTimer()
	slices.Sort(latencies)
	b.ReportMetric(milliseconds(latencies[len(latencies)/2]), "p50-ms")
	b.ReportMetric(milliseconds(latencies[len(latencies)*99/100]), "p99-ms")
	b.ReportMetric(idleCPUPercent(5*time.Second)/3, "idle-%core/node")
	b.ReportMetric(0, "ns/op")
}

func milliseconds(d time.Duration) float64 { return float64(d) / float64(time.Millisecond) }

// idleCPUPercent sleeps for d and returns the percentage of one core that this process used
// meanwhile.
func idleCPUPercent(d time.Duration) float64 {
	before, start := processCPUTime(), time.Now()
	time.Sleep(d)
	return 100 * float64(processCPUTime()-before) / float64(time.Since(start))
}

// processCPUTime returns the user and system CPU time that this process has used.
func processCPUTime() time.Duration {
	var u syscall.Rusage
	if err := syscall.Getrusage(syscall.RUSAGE_SELF, &u); err != nil {
		return 0
	}
	return time.Duration(u.Utime.Nano() + u.Stime.Nano())
}

// BenchmarkGroupCommit measures the write throughput with different numbers of concurrent writers.
func BenchmarkGroupCommit(b *testing.B) {
	for _, writers := range []int{1, 8, 64} {
		b.Run(fmt.Sprintf("writers-%d", writers), func(b *testing.B) {
			c := newRealTimeCluster(b, 3)
			c.startAll()
			leader := c.waitLeader()
			addTenant(b, leader, "first")
			work := make(chan int)
			done := make(chan struct{})
			for range writers {
				go func() {
					defer func() { done <- struct{}{} }()
					for i := range work {
						_, _, err := leader.Propose(b.Context(), Actor{ID: "test"},
							accounts.AddTenant{ID: fmt.Sprintf("t%d", i), Name: "x"})
						if err != nil {
							b.Error(err)
						}
					}
				}()
			}
			for i := 0; b.Loop(); i++ {
				work <- i
			}
			close(work)
			for range writers {
				<-done
			}
			b.ReportMetric(float64(b.N)/b.Elapsed().Seconds(), "writes/s")
		})
	}
}
