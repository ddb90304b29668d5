package state

import (
	"bufio"
	"bytes"
	"fmt"
	"runtime"
	"testing"

	"authd/state/accounts"
	"authd/zone"
)

func TestSummarizeSnapshot(t *testing.T) {
	f := newFixtureWithEverything(t)
	f.mustApply(accounts.AddTenant{ID: "departed", Name: "Departed"})
	f.mustApply(accounts.DeleteTenant{ID: "departed"})
	var b bytes.Buffer
	if err := f.st.WriteSnapshot(&b); err != nil {
		t.Fatal(err)
	}
	snapshot := b.Bytes()
	if got, err := SummarizeSnapshot(bytes.NewReader(snapshot)); err != nil || got != f.st.Summary() {
		t.Errorf("SummarizeSnapshot() = %+v, %v, want %+v", got, err, f.st.Summary())
	}
	damaged := map[string][]byte{"a trailing byte": append(bytes.Clone(snapshot), 0)}
	for i := MaxSnapshotHeaderSize; i < len(snapshot); i += 97 {
		flipped := bytes.Clone(snapshot)
		flipped[i] ^= 1
		damaged[fmt.Sprint("a flipped bit at ", i)] = flipped
		damaged[fmt.Sprint("its end at ", i)] = snapshot[:i]
	}
	for name, data := range damaged {
		if _, err := SummarizeSnapshot(bytes.NewReader(data)); err == nil {
			t.Errorf("SummarizeSnapshot accepts a snapshot with %s", name)
		}
	}
}

func TestSummarizeSnapshotAllocatesNothingForDomains(t *testing.T) {
	f := newFixture(t)
	f.mustApply(newAddDomain(testID(1), "customer.test", zone.ModeCNAME, "acme"))
	const numDomains = 20_000
	var b bytes.Buffer
	sw := &snapshotWriter{w: bufio.NewWriter(&b)}
	sw.writeHeader(f.st.StorageVersion().snapshotHeaderLine())
	sw.beginSection(sectionDomains)
	for range numDomains {
		f.st.domains.Scan(func(_ string, r storedDomain) bool { return sw.writeDomain(r) })
	}
	sw.writeTrailer()
	sw.w.Flush()

	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	got, err := SummarizeSnapshot(bytes.NewReader(b.Bytes()))
	runtime.ReadMemStats(&after)
	if err != nil || got.NumDomains != numDomains {
		t.Fatalf("SummarizeSnapshot() = %+v, %v, want %d domains", got, err, numDomains)
	}
	if n := after.TotalAlloc - before.TotalAlloc; n > 8*targetSnapshotFrameSize {
		t.Errorf("SummarizeSnapshot allocated %d bytes for a snapshot of %d, want a few frames", n, b.Len())
	}
}
