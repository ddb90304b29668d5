//go:build lab && linux && !portable

package zone

import (
	"testing"
	"time"
)

// These tests run the flood tests at full rate. They need an idle machine with at least two cores:
//
//	go test -tags lab -run 'At100kQPS|At20kQPS' -v ./zone
func TestUDPFloodAt100kQPS(t *testing.T) {
	f := floodConfig{numSockets: 8, queriesPerSecond: 100_000, duration: 10 * time.Second, numLegitimateQueries: 100}
	total := checkClientResolvesDuringFlood(t, f)
	if got, want := total.queries.Load(), int64(f.queriesPerSecond)*9; got < want {
		t.Errorf("sent %d queries in %s, want at least %d; the machine is too busy", got, f.duration, want)
	}
	if total.replyBytes.Load() > total.queryBytes.Load() {
		t.Errorf("replies total %d bytes, want at most the %d bytes of the queries",
			total.replyBytes.Load(), total.queryBytes.Load())
	}
}

func TestDistinctNamesAt20kQPSAreNotLimited(t *testing.T) { checkDistinctNamesNotLimited(t, 200_000) }
