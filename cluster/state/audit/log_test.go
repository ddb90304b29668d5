package audit

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"authd/cluster/state/apply"
)

// newTestLog returns a log with the given number of events, which alternate between two tenants.
func newTestLog(t testing.TB, events int) *Log {
	t.Helper()
	l := new(Log)
	for n := range events {
		l.Add(&Event{
			Index: uint64(10 + n), Time: time.Unix(1_790_000_000+int64(n), 0).UTC(), Type: "domain.added", Domain: "send.customer.test", DomainID: fmt.Sprint("id", n%3),
			Tenant: [...]string{"acme", "zeta"}[n%2], Actor: "a1", Source: "192.0.2.1", Reason: "why", Data: json.RawMessage(`{"state":"pending"}`),
		})
	}
	return l
}

// reload passes l through a snapshot, applying edit to each encoded event.
func reload(l *Log, edit func(string) string) (Log, error) {
	var window []string
	l.ScanCanonical(func(event string) bool {
		window = append(window, edit(event))
		return true
	})
	return Load(*l.Chain(), window)
}

func unchanged(event string) string { return event }

func TestHashChainDetectsAnyAlteredByte(t *testing.T) {
	l := newTestLog(t, 2)
	var prev Hash
	tried := 0
	for e := range l.EventsAfter(0) {
		hash := e.ChainHash(prev)
		if hash.String() != e.Hash {
			t.Fatalf("entry %d does not follow from the one before it", e.Seq)
		}
		line, err := json.Marshal(e)
		if err != nil {
			t.Fatal(err)
		}
		// Flip a bit in each byte of the JSON line, skipping changes that make it invalid.
		for i := range line {
			altered := bytes.Clone(line)
			altered[i] ^= 1
			var other Event
			if json.Unmarshal(altered, &other) != nil {
				continue
			}
			if encoded, err := json.Marshal(other); err != nil || !bytes.Equal(encoded, altered) {
				continue // authd would not have written this line
			}
			if tried++; other.ChainHash(prev).String() == other.Hash {
				t.Fatalf("byte %d of %s can be altered", i, line)
			}
		}
		var other Event
		if err := json.Unmarshal(line, &other); err != nil || other.ChainHash(prev) != hash {
			t.Fatalf("%s does not come back from JSON: %v", line, err)
		}
		prev = hash
	}
	if _, head := l.Head(); head != prev {
		t.Error("the chain does not end at the head")
	}
	if tried < 200 {
		t.Errorf("only %d alterations were tried", tried)
	}
}

func TestLogEvictsOldestEvents(t *testing.T) {
	const extra = 500
	l := newTestLog(t, MaxEvents+extra)
	head, _ := l.Head()
	base, hash := l.Base()
	if head-base != MaxEvents || base != extra {
		t.Errorf("%d events are kept, from %d on", head-base, base)
	}
	for e := range l.EventsAfter(base) {
		if e.Seq != base+1 || e.ChainHash(hash).String() != e.Hash {
			t.Error("the first event does not follow from the last one that is gone")
		}
		break
	}
	loaded, err := reload(l, unchanged)
	if err != nil || *loaded.Chain() != *l.Chain() {
		t.Errorf("the log does not come back from a snapshot: %v", err)
	}

	long := new(Log)
	for range 3 * maxLogSize >> 20 {
		long.Add(&Event{Data: json.RawMessage(strings.Repeat("x", 1<<20))})
	}
	if long.size > maxLogSize || long.entries.Len() < maxLogSize>>20-2 {
		t.Errorf("%d bytes in %d events", long.size, long.entries.Len())
	}
}

func TestLoadRejectsTamperedEvents(t *testing.T) {
	l := newTestLog(t, 9)
	for name, edit := range map[string]func(string) string{
		"another reason": func(e string) string { return strings.Replace(e, "why", "who", 1) },
		"no event":       func(string) string { return "1:1," },
		"two numbers":    func(e string) string { return strings.Replace(e, "1:3,", "1:2,", 1) },
	} {
		if _, err := reload(l, edit); !errors.Is(err, apply.ErrCorrupt) {
			t.Errorf("%s: %v", name, err)
		}
	}
	if _, err := Load(Chain{Seq: 1}, make([]string, 2)); !errors.Is(err, apply.ErrCorrupt) {
		t.Errorf("more events than there were: %v", err)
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
		"of a domain":      {slices.Collect(l.EventsOfDomain("id1")), []uint64{2, 5, 8, 11}},
		"before, a tenant": {slices.Collect(l.EventsBefore(6, "acme")), []uint64{5, 3, 1}},
		"after":            {slices.Collect(l.EventsAfter(10)), []uint64{11, 12}},
		"for a webhook":    {slices.Collect(l.EventsMatching("zeta", func(kind string) bool { return kind == "domain.added" }, 3, 8)), []uint64{4, 6, 8}},
		"of another type":  {slices.Collect(l.EventsMatching("zeta", func(kind string) bool { return kind == "domain.lost" }, 3, 8)), nil},
	} {
		if !slices.Equal(seqs(c.got), c.want) {
			t.Errorf("%s: %v, want %v", name, seqs(c.got), c.want)
		}
	}
	if last := l.LastSeqBefore(time.Unix(1_790_000_004, 0)); last != 4 {
		t.Errorf("the last event before the fifth second is %d", last)
	}
}

func FuzzReadEvent(f *testing.F) {
	newTestLog(f, 3).ScanCanonical(func(event string) bool {
		f.Add(event)
		return true
	})
	f.Add("1:1,")
	f.Fuzz(func(t *testing.T, text string) {
		if e, _, err := parseAndVerifyEvent(text, nil); err == nil && string(e.appendCanonical(nil)) != text {
			t.Errorf("%q comes back as %q", text, e.appendCanonical(nil))
		}
	})
}
