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

// manyZones is how many customers delegated. AUTHD_LAB_DOMAINS makes it another number.
const manyZones = 100_000

// TestManyDelegatedZonesAtOneSecondary has one Knot copy the zones of all customers who delegated, and prints how long that
// takes, and what it costs:
//
//	go test -tags lab -run ManyDelegatedZones -timeout 60m -v ./internal/e2e
func TestManyDelegatedZonesAtOneSecondary(t *testing.T) {
	zonetest.RequirePrograms(t, zonetest.SecondaryPrograms...)
	l := enterLab(t)
	if l == nil {
		return
	}
	total := manyZones
	if n, err := strconv.Atoi(os.Getenv("AUTHD_LAB_DOMAINS")); err == nil {
		total = n
	}
	f := lead(l)
	tokens := f.fleetOf(total, "delegated")
	f.later(fleetReady)
	m := &million{cluster: f.cluster, total: total, run: f.nodes, dirs: map[*zonetest.Process]string{}}
	asked := newSampler(l, f.dns(3), tokens)
	time.Sleep(10 * time.Second)
	idle := m.cpus()
	time.Sleep(10 * time.Second)
	m.row("processors of the three nodes, idle, in 10 s", "", (m.cpus() - idle).String())

	zones := make([]string, total)
	for i := range zones {
		zones[i] = fmt.Sprintf("c%d.fleet.test", i)
	}
	asked.mark(time.Now())
	began, before := time.Now(), m.cpus()
	knot := f.add("far", "knot", "192.0.2.61", "--delegated")
	m.run[9] = knot.Process
	m.dirs[knot.Process] = m.find("-c", filepath.Join(l.dir, "knot-192.0.2.61", "server.conf"))
	f.copied(knot, zones, nil)
	m.row("the first copy of all zones", "", fmt.Sprintf("%s; processors: nodes %s, Knot %s", time.Since(began).Round(time.Second), m.cpus()-before, m.cpu(9)))
	m.row("memory of Knot, and of a node", "", gib(m.memory(9, "VmRSS"))+", "+gib(m.memory(1, "VmRSS")))

	began = time.Now()
	f.call(1, "POST", "/v1/domains", map[string]any{"tenant": "acme", "domain": "new.fleet.test", "mode": "delegated", "pool": "default"}, nil)
	f.copied(knot, []string{"new.fleet.test"}, nil)
	m.row("a new customer's zone", "", time.Since(began).Round(10*time.Millisecond).String())

	old := make(map[string]uint32, total)
	for _, apex := range zones {
		serial, err := zonetest.QuerySerial(f.dns(1), apex)
		if err != nil {
			t.Fatal(err)
		}
		old[apex] = serial
	}
	began, before = time.Now(), m.cpus()
	copying := m.cpu(9)
	f.call(1, "POST", "/v1/rotations", map[string]any{
		"scope": map[string]any{"pool": "default"}, "emergency": true, "old": "revoke", "reason": "leaked",
	}, nil)
	f.copied(knot, zones, old)
	m.row("an emergency of all domains, until Knot has the new keys", "", fmt.Sprintf("%s; processors: nodes %s, Knot %s",
		time.Since(began).Round(time.Second), m.cpus()-before, m.cpu(9)-copying))
	asked.stop()
	m.row("p99 of a node's answers, idle and since", "", fmt.Sprintf("%s, %s", p99(asked.idle), p99(asked.busy)))
	t.Logf("%d zones\n\n| What | Aim | Measured |\n|---|---|---|\n%s", total, m.table.String())
}

// cpus is what the three nodes have used.
func (m *million) cpus() (sum time.Duration) {
	m.Helper()
	for i := 1; i <= labNodes; i++ {
		sum += m.cpu(i)
	}
	return sum
}

// copied waits until a secondary has the zones as a node has them, with other serials than the old ones.
func (f *followed) copied(s *follower, zones []string, old map[string]uint32) {
	f.Helper()
	left := zones
	f.eventually(30*time.Minute, fmt.Sprintf("%s has copied %d zones", s.name, len(zones)), func() error {
		for len(left) > 0 {
			want, err := zonetest.QuerySerial(f.dns(1), left[0])
			if err != nil {
				return err
			}
			got, err := zonetest.QuerySerial(s.Address+":53", left[0])
			if err != nil || got != want || want == old[left[0]] {
				return fmt.Errorf("%d zones left; %s has serial %d, want %d, error %v", len(left), left[0], got, want, err)
			}
			left = left[1:]
		}
		return nil
	})
}
