package state

import (
	"bufio"
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"net/netip"
	"reflect"
	"runtime"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/iotest"

	"authd/keys"
	"authd/state/accounts"
	"authd/state/platform"
	"authd/zone"
	"authd/zone/dnsdata"
)

// newFixtureWithEverything returns a fixture with at least one of everything that a snapshot
// contains.
func newFixtureWithEverything(t testing.TB) *fixture {
	f := newFixture(t)
	f.entryTemplate.Reason = "test"
	for _, c := range commandsCreatingEverything() {
		f.mustApply(c)
	}
	return f
}

// commandsCreatingEverything returns commands that, applied after bootstrapCommands, create one of
// everything.
func commandsCreatingEverything() []Command {
	apex := mustName("p-dns.test")
	long := testPoolSpec()
	long.DMARC = "v=DMARC1; p=none; rua=mailto:x@in.p-dns.example"
	for i := range 60 {
		long.SPF = append(long.SPF, fmt.Sprintf("ip4:198.51.%d.0/24", 100+i))
	}
	bound := newAddDomain(testID(3), "bound.test", zone.ModeCNAME, "acme")
	bound.BoundTargets = BoundTargets{Bounce: mustName("rp.old.p-dns.test")}
	bound.DMARC = "v=DMARC1; p=none; rua=mailto:x@in.p-dns.test"
	removed := newAddDomain(testID(4), "gone.test", zone.ModeCNAME, "acme")
	removed.BoundTargets = BoundTargets{Tracking: mustName("ct.old.p-dns.test")}
	imported := newAddDomain(testID(5), "send.brought.test", zone.ModeDelegated, "zeta")
	imported = asImport(imported, "old")
	imported.SigningScope = mustName("brought.test")
	keyID := DMARCKeyID(keys.Slot{Selector: "k1-" + testID(1).String()[:6], FirstSigned: startTime})
	fast := testPoolSpec()
	fast.RotationPolicy.Period /= 2
	return []Command{
		SetRecords{
			PlatformApex: apex,
			RRsets:       []dnsdata.RRset{mustRRset(`odd\200\000.p-dns.test`, dnsdata.TypeTXT, 300, "x")},
		},
		platform.PutPool{ID: "second", Spec: long},
		newAddDomain(testID(1), "send.customer.test", zone.ModeDelegated, "acme"),
		SetRecords{
			Domain: testID(1),
			RRsets: []dnsdata.RRset{mustRRset("www.send.customer.test", dnsdata.TypeA, 300, "192.0.2.1", "192.0.2.2")},
		},
		newAddDomain(testID(2), "customer.test", zone.ModeCNAME, "acme"),
		RecordWatermarks{startTime, startTime},
		StartRotation{testID(88), emergencyFor(testID(2), StolenSigned)},
		bound, removed, imported,
		DeleteDomain{ID: testID(4), Immediate: true},
		newAddDomain(testID(6), "customer.test", zone.ModeCNAME, "zeta"),
		DeleteDomain{ID: testID(6)},
		accounts.PatchTenant{ID: "zeta", Suspended: new(true)},
		accounts.AddAccessToken{
			Token: accounts.AccessToken{
				ID:             "a1",
				Hash:           [32]byte{1},
				Role:           accounts.RoleStaff,
				AllowedSubnets: []netip.Prefix{netip.MustParsePrefix("192.0.2.0/24")},
			},
		},
		platform.PutPool{ID: "default", Spec: fast}, // leaves a reschedule pending
		SetSettings{
			Settings: Settings{
				ClusterID:            "test",
				VerificationDisabled: true,
				Settings:             platform.Settings{DMARCReportHost: mustName("reports.p-dns.test")},
			},
		},
		RecordDMARCReport{7, startTime - day, startTime, []DMARCReportDomain{
			{testID(1), []DMARCReportKey{{keyID, 1200, 3, 2, VerdictPassing}}, 5,
				[]DMARCFailureSource{{netip.MustParseAddr("203.0.113.9"), 3}}},
			{Domain: testID(2)},
		}, "dmarc@receiver.test", 1},
	}
}

func TestSnapshotOfEmptyState(t *testing.T) {
	reloaded, err := ReadUntrustedSnapshot(bytes.NewReader(mustSnapshot(t, Empty())))
	if err != nil || reloaded.DomainCount() != 0 {
		t.Errorf("ReadUntrustedSnapshot = %d domains, %v; want 0, nil", reloaded.DomainCount(), err)
	}
	if diff := Empty().BuildDNSIndex().Diff(reloaded.BuildDNSIndex()); diff != nil {
		t.Errorf("DNS answers differ after a round trip: %v", diff)
	}
}

