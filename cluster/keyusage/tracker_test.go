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

// A testNode is a Tracker without a cluster. The test controls its clock and its state.
type testNode struct {
	*Tracker
	t     testing.TB
	c     Config
	clock int64
	st    state.State
}

// newTestNode returns a node with an empty tracker and its clock set to at.
func newTestNode(t testing.TB, at int64) *testNode {
	n := &testNode{t: t, clock: at, st: state.Empty()}
	n.c = Config{
		ID: "node-1", Dir: t.TempDir(), Context: t.Context(),
		State:         func() state.State { return n.st },
		WaitApplied:   func(context.Context, uint64) error { return nil },
		IsSoleProcess: func() bool { return true }, WaitSoleProcess: func(context.Context) error { return nil },
		ServingNodes: func() []string { return []string{"node-1"} },
		Now:          func() time.Time { return time.Unix(n.clock, 0) }, Logger: slog.New(slog.DiscardHandler),
	}
	n.Tracker = newTracker(n.c)
	return n
}

// open replaces the tracker with one loaded from disk, as in a restart.
func (n *testNode) open() {
	n.t.Helper()
	r, err := Open(n.c)
	must(n.t, err)
	n.Tracker = r
}

func (n *testNode) apply(commands ...state.Command) {
	n.t.Helper()
	entries := make([]state.Entry, len(commands))
	for i, c := range commands {
		entries[i] = state.Entry{At: n.clock, Actor: "test", Command: c}
	}
	next, results, _ := n.st.Apply(n.st.Index()+1, entries)
	for i, r := range results {
		if r.Rejection != nil {
			n.t.Fatalf("Apply(%T) = %v, want no rejection", commands[i], r.Rejection)
		}
	}
	n.st = next
}

func must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func TestUsageAfterRestartCrashAndCorruption(t *testing.T) {
	const start, day = 1_800_000_000, secondsPerDay
	n := newTestNode(t, start)
	n.open()
	query := keyQuery{Domain: state.ID{1}, Key: 1, NameHash: 7, CreatedAt: start, CacheTTL: day}
	n.RecordDelivery(query.Domain, query.Key, signerWithToken("signer-1"))
	n.queries[query.NameHash] = queryCounts{}.addQueries(start, 7)

	n.clock += day
	n.apply(accounts.AddTenant{ID: "later", Name: "later"})
	must(t, n.Close(true))
	must(t, n.MarkCleanShutdown()) // as the server does when no other process takes over
	n.clock += day
	n.open()
	got := n.localKeyReport(query, n.clock)
	if got.CountedSince != start || got.LastQueryAt != start || got.DailyQueries[2] != 7 || got.LastDeliveryAt != start || len(got.Signers) != 1 {
		t.Errorf("after a clean shutdown, report = %+v, want all counts and the delivery preserved", got)
	}

	// During a reload, the old process delivers no more keys, but answers DNS until the new one
	// starts.
	must(t, n.Close(true))
	n.clock += 60
	n.open()
	got = n.localKeyReport(query, n.clock)
	if got.CountedSince != n.clock || got.LastDeliveryAt != start || got.SignersIncomplete {
		t.Errorf("after a reload, report = %+v, want query counting restarted and deliveries complete", got)
	}

	must(t, n.Close(false))
	n.clock += 3600
	n.open()
	got = n.localKeyReport(query, n.clock)
	if got.CountedSince != n.clock || got.LastQueryAt != start || !got.SignersIncomplete {
		t.Errorf("after a crash, report = %+v, want query counting restarted, the last query kept and signers incomplete", got)
	}
	query.RetiredAt = n.clock - 60 // after the node's last save
	got = n.localKeyReport(query, n.clock)
	if got.LastDeliveryAt != n.clock {
		t.Errorf("for a key retired during the gap, report = %+v, want a possible delivery at the end of the gap", got)
	}
	query.RetiredAt = start // before the node's last save
	got = n.localKeyReport(query, n.clock)
	if got.LastDeliveryAt != start {
		t.Errorf("for a key retired before the gap, report = %+v, want the recorded delivery time", got)
	}

	data, err := os.ReadFile(n.path)
	must(t, err)
	data[len(data)-1] ^= 1
	must(t, os.WriteFile(n.path, data, 0o600))
	n.open()
	got = n.localKeyReport(query, n.clock)
	if got.CountedSince != n.clock || got.LastQueryAt != 0 || got.LastDeliveryAt != n.clock || len(got.Signers) != 0 {
		t.Errorf("after file corruption, report = %+v, want no data and a possible delivery now", got)
	}
}

func TestCorrectFutureTimesClampsRecordedTimes(t *testing.T) {
	const today, ahead = 1000 * secondsPerDay, 200 * secondsPerDay
	n := newTestNode(t, today+ahead)
	n.recordGap(today-60, n.clock) // a restart while the clock was ahead
	n.RecordDelivery(state.ID{1}, 1, signerWithToken("signer"))
	n.queries[7] = queryCounts{}.addQueries(n.clock, 3)
	n.clock = today // the clock is corrected

	query := keyQuery{Domain: state.ID{1}, Key: 1, NameHash: 7, RetiredAt: today + secondsPerDay}
	if got := n.localKeyReport(query, today); got.LastDeliveryAt != today+ahead {
		t.Fatalf("before the correction, report = %+v, want a delivery in the future", got)
	}
	n.CorrectFutureTimes(today)
	got := n.localKeyReport(query, today)
	if got.LastDeliveryAt != today+30 || got.LastQueryAt != today+30 || got.CountedSince != today+30 || got.Signers[0].FetchedAt != today+30 || got.DailyQueries[0] != 3 {
		t.Errorf("after CorrectFutureTimes, report = %+v, want all times clamped to 30s from now", got)
	}
	n.CorrectFutureTimes(today + 60)
	if again := n.localKeyReport(query, today); again.LastDeliveryAt != got.LastDeliveryAt {
		t.Errorf("after a second CorrectFutureTimes, report = %+v, want the delivery time unchanged", again)
	}
}

