package state

import (
	"bytes"
	"compress/gzip"
	"crypto/sha256"
	"encoding/binary"
	"fmt"
	"io"
	"net/netip"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"testing"

	"pgregory.net/rapid"

	"authd/cluster/state/apply"
	"authd/cluster/state/platform"
	"authd/zone"
)

const (
	// drawnRuns is the number of random logs in a file of testdata/history, each with about 140 commands.
	numRandomLogs = 20
	// drawnSum is how many bytes of the machine's hash follow each entry.
	stateHashLen = 8
)

// TestOldRandomLogsGiveTheSameMachine finds a rule that was changed without a storage version: nodes of two releases would then have different
// data, or answer differently. Each release has written random logs, and that of writeHistory, with a hash behind each entry: see sumOf.
func TestOldRandomLogsReplayIdentically(t *testing.T) {
	files, err := filepath.Glob(filepath.Join(historyDir, "drawn-*.gz"))
	if err != nil || len(files) == 0 {
		t.Fatalf("no random logs in %s: %v", historyDir, err)
	}
	for _, path := range files {
		t.Run(filepath.Base(path), func(t *testing.T) {
			data, st, index := readGzipFile(t, path), Empty(), uint64(0)
			for len(data) > 0 {
				size := binary.BigEndian.Uint32(data)
				if data = data[4:]; size == 0 { // the next log
					st, index = Empty(), 0
					continue
				}
				entries, err := DecodeBatch(data[:size])
				if err != nil {
					t.Fatal(err)
				}
				index++
				st, _, _ = st.Apply(index, entries)
				if data = data[size:]; !bytes.Equal(data[:stateHashLen], stateHash(st)) {
					t.Fatalf("entry %d gives another machine than in the release that wrote it. One of these has a new rule that does not ask for the storage version: %s", index, commandNames(entries))
				}
				data = data[stateHashLen:]
			}
		})
	}
}

func commandNames(entries []Entry) string {
	var names []string
	for _, e := range entries {
		names = append(names, commands[e.Command.Code()].name)
	}
	return strings.Join(names, ", ")
}

func readGzipFile(t *testing.T, path string) []byte {
	t.Helper()
	f, err := os.Open(path)
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	z, err := gzip.NewReader(f)
	if err != nil {
		t.Fatal(err)
	}
	data, err := io.ReadAll(z)
	if err != nil {
		t.Fatal(err)
	}
	return data
}

// appendDrawn adds an entry to such a log. m is the machine after it.
func appendHashedEntry(b, entry []byte, st State) []byte {
	return append(append(binary.BigEndian.AppendUint32(b, uint32(len(entry))), entry...), stateHash(st)...)
}

// sumOf is a hash of a machine and of all that DNS answers with it.
func stateHash(st State) []byte {
	h := sha256.New()
	_ = st.WriteSnapshot(h) // a hash takes all
	for p := range st.PlatformConfig().AllZones() {
		fmt.Fprint(h, p.ServedRRsets())
	}
	for d := range st.Domains(ID{}) {
		fmt.Fprint(h, st.ServedRRsets(d))
	}
	return h.Sum(nil)[:stateHashLen]
}

// writeDrawn writes logs of the newest storage version, and first the one that is there: see TestOldSnapshotsAndLogsOpen.
func writeRandomLogs(t *testing.T, log, path string) {
	t.Helper()
	st, first := Empty(), []byte(nil)
	for i, entries := range readLogFile(t, log) {
		entry, err := EncodeBatch(entries)
		if err != nil {
			t.Fatal(err)
		}
		st, _, _ = st.Apply(uint64(i)+1, entries)
		first = appendHashedEntry(first, entry, st)
	}
	draw := rapid.Custom(func(t *rapid.T) []byte {
		run := newRandomRun(t)
		for range batchesPerRun {
			run.applyRandomBatch()
		}
		return run.hashedLog
	})
	var out bytes.Buffer
	z := gzip.NewWriter(&out)
	_, _ = z.Write(append(first, 0, 0, 0, 0)) // into memory
	for seed := range numRandomLogs {
		_, _ = z.Write(append(draw.Example(seed), 0, 0, 0, 0))
	}
	if err := z.Close(); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(path, out.Bytes(), 0o644); err != nil {
		t.Fatal(err)
	}
}

