//go:build lab

package e2e_test

import (
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"testing"
	"time"

	"authd/zone/zonetest"
)

// defaultDelegatedZones is the number of delegated zones unless AUTHD_LAB_DOMAINS is set.
const defaultDelegatedZones = 100_000

// TestManyDelegatedZonesAtOneSecondary has one Knot transfer all delegated zones, and prints the
// time, CPU and memory that this takes.
//
//	go test -tags lab -run ManyDelegatedZones -timeout 60m -v ./internal/e2e
func TestManyDelegatedZonesAtOneSecondary(t *testing.T) {
	zonetest.RequirePrograms(t, zonetest.SecondaryPrograms...)
	l := enterLab(t)
	if l == nil {
		return
	}
	total := defaultDelegatedZones
	if n, err := strconv.Atoi(os.Getenv("AUTHD_LAB_DOMAINS")); err == nil {
		total = n
	}
	f := startSecondaryLab(l)
	ids := f.importDomains(total, "delegated")
	f.restartWithClockOffset(standbyReadyDelay)
	m := &scaleBench{
		cluster:       f.cluster,
		numDomains:    total,
		processByNode: f.nodeProcesses,
		procDirs:      map[*zonetest.Process]string{},
	}
	latencies := startLatencySampler(l, f.dnsAddr(3), ids)
	time.Sleep(10 * time.Second)
	idle := m.totalCPUTime()
	time.Sleep(10 * time.Second)
	m.addRow("CPU time of the three idle nodes in 10 s", "", (m.totalCPUTime() - idle).String())

	zones := make([]string, total)
	for i := range zones {
		zones[i] = fmt.Sprintf("c%d.fleet.test", i)
	}
	latencies.markRotationStart(time.Now())
	start, before := time.Now(), m.totalCPUTime()
	knot := f.addSecondary("far", "knot", "192.0.2.61", "--serves-delegated-zones")
	m.processByNode[9] = knot.Process
	m.procDirs[knot.Process] = m.findProcDir("-c", filepath.Join(l.dir, "knot-192.0.2.61", "server.conf"))
	f.waitZonesTransferred(knot, zones, nil)
	m.addRow("initial transfer of all zones", "", fmt.Sprintf("%s; CPU time: nodes %s, Knot %s",
		time.Since(start).Round(time.Second), m.totalCPUTime()-before, m.cpuTime(9)))
	m.addRow("memory of Knot, and of a node", "",
		formatGiB(m.memoryKiB(9, "VmRSS"))+", "+formatGiB(m.memoryKiB(1, "VmRSS")))

	start = time.Now()
	f.mustRequest(1, "POST", "/v1/domains",
		map[string]any{"tenant": "acme", "from": "new.fleet.test", "mode": "delegated", "pool": "default"}, nil)
	f.waitZonesTransferred(knot, []string{"new.fleet.test"}, nil)
	m.addRow("a new customer's zone", "", time.Since(start).Round(10*time.Millisecond).String())

	old := make(map[string]uint32, total)
	for _, apex := range zones {
		serial, err := zonetest.QuerySerial(f.dnsAddr(1), apex)
		if err != nil {
			t.Fatal(err)
		}
		old[apex] = serial
	}
	start, before = time.Now(), m.totalCPUTime()
	knotBefore := m.cpuTime(9)
	f.mustRunCLI("rotation", "start-emergency", "--pool", "default", "--reason", "leaked", "--yes")
	f.waitZonesTransferred(knot, zones, old)
	m.addRow("emergency rotation of all domains, until Knot has the new keys",
		"", fmt.Sprintf("%s; CPU time: nodes %s, Knot %s",
			time.Since(start).Round(time.Second), m.totalCPUTime()-before, m.cpuTime(9)-knotBefore))
	latencies.stop()
	m.addRow("p99 query latency of a node, idle and during transfers", "",
		fmt.Sprintf("%s, %s", p99(latencies.latenciesBeforeRotation), p99(latencies.latenciesDuringRotation)))
	t.Logf("%d zones\n\n| What | Aim | Measured |\n|---|---|---|\n%s", total, m.resultsTable.String())
}

// totalCPUTime returns the CPU time that the three nodes have used together.
func (m *scaleBench) totalCPUTime() (sum time.Duration) {
	m.Helper()
	for i := 1; i <= numLabNodes; i++ {
		sum += m.cpuTime(i)
	}
	return sum
}

// waitZonesTransferred waits until s has the same serial as node 1 for each zone, and that serial
// differs from the one in old.
func (f *secondaryLab) waitZonesTransferred(s *labSecondary, zones []string, old map[string]uint32) {
	f.Helper()
	pending := zones
	f.eventually(30*time.Minute, fmt.Sprintf("%s to transfer %d zones", s.name, len(zones)), func() error {
		for len(pending) > 0 {
			want, err := zonetest.QuerySerial(f.dnsAddr(1), pending[0])
			if err != nil {
				return err
			}
			got, err := zonetest.QuerySerial(s.Address+":53", pending[0])
			if err != nil || got != want || want == old[pending[0]] {
				return fmt.Errorf("%d zones left; %s has serial %d, want %d, error %v",
					len(pending), pending[0], got, want, err)
			}
			pending = pending[1:]
		}
		return nil
	})
}
