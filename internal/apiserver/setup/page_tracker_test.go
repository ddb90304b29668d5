package setup

import (
	"testing"
	"time"
)

func TestPageTrackerSizeIsBounded(t *testing.T) {
	tracker := pageTracker{}
	now := time.Unix(1_800_000_000, 0)
	for i := range maxPageTrackerEntries + 100 {
		tracker.allow(pageAction{domain: [16]byte{byte(i), byte(i >> 8)}}, minDNSCheckInterval, now)
	}
	if len(tracker.lastActionAt) > maxPageTrackerEntries {
		t.Errorf("tracker has %d entries, want at most %d", len(tracker.lastActionAt), maxPageTrackerEntries)
	}
}