// edges has what is just enough for a rule, and what is just not. So no number in a rule can change without a storage version.
func (f *fixture) applyBoundaryCases() {
	f.t.Helper()
	for _, wait := range []int64{0, linkRequestCooldown - 1, 1} {
		f.advanceClock(wait)
		f.mustApply(RequestSetupLink{testID(5)})
	}
	doneAt := f.now
	for _, offset := range []int64{0, minDoneAtChange - 1, minDoneAtChange} {
		f.mustApply(RecordVendorStatus{Name: "ses", Queue: &VendorQueue{5, doneAt + offset}})
	}

	// A known receiver and a new one say the same of two domains.
	f.advanceClock(hour) // reports are of whole days
	f.mustApply(newAddDomain(testID(94), "send.early.test", zone.ModeDelegated, "zeta"))
	f.mustApply(newAddDomain(testID(95), "send.late.test", zone.ModeDelegated, "zeta"))
	for _, tc := range []struct {
		id              ID
		days            int64 // after the one before
		passed, failed  uint32
		failedElsewhere uint32
	}{
		{testID(94), 0, 950, 50, 5}, {testID(95), 0, 949, 51, 5}, {testID(95), 0, 90, 0, 0}, {testID(94), 1, 0, 9, 0}, {testID(94), 1, 31, 10, 0},
		{testID(94), 5, 30, 10, 0}, {testID(95), 1, 0, 10, 0}, // a key is new for a week
		{testID(94), 13, 0, 10, 0}, {testID(94), 15, 0, 10, 0}, {testID(95), 0, 90, 0, 5}, {testID(95), 28, 90, 0, 5}, {testID(95), 1, 90, 0, 5},
	} {
		f.advanceClock(tc.days * day)
		for _, receiver := range []string{"large.test", "new.test"} {
			c := f.newReceiverReport(tc.id, receiver, 1, tc.passed, tc.failed)
			c.Domains[0].Failed = tc.failedElsewhere
			f.mustApply(c)
		}
	}

	// The customer has added one record, and needs another for the next key.
	f.mustApply(SetSettings{Settings: Settings{ClusterID: "test", Brand: "acme"}})
	f.mustApply(newAddDomain(testID(96), "asked.test", zone.ModeCNAME, "zeta"))
	f.observeKeyRecords(testID(96), ObservedRecord{Status: StatusFound, ProvesOwnership: true})
	f.advanceClock(20 * day)
	for f.domain(testID(96)).RecordRequestedAt == 0 {
		f.advanceClock(day)
		f.mustApply(RecordDNSCheck{ID: testID(96), Records: make([]ObservedRecord, f.domain(testID(96)).ObservedCount())})
	}

	hidden := SetSettings{Settings: Settings{ClusterID: "test", Brand: "acme", VerificationDisabled: true, Settings: platform.Settings{HiddenNodes: true}}}
	for i := range 2 {
		f.mustReject(hidden, apply.KindConflict, "hidden_nodes")
		label := "face" + strconv.Itoa(i)
		f.mustApply(platform.PutSecondary{Name: label, Addresses: []netip.Addr{netip.AddrFrom4([4]byte{203, 0, byte(i), 60})}, Secret: fakeTSIGSecret(label, 1), ServesDelegated: true})
		f.mustApply(platform.RecordSecondaryStatus{Name: label, Listed: new(true)})
	}
	f.mustApply(hidden)
	f.mustApply(SetSettings{Settings: Settings{ClusterID: "test", Brand: "acme", VerificationDisabled: true}})
}