func TestReadSnapshotRejectsTruncation(t *testing.T) {
	data := mustSnapshot(t, newFixtureWithEverything(t).st)
	for n := range data {
		if n > 200 && n < len(data)-200 && n%13 != 0 {
			continue
		}
		_, err := ReadUntrustedSnapshot(bytes.NewReader(data[:n]))
		if err == nil || !strings.Contains(err.Error(), "truncated") {
			t.Fatalf("ReadUntrustedSnapshot of the first %d of %d bytes: error = %v, want a truncation error",
				n, len(data), err)
		}
	}
	if _, err := ReadUntrustedSnapshot(bytes.NewReader(append(bytes.Clone(data), 0))); err == nil {
		t.Error("ReadUntrustedSnapshot accepted a trailing byte")
	}
	if _, err := ReadUntrustedSnapshot(iotest.OneByteReader(bytes.NewReader(data))); err != nil {
		t.Errorf("ReadUntrustedSnapshot with one-byte reads: %v", err)
	}
	errDisk := errors.New("disk is broken")
	_, err := ReadUntrustedSnapshot(io.MultiReader(bytes.NewReader(data[:len(data)/2]), iotest.ErrReader(errDisk)))
	if !errors.Is(err, errDisk) {
		t.Errorf("ReadUntrustedSnapshot error = %v, want one that wraps %v", err, errDisk)
	}
}

func TestReadSnapshotDetectsBitFlips(t *testing.T) {
	data := mustSnapshot(t, newFixtureWithEverything(t).st)
	for i := range data {
		if i > 400 && i%11 != 0 {
			continue
		}
		corrupt := bytes.Clone(data)
		corrupt[i] ^= 1 << (i % 8)
		if _, err := ReadUntrustedSnapshot(bytes.NewReader(corrupt)); err == nil {
			t.Fatalf("ReadUntrustedSnapshot accepted a flipped bit in byte %d of %d", i, len(data))
		}
	}
}

func TestReadSnapshotErrorMessages(t *testing.T) {
	data := mustSnapshot(t, newFixtureWithEverything(t).st)
	newer := bytes.Replace(data, newestVersion.snapshotHeaderLine(),
		StorageVersion{MaxStorageVersion + 1, "v7.0.0"}.snapshotHeaderLine(), 1)
	other := append([]byte("something else\n"), data...)
	header := MinStorageVersion.snapshotHeaderLine()
	for name, c := range map[string]struct {
		snapshot []byte
		wantText string
	}{
		"newer storage version": {newer, "install authd v7.0.0"},
		"not a snapshot":        {other, "not a snapshot"},
		"empty":                 {nil, "truncated"},
		"unknown section": {assembleSnapshot(header, []snapshotFrame{{200, []byte("\x01x")}}),
			"install the release"},
		"sections out of order": {assembleSnapshot(header, []snapshotFrame{{sectionTenants, nil}, {sectionCore, nil}}),
			"section 1 follows section 5"},
	} {
		_, err := ReadUntrustedSnapshot(bytes.NewReader(c.snapshot))
		if err == nil || !strings.Contains(err.Error(), c.wantText) {
			t.Errorf("%s: ReadUntrustedSnapshot error = %v, want one containing %q", name, err, c.wantText)
		}
	}
}

func TestReadSnapshotDistrustsFrameLength(t *testing.T) {
	var head bytes.Buffer
	head.Write(MinStorageVersion.snapshotHeaderLine())
	head.WriteByte(sectionDomains)
	_ = binary.Write(&head, binary.BigEndian, [2]uint32{maxSnapshotFrameSize, 0})
	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	if _, err := ReadUntrustedSnapshot(&head); err == nil {
		t.Error("ReadUntrustedSnapshot accepted a frame without a body")
	}
	runtime.ReadMemStats(&after)
	if allocated := after.TotalAlloc - before.TotalAlloc; allocated > maxSnapshotFrameSize/2 {
		t.Errorf("ReadUntrustedSnapshot allocated %d bytes for an empty frame, want at most half of its claimed length",
			allocated)
	}
}

func TestWriteSnapshotReportsWriteError(t *testing.T) {
	st := newFixtureWithEverything(t).st
	size := len(mustSnapshot(t, st))
	for _, free := range []int{0, 10, size / 2, size - 1} {
		if err := st.WriteSnapshot(&limitedWriter{free}); !errors.Is(err, errDiskFull) {
			t.Errorf("WriteSnapshot with space for %d of %d bytes: error = %v, want errDiskFull", free, size, err)
		}
	}
}

var errDiskFull = errors.New("no space left")

type limitedWriter struct{ bytesLeft int }

