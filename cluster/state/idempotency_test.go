package state

import (
	"bytes"
	"fmt"
	"testing"

	"authd/cluster/state/accounts"
	"authd/cluster/state/apply"
	"authd/cluster/state/platform"
	"authd/zone"
)

func TestRequestWithAKeyHappensOnce(t *testing.T) {
	w := newWorld(t)
	first, second := domainOf(tok(1), "send.customer.test", zone.ModeDelegated, "acme"), domainOf(tok(2), "send.customer.test", zone.ModeDelegated, "acme")
	w.who.Idempotency = NewIdempotency("a1", "key", []byte("POST"), []byte("body"))
	done := w.must(first)
	at := w.index
	w.later(resultsKept - 1)
	again := w.must(second)
	if again.ID != tok(1) || again.OriginalIndex != at || !again.Changed || done.OriginalIndex != 0 {
		t.Errorf("first %+v, then %+v", done, again)
	}
	if _, ok := w.m.Domain(tok(2)); ok {
		t.Error("it happened twice")
	}
	// Before asking at all.
	if known, ok := w.m.PreviousResult(w.who.Idempotency); !ok || known.ID != tok(1) {
		t.Errorf("known as %+v, %t", known, ok)
	}
	w.who.Idempotency = NewIdempotency("a1", "key", []byte("POST"), []byte("another body"))
	w.refuse(second, apply.KindInvalid, IdempotencyField, "new key")
	w.who.Idempotency = NewIdempotency("a2", "key", []byte("POST"), []byte("body"))
	w.refuse(second, apply.KindConflict, "domain") // another caller's key
}

func TestRefusedRequestIsDecidedAnew(t *testing.T) {
	w := newWorld(t)
	w.who.Idempotency = NewIdempotency("a1", "key", []byte("x"))
	w.refuse(platform.RemovePool{ID: "nobody"}, apply.KindNotFound, "pool")
	w.must(platform.PutPool{ID: "nobody", Spec: spec()})
}

func TestKeyIsForgottenAfterAnHour(t *testing.T) {
	w := newWorld(t)
	w.who.Idempotency = NewIdempotency("a1", "key", []byte("x"))
	w.must(accounts.PatchTenant{ID: "acme", Suspended: new(true)})
	w.later(resultsKept)
	if _, ok := w.m.PreviousResult(w.who.Idempotency); ok && w.m.Time() >= w.at {
		t.Error("it is known still")
	}
	if r := w.must(accounts.PatchTenant{ID: "acme", Suspended: new(false)}); r.OriginalIndex != 0 || !r.Changed {
		t.Errorf("%+v", r)
	}
	if n := w.m.tables().results.order.Len(); n != 1 || w.m.tables().results.byKey.Len() != 1 {
		t.Errorf("%d results are kept", n)
	}
}

func TestResultsAreBoundedAndExpire(t *testing.T) {
	if testing.Short() {
		t.Skip("it has 200,000 results: make test-all runs it")
	}
	m, index := newWorld(t).m, uint64(100)
	apply := func(at int64, n, from int) {
		for n > 0 {
			entries := make([]Entry, min(n, MaxBatchCommands))
			for i := range entries {
				entries[i] = Entry{At: at, Idempotency: NewIdempotency("a", fmt.Sprint(from)), Command: accounts.PatchTenant{ID: "acme", Suspended: new(from%2 == 0)}}
				from++
			}
			index++
			m, _, _ = m.Apply(index, entries)
			n -= len(entries)
		}
	}
	apply(start, maxResults+10, 0)
	if n := m.tables().results.order.Len(); n != maxResults || m.tables().results.byKey.Len() != n {
		t.Errorf("%d results are kept", n)
	}
	apply(start+resultsKept, maxResults/(resultsDrop-1)+1, maxResults+10)
	if n := m.tables().results.order.Len(); n > maxResults/(resultsDrop-1)+resultsDrop {
		t.Errorf("%d results are kept an hour later", n)
	}
	read, err := ReadSnapshot(bytes.NewReader(snapshot(t, m)))
	if err != nil || !bytes.Equal(snapshot(t, read), snapshot(t, m)) {
		t.Errorf("the snapshot does not come back: %v", err)
	}
}
