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

func TestIdempotentRequestAppliesOnce(t *testing.T) {
	f := newFixture(t)
	first := newAddDomain(testID(1), "send.customer.test", zone.ModeDelegated, "acme")
	second := newAddDomain(testID(2), "send.customer.test", zone.ModeDelegated, "acme")
	f.author.Idempotency = NewIdempotency("a1", "key", []byte("POST"), []byte("body"))
	original := f.mustApply(first)
	firstIndex := f.index
	f.advanceClock(idempotencyTTL - 1)
	retry := f.mustApply(second)
	if retry.ID != testID(1) || retry.OriginalIndex != firstIndex || !retry.Changed || original.OriginalIndex != 0 {
		t.Errorf("first result = %+v, retry = %+v; want the retry to return the first result and its index", original, retry)
	}
	if _, ok := f.st.Domain(testID(2)); ok {
		t.Error("retry added a second domain")
	}
	// The result can also be looked up without proposing a command.
	if prev, ok := f.st.PreviousResult(f.author.Idempotency); !ok || prev.ID != testID(1) {
		t.Errorf("PreviousResult = %+v, %t; want the first result", prev, ok)
	}
	f.author.Idempotency = NewIdempotency("a1", "key", []byte("POST"), []byte("another body"))
	f.mustReject(second, apply.KindInvalid, IdempotencyField, "new key")
	f.author.Idempotency = NewIdempotency("a2", "key", []byte("POST"), []byte("body"))
	f.mustReject(second, apply.KindConflict, "domain") // the same key from another caller is a new request
}

func TestRejectionIsNotCached(t *testing.T) {
	f := newFixture(t)
	f.author.Idempotency = NewIdempotency("a1", "key", []byte("x"))
	f.mustReject(platform.RemovePool{ID: "nobody"}, apply.KindNotFound, "pool")
	f.mustApply(platform.PutPool{ID: "nobody", Spec: testPoolSpec()})
}

func TestIdempotencyKeyExpires(t *testing.T) {
	f := newFixture(t)
	f.author.Idempotency = NewIdempotency("a1", "key", []byte("x"))
	f.mustApply(accounts.PatchTenant{ID: "acme", Suspended: new(true)})
	f.advanceClock(idempotencyTTL)
	// Only a command advances the state's time.
	later, _, _ := f.st.Apply(f.index+1, []Entry{{At: f.now, Command: CheckConsistency{}}})
	if _, ok := later.PreviousResult(f.author.Idempotency); ok {
		t.Error("PreviousResult found an expired result")
	}
	if r := f.mustApply(accounts.PatchTenant{ID: "acme", Suspended: new(false)}); r.OriginalIndex != 0 || !r.Changed {
		t.Errorf("result with an expired key = %+v, want a newly applied change", r)
	}
	if n := f.st.tables().results.order.Len(); n != 1 || f.st.tables().results.byKey.Len() != 1 {
		t.Errorf("%d results are cached, want 1", n)
	}
}

func TestCachedResultsAreBoundedAndExpire(t *testing.T) {
	if testing.Short() {
		t.Skip("caches 200,000 results; run make test-all")
	}
	st, index := newFixture(t).st, uint64(100)
	applyMany := func(at int64, n, from int) {
		for n > 0 {
			entries := make([]Entry, min(n, MaxBatchCommands))
			for i := range entries {
				entries[i] = Entry{At: at, Idempotency: NewIdempotency("a", fmt.Sprint(from)), Command: accounts.PatchTenant{ID: "acme", Suspended: new(from%2 == 0)}}
				from++
			}
			index++
			st, _, _ = st.Apply(index, entries)
			n -= len(entries)
		}
	}
	applyMany(startTime, maxCachedResults+10, 0)
	if n := st.tables().results.order.Len(); n != maxCachedResults || st.tables().results.byKey.Len() != n {
		t.Errorf("%d results are cached, want %d", n, maxCachedResults)
	}
	applyMany(startTime+idempotencyTTL, maxCachedResults/(maxExpiredPerTrim-1)+1, maxCachedResults+10)
	if n := st.tables().results.order.Len(); n > maxCachedResults/(maxExpiredPerTrim-1)+maxExpiredPerTrim {
		t.Errorf("%d results are cached an hour later, want the old ones expired", n)
	}
	reloaded, err := ReadSnapshot(bytes.NewReader(mustSnapshot(t, st)))
	if err != nil || !bytes.Equal(mustSnapshot(t, reloaded), mustSnapshot(t, st)) {
		t.Errorf("snapshot does not survive a round trip (error: %v)", err)
	}
}
