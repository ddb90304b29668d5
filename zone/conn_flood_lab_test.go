//go:build lab && linux && !portable

package zone

import (
	"runtime"
	"runtime/debug"
	"testing"
	"time"
)

// This runs 10,000 idle and slow connections against the production limits.
func TestTCPAvailableWithTenThousandConnections(t *testing.T) {
	defer debug.SetGCPercent(debug.SetGCPercent(100)) // the memory includes garbage, so override GOGC
	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	checkAvailableDuringConnFlood(t, defaultLimits(), connFloodConfig{
		numIdleConns:      5000,
		numStallingConns:  5000,
		numSourcePrefixes: 100,
		redialDelay:       2 * time.Second,
	}, 500)
	runtime.ReadMemStats(&after)
	if growth := int64(after.Sys) - int64(before.Sys); growth > 256<<20 {
		t.Errorf("memory of server and attackers grew by %d MiB, want at most 256", growth>>20)
	} else {
		t.Logf("memory grew by %d MiB, server and attackers together", growth>>20)
	}
}
