package keyusage

import (
	"context"
	"log/slog"
	"os"
	"slices"
	"testing"
	"time"

	"authd/cluster/state"
	"authd/cluster/state/accounts"
)

// node is a Record of a node without a cluster. The test moves its clock and its machine.
type node struct {
	*Tracker
	t       testing.TB
	c       Config
	at      int64
	machine state.State
}

// newNode is one that nobody has used yet.
func newNode(t testing.TB, at int64) *node {
	n := &node{t: t, at: at, machine: state.Empty()}
	n.c = Config{
		ID: "node-1", Dir: t.TempDir(), Context: t.Context(),
		State:         func() state.State { return n.machine },
		WaitApplied:   func(context.Context, uint64) error { return nil },
		IsSoleProcess: func() bool { return true }, WaitSoleProcess: func(context.Context) error { return nil },
		ServingNodes: func() []string { return []string{"node-1"} },
		Now:          func() time.Time { return time.Unix(n.at, 0) }, Logger: slog.New(slog.DiscardHandler),
	}
	n.Tracker = empty(n.c)
	return n
}

// open starts the node with what is on its disk.
func (n *node) open() {
	n.t.Helper()
	r, err := Open(n.c)
	must(n.t, err)
	n.Tracker = r
}

func (n *node) apply(commands ...state.Command) {
	n.t.Helper()
	entries := make([]state.Entry, len(commands))
	for i, c := range commands {
		entries[i] = state.Entry{At: n.at, Actor: "test", Command: c}
	}
	m, results, _ := n.machine.Apply(n.machine.Index()+1, entries)
	for i, r := range results {
		if r.Rejection != nil {
			n.t.Fatalf("%T: %v", commands[i], r.Rejection)
		}
	}
	n.machine = m
}

func must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func TestKeyUsageOutlivesARestartAndALossIsUnknown(t *testing.T) {
	const began, day = 1_800_000_000, secondsOfDay
	n := newNode(t, began)
	n.open()
	a := keyAsk{Domain: state.ID{1}, Key: 1, NameHash: 7, CreatedAt: began, CacheTTL: day}
	n.RecordDelivery(a.Domain, a.Key, mtaOf("signer-1"))
	n.asked[a.NameHash] = asked{}.plus(began, 7)

	n.at += day
	n.apply(accounts.AddTenant{ID: "later", Name: "later"})
	must(t, n.Close(true))
	must(t, n.MarkCleanShutdown()) // as the server does when it is the last to go
	n.at += day
	n.open()
	told := n.of(a, n.at)
	if told.CountedSince != began || told.LastQueryAt != began || told.DailyQueries[2] != 7 || told.LastDeliveryAt != began || len(told.Signers) != 1 {
		t.Errorf("after a clean stop %+v", told)
	}

	// A reload: the process before answers DNS until the next one does, and gives no keys any more.
	must(t, n.Close(true))
	n.at += 60
	n.open()
	if told = n.of(a, n.at); told.CountedSince != n.at || told.LastDeliveryAt != began || told.SignersIncomplete {
		t.Errorf("after a reload %+v", told)
	}

	must(t, n.Close(false))
	n.at += 3600
	n.open()
	told = n.of(a, n.at)
	if told.CountedSince != n.at || told.LastQueryAt != began || !told.SignersIncomplete {
		t.Errorf("after a crash %+v", told)
	}
	a.RetiredAt = n.at - 60 // which this node had not applied when it wrote last
	if told = n.of(a, n.at); told.LastDeliveryAt != n.at {
		t.Errorf("a key that was retired unseen: %+v", told)
	}
	a.RetiredAt = began // which it had
	if told = n.of(a, n.at); told.LastDeliveryAt != began {
		t.Errorf("a key known to retire: %+v", told)
	}

	data, err := os.ReadFile(n.path)
	must(t, err)
	data[len(data)-1] ^= 1
	must(t, os.WriteFile(n.path, data, 0o600))
	n.open()
	if told = n.of(a, n.at); told.CountedSince != n.at || told.LastQueryAt != 0 || told.LastDeliveryAt != n.at || len(told.Signers) != 0 {
		t.Errorf("after the file was damaged %+v", told)
	}
}

