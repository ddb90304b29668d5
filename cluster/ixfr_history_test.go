package cluster

import (
	"bytes"
	"net/netip"
	"slices"
	"strings"
	"testing"

	"authd/state"
	"authd/state/accounts"
	"authd/state/nodes"
	"authd/state/platform"
	"authd/zone/dnsdata"
)

// A secondary may ask any node for the changes since its serial, even if it got that serial from
// another node.
func TestStateAtSerial(t *testing.T) {
	runCluster(t, 1, func(t *testing.T, c *simCluster) {
		c.startAll()
		n := c.settle()
		seedPlatform(t, n)
		apex := parseName(t, "p-dns.test.")
		serial := func() uint32 { p, _ := n.State().PlatformConfig().ZoneByApex(apex); return p.Serial }
		record := func(i byte) state.Command {
			return state.SetRecords{
				PlatformApex: apex,
				RRsets: []dnsdata.RRset{
					{Owner: parseName(t, "www.p-dns.test."), Type: dnsdata.TypeA, TTL: 300, Data: [][]byte{{192, 0, 2, i}}},
				},
			}
		}
		commit := func(command state.Command) uint32 {
			t.Helper()
			results, _, err := n.Propose(timeoutContext(t, testTimeout), Actor{ID: "test"}, command)
			must(t, err)
			if results[0].Rejection != nil {
				t.Fatalf("command %T was rejected: %v", command, results[0].Rejection)
			}
			return serial()
		}
		if _, ok := n.StateAtSerial(apex, commit(record(1))); ok {
			t.Error("StateAtSerial() found a state without any secondary, want none kept")
		}
		commit(platform.PutSecondary{Name: "backup", Addresses: []netip.Addr{netip.MustParseAddr("203.0.113.53")},
			Secret: &nodes.Secret{Name: platform.SecondarySecretName("backup"), Sealed: make([]byte, 100)}})
		oldSerial := commit(record(2))
		newSerial := commit(record(3))
		st, ok := n.StateAtSerial(apex, oldSerial)
		if !ok {
			t.Fatalf("StateAtSerial(%d) found no state, want one", oldSerial)
		}
		removed, added, ok := n.State().Transfers().PlatformZoneChanges(st, apex)
		isSerialRecord := func(r dnsdata.RRset) bool { return strings.HasPrefix(r.Owner.String(), "_serial.") } // changes with every serial
		removed = slices.DeleteFunc(removed, isSerialRecord)
		added = slices.DeleteFunc(added, isSerialRecord)
		if !ok {
			t.Errorf("PlatformZoneChanges from serial %d to %d failed", oldSerial, newSerial)
		}
		if len(removed) != 1 || removed[0].Data[0][3] != 2 {
			t.Errorf("removed = %v, want 192.0.2.2", removed)
		}
		if len(added) != 1 || added[0].Data[0][3] != 3 {
			t.Errorf("added = %v, want 192.0.2.3", added)
		}
		if _, ok := n.StateAtSerial(apex, newSerial+1); ok {
			t.Error("StateAtSerial() found a state for a future serial, want none")
		}
		var snapshot bytes.Buffer
		must(t, n.State().WriteSnapshot(&snapshot))
		installSnapshot(t, n, snapshot.Bytes(), n.State().Index()+10)
		if _, ok := n.StateAtSerial(apex, oldSerial); ok {
			t.Error("StateAtSerial() found a state from before the snapshot, want none")
		}
		if _, ok := n.StateAtSerial(apex, newSerial); !ok {
			t.Error("StateAtSerial() did not find the snapshot's state")
		}
	})
}

func TestIXFRHistoryIsBounded(t *testing.T) {
	st := state.Empty()
	index := uint64(0)
	commit := func(command state.Command) {
		t.Helper()
		index++
		next, results, _ := st.Apply(index, []state.Entry{{At: 1, Command: command}})
		if results[0].Rejection != nil {
			t.Fatalf("command %T was rejected: %v", command, results[0].Rejection)
		}
		st = next
	}
	apex := parseName(t, "p-dns.test.")
	commit(platform.PutZone{Apex: apex, Contact: parseName(t, "hostmaster.p-dns.test.")})
	commit(platform.PutSecondary{Name: "backup", Addresses: []netip.Addr{netip.MustParseAddr("203.0.113.53")},
		Secret: &nodes.Secret{Name: platform.SecondarySecretName("backup"), Sealed: make([]byte, 100)}})
	var h ixfrHistory
	for i := range maxIXFRHistoryStates + 5 {
		commit(state.RaiseSerial{Apex: apex, ReportedSerial: uint32(i) + 100})
		h.record(st)
		commit(accounts.AddTenant{
			ID:   "t" + string(rune('a'+i%26)) + string(rune('a'+i/26%26)) + string(rune('a'+i/676)),
			Name: "x",
		})
		h.publish(st, 1)
	}
	if len(h.entries) != maxIXFRHistoryStates || h.entries[maxIXFRHistoryStates-1].Index() != st.Index() {
		t.Errorf("history has %d states up to index %d, want %d up to %d",
			len(h.entries), h.entries[len(h.entries)-1].Index(), maxIXFRHistoryStates, st.Index())
	}
	// A bulk rotation changes so many domains that only its last steps are kept.
	commit(state.RaiseSerial{Apex: apex, ReportedSerial: 1 << 20})
	h.publish(st, state.MaxDomainsPerIXFR)
	if len(h.entries) != 2 {
		t.Errorf("history has %d states after %d domains changed, want 2", len(h.entries), state.MaxDomainsPerIXFR)
	}
	commit(state.RaiseSerial{Apex: apex, ReportedSerial: 1 << 21})
	h.publish(st, state.MaxDomainsPerIXFR+1)
	if len(h.entries) != 1 || h.totalChangedDomains != state.MaxDomainsPerIXFR+1 {
		t.Errorf("history has %d states with %d changed domains, want only the current state",
			len(h.entries), h.totalChangedDomains)
	}
}
