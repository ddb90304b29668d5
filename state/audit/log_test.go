package audit

import (
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"authd/state/apply"
)

// newTestLog returns a log with the given number of events, which alternate between two tenants.
func newTestLog(t testing.TB, events int) *Log {
	t.Helper()
	l := new(Log)
	for n := range events {
		l.Add(&Event{
			RaftIndex:     uint64(10 + n),
			Time:          time.Unix(1_790_000_000+int64(n), 0).UTC(),
			Type:          "domain.added",
			Domain:        "send.customer.test",
			DomainID:      fmt.Sprint("id", n%3),
			Tenant:        [...]string{"acme", "zeta"}[n%2],
			Actor:         "a1",
			ClientAddress: "192.0.2.1",
			Reason:        "why",
			Data:          json.RawMessage(`{"state":"pending"}`),
		})
	}
	return l
}

// roundTripWithEdit passes l through a snapshot, applying edit to each encoded event.
func roundTripWithEdit(l *Log, edit func(string) string) (Log, error) {
	var window []string
	l.ScanEncodedEvents(func(event string) bool {
		window = append(window, edit(event))
		return true
	})
	return Load(*l.ChainEnds(), window)
}

func leaveEventUnchanged(event string) string { return event }

func TestLogEvictsOldestEvents(t *testing.T) {
	const extra = 500
	l := newTestLog(t, MaxEvents+extra)
	head, _ := l.Head()
	base := l.LastEvicted()
	hash, _ := l.HashAt(base)
	if head-base != MaxEvents || base != extra {
		t.Errorf("log retains %d events after seq %d, want %d after %d", head-base, base, MaxEvents, extra)
	}
	for e := range l.EventsAfter(base) {
		if e.Seq != base+1 || Hash(sha256.Sum256(e.appendCanonical(hash[:]))).String() != e.Hash {
			t.Errorf("first retained event has seq %d and hash %s, want seq %d and a hash chained to LastEvicted()",
				e.Seq, e.Hash, base+1)
		}
		break
	}
	loaded, err := roundTripWithEdit(l, leaveEventUnchanged)
	if err != nil || *loaded.ChainEnds() != *l.ChainEnds() {
		t.Errorf("Load() failed or returned a different chain: %v", err)
	}

	long := new(Log)
	for range 3 * maxLogSize >> 20 {
		long.Add(&Event{Data: json.RawMessage(strings.Repeat("x", 1<<20))})
	}
	if long.sizeBytes > maxLogSize || long.entries.Len() < maxLogSize>>20-2 {
		t.Errorf("log retains %d bytes in %d events, want at most %d bytes and at least %d events",
			long.sizeBytes, long.entries.Len(), maxLogSize, maxLogSize>>20-2)
	}
}

func TestLoadRejectsTamperedEvents(t *testing.T) {
	l := newTestLog(t, 9)
	for name, edit := range map[string]func(string) string{
		"altered reason":            func(e string) string { return strings.Replace(e, "why", "who", 1) },
		"malformed event":           func(string) string { return "1:1," },
		"duplicate sequence number": func(e string) string { return strings.Replace(e, "1:3,", "1:2,", 1) },
	} {
		if _, err := roundTripWithEdit(l, edit); !errors.Is(err, apply.ErrCorrupt) {
			t.Errorf("%s: Load() = %v, want ErrCorrupt", name, err)
		}
	}
	if _, err := Load(ChainEnds{HeadSeq: 1}, make([]string, 2)); !errors.Is(err, apply.ErrCorrupt) {
		t.Errorf("Load() with more events than HeadSeq = %v, want ErrCorrupt", err)
	}
}

func TestLogQueries(t *testing.T) {
	l := newTestLog(t, 12)
	seqs := func(events []*Event) (list []uint64) {
		for _, e := range events {
			list = append(list, e.Seq)
		}
		return list
	}
	for name, c := range map[string]struct {
		got  []*Event
		want []uint64
	}{
		"EventsOfDomain": {slices.Collect(l.EventsOfDomain("id1")), []uint64{2, 5, 8, 11}},
		"EventsBefore":   {slices.Collect(l.EventsBefore(4)), []uint64{3, 2, 1}},
		"EventsAfter":    {slices.Collect(l.EventsAfter(10)), []uint64{11, 12}},
	} {
		if !slices.Equal(seqs(c.got), c.want) {
			t.Errorf("%s: sequence numbers = %v, want %v", name, seqs(c.got), c.want)
		}
	}
	if last := l.LastSeqBefore(time.Unix(1_790_000_004, 0)); last != 4 {
		t.Errorf("LastSeqBefore(time of event 5) = %d, want 4", last)
	}
}

func FuzzReadEvent(f *testing.F) {
	newTestLog(f, 3).ScanEncodedEvents(func(event string) bool {
		f.Add(event)
		return true
	})
	f.Add("1:1,")
	f.Fuzz(func(t *testing.T, text string) {
		if e, _, err := parseAndVerifyEvent(text, nil); err == nil && string(e.appendCanonical(nil)) != text {
			t.Errorf("event %q re-encodes as %q, want the same bytes", text, e.appendCanonical(nil))
		}
	})
}