func TestKeyUsageOfAClockThatRanAheadCountsAsOfNow(t *testing.T) {
	const today, ahead = 1000 * secondsOfDay, 200 * secondsOfDay
	n := newNode(t, today+ahead)
	n.lost(today-60, n.at) // restarted with that clock
	n.RecordDelivery(state.ID{1}, 1, mtaOf("signer"))
	n.asked[7] = asked{}.plus(n.at, 3)
	n.at = today // set right

	ask := keyAsk{Domain: state.ID{1}, Key: 1, NameHash: 7, RetiredAt: today + secondsOfDay}
	if told := n.of(ask, today); told.LastDeliveryAt != today+ahead {
		t.Fatalf("%+v: the clock was not ahead, and this shows nothing", told)
	}
	n.CorrectFutureTimes(today)
	told := n.of(ask, today)
	if told.LastDeliveryAt != today+30 || told.LastQueryAt != today+30 || told.CountedSince != today+30 || told.Signers[0].FetchedAt != today+30 || told.DailyQueries[0] != 3 {
		t.Errorf("%+v, want all at the latest that it can have been", told)
	}
	n.CorrectFutureTimes(today + 60)
	if again := n.of(ask, today); again.LastDeliveryAt != told.LastDeliveryAt {
		t.Errorf("it moves on: %+v", again)
	}
}

func TestKeyUsageIsBounded(t *testing.T) {
	n := newNode(t, 1000)
	n.entries = maxHanded
	n.RecordDelivery(state.ID{1}, 1, mtaOf("one too many"))
	if len(n.handed.of(state.ID{1})) != 0 || n.since != 1000 || len(n.gaps) != 1 {
		t.Errorf("what found no room is not unknown: %+v", n.gaps)
	}
	for i := range int64(3 * maxGaps) {
		n.lost(i, i+1)
	}
	if len(n.gaps) > maxGaps || n.gaps[0].From != 0 || n.gaps[len(n.gaps)-1].Until != 3*maxGaps {
		t.Errorf("%d gaps: %v", len(n.gaps), n.gaps)
	}
}

// A mail server that says which keys it signs with may use an old key for long after it fetched the next one.
func TestMailServerWithANameCountsByItsWord(t *testing.T) {
	n := newNode(t, 1000)
	id, named := state.ID{1}, Signer{Token: "mta", Name: "mx-1"}
	ask := keyAsk{Domain: id, Key: 1, RetiredAt: 1005, CacheTTL: 3600, NewerKeys: []uint32{2}}
	for _, step := range []struct {
		what      string
		do        func()
		uses      bool
		handedOut int64
	}{
		{"it fetches the key", func() { n.RecordDelivery(id, 1, named) }, true, 1010},
		{"it fetches the next one", func() { n.RecordDelivery(id, 2, named) }, true, 1010},
		{"it says that it uses the next one", func() { n.RecordKeyDropped(id, 1, named) }, false, 1010},
		{"it goes back, as after a failed reload", func() { n.RecordDelivery(id, 1, named) }, true, 1040},
		{"it says again that it does not", func() { n.RecordKeyDropped(id, 1, named) }, false, 1040},
	} {
		n.at += 10
		step.do()
		told := n.of(ask, n.at)
		if len(told.Signers) != 1 || told.Signers[0].onOld(ask.CacheTTL, n.at) != step.uses || told.LastDeliveryAt != step.handedOut {
			t.Errorf("%s: %+v", step.what, told)
		}
		if onOld(named, slices.Clone(n.handed.of(id)[id]), ask, n.at) != step.uses {
			t.Errorf("%s: a rotation of many domains sees it otherwise", step.what)
		}
	}
}

// After a theft, the counts say what was signed for the token, also after a restart.
func TestSignedMailIsCountedByToken(t *testing.T) {
	const began = 1_800_000_000
	n := newNode(t, began)
	one, other := state.ID{1}, state.ID{200}
	stolen, honest := Signer{Token: "stolen"}, Signer{Token: "honest"}
	for range 3 {
		n.RecordSignature(other, 1, stolen)
	}
	n.RecordSignature(one, 1, stolen)
	n.RecordSignature(one, 2, stolen)
	n.RecordSignature(one, 2, honest)
	n.RecordDelivery(state.ID{7}, 1, stolen)
	must(t, n.Close(true))
	n.open()
	list, silent := n.SignatureCounts(t.Context(), "stolen", began)
	if want := []SignatureCount{{Domain: other, Signatures: 3, LastSignedAt: began}, {Domain: one, Signatures: 2, LastSignedAt: began}}; !slices.Equal(list, want) || len(silent) > 0 {
		t.Errorf("signed was %v, not %v; unheard %v", list, want, silent)
	}

	// Whatever others do, the counts stay, and a lost disk is named.
	for i := range maxSignedRows + 1 {
		n.RecordDelivery(state.ID{byte(i), byte(i >> 8), byte(i >> 16)}, 1, honest)
	}
	if list, _ := n.SignatureCounts(t.Context(), "stolen", 0); len(list) != 2 {
		t.Errorf("beside many keys of others, signed was %v", list)
	}
	must(t, os.Remove(n.path))
	n.at += 60
	n.open()
	n.RecordSignature(one, 1, stolen)
	if _, silent := n.SignatureCounts(t.Context(), "stolen", began); len(silent) != 1 {
		t.Error("nobody says that counts are lost")
	}
}
