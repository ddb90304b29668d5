package setup

import (
	"testing"
	"time"
)

func TestPageTrackerSizeIsBounded(t *testing.T) {
	tracker := pageTracker{}
	now := time.Unix(1_800_000_000, 0)
	for i := range maxTrackedEntries + 100 {
		tracker.allow(actionCheckDNS, [16]byte{byte(i), byte(i >> 8)}, minCheckInterval, now)
	}
	if len(tracker.lastAction) > maxTrackedEntries {
		t.Errorf("tracker has %d entries, want at most %d", len(tracker.lastAction), maxTrackedEntries)
	}
}
