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

	"authd/state/apply"
	"authd/state/platform"
	"authd/zone"
)

const (
	// numRandomLogs is the number of random logs in each drawn-*.gz file of testdata/history. Each
	// has about 140 commands.
	numRandomLogs = 20
	// stateHashLen is the length in bytes of the state hash that follows each entry.
	stateHashLen = 8
)

// TestOldRandomLogsReplayIdentically detects changes in behavior that are not gated by a storage
// version. Such a change would make nodes of different releases diverge in their data or DNS
// answers. Each storage version has random logs and the log of writeHistory, with a stateHash after
// each entry. It also has dense logs; see [denseLog].
func TestOldRandomLogsReplayIdentically(t *testing.T) {
	for version := MinStorageVersion.Number; version <= MaxStorageVersion; version++ {
		path := filepath.Join(historyDir, fmt.Sprintf("drawn-%d.gz", version))
		t.Run(filepath.Base(path), func(t *testing.T) {
			r := logReplayer{st: Empty()}
			for data := readGzipFile(t, path); len(data) > 0; {
				end := 4 + binary.BigEndian.Uint32(data)
				entry := data[4:end]
				data = data[end:]
				what, err := r.apply(t, entry)
				if err != nil {
					t.Fatalf("%v; %s", err, changeAdvice(version))
				}
				if len(entry) == 0 {
					continue
				}
				if !bytes.Equal(data[:stateHashLen], stateHash(r.st)) {
					t.Fatalf("state after entry %d differs from the recorded one; the behavior of %s has changed; %s",
						r.index, what, changeAdvice(version))
				}
				data = data[stateHashLen:]
			}
		})
	}
}

// A logReplayer applies the entries of recorded logs.
type logReplayer struct {
	st       State
	index    uint64
	restorer restorer
}

// apply applies an entry, and describes it. An empty entry begins another log, a single byte is a
// step of a [restorer], and all others are batches of commands.
func (r *logReplayer) apply(t testing.TB, entry []byte) (string, error) {
	switch len(entry) {
	case 0:
		r.st, r.index = Empty(), 0
		return "", nil
	case 1:
		r.st = r.restorer.apply(t, r.st, entry[0])
		return "a restore", nil
	}
	entries, err := DecodeBatch(entry)
	if err != nil {
		return "", err
	}
	r.index++
	r.st, _, _ = r.st.Apply(r.index, entries)
	return commandNames(entries), nil
}

// These are the steps of a [restorer].
const (
	stepSaveBackup = 's'
	stepRestore    = 'r'
)

// A restorer saves and restores the backups of a recorded log, so that the log reaches the states
// that follow a restore.
type restorer struct{ backup State }

func (r *restorer) apply(t testing.TB, st State, step byte) State {
	if step == stepSaveBackup {
		r.backup = st
		return st
	}
	next, err := r.backup.ForNewCluster(st.Time(), st.StorageVersion())
	if err != nil {
		t.Fatalf("ForNewCluster: %v", err)
	}
	return next
}

// withStateHashes returns entries in the format of a drawn-*.gz file.
func withStateHashes(t *testing.T, entries [][]byte) (b []byte) {
	r := logReplayer{st: Empty()}
	for _, entry := range entries {
		if _, err := r.apply(t, entry); err != nil {
			t.Fatal(err)
		}
		if len(entry) == 0 {
			b = append(b, 0, 0, 0, 0)
		} else {
			b = appendEntryWithStateHash(b, entry, r.st)
		}
	}
	return b
}

