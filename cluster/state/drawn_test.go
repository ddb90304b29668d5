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
	drawnRuns = 20
	// drawnSum is how many bytes of the machine's hash follow each entry.
	drawnSum = 8
)

// TestOldRandomLogsGiveTheSameMachine finds a rule that was changed without a storage version: nodes of two releases would then have different
// data, or answer differently. Each release has written random logs, and that of writeHistory, with a hash behind each entry: see sumOf.
func TestOldRandomLogsGiveTheSameMachine(t *testing.T) {
	files, err := filepath.Glob(filepath.Join(history, "drawn-*.gz"))
	if err != nil || len(files) == 0 {
		t.Fatalf("no random logs in %s: %v", history, err)
	}
	for _, path := range files {
		t.Run(filepath.Base(path), func(t *testing.T) {
			data, m, index := unzipped(t, path), Empty(), uint64(0)
			for len(data) > 0 {
				size := binary.BigEndian.Uint32(data)
				if data = data[4:]; size == 0 { // the next log
					m, index = Empty(), 0
					continue
				}
				entries, err := DecodeBatch(data[:size])
				if err != nil {
					t.Fatal(err)
				}
				index++
				m, _, _ = m.Apply(index, entries)
				if data = data[size:]; !bytes.Equal(data[:drawnSum], sumOf(m)) {
					t.Fatalf("entry %d gives another machine than in the release that wrote it. One of these has a new rule that does not ask for the storage version: %s", index, namesOfCommands(entries))
				}
				data = data[drawnSum:]
			}
		})
	}
}

func namesOfCommands(entries []Entry) string {
	var names []string
	for _, e := range entries {
		names = append(names, commands[e.Command.Code()].name)
	}
	return strings.Join(names, ", ")
}

func unzipped(t *testing.T, path string) []byte {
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
func appendDrawn(b, entry []byte, m State) []byte {
	return append(append(binary.BigEndian.AppendUint32(b, uint32(len(entry))), entry...), sumOf(m)...)
}

// sumOf is a hash of a machine and of all that DNS answers with it.
func sumOf(m State) []byte {
	h := sha256.New()
	_ = m.WriteSnapshot(h) // a hash takes all
	for p := range m.PlatformConfig().AllZones() {
		fmt.Fprint(h, p.ServedRRsets())
	}
	for d := range m.Domains(ID{}) {
		fmt.Fprint(h, m.ServedRRsets(d))
	}
	return h.Sum(nil)[:drawnSum]
}

// writeDrawn writes logs of the newest storage version, and first the one that is there: see TestOldSnapshotsAndLogsOpen.
func writeDrawn(t *testing.T, log, path string) {
	t.Helper()
	m, first := Empty(), []byte(nil)
	for i, entries := range logged(t, log) {
		entry, err := EncodeBatch(entries)
		if err != nil {
			t.Fatal(err)
		}
		m, _, _ = m.Apply(uint64(i)+1, entries)
		first = appendDrawn(first, entry, m)
	}
	draw := rapid.Custom(func(t *rapid.T) []byte {
		run := newRun(t)
		for range batchesPerRun {
			run.batch()
		}
		return run.written
	})
	var out bytes.Buffer
	z := gzip.NewWriter(&out)
	_, _ = z.Write(append(first, 0, 0, 0, 0)) // into memory
	for seed := range drawnRuns {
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
func (w *world) edges() {
	w.t.Helper()
	for _, wait := range []int64{0, linkWantedPause - 1, 1} {
		w.later(wait)
		w.must(RequestSetupLink{tok(5)})
	}
	done := w.at
	for _, later := range []int64{0, doneAtMoves - 1, doneAtMoves} {
		w.must(RecordVendorStatus{Name: "ses", Queue: &VendorQueue{5, done + later}})
	}

	// A known receiver and a new one say the same of two domains.
	w.later(hour) // reports are of whole days
	w.must(domainOf(tok(94), "send.early.test", zone.ModeDelegated, "zeta"))
	w.must(domainOf(tok(95), "send.late.test", zone.ModeDelegated, "zeta"))
	for _, one := range []struct {
		id             ID
		days           int64 // after the one before
		passed, failed uint32
		others         uint32
	}{
		{tok(94), 0, 950, 50, 5}, {tok(95), 0, 949, 51, 5}, {tok(95), 0, 90, 0, 0}, {tok(94), 1, 0, 9, 0}, {tok(94), 1, 31, 10, 0},
		{tok(94), 5, 30, 10, 0}, {tok(95), 1, 0, 10, 0}, // a key is new for a week
		{tok(94), 13, 0, 10, 0}, {tok(94), 15, 0, 10, 0}, {tok(95), 0, 90, 0, 5}, {tok(95), 28, 90, 0, 5}, {tok(95), 1, 90, 0, 5},
	} {
		w.later(one.days * day)
		for _, receiver := range []string{"large.test", "new.test"} {
			c := w.reportOf(one.id, receiver, 1, one.passed, one.failed)
			c.Domains[0].Failed = one.others
			w.must(c)
		}
	}

	// The customer has added one record, and needs another for the next key.
	w.must(SetSettings{Settings: Settings{ClusterID: "test", Brand: "acme"}})
	w.must(domainOf(tok(96), "asked.test", zone.ModeCNAME, "zeta"))
	w.saw(tok(96), ObservedRecord{Status: StatusFound, ProvesOwnership: true})
	w.later(20 * day)
	for w.domain(tok(96)).RecordRequestedAt == 0 {
		w.later(day)
		w.must(RecordDNSCheck{ID: tok(96), Records: make([]ObservedRecord, w.domain(tok(96)).ObservedCount())})
	}

	hidden := SetSettings{Settings: Settings{ClusterID: "test", Brand: "acme", VerificationDisabled: true, Settings: platform.Settings{HiddenNodes: true}}}
	for i := range 2 {
		w.refuse(hidden, apply.KindConflict, "hidden_nodes")
		label := "face" + strconv.Itoa(i)
		w.must(platform.PutSecondary{Name: label, Addresses: []netip.Addr{netip.AddrFrom4([4]byte{203, 0, byte(i), 60})}, Secret: secondaryKey(label, 1), ServesDelegated: true})
		w.must(platform.RecordSecondaryStatus{Name: label, Listed: new(true)})
	}
	w.must(hidden)
	w.must(SetSettings{Settings: Settings{ClusterID: "test", Brand: "acme", VerificationDisabled: true}})
}
