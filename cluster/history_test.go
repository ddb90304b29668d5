package cluster

import (
	"bytes"
	"net/netip"
	"slices"
	"strings"
	"testing"

	"authd/cluster/state"
	"authd/cluster/state/accounts"
	"authd/cluster/state/nodes"
	"authd/cluster/state/platform"
	"authd/zone"
)

// A secondary asks any node for what changed since its serial. Other nodes may have shown it a serial that this one
// passed within one publication.
func TestNodeKeepsTheMachinesThatSecondariesHave(t *testing.T) {
	c := newTestCluster(t, 1)
	c.startAll()
	n := c.leader()
	seed(t, n)
	apex := parseName(t, "p-dns.test.")
	serial := func() uint32 { p, _ := n.State().PlatformConfig().ZoneByApex(apex); return p.Serial }
	record := func(i byte) state.Command {
		return state.SetRecords{Apex: apex, Sets: []zone.RRset{{Owner: parseName(t, "www.p-dns.test."), Type: zone.TypeA, TTL: 300, Data: [][]byte{{192, 0, 2, i}}}}}
	}
	do := func(command state.Command) uint32 {
		t.Helper()
		results, _, err := n.Propose(within(t, ample), Actor{ID: "test"}, command)
		must(t, err)
		if results[0].Rejection != nil {
			t.Fatal(results[0].Rejection)
		}
		return serial()
	}
	if _, ok := n.StateAtSerial(apex, do(record(1))); ok {
		t.Error("machines are kept although nobody needs them")
	}
	do(platform.PutSecondary{Name: "backup", Addresses: []netip.Addr{netip.MustParseAddr("203.0.113.53")},
		Secret: &nodes.Secret{Name: platform.SecondarySecretName("backup"), Sealed: make([]byte, 100)}})
	had := do(record(2))
	now := do(record(3))
	m, ok := n.StateAtSerial(apex, had)
	if !ok {
		t.Fatalf("no machine with serial %d", had)
	}
	removed, added, ok := n.State().ZoneChanges(m, apex)
	ours := func(r zone.RRset) bool { return strings.HasPrefix(r.Owner.String(), "_serial.") } // it changes with each serial
	removed, added = slices.DeleteFunc(removed, ours), slices.DeleteFunc(added, ours)
	if !ok || len(removed) != 1 || removed[0].Data[0][3] != 2 || len(added) != 1 || added[0].Data[0][3] != 3 {
		t.Errorf("from %d to %d: %v, %v, %t", had, now, removed, added, ok)
	}
	if _, ok := n.StateAtSerial(apex, now+1); ok {
		t.Error("a machine with a serial that never was")
	}
	var snapshot bytes.Buffer
	must(t, n.State().WriteSnapshot(&snapshot))
	install(t, n, snapshot.Bytes(), n.State().Index()+10)
	if _, ok := n.StateAtSerial(apex, had); ok {
		t.Error("a machine from before the snapshot, from which the present one does not follow")
	}
	if _, ok := n.StateAtSerial(apex, now); !ok {
		t.Error("the machine of the snapshot is not there")
	}
}

func TestHistoryIsBounded(t *testing.T) {
	m := state.Empty()
	index := uint64(0)
	do := func(command state.Command) {
		t.Helper()
		index++
		next, results, _ := m.Apply(index, []state.Entry{{At: 1, Command: command}})
		if results[0].Rejection != nil {
			t.Fatal(results[0].Rejection)
		}
		m = next
	}
	apex := parseName(t, "p-dns.test.")
	do(platform.PutZone{Apex: apex, Contact: parseName(t, "hostmaster.p-dns.test.")})
	do(platform.PutSecondary{Name: "backup", Addresses: []netip.Addr{netip.MustParseAddr("203.0.113.53")},
		Secret: &nodes.Secret{Name: platform.SecondarySecretName("backup"), Sealed: make([]byte, 100)}})
	var h history
	for i := range maxHistory + 5 {
		do(state.RaiseSerial{Apex: apex, ReportedSerial: uint32(i) + 100})
		h.note(m)
		do(accounts.AddTenant{ID: "t" + string(rune('a'+i%26)) + string(rune('a'+i/26%26)) + string(rune('a'+i/676)), Name: "x"})
		h.publish(m, 1)
	}
	if len(h.all) != maxHistory || h.all[maxHistory-1].Index() != m.Index() {
		t.Errorf("%d machines up to index %d, want %d up to %d", len(h.all), h.all[len(h.all)-1].Index(), maxHistory, m.Index())
	}
	// A large rotation changes so many domains that only its last steps are worth their memory.
	do(state.RaiseSerial{Apex: apex, ReportedSerial: 1 << 20})
	h.publish(m, state.MaxChangedDomains)
	if len(h.all) != 2 {
		t.Errorf("%d machines after %d domains changed, want that one and the one before", len(h.all), state.MaxChangedDomains)
	}
	do(state.RaiseSerial{Apex: apex, ReportedSerial: 1 << 21})
	h.publish(m, state.MaxChangedDomains+1)
	if len(h.all) != 1 || h.domains != state.MaxChangedDomains+1 {
		t.Errorf("%d machines with %d changed domains, want the present one alone", len(h.all), h.domains)
	}
}
