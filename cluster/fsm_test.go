package cluster

import (
	"bytes"
	"fmt"
	"sync"
	"testing"

	"github.com/hashicorp/raft"

	"authd/cluster/state"
	"authd/cluster/state/accounts"
	"authd/cluster/state/audit"
	"authd/zone"
)

// Who finds an index in the machine may say that it is answered and will stay so: a
// write's reply and a confirmation do.
func TestMachineIsNeverAheadOfItsAnswersOrItsAppliedIndex(t *testing.T) {
	c := newTestCluster(t, 1)
	c.startAll()
	n := c.leader()
	seed(t, n)
	id := claim(t, n, "send.customer.test.")
	owner := parseName(t, "n.send.customer.test.")
	value := func(m state.State) string {
		d, _ := m.Domain(id)
		if len(d.Records) == 0 {
			return ""
		}
		return string(d.Records[0].Data[0][1:])
	}
	stop := make(chan struct{})
	var reading sync.WaitGroup
	reading.Go(func() {
		dns := zone.NewResponder(n.ZoneIndex(), "")
		for {
			select {
			case <-stop:
				return
			default:
			}
			m := n.State()
			applied, told := n.disk.Applied.Get().Index, askText(dns, owner)
			if applied < m.Index() {
				t.Errorf("the machine is at %d, the applied index at %d", m.Index(), applied)
				return
			}
			if want := value(m); told.Text < want {
				t.Errorf("the machine at %d has %q, and %+v is answered", m.Index(), want, told)
				return
			}
		}
	})
	defer reading.Wait()
	defer close(stop)
	for i := range 400 {
		text := fmt.Sprintf("%04d", i)
		r := zone.RRset{Owner: owner, Type: zone.TypeTXT, TTL: 60, Data: [][]byte{append([]byte{byte(len(text))}, text...)}}
		results, _, err := n.Propose(within(t, ample), Actor{ID: "test"}, state.SetRecords{Domain: id, Sets: []zone.RRset{r}})
		must(t, err)
		if results[0].Rejection != nil {
			t.Fatal(results[0].Rejection)
		}
	}
}

// Who follows the machine, as the audit files do, would take one that knows less for one
// that catches up, and check again after the next write. And no restart goes behind what was
// shown.
func TestMachineThatReplacesAnotherIsToldOfAndWrittenDownBeforeItIsShown(t *testing.T) {
	c := newTestCluster(t, 1)
	n := c.open("node-1")
	var snapshot bytes.Buffer
	must(t, state.Empty().WriteSnapshot(&snapshot))
	told := 0
	n.fsm.replaced = func(audit.Log) {
		told++
		on := n.disk.Applied.Get()
		if at := n.State().Index(); at == 10 || on.Index != 10 || on.RestoreIndex != 10 || n.disk.Applied.NumUnsynced() != 0 {
			t.Errorf("the machine is at %d, and on disk is %+v", at, on)
		}
	}
	install(t, n, snapshot.Bytes(), 10)
	if told != 1 || n.State().Index() != 10 {
		t.Errorf("told %d times, and the machine is at %d", told, n.State().Index())
	}
}

// Where a node's log lacks what it had applied it is sent a snapshot of before that, and
// what follows.
func TestEntriesAfterAnOlderSnapshotAreApplied(t *testing.T) {
	c := newTestCluster(t, 1)
	c.startAll()
	writeMany(t, c.leader(), "gone", 5)
	c.stop("node-1")
	n := c.open("node-1")
	var snapshot bytes.Buffer
	must(t, state.Empty().WriteSnapshot(&snapshot))
	install(t, n, snapshot.Bytes(), 2)
	data, err := state.EncodeBatch([]state.Entry{{At: 1, Command: accounts.AddTenant{ID: "after", Name: "x"}}})
	must(t, err)
	n.fsm.Apply(&raft.Log{Index: 3, Term: 1, Type: raft.LogCommand, Data: data})
	wantTenants(t, n, "after")
}
