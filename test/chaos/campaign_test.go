//go:build linux

package main

import "testing"

func TestManualRestartFailsTrial(t *testing.T) {
	r := trialResult{Ops: 10, SucceededOps: 10, ManualRestarts: 1}
	if r.passed() {
		t.Error("passed() = true, want false")
	}
	var s faultSummary
	s.addResult(r)
	if s.abortedRuns != 1 {
		t.Errorf("summary counts %d stuck clusters, want 1", s.abortedRuns)
	}
}
