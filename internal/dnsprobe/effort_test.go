package dnsprobe

import "testing"

// A check is complete without what it asks aside. But somebody pays for those questions too.
func TestQuestionsAsideCountForTheirCheck(t *testing.T) {
	ctx, check := Begin(t.Context(), Claim)
	defer check.End()
	check.left.Store(5)
	in, end := Aside(ctx)
	_, aside, _ := effortOf(in)
	for range 3 {
		done, err := aside.ask()
		if err != nil {
			t.Fatal(err)
		}
		done()
	}
	NoteBusy(in)
	end()
	if check.left.Load() != 2 || check.Busy() || !aside.Busy() {
		t.Errorf("%d questions are left, want 2; the check is busy: %t", check.left.Load(), check.Busy())
	}
	in, end = Aside(ctx)
	_, aside, _ = effortOf(in)
	for range 4 {
		if done, err := aside.ask(); err == nil {
			done()
		}
	}
	end()
	if !aside.Spent() || check.Spent() || check.left.Load() != 0 {
		t.Errorf("%d questions are left, want none", check.left.Load())
	}
}
