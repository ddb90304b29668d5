package dnsprobe

import "testing"

// Optional queries use up the check's budget, but their failure does not make the check incomplete.
func TestOptionalQueriesChargeParentBudget(t *testing.T) {
	ctx, parent := WithQueryBudget(t.Context(), PriorityUnproven)
	defer parent.Release()
	parent.queriesLeft.Store(5)
	optionalCtx, release := WithOptionalQueries(ctx)
	_, optional, _ := ensureBudget(optionalCtx)
	for range 3 {
		done, err := optional.startQuery()
		if err != nil {
			t.Fatal(err)
		}
		done()
	}
	MarkServerBusy(optionalCtx)
	release()
	if parent.queriesLeft.Load() != 2 || parent.ServerBusy() || !optional.ServerBusy() {
		t.Errorf("queries left = %d, parent busy = %t, optional busy = %t, want 2, false, true",
			parent.queriesLeft.Load(), parent.ServerBusy(), optional.ServerBusy())
	}
	optionalCtx, release = WithOptionalQueries(ctx)
	_, optional, _ = ensureBudget(optionalCtx)
	for range 4 {
		if done, err := optional.startQuery(); err == nil {
			done()
		}
	}
	release()
	if left := parent.queriesLeft.Load(); left != 0 {
		t.Errorf("queries left = %d, want 0", left)
	}
	if _, err := optional.startQuery(); err != ErrBudgetExhausted {
		t.Errorf("startQuery() = %v, want %v", err, ErrBudgetExhausted)
	}
}
