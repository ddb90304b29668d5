package main

import "testing"

func TestManualRestartFailsTrial(t *testing.T) {
	r := trialResult{Ops: 10, Succeeded: 10, ManualRestarts: 1}
	if r.passed() {
		t.Error("passed() = true, want false")
	}
	var s faultSummary
	s.addResult(r)
	if s.aborted != 1 {
		t.Errorf("summary counts %d stuck clusters, want 1", s.aborted)
	}
}
