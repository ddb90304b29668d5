package setup

import (
	"testing"
	"time"
)

func TestVisitsAreBounded(t *testing.T) {
	v, now := visits{}, time.Unix(1_800_000_000, 0)
	for i := range maxVisits + 100 {
		v.may(visitCheck, [16]byte{byte(i), byte(i >> 8)}, checkPause, now)
	}
	if len(v.last) > maxVisits {
		t.Errorf("%d visits are remembered", len(v.last))
	}
}