func TestDeliveriesAndGapsAreBounded(t *testing.T) {
	n := newTestNode(t, 1000)
	n.numDeliveries = maxDeliveries
	n.RecordDelivery(state.ID{1}, 1, signerWithToken("one too many"))
	if len(n.deliveries.shardFor(state.ID{1})) != 0 || n.countedSince != 1000 || len(n.gaps) != 1 {
		t.Errorf("after a delivery beyond the limit, gaps = %+v, want one gap, no stored delivery and query counting restarted", n.gaps)
	}
	for i := range int64(3 * maxGaps) {
		n.recordGap(i, i+1)
	}
	if len(n.gaps) > maxGaps || n.gaps[0].From != 0 || n.gaps[len(n.gaps)-1].Until != 3*maxGaps {
		t.Errorf("got %d gaps %v, want at most maxGaps that span the whole period", len(n.gaps), n.gaps)
	}
}

// A named signer may use an old key long after it fetched the next one, so only its own reports
// count.
func TestNamedSignerUsageFollowsItsReports(t *testing.T) {
	n := newTestNode(t, 1000)
	id := state.ID{1}
	named := Signer{Token: "mta", Name: "mx-1"}
	query := keyQuery{Domain: id, Key: 1, RetiredAt: 1005, CacheTTL: 3600, NewerKeys: []uint32{2}}
	for _, step := range []struct {
		name           string
		do             func()
		wantInUse      bool
		wantDeliveryAt int64
	}{
		{"fetches the key", func() { n.RecordDelivery(id, 1, named) }, true, 1010},
		{"fetches the next key", func() { n.RecordDelivery(id, 2, named) }, true, 1010},
		{"reports that it dropped the key", func() { n.RecordKeyDropped(id, 1, named) }, false, 1010},
		{"reverts, as after a failed reload", func() { n.RecordDelivery(id, 1, named) }, true, 1040},
		{"reports again that it dropped the key", func() { n.RecordKeyDropped(id, 1, named) }, false, 1040},
	} {
		n.clock += 10
		step.do()
		got := n.localKeyReport(query, n.clock)
		if len(got.Signers) != 1 || got.Signers[0].usesOldKey(query.CacheTTL, n.clock) != step.wantInUse || got.LastDeliveryAt != step.wantDeliveryAt {
			t.Errorf("%s: report = %+v, want one signer, in use %t, last delivery %d", step.name, got, step.wantInUse, step.wantDeliveryAt)
		}
		if signerUsesOldKey(named, slices.Clone(n.deliveries.shardFor(id)[id]), query, n.clock) != step.wantInUse {
			t.Errorf("%s: signerUsesOldKey() = %t, want %t", step.name, !step.wantInUse, step.wantInUse)
		}
	}
}

// After a token is stolen, the counts show what was signed with it, even after a restart.
func TestSignaturesAreCountedByToken(t *testing.T) {
	const start = 1_800_000_000
	n := newTestNode(t, start)
	domainA, domainB := state.ID{1}, state.ID{200}
	stolen := Signer{Token: "stolen"}
	honest := Signer{Token: "honest"}
	for range 3 {
		n.RecordSignature(domainB, 1, stolen)
	}
	n.RecordSignature(domainA, 1, stolen)
	n.RecordSignature(domainA, 2, stolen)
	n.RecordSignature(domainA, 2, honest)
	n.RecordDelivery(state.ID{7}, 1, stolen)
	must(t, n.Close(true))
	n.open()
	list, unreported := n.SignatureCounts(t.Context(), "stolen", start)
	if want := []SignatureCount{{Domain: domainB, Signatures: 3, LastSignedAt: start}, {Domain: domainA, Signatures: 2, LastSignedAt: start}}; !slices.Equal(list, want) || len(unreported) > 0 {
		t.Errorf("SignatureCounts() = %v, want %v; unreported nodes = %v, want none", list, want, unreported)
	}

	// Other tokens' deliveries do not displace the counts, and a node that lost its file is
	// reported.
	for i := range maxSignatureRows + 1 {
		n.RecordDelivery(state.ID{byte(i), byte(i >> 8), byte(i >> 16)}, 1, honest)
	}
	if list, _ := n.SignatureCounts(t.Context(), "stolen", 0); len(list) != 2 {
		t.Errorf("with many deliveries to other tokens, SignatureCounts() = %v, want 2 domains", list)
	}
	must(t, os.Remove(n.path))
	n.clock += 60
	n.open()
	n.RecordSignature(domainA, 1, stolen)
	if _, unreported := n.SignatureCounts(t.Context(), "stolen", start); len(unreported) != 1 {
		t.Errorf("after the file was lost, unreported nodes = %v, want one", unreported)
	}
}