func (lw *limitedWriter) Write(b []byte) (int, error) {
	if len(b) > lw.bytesLeft {
		n := lw.bytesLeft
		lw.bytesLeft = 0
		return n, errDiskFull
	}
	lw.bytesLeft -= len(b)
	return len(b), nil
}

// assembleSnapshot builds a snapshot from a header and frames, with valid checksums.
func assembleSnapshot(head []byte, frames []snapshotFrame) []byte {
	out := bytes.Clone(head)
	total := crc32.Checksum(head, castagnoli)
	emit := func(section byte, body []byte) {
		h := make([]byte, frameHeaderSize)
		h[0] = section
		binary.BigEndian.PutUint32(h[1:], uint32(len(body)))
		binary.BigEndian.PutUint32(h[5:], crc32.Update(crc32.Checksum(h[:5], castagnoli), castagnoli, body))
		total = crc32.Update(total, castagnoli, h)
		out = append(append(out, h...), body...)
	}
	for _, f := range frames {
		emit(f.section, f.body)
	}
	var end [12]byte
	binary.BigEndian.PutUint64(end[:], uint64(len(frames)))
	binary.BigEndian.PutUint32(end[8:], total)
	emit(sectionEnd, end[:])
	return out
}

// splitSnapshot returns the frames of a snapshot, without the end frame.
func splitSnapshot(t testing.TB, snapshot []byte) (frames []snapshotFrame) {
	header := len(MinStorageVersion.snapshotHeaderLine())
	r := &snapshotReader{
		r:         bufio.NewReader(bytes.NewReader(snapshot[header:])),
		headerCRC: crc32.Checksum(snapshot[:header], castagnoli),
	}
	for {
		f, err := r.nextFrame()
		if err != nil {
			t.Fatal(err)
		}
		if f.section == sectionEnd {
			return frames
		}
		frames = append(frames, f)
	}
}

// This test is for the race detector. Readers of a published state, dry runs and the writer all
// share its memory.
func TestConcurrentReadsAndAppliesShareState(t *testing.T) {
	f := newFixtureWithEverything(t)
	want := mustSnapshot(t, f.st)
	old := f.st
	var wg sync.WaitGroup
	for n := range uint64(3) {
		wg.Go(func() {
			for i := range 30 {
				next := old
				for k := range 3 {
					next, _, _ = next.Apply(uint64(100+k), []Entry{
						{
							At: f.now,
							Command: newAddDomain(testID(10_000+1000*n+uint64(10*i+k)),
								fmt.Sprintf("c%d-%d.test", i, k), zone.ModeCNAME, "acme"),
						},
					})
				}
				if next.DomainCount() != old.DomainCount()+3 {
					t.Errorf("DomainCount() = %d, want %d", next.DomainCount(), old.DomainCount()+3)
				}
			}
		})
		wg.Go(func() {
			for range 30 {
				var b bytes.Buffer
				if err := old.WriteSnapshot(&b); err != nil || !bytes.Equal(b.Bytes(), want) {
					t.Errorf("snapshot of the shared state changed (error: %v)", err)
				}
				for d := range old.Domains(ID{}) {
					old.ServedRRsets(d)
				}
				dueTasks(old, f.now+1000*day)
			}
		})
	}
	wg.Wait()
}

func TestMalformedRingsMakeDomainInvalid(t *testing.T) {
	f := newFixtureWithDomains(t, 2)
	for name, damage := range map[string]func(*Domain){
		"no ring":            func(d *Domain) { d.Rings = nil },
		"repeated algorithm": func(d *Domain) { d.Rings = append(d.Rings, d.Rings[0]) },
		"missing slot":       func(d *Domain) { d.Rings[0].Slots = d.Rings[0].Slots[:2] },
		"unknown stage":      func(d *Domain) { d.Rings[0].Slots[2].Stage = 9 },
		"two active keys":    func(d *Domain) { d.Rings[0].Slots[1].Stage = keys.Active },
	} {
		for d := range f.st.Domains(ID{}) {
			damage(d)
			if d.isValid() {
				t.Errorf("%s, mode %d: isValid() = true, want false", name, d.Mode)
			}
		}
	}
}

