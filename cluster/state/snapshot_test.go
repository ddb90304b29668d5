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
	"runtime"
	"strings"
	"sync"
	"testing"
	"testing/iotest"

	"authd/cluster/state/accounts"
	"authd/cluster/state/platform"
	"authd/keys"
	"authd/zone"
)

// variedWorld has one of everything that a snapshot holds.
func variedWorld(t testing.TB) *world {
	w := newWorld(t)
	w.who.Reason = "test"
	for _, c := range variety() {
		w.must(c)
	}
	return w
}

// variety is commands after founding that leave one of everything behind.
func variety() []Command {
	apex := name("p-dns.test")
	long := spec()
	long.DMARC, long.Labels = "v=DMARC1; p=none; rua=mailto:x@in.p-dns.example", map[string]string{"b": "2", "a": "1"}
	for i := range 60 {
		long.SPF = append(long.SPF, fmt.Sprintf("ip4:198.51.%d.0/24", 100+i))
	}
	bound := domainOf(tok(3), "bound.test", zone.ModeCNAME, "acme")
	bound.BoundTargets = BoundTargets{Bounce: name("rp.old.p-dns.test")}
	bound.DMARC, bound.Labels = "v=DMARC1; p=none; rua=mailto:x@in.p-dns.test", map[string]string{"z": "1", "y": "2"}
	gone := domainOf(tok(4), "gone.test", zone.ModeCNAME, "acme")
	gone.BoundTargets = BoundTargets{Tracking: name("ct.old.p-dns.test")}
	brought := domainOf(tok(5), "send.brought.test", zone.ModeDelegated, "zeta")
	brought.Active[0].Imported = true
	fast := spec()
	fast.Policy.Period /= 2
	return []Command{
		SetRecords{Apex: apex, Sets: []zone.RRset{rrset(`odd\200\000.p-dns.test`, zone.TypeTXT, 300, "x")}},
		platform.PutPool{ID: "second", Spec: long},
		domainOf(tok(1), "send.customer.test", zone.ModeDelegated, "acme"),
		SetRecords{Domain: tok(1), Sets: []zone.RRset{rrset("www.send.customer.test", zone.TypeA, 300, "192.0.2.1", "192.0.2.2")}},
		domainOf(tok(2), "customer.test", zone.ModeCNAME, "acme"),
		StepKey{Domain: tok(2), Step: keys.Step{Kind: keys.StepConfirm, Algorithm: keys.RSA2048, KeyID: 2}},
		bound, gone, brought,
		DeleteDomain{ID: tok(4), Immediate: true},
		domainOf(tok(6), "customer.test", zone.ModeCNAME, "zeta"),
		DeleteDomain{ID: tok(6)},
		accounts.PatchTenant{ID: "zeta", Suspended: new(true)},
		accounts.AddAccessToken{Token: accounts.AccessToken{ID: "a1", Hash: [32]byte{1}, Scope: accounts.ScopeRead, Subnets: []netip.Prefix{netip.MustParsePrefix("192.0.2.0/24")}}},
		platform.PutPool{ID: "default", Spec: fast}, // leaves a sweep behind
		RecordVendorStatus{Name: "ses-eu", Domains: []VendorDomainReport{{tok(1), ready(1)}, {tok(2), VendorReport{VendorWaiting, "PENDING", []uint32{1, 2}}}}, Queue: &VendorQueue{1, start + day}},
		RecordVendorStatus{Name: "mailgun", Domains: []VendorDomainReport{{tok(1), ready(1)}}},
		ForgetVendor{"mailgun"}, // leaves its number behind
		SetSettings{Settings: Settings{ClusterID: "test", VerificationDisabled: true, Settings: platform.Settings{DMARCReportHost: name("reports.p-dns.test")}}},
		RecordDMARCReport{7, start - day, start, []ReportedDomain{{tok(1), []ReportedKey{{1, 1200, 3, 2, VerdictPassing}}, 5, []FailureSource{{netip.MustParseAddr("203.0.113.9"), 3}}}, {Domain: tok(2)}}, "dmarc@receiver.test", 1},
	}
}

