package cluster

import (
	"testing"
	"time"
)

// The duration of an RPC must not count as clock skew.
func TestOffsetOutside(t *testing.T) {
	const sent, received = 1000, 1040
	for clock, want := range map[int64]time.Duration{960: -40 * time.Second, 1000: 0, 1020: 0, 1040: 0, 1071: 31 * time.Second} {
		if got := offsetOutside(time.Unix(clock, 0), time.Unix(sent, 0), time.Unix(received, 0)); got != want {
			t.Errorf("offsetOutside(%d, %d, %d) = %s, want %s", clock, sent, received, got, want)
		}
	}
}
