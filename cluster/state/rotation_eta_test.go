package state

import "testing"

func TestRotationETAExtrapolatesWhenLate(t *testing.T) {
	r := BulkRotation{StartedAt: 1000, State: RotationRunning, NumDomainsStarted: 100, Waiting: 75, Switched: 25, RotationSpec: RotationSpec{Total: 200, ExpectedEndAt: 1600}}
	if got := r.ETA(1100); got != 1600 {
		t.Errorf("ETA on schedule = %d, want 1600", got)
	}
	if got := r.ETA(1700); got != 1700+700*175/25 {
		// 25 of 200 domains switched in 700 s.
		t.Errorf("ETA when late = %d, want %d", got, 1700+700*175/25)
	}
	r.State = RotationPaused
	if got := r.ETA(1700); got != 0 {
		t.Errorf("ETA when paused = %d, want 0", got)
	}
	r.State, r.Switched = RotationRunning, 0
	if got := r.ETA(1700); got != 1700 {
		t.Errorf("ETA when late with no domain switched = %d, want 1700", got)
	}
}