func TestSnapshotHoldsTheWholeMachine(t *testing.T) {
	w := variedWorld(t)
	w.checkIndexes()
	again, err := ReadSnapshot(bytes.NewReader(snapshot(t, w.m)))
	if err != nil {
		t.Fatal(err)
	}
	if again.Index() != w.m.Index() || again.Time() != w.m.Time() || again.Settings() != w.m.Settings() || !again.IsRescheduling() {
		t.Error("index, time, settings or sweeps differ")
	}
	// It goes on as the other does.
	entries := []Entry{{At: w.at + day, Command: domainOf(tok(9), "next.test", zone.ModeCNAME, "acme")}, {At: w.at + day, Command: Reschedule{}}}
	a, _, _ := w.m.Apply(99, entries)
	b, _, _ := again.Apply(99, entries)
	if !bytes.Equal(snapshot(t, a), snapshot(t, b)) {
		t.Error("after one more batch they differ")
	}
}

func TestSnapshotOfNothing(t *testing.T) {
	for _, m := range []State{{}, Empty()} {
		again, err := ReadSnapshot(bytes.NewReader(snapshot(t, m)))
		if err != nil || again.DomainCount() != 0 {
			t.Errorf("%d domains, %v", again.DomainCount(), err)
		}
		if diff := filled(m).Diff(filled(again)); diff != nil {
			t.Error(diff)
		}
	}
}

func TestSnapshotCutAnywhereIsRefused(t *testing.T) {
	whole := snapshot(t, variedWorld(t).m)
	for n := range whole {
		if n > 200 && n < len(whole)-200 && n%13 != 0 {
			continue
		}
		if _, err := ReadSnapshot(bytes.NewReader(whole[:n])); err == nil || !strings.Contains(err.Error(), "cut short") {
			t.Fatalf("cut to %d of %d bytes it says: %v", n, len(whole), err)
		}
	}
	if _, err := ReadSnapshot(bytes.NewReader(append(bytes.Clone(whole), 0))); err == nil {
		t.Error("a byte behind the end is accepted")
	}
	if _, err := ReadSnapshot(iotest.OneByteReader(bytes.NewReader(whole))); err != nil {
		t.Errorf("read one byte at a time: %v", err)
	}
	broken := errors.New("disk is broken")
	if _, err := ReadSnapshot(io.MultiReader(bytes.NewReader(whole[:len(whole)/2]), iotest.ErrReader(broken))); !errors.Is(err, broken) {
		t.Errorf("a broken disk is reported as %v", err)
	}
}

func TestSnapshotWithAnyByteChangedIsRefused(t *testing.T) {
	whole := snapshot(t, variedWorld(t).m)
	for i := range whole {
		if i > 400 && i%11 != 0 {
			continue
		}
		damaged := bytes.Clone(whole)
		damaged[i] ^= 1 << (i % 8)
		if _, err := ReadSnapshot(bytes.NewReader(damaged)); err == nil {
			t.Fatalf("byte %d of %d was changed and nobody noticed", i, len(whole))
		}
	}
}

func TestSnapshotSaysWhatIsWrong(t *testing.T) {
	whole := snapshot(t, variedWorld(t).m)
	newer := bytes.Replace(whole, FirstStorageVersion.snapshotHeader(), StorageVersion{MaxStorageVersion + 1, "v7.0.0"}.snapshotHeader(), 1)
	other := append([]byte("something else\n"), whole...)
	header := FirstStorageVersion.snapshotHeader()
	for what, c := range map[string]struct {
		snapshot []byte
		word     string
	}{
		"a newer level":   {newer, "install authd v7.0.0"},
		"another file":    {other, "no snapshot"},
		"nothing":         {nil, "cut short"},
		"a newer section": {sealFrames(header, []frame{{200, []byte("\x01x")}}), "install the release"},
		"no order":        {sealFrames(header, []frame{{sectionTenants, nil}, {sectionMachine, nil}}), "section 1 behind section 5"},
	} {
		if _, err := ReadSnapshot(bytes.NewReader(c.snapshot)); err == nil || !strings.Contains(err.Error(), c.word) {
			t.Errorf("%s: %v", what, err)
		}
	}
}

