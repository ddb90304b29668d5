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

const secondsPerDay = 24 * 3600

// A testTracker is a Tracker without a cluster. The test controls its clock and its state.
type testTracker struct {
	*Tracker
	t     testing.TB
	c     Config
	clock int64
	st    state.State
}

// newTestTracker returns a node with an empty tracker and its clock set to at.
func newTestTracker(t testing.TB, at int64) *testTracker {
	n := &testTracker{t: t, clock: at, st: state.Empty()}
	n.c = Config{
		ID: "node-1", Dir: t.TempDir(), Context: t.Context(),
		State:        func() state.State { return n.st },
		WaitApplied:  func(context.Context, uint64) error { return nil },
		ServingNodes: func() []string { return []string{"node-1"} },
		Now:          func() time.Time { return time.Unix(n.clock, 0) }, Logger: slog.New(slog.DiscardHandler),
	}
	n.Tracker = newTracker(n.c)
	return n
}

// reloadFromDisk replaces the tracker with one loaded from disk, as in a restart.
func (n *testTracker) reloadFromDisk() {
	n.t.Helper()
	r, err := Open(n.c)
	must(n.t, err)
	n.Tracker = r
}

func (n *testTracker) apply(commands ...state.Command) {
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
	n := newTestTracker(t, start)
	n.reloadFromDisk()
	query := keyQuery{Domain: state.ID{1}, KeyID: 1, CreatedAt: start, SignerCacheTTL: day}
	n.RecordDelivery(query.Domain, query.KeyID, signerWithToken("signer-1"))

	n.clock += day
	n.apply(accounts.AddTenant{ID: "later", Name: "later"})
	must(t, n.Close(true))
	n.clock += day
	n.reloadFromDisk()
	got := n.localKeyReport(query, n.clock)
	if got.SignersIncomplete || got.LastDeliveryAt != start || len(got.Signers) != 1 {
		t.Errorf("after a clean shutdown, report = %+v, want the delivery preserved", got)
	}

	must(t, n.Close(false))
	n.clock += 3600
	n.reloadFromDisk()
	got = n.localKeyReport(query, n.clock)
	if !got.SignersIncomplete {
		t.Errorf("after a crash, report = %+v, want signers incomplete", got)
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
	n.reloadFromDisk()
	got = n.localKeyReport(query, n.clock)
	if got.LastDeliveryAt != n.clock || len(got.Signers) != 0 {
		t.Errorf("after file corruption, report = %+v, want no data and a possible delivery now", got)
	}
}

func TestKeysRetiredDuringClockLagCountAsUsed(t *testing.T) {
	const lagging, correct = 1000 * secondsPerDay, 1010 * secondsPerDay
	n := newTestTracker(t, lagging)
	n.RecordDelivery(state.ID{1}, 1, signerWithToken("signer"))
	n.RecordClockLag(lagging, correct)
	query := keyQuery{Domain: state.ID{1}, KeyID: 1, RetiredAt: lagging + secondsPerDay}
	if got := n.localKeyReport(query, correct).LastDeliveryAt; got != correct {
		t.Errorf("LastDeliveryAt = %d, want the end of the lag, %d", got, correct)
	}
}

func TestDeliveriesAndGapsAreBounded(t *testing.T) {
	n := newTestTracker(t, 1000)
	n.numDeliveries = maxDeliveries
	n.RecordDelivery(state.ID{1}, 1, signerWithToken("one too many"))
	if len(n.deliveries.shardFor(state.ID{1})) != 0 || len(n.gaps) != 1 {
		t.Errorf("after a delivery beyond the limit, gaps = %+v, want one gap and no stored delivery", n.gaps)
	}
	for i := range int64(3 * maxDataGaps) {
		n.recordGap(i, i+1)
	}
	if len(n.gaps) > maxDataGaps || n.gaps[0].From != 0 || n.gaps[len(n.gaps)-1].Until != 3*maxDataGaps {
		t.Errorf("got %d gaps %v, want at most maxDataGaps that span the whole period", len(n.gaps), n.gaps)
	}
}

// A named signer may use an old key long after it fetched the next one, so only its own reports
// count.
func TestNamedSignerUsageFollowsItsReports(t *testing.T) {
	n := newTestTracker(t, 1000)
	id := state.ID{1}
	named := Signer{TokenID: "mta", Name: "mx-1"}
	query := keyQuery{Domain: id, KeyID: 1, RetiredAt: 1005, SignerCacheTTL: 3600, NewerKeyIDs: []uint32{2}}
	for _, step := range []struct {
		name           string
		do             func()
		wantInUse      bool
		wantDeliveryAt int64
	}{
		{"fetches the key", func() { n.RecordDelivery(id, 1, named) }, true, 1010},
		{"fetches the next key", func() { n.RecordDelivery(id, 2, named) }, true, 1010},
		{"reports that it dropped the key", func() { n.RecordSignerDroppedKey(id, 1, named) }, false, 1010},
		{"reverts, as after a failed reload", func() { n.RecordDelivery(id, 1, named) }, true, 1040},
		{"reports again that it dropped the key", func() { n.RecordSignerDroppedKey(id, 1, named) }, false, 1040},
	} {
		n.clock += 10
		step.do()
		got := n.localKeyReport(query, n.clock)
		if len(got.Signers) != 1 || got.Signers[0].usesOldKey(query.SignerCacheTTL, n.clock) != step.wantInUse || got.LastDeliveryAt != step.wantDeliveryAt {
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
	n := newTestTracker(t, start)
	domainA, domainB := state.ID{1}, state.ID{200}
	stolen := Signer{TokenID: "stolen"}
	honest := Signer{TokenID: "honest"}
	for range 3 {
		n.RecordSignature(domainB, 1, stolen)
	}
	n.RecordSignature(domainA, 1, stolen)
	n.RecordSignature(domainA, 2, stolen)
	n.RecordSignature(domainA, 2, honest)
	n.RecordDelivery(state.ID{7}, 1, stolen)
	must(t, n.Close(true))
	n.reloadFromDisk()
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
	n.reloadFromDisk()
	n.RecordSignature(domainA, 1, stolen)
	if _, unreported := n.SignatureCounts(t.Context(), "stolen", start); len(unreported) != 1 {
		t.Errorf("after the file was lost, unreported nodes = %v, want one", unreported)
	}
}