// FuzzDecodeBatch checks that every batch that decodes survives a round trip, applies
// deterministically without a panic, and leaves a consistent state.
func FuzzDecodeBatch(f *testing.F) {
	for i, c := range exampleCommands() {
		data, err := EncodeBatch([]Entry{
			{At: startTime, Actor: "a", Reason: "r", Command: c},
			{At: startTime + int64(i), Command: Reschedule{}},
		})
		if err != nil {
			f.Fatal(err)
		}
		f.Add(data)
	}
	fx := newFixtureWithEverything(f)
	f.Fuzz(func(t *testing.T, data []byte) {
		entries, err := DecodeBatch(data)
		if err != nil {
			return
		}
		encoded, err := EncodeBatch(entries)
		if err != nil {
			t.Fatalf("EncodeBatch of decoded entries: %v", err)
		}
		decoded, err := DecodeBatch(encoded)
		if err != nil {
			t.Fatalf("DecodeBatch of re-encoded entries: %v", err)
		}
		if reencoded, err := EncodeBatch(decoded); err != nil || !bytes.Equal(reencoded, encoded) {
			t.Fatalf("encoding is not stable: %v", err)
		}
		next, results, _ := fx.st.Apply(99, entries)
		other, otherResults, _ := fx.st.Apply(99, decoded)
		if !reflect.DeepEqual(results, otherResults) || !bytes.Equal(mustSnapshot(t, next), mustSnapshot(t, other)) {
			t.Fatal("applying equal entries produced different results or states")
		}
		checkStateInvariants(t, next)
	})
}

// FuzzReadSnapshot passes arbitrary bytes to the snapshot readers.
func FuzzReadSnapshot(f *testing.F) {
	for _, st := range []State{Empty(), newFixture(f).st} {
		data := mustSnapshot(f, st)
		f.Add(data)
		f.Add(data[:len(data)/2])
		f.Add(append(slices.Clone(data), 0))
	}
	f.Fuzz(func(t *testing.T, data []byte) { checkSnapshotReaders(t, data) })
}

// FuzzSnapshotSections replaces one section of a valid snapshot and recomputes the checksums, so
// that the input reaches the section parsers.
func FuzzSnapshotSections(f *testing.F) {
	data := mustSnapshot(f, newFixtureWithEverything(f).st)
	frames := splitSnapshot(f, data)
	for i, frame := range frames {
		f.Add(uint8(i), frame.body)
	}
	f.Fuzz(func(t *testing.T, index uint8, body []byte) {
		list := append([]snapshotFrame(nil), frames...)
		list[int(index)%len(list)].body = body
		checkSnapshotReaders(t, assembleSnapshot(MinStorageVersion.snapshotHeaderLine(), list))
	})
}

// checkSnapshotReaders checks that ReadUntrustedSnapshot and LoadTrustedSnapshot return either a
// usable state or an error with the zero State.
func checkSnapshotReaders(t *testing.T, data []byte) {
	st, err := ReadUntrustedSnapshot(bytes.NewReader(data))
	loaded, loadErr := LoadTrustedSnapshot(bytes.NewReader(data), Empty())
	if err != nil && st != (State{}) || loadErr != nil && loaded != (State{}) {
		t.Fatal("got a nonzero State together with an error")
	}
	if err == nil {
		exerciseState(t, st)
	}
	if loadErr == nil {
		exerciseState(t, loaded)
	}
}

// exerciseState checks that st survives a snapshot round trip, and queries all of its domains to
// expose panics.
func exerciseState(t *testing.T, st State) {
	written := mustSnapshot(t, st)
	reloaded, err := LoadTrustedSnapshot(bytes.NewReader(written), st)
	if err != nil {
		t.Fatalf("LoadTrustedSnapshot of the rewritten snapshot: %v", err)
	}
	if !bytes.Equal(mustSnapshot(t, reloaded), written) {
		t.Fatal("snapshot changed after a round trip")
	}
	r := zone.NewResponder(st.BuildDNSIndex(), "")
	buffer := make([]byte, 0, 4096)
	for d := range st.Domains(ID{}) {
		_ = fmt.Sprint(d.CustomerRecords())
		for _, s := range st.ServedRRsets(d) {
			r.Reply(buffer, rawQuery(s.Owner, s.Type), false)
		}
		for _, n := range d.Answers.Anchors() {
			for _, typ := range []dnsdata.Type{dnsdata.TypeTXT, dnsdata.TypeA, dnsdata.TypeSOA, dnsdata.TypeNS, dnsdata.TypeANY} {
				r.Reply(buffer, rawQuery(n, typ), false)
				r.Reply(buffer, rawQuery("\x01x"+n, typ), false)
			}
		}
	}
	dueTasks(st, startTime+1000*day)
}

// rawQuery returns a DNS query in wire format. It does not validate owner.
func rawQuery(owner dnsdata.Name, typ dnsdata.Type) []byte {
	b := append([]byte{0, 1, 0, 0, 0, 1, 0, 0, 0, 0, 0, 0}, owner...)
	return append(b, byte(typ>>8), byte(typ), 0, 1)
}
