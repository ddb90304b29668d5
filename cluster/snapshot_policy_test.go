package cluster

import (
	"testing"
	"time"
)

func TestSnapshotDueBySizeAndReplayTime(t *testing.T) {
	now := time.Unix(1_000_000, 0)
	for name, tc := range map[string]struct {
		tail logTailSize
		due  bool
	}{
		"empty tail":                 {logTailSize{}, false},
		"many entries within limits": {logTailSize{1_000_000, maxLogTailBytes, maxReplayDuration}, false},
		"too many bytes":             {logTailSize{1, maxLogTailBytes + 1, 0}, true},
		"replay too slow":            {logTailSize{3, 300, maxReplayDuration + 1}, true},
		"time without any entries":   {logTailSize{0, 0, urgentReplayDuration + 1}, false},
	} {
		tail := logTail{logTailSize: tc.tail}
		if due := tail.isSnapshotDue(now, 0); due != tc.due {
			t.Errorf("%s: isSnapshotDue() = %t, want %t", name, due, tc.due)
		}
	}
}

func TestSnapshotCooldown(t *testing.T) {
	now := time.Unix(1_000_000, 0)
	const took = 8 * time.Second
	long := logTailSize{10, maxLogTailBytes + 1, maxReplayDuration + 1}
	var tail logTail
	tail.logTailSize = long
	covered := tail.size()
	tail.add(5, 100) // appended while the snapshot is written
	tail.addReplayDuration(time.Second)
	tail.recordSnapshot(covered, took, now)
	if remaining := tail.size(); remaining != (logTailSize{5, 100, time.Second}) {
		t.Fatalf("tail after the snapshot = %+v, want 5 entries, 100 bytes and 1s", remaining)
	}
	tail.add(10, maxLogTailBytes)
	tail.addReplayDuration(maxReplayDuration)
	for _, tc := range []struct {
		after time.Duration
		due   bool
	}{{0, false}, {took, false}, {snapshotCooldownFactor*took - 1, false}, {snapshotCooldownFactor * took, true}} {
		if due := tail.isSnapshotDue(now.Add(tc.after), 0); due != tc.due {
			t.Errorf("isSnapshotDue() %s after a snapshot that took %s = %t, want %t", tc.after, took, due, tc.due)
		}
	}
	// The cooldown is shorter when a restart would take too long.
	tail.addReplayDuration(urgentReplayDuration)
	for _, tc := range []struct {
		after time.Duration
		due   bool
	}{{took - 1, false}, {took, true}} {
		if due := tail.isSnapshotDue(now.Add(tc.after), 0); due != tc.due {
			t.Errorf("isSnapshotDue() with replay time %s, %s after a snapshot that took %s = %t, want %t",
				tail.size().replayDuration, tc.after, took, due, tc.due)
		}
	}
}

func TestSnapshotsStaggeredAcrossNodes(t *testing.T) {
	for _, tc := range []struct {
		percent time.Duration // of maxReplayDuration
		minRank int           // lowest rank at which a snapshot is due
	}{{39, 9}, {41, 2}, {71, 1}, {101, 0}} {
		tail := logTail{logTailSize: logTailSize{entries: 1, replayDuration: maxReplayDuration * tc.percent / 100}}
		for rank := range 9 {
			if due := tail.isSnapshotDue(time.Now(), rank); due != (rank >= tc.minRank) {
				t.Errorf("isSnapshotDue() at %d%% of the limit and rank %d = %t, want %t", tc.percent, rank, due, !due)
			}
		}
	}
}

func TestSnapshotUrgency(t *testing.T) {
	for _, tc := range []struct {
		size logTailSize
		want int
	}{
		{logTailSize{1, maxLogTailBytes, maxReplayDuration}, 0},
		{logTailSize{1, maxLogTailBytes, urgentReplayDuration - time.Second + 1}, 1},
		{logTailSize{1, maxLogTailBytes, urgentReplayDuration + 1}, 2},
		{logTailSize{1, maxLogTailBytes*3/2 + 1, 0}, 1},
		{logTailSize{1, 2*maxLogTailBytes + 1, 0}, 2},
	} {
		tail := logTail{logTailSize: tc.size}
		if got := tail.snapshotUrgency(); got != tc.want {
			t.Errorf("snapshotUrgency() for %+v = %d, want %d", tc.size, got, tc.want)
		}
	}
}

func TestTrailingLogsBounds(t *testing.T) {
	for _, tc := range []struct {
		size logTailSize
		want uint64
	}{
		{logTailSize{}, minTrailingLogs},
		{logTailSize{entries: 1000, bytes: 1000 * (64 << 10)}, maxTrailingBytes / (64<<10 + 1)},
		{logTailSize{entries: 1000, bytes: 1000 * 100}, maxTrailingLogs},
		{logTailSize{entries: 10, bytes: 10 * (16 << 20)}, minTrailingLogs},
	} {
		tail := logTail{logTailSize: tc.size}
		if got := tail.trailingLogs(minTrailingLogs); got != tc.want {
			t.Errorf("trailingLogs() for %+v = %d, want %d", tc.size, got, tc.want)
		}
	}
}
