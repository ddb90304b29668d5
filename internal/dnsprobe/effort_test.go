package dnsprobe

import "testing"

// A check is complete without what it asks aside. But somebody pays for those questions too.
func TestQuestionsAsideCountForTheirCheck(t *testing.T) {
	ctx, check := WithQueryBudget(t.Context(), PriorityUnproven)
	defer check.Release()
	check.left.Store(5)
	in, end := WithOptionalQueries(ctx)
	_, aside, _ := effortOf(in)
	for range 3 {
		done, err := aside.ask()
		if err != nil {
			t.Fatal(err)
		}
		done()
	}
	MarkServerBusy(in)
	end()
	if check.left.Load() != 2 || check.ServerBusy() || !aside.ServerBusy() {
		t.Errorf("%d questions are left, want 2; the check is busy: %t", check.left.Load(), check.ServerBusy())
	}
	in, end = WithOptionalQueries(ctx)
	_, aside, _ = effortOf(in)
	for range 4 {
		if done, err := aside.ask(); err == nil {
			done()
		}
	}
	end()
	if !aside.Exhausted() || check.Exhausted() || check.left.Load() != 0 {
		t.Errorf("%d questions are left, want none", check.left.Load())
	}
}