func TestSnapshotLengthsAreNotBelieved(t *testing.T) {
	var head bytes.Buffer
	head.Write(FirstStorageVersion.snapshotHeader())
	head.WriteByte(sectionDomains)
	_ = binary.Write(&head, binary.BigEndian, [2]uint32{frameLimit, 0})
	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	if _, err := ReadSnapshot(&head); err == nil {
		t.Error("a frame without its bytes was accepted")
	}
	runtime.ReadMemStats(&after)
	if grown := after.TotalAlloc - before.TotalAlloc; grown > frameLimit/2 {
		t.Errorf("it allocated %d bytes for what a length claimed", grown)
	}
}

func TestWritingAnSnapshotReportsAFullDisk(t *testing.T) {
	m := variedWorld(t).m
	size := len(snapshot(t, m))
	for _, room := range []int{0, 10, size / 2, size - 1} {
		if err := m.WriteSnapshot(&fullDisk{room}); !errors.Is(err, errFull) {
			t.Errorf("with room for %d of %d bytes: %v", room, size, err)
		}
	}
}

var errFull = errors.New("no space left")

type fullDisk struct{ room int }

func (d *fullDisk) Write(b []byte) (int, error) {
	if len(b) > d.room {
		n := d.room
		d.room = 0
		return n, errFull
	}
	d.room -= len(b)
	return len(b), nil
}

// sealFrames makes a snapshot of frames with checksums that fit.
func sealFrames(head []byte, frames []frame) []byte {
	out := bytes.Clone(head)
	total := crc32.Checksum(head, castagnoli)
	emit := func(section byte, body []byte) {
		h := make([]byte, frameHeader)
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

// framesOf takes a snapshot apart.
func framesOf(t testing.TB, snapshot []byte) (frames []frame) {
	header := len(FirstStorageVersion.snapshotHeader())
	r := &snapshotReader{r: bufio.NewReader(bytes.NewReader(snapshot[header:])), total: crc32.Checksum(snapshot[:header], castagnoli)}
	for {
		f, err := r.next()
		if err != nil {
			t.Fatal(err)
		}
		if f.section == sectionEnd {
			return frames
		}
		frames = append(frames, f)
	}
}

// TestOldMachinesAreReadWhileNewOnesAreMade is for the race detector: readers of
// a published machine, dry runs on it and the writer share its structure.
func TestOldMachinesAreReadWhileNewOnesAreMade(t *testing.T) {
	w := variedWorld(t)
	want := snapshot(t, w.m)
	old := w.m
	var all sync.WaitGroup
	for n := range uint64(3) {
		all.Go(func() {
			for i := range 30 {
				next := old
				for k := range 3 {
					next, _, _ = next.Apply(uint64(100+k), []Entry{{At: w.at, Command: domainOf(tok(10_000+1000*n+uint64(10*i+k)), fmt.Sprintf("c%d-%d.test", i, k), zone.ModeCNAME, "acme")}})
				}
				if next.DomainCount() != old.DomainCount()+3 {
					t.Errorf("%d domains", next.DomainCount())
				}
			}
		})
		all.Go(func() {
			for range 30 {
				var b bytes.Buffer
				if err := old.WriteSnapshot(&b); err != nil || !bytes.Equal(b.Bytes(), want) {
					t.Errorf("the old machine changed: %v", err)
				}
				for d := range old.Domains(ID{}) {
					old.ServedRRsets(d)
				}
				old.Due(10, w.at+1000*day)
			}
		})
	}
	all.Wait()
}

// In a part of the queue that does not exist, nobody would find the domain.
func TestDomainInAnUnknownPartOfTheQueueIsDamaged(t *testing.T) {
	w, id := aliased(t)
	d := w.domain(id)
	if d.Priority = turns - 1; !d.sound() {
		t.Error("the last part counts as damaged")
	}
	if d.Priority = turns; d.sound() {
		t.Error("a part that does not exist counts as sound")
	}
}
