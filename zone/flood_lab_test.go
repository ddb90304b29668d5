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
	f := floodConfig{sockets: 8, perSecond: 100_000, duration: 10 * time.Second, clientQueries: 100}
	total := testFlood(t, f)
	if got, want := total.queries.Load(), int64(f.perSecond)*9; got < want {
		t.Errorf("%d queries sent in %s: the machine is too busy for this", got, f.duration)
	}
	if total.replyBytes.Load() > total.queryBytes.Load() {
		t.Errorf("%d octets out to %d in", total.replyBytes.Load(), total.queryBytes.Load())
	}
}

func TestDistinctNamesAt20kQPSAreNotLimited(t *testing.T) { testDistinctNames(t, 200_000) }
