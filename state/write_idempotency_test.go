package state

import (
	"bytes"
	"fmt"
	"testing"

	"authd/internal/testenv"
	"authd/state/accounts"
	"authd/state/apply"
	"authd/state/platform"
	"authd/zone"
)

func TestIdempotentRequestAppliesOnce(t *testing.T) {
	f := newFixture(t)
	first := newAddDomain(testID(1), "send.customer.test", zone.ModeDelegated, "acme")
	second := newAddDomain(testID(2), "send.customer.test", zone.ModeDelegated, "acme")
	f.entryTemplate.Idempotency = NewIdempotency("a1", "key", []byte("POST"), []byte("body"))
	original := f.mustApply(first)
	firstIndex := f.raftIndex
	f.advanceClock(idempotencyTTL - 1)
	retry := f.mustApply(second)
	if retry.ID != testID(1) {
		t.Errorf("retry: ID = %v, want %v", retry.ID, testID(1))
	}
	if retry.FirstAppliedIndex != firstIndex {
		t.Errorf("retry: FirstAppliedIndex = %v, want %v", retry.FirstAppliedIndex, firstIndex)
	}
	if !retry.Changed {
		t.Error("retry: Changed = false, want the first result")
	}
	if original.FirstAppliedIndex != 0 {
		t.Errorf("first result: FirstAppliedIndex = %v, want 0", original.FirstAppliedIndex)
	}
	if _, ok := f.st.Domain(testID(2)); ok {
		t.Error("retry added a second domain")
	}
	// The result can also be looked up without proposing a command.
	if prev, ok := f.st.CachedIdempotentResult(f.entryTemplate.Idempotency); !ok || prev.ID != testID(1) {
		t.Errorf("CachedIdempotentResult = %+v, %t; want the first result", prev, ok)
	}
	f.entryTemplate.Idempotency = NewIdempotency("a1", "key", []byte("POST"), []byte("another body"))
	f.mustReject(second, apply.KindInvalid, IdempotencyKeyHeader, "new key")
	f.entryTemplate.Idempotency = NewIdempotency("a2", "key", []byte("POST"), []byte("body"))
	f.mustReject(second, apply.KindConflict, "domain") // the same key from another caller is a new request
}

func TestRejectionIsNotCached(t *testing.T) {
	f := newFixture(t)
	f.entryTemplate.Idempotency = NewIdempotency("a1", "key", []byte("x"))
	f.mustReject(platform.RemovePool{ID: "nobody"}, apply.KindNotFound, "pool")
	f.mustApply(platform.PutPool{ID: "nobody", Spec: testPoolSpec()})
}

func TestIdempotencyKeyExpires(t *testing.T) {
	f := newFixture(t)
	f.entryTemplate.Idempotency = NewIdempotency("a1", "key", []byte("x"))
	f.mustApply(accounts.PatchTenant{ID: "acme", Suspended: new(true)})
	f.advanceClock(idempotencyTTL)
	// Only a command advances the state's time.
	later, _, _ := f.st.Apply(f.raftIndex+1, []Entry{{At: f.now, Command: CheckConsistency{}}})
	if _, ok := later.CachedIdempotentResult(f.entryTemplate.Idempotency); ok {
		t.Error("CachedIdempotentResult found an expired result")
	}
	r := f.mustApply(accounts.PatchTenant{ID: "acme", Suspended: new(false)})
	if r.FirstAppliedIndex != 0 || !r.Changed {
		t.Errorf("result with an expired key = %+v, want a newly applied change", r)
	}
	if n := f.st.idempotentResults.keyBySeq.Len(); n != 1 || f.st.idempotentResults.byKey.Len() != 1 {
		t.Errorf("%d results are cached, want 1", n)
	}
}

func TestCachedResultsAreBoundedAndExpire(t *testing.T) {
	testenv.MarkSlow(t) // it caches 200,000 results
	st, index := newFixture(t).st, uint64(100)
	applyMany := func(at int64, n, from int) {
		for n > 0 {
			entries := make([]Entry, min(n, MaxBatchCommands))
			for i := range entries {
				entries[i] = Entry{
					At:          at,
					Idempotency: NewIdempotency("a", fmt.Sprint(from)),
					Command:     accounts.PatchTenant{ID: "acme", Suspended: new(from%2 == 0)},
				}
				from++
			}
			index++
			st, _, _ = st.Apply(index, entries)
			n -= len(entries)
		}
	}
	applyMany(startTime, maxCachedResults+10, 0)
	if n := st.idempotentResults.keyBySeq.Len(); n != maxCachedResults ||
		st.idempotentResults.byKey.Len() != n {
		t.Errorf("%d results are cached, want %d", n, maxCachedResults)
	}
	applyMany(startTime+idempotencyTTL, maxCachedResults/(maxResultsEvictedPerTrim-1)+1, maxCachedResults+10)
	if n := st.idempotentResults.keyBySeq.Len(); n > maxCachedResults/(maxResultsEvictedPerTrim-1)+
		maxResultsEvictedPerTrim {
		t.Errorf("%d results are cached an hour later, want the old ones expired", n)
	}
	reloaded, err := ReadUntrustedSnapshot(bytes.NewReader(mustSnapshot(t, st)))
	if err != nil || !bytes.Equal(mustSnapshot(t, reloaded), mustSnapshot(t, st)) {
		t.Errorf("snapshot does not survive a round trip (error: %v)", err)
	}
}
