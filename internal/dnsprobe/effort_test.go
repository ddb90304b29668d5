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
		t.Errorf("%d questions are left, want 2; the check is busy: %t", parent.queriesLeft.Load(), parent.ServerBusy())
	}
	optionalCtx, release = WithOptionalQueries(ctx)
	_, optional, _ = ensureBudget(optionalCtx)
	for range 4 {
		if done, err := optional.startQuery(); err == nil {
			done()
		}
	}
	release()
	if !optional.Exhausted() || parent.Exhausted() || parent.queriesLeft.Load() != 0 {
		t.Errorf("%d questions are left, want none", parent.queriesLeft.Load())
	}
}
