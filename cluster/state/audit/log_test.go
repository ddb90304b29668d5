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

// logOf has some events of two tenants.
func logOf(t testing.TB, events int) *Log {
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

// again reads a log as a node that starts would.
func again(l *Log, change func(string) string) (Log, error) {
	var window []string
	l.ScanCanonical(func(event string) bool {
		window = append(window, change(event))
		return true
	})
	return Load(*l.Chain(), window)
}

func same(event string) string { return event }

func TestChainIsBrokenByEveryAlteredField(t *testing.T) {
	l := logOf(t, 2)
	var before Hash
	tried := 0
	for e := range l.EventsAfter(0) {
		good := e.ChainHash(before)
		if good.String() != e.Hash {
			t.Fatalf("entry %d does not follow from the one before it", e.Seq)
		}
		plain, err := json.Marshal(e)
		if err != nil {
			t.Fatal(err)
		}
		// Every byte of the line, but for those whose change is no JSON or no entry.
		for i := range plain {
			altered := bytes.Clone(plain)
			altered[i] ^= 1
			var other Event
			if json.Unmarshal(altered, &other) != nil {
				continue
			}
			if again, err := json.Marshal(other); err != nil || !bytes.Equal(again, altered) {
				continue // not a line that authd would have written
			}
			if tried++; other.ChainHash(before).String() == other.Hash {
				t.Fatalf("byte %d of %s can be altered", i, plain)
			}
		}
		var other Event
		if err := json.Unmarshal(plain, &other); err != nil || other.ChainHash(before) != good {
			t.Fatalf("%s does not come back from JSON: %v", plain, err)
		}
		before = good
	}
	if _, head := l.Head(); head != before {
		t.Error("the chain does not end at the head")
	}
	if tried < 200 {
		t.Errorf("only %d alterations were tried", tried)
	}
}

func TestALogIsBounded(t *testing.T) {
	const extra = 500
	l := logOf(t, MaxEvents+extra)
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
	read, err := again(l, same)
	if err != nil || *read.Chain() != *l.Chain() {
		t.Errorf("the log does not come back from a snapshot: %v", err)
	}

	long := new(Log)
	for range 3 * maxSize >> 20 {
		long.Add(&Event{Data: json.RawMessage(strings.Repeat("x", 1<<20))})
	}
	if long.size > maxSize || long.entries.Len() < maxSize>>20-2 {
		t.Errorf("%d bytes in %d events", long.size, long.entries.Len())
	}
}

func TestAForgedSnapshotIsRefused(t *testing.T) {
	l := logOf(t, 9)
	for what, change := range map[string]func(string) string{
		"another reason": func(e string) string { return strings.Replace(e, "why", "who", 1) },
		"no event":       func(string) string { return "1:1," },
		"two numbers":    func(e string) string { return strings.Replace(e, "1:3,", "1:2,", 1) },
	} {
		if _, err := again(l, change); !errors.Is(err, apply.ErrCorrupt) {
			t.Errorf("%s: %v", what, err)
		}
	}
	if _, err := Load(Chain{Seq: 1}, make([]string, 2)); !errors.Is(err, apply.ErrCorrupt) {
		t.Errorf("more events than there were: %v", err)
	}
}

func TestEventsAreFound(t *testing.T) {
	l := logOf(t, 12)
	numbers := func(of []*Event) (list []uint64) {
		for _, e := range of {
			list = append(list, e.Seq)
		}
		return list
	}
	for what, c := range map[string]struct {
		got  []*Event
		want []uint64
	}{
		"of a domain":      {slices.Collect(l.EventsOfDomain("id1")), []uint64{2, 5, 8, 11}},
		"before, a tenant": {slices.Collect(l.EventsBefore(6, "acme")), []uint64{5, 3, 1}},
		"after":            {slices.Collect(l.EventsAfter(10)), []uint64{11, 12}},
		"for a webhook":    {slices.Collect(l.EventsMatching("zeta", func(kind string) bool { return kind == "domain.added" }, 3, 8)), []uint64{4, 6, 8}},
		"of another type":  {slices.Collect(l.EventsMatching("zeta", func(kind string) bool { return kind == "domain.lost" }, 3, 8)), nil},
	} {
		if !slices.Equal(numbers(c.got), c.want) {
			t.Errorf("%s: %v, want %v", what, numbers(c.got), c.want)
		}
	}
	if last := l.LastSeqBefore(time.Unix(1_790_000_004, 0)); last != 4 {
		t.Errorf("the last event before the fifth second is %d", last)
	}
}

func FuzzReadEvent(f *testing.F) {
	logOf(f, 3).ScanCanonical(func(event string) bool {
		f.Add(event)
		return true
	})
	f.Add("1:1,")
	f.Fuzz(func(t *testing.T, text string) {
		if e, _, err := readEvent(text, nil); err == nil && string(e.appendCanonical(nil)) != text {
			t.Errorf("%q comes back as %q", text, e.appendCanonical(nil))
		}
	})
}
