package cluster

import (
	"bytes"
	"fmt"
	"sync"
	"testing"

	"github.com/hashicorp/raft"

	"authd/state"
	"authd/state/accounts"
	"authd/zone"
	"authd/zone/dnsdata"
)

// Write responses and confirmations rely on the state's index. DNS answers and the applied index on
// disk must therefore never be behind it.
func TestStatePublishedAfterAnswersAndAppliedIndex(t *testing.T) {
	runCluster(t, 1, func(t *testing.T, c *simCluster) {
		c.startAll()
		n := c.settle()
		seedPlatform(t, n)
		id := addDomain(t, n, "send.customer.test.")
		owner := parseName(t, "n.send.customer.test.")
		value := func(st state.State) string {
			d, _ := st.Domain(id)
			if len(d.Records) == 0 {
				return ""
			}
			return string(d.Records[0].Data[0][1:])
		}
		stop := make(chan struct{})
		var reader sync.WaitGroup
		reader.Go(func() {
			dns := zone.NewResponder(n.ZoneIndex(), "")
			for {
				select {
				case <-stop:
					return
				default:
				}
				st := n.State()
				applied := n.disk.Applied.Get().AppliedIndex
				answer := lookupTXT(dns, owner)
				if applied < st.Index() {
					t.Errorf("state is at index %d, but the applied index is only %d", st.Index(), applied)
					return
				}
				if want := value(st); answer < want {
					t.Errorf("state at index %d has %q, but the DNS answer is the older %+v", st.Index(), want, answer)
					return
				}
			}
		})
		defer reader.Wait()
		defer close(stop)
		for i := range 400 {
			text := fmt.Sprintf("%04d", i)
			r := dnsdata.RRset{
				Owner: owner,
				Type:  dnsdata.TypeTXT,
				TTL:   60,
				Data:  [][]byte{append([]byte{byte(len(text))}, text...)},
			}
			results, _, err := n.Propose(timeoutContext(t, testTimeout),
				Actor{ID: "test"}, state.SetRecords{Domain: id, RRsets: []dnsdata.RRset{r}})
			must(t, err)
			if results[0].Rejection != nil {
				t.Fatalf("SetRecords was rejected: %v", results[0].Rejection)
			}
		}
	})
}

// The new index must be durable before the state is replaced, so that a restart cannot go back
// behind a published state.
func TestSnapshotInstallPersistsBeforePublishing(t *testing.T) {
	runCluster(t, 1, func(t *testing.T, c *simCluster) {
		n := c.openNode("node-1")
		var snapshot bytes.Buffer
		must(t, state.Empty().WriteSnapshot(&snapshot))
		writes := 0
		beforeWrite := func() error {
			writes++
			if n.State().Index() == 10 {
				t.Error("the new state was published too early")
			}
			return nil
		}
		n.diskFaultHooks.applied.Store(&beforeWrite)
		installSnapshot(t, n, snapshot.Bytes(), 10)
		n.diskFaultHooks.applied.Store(nil)
		if pos := n.disk.Applied.Get(); pos.AppliedIndex != 10 || pos.InstalledSnapshotIndex != 10 {
			t.Errorf("disk position = %+v, want the snapshot at index 10", pos)
		}
		if got := n.disk.Applied.NumUnsynced(); got != 0 {
			t.Errorf("NumUnsynced() = %d, want 0", got)
		}
		if writes == 0 || n.State().Index() != 10 {
			t.Errorf("got %d writes of the position and the state index %d, want some and 10", writes, n.State().Index())
		}
	})
}

// A node whose log lacks entries that it had applied may receive an older snapshot, followed by the
// later entries.
func TestEntriesAfterOlderSnapshotAreApplied(t *testing.T) {
	runCluster(t, 1, func(t *testing.T, c *simCluster) {
		c.startAll()
		c.settle()
		addTenants(t, c.leader(), "gone", 5)
		c.stop("node-1")
		n := c.openNode("node-1")
		var snapshot bytes.Buffer
		must(t, state.Empty().WriteSnapshot(&snapshot))
		installSnapshot(t, n, snapshot.Bytes(), 2)
		data, err := state.EncodeBatch([]state.Entry{{At: 1, Command: accounts.AddTenant{ID: "after", Name: "x"}}})
		must(t, err)
		n.fsm.Apply(&raft.Log{Index: 3, Term: 1, Type: raft.LogCommand, Data: data})
		wantTenants(t, n, "after")
	})
}