func commandNames(entries []Entry) string {
	var names []string
	for _, e := range entries {
		names = append(names, commandsByCode[e.Command.Code()].name)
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

// appendEntryWithStateHash appends a length-prefixed log entry to b, followed by the hash of st,
// the state after that entry.
func appendEntryWithStateHash(b, entry []byte, st State) []byte {
	return append(append(binary.BigEndian.AppendUint32(b, uint32(len(entry))), entry...), stateHash(st)...)
}

// stateHash returns a hash of the snapshot of st and of all records that st serves.
func stateHash(st State) []byte {
	h := sha256.New()
	_ = st.WriteSnapshot(h) // writing to a hash cannot fail
	for p := range st.PlatformConfig().AllZones() {
		fmt.Fprint(h, p.ServedRRsets())
	}
	for d := range st.Domains(ID{}) {
		fmt.Fprint(h, st.ServedRRsets(d))
	}
	return h.Sum(nil)[:stateHashLen]
}

// writeRandomLogs writes a gzip file to path. It contains the log in the file named log, followed
// by random and dense logs of the newest storage version. See TestOldSnapshotsAndLogsOpen.
func writeRandomLogs(t *testing.T, log, path string) {
	t.Helper()
	st, first := Empty(), []byte(nil)
	for i, entries := range readLogFile(t, log) {
		entry, err := EncodeBatch(entries)
		if err != nil {
			t.Fatal(err)
		}
		st, _, _ = st.Apply(uint64(i)+1, entries)
		first = appendEntryWithStateHash(first, entry, st)
	}
	draw := rapid.Custom(func(t *rapid.T) []byte {
		run := newRandomLogRun(t)
		for range batchesPerRun {
			run.applyRandomBatch()
		}
		return run.logWithStateHashes
	})
	var out bytes.Buffer
	z := gzip.NewWriter(&out)
	_, _ = z.Write(append(first, 0, 0, 0, 0)) // writing to a buffer cannot fail
	for seed := range numRandomLogs {
		_, _ = z.Write(append(draw.Example(seed), 0, 0, 0, 0))
	}
	_, _ = z.Write(withStateHashes(t, denseLogsToRecord(t)))
	if err := z.Close(); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(path, out.Bytes(), 0o644); err != nil {
		t.Fatal(err)
	}
}

// applyBoundaryCases applies commands on both sides of each threshold in the state machine, so that
// the recorded history detects a change to any of them.
func (f *fixture) applyBoundaryCases() {
	f.t.Helper()
	f.advanceClock(day)

	// A known receiver and a new one send identical reports about two domains.
	f.advanceClock(hour) // reports cover whole days
	f.mustApply(newAddDomain(testID(94), "send.early.test", zone.ModeDelegated, "zeta"))
	f.mustApply(newAddDomain(testID(95), "send.late.test", zone.ModeDelegated, "zeta"))
	for _, tc := range []struct {
		id              ID
		days            int64 // since the previous report
		passed, failed  uint32
		failedElsewhere uint32
	}{
		{testID(94), 0, 950, 50, 5},
		{testID(95), 0, 949, 51, 5},
		{testID(95), 0, 90, 0, 0},
		{testID(94), 1, 0, 9, 0},
		{testID(94), 1, 31, 10, 0},
		{testID(94), 5, 30, 10, 0},
		{testID(95), 1, 0, 10, 0}, // a key counts as new for a week
		{testID(94), 13, 0, 10, 0},
		{testID(94), 15, 0, 10, 0},
		{testID(95), 0, 90, 0, 5},
		{testID(95), 28, 90, 0, 5},
		{testID(95), 1, 90, 0, 5},
	} {
		f.advanceClock(tc.days * day)
		for _, receiver := range []string{"large.test", "new.test"} {
			c := f.newReceiverReport(tc.id, receiver, 1, tc.passed, tc.failed)
			c.Domains[0].Failed = tc.failedElsewhere
			f.mustApply(c)
		}
	}

	hidden := SetSettings{
		Settings: Settings{
			ClusterID:            "test",
			Brand:                "acme",
			VerificationDisabled: true,
			Settings:             platform.Settings{HideNodesBehindSecondaries: true},
		},
	}
	for i := range 2 {
		f.mustReject(hidden, apply.KindConflict, "hidden_primaries")
		label := "face" + strconv.Itoa(i)
		f.mustApply(platform.PutSecondary{
			Name:                 label,
			Addresses:            []netip.Addr{netip.AddrFrom4([4]byte{203, 0, byte(i), 60})},
			Secret:               fakeTSIGSecret(label, 1),
			ServesDelegatedZones: true,
		})
		f.mustApply(platform.RecordSecondaryStatus{Name: label, ListedInNS: new(true)})
	}
	f.mustApply(hidden)
	f.mustApply(SetSettings{Settings: Settings{ClusterID: "test", Brand: "acme", VerificationDisabled: true}})
}
