package reports

import (
	"context"
	"fmt"
	"math"
	"net/netip"
	"testing"
	"testing/synctest"
	"time"

	"authd/cluster/fairqueue"
	"authd/cluster/state"
	"authd/internal/apiserver/request"
)

func TestVerdicts(t *testing.T) {
	for _, c := range []struct {
		passed, failed uint64
		want           state.Verdict
	}{
		{0, 0, state.VerdictUnclear},
		{1, 0, state.VerdictPassing},
		{95, 5, state.VerdictPassing},
		{94, 6, state.VerdictMostlyPassing},
		{76, 24, state.VerdictMostlyPassing},
		{75, 25, state.VerdictFailing},
		{3, 40, state.VerdictFailing},
		{0, 10, state.VerdictFailing},
		{0, 9, state.VerdictUnclear}, // mailing lists
		{9, 9, state.VerdictUnclear},
		{math.MaxUint32, math.MaxUint32, state.VerdictFailing},
	} {
		if got := verdict(c.passed, c.failed); got != c.want {
			t.Errorf("%d passed and %d failed: %d, want %d", c.passed, c.failed, got, c.want)
		}
	}
}

func TestStrangersReportSpoilsNoSum(t *testing.T) {
	const most = math.MaxUint32
	for receiver, want := range map[uint8]string{
		0: "100000 [{1 100000 0 100000 3}] [{203.0.113.9 100000}]",
		1: fmt.Sprintf("%[1]d [{1 %[1]d 0 %[1]d 3}] [{203.0.113.9 %[1]d}]", uint32(most)),
	} {
		c := state.RecordDMARCReport{Receiver: receiver, Domains: []state.ReportedDomain{{
			Keys: []state.ReportedKey{{Key: 1, Passed: most, FailedElsewhere: most}}, Failed: most,
			Sources: []state.FailureSource{{Address: netip.MustParseAddr("203.0.113.9"), Failed: most}},
		}}}
		judge(&c)
		d := &c.Domains[0]
		if got := fmt.Sprint(d.Failed, d.Keys, d.Sources); got != want {
			t.Errorf("receiver %d: %s, want %s", receiver, got, want)
		}
	}
}

func TestWorkForStrangersIsFollowedByRest(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const work = 100 * time.Millisecond
		place, began := fairqueue.New(1), time.Now()
		for i := range 3 {
			if err := slowly(t.Context(), place, fairqueue.Flow{}, false, func() { time.Sleep(work) }); err != nil {
				t.Fatal(err)
			}
			if took, want := time.Since(began), work+time.Duration(i)*(work+reportRest*work); took != want {
				t.Errorf("the work was done after %s, want %s", took, want)
			}
		}
		began = time.Now()
		for range 2 {
			_ = slowly(t.Context(), place, fairqueue.Flow{}, false, func() { time.Sleep(time.Minute) })
		}
		if took, want := time.Since(began), reportRest*work+2*time.Minute+longestRest; took != want {
			t.Errorf("two long ones were done after %s, want %s", took, want)
		}
		hurry, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		if err := slowly(hurry, place, fairqueue.Flow{Bucket: "b"}, true, func() { t.Error("there was no rest") }); !later(err) {
			t.Errorf("%v", err)
		}
		time.Sleep(time.Minute)
	})
}

// Whoever has a free name at a dynamic DNS host has as many as he likes.
func TestFreeNamesShareTheRoomForReports(t *testing.T) {
	now := time.Now()
	r := &API{now: func() time.Time { return now }, allowed: request.NewRateLimiter()}
	m := state.Empty()
	refused := 0
	for i := range 1000 {
		if r.room(m, fmt.Sprintf("dmarc@n%d.duckdns.org", i)) > 0 {
			refused++
		}
	}
	if refused == 0 {
		t.Error("reports from a thousand free names have room")
	}
	if known := r.allowed.Len(); known > 1000-refused+1 {
		t.Errorf("%d senders are remembered, of which %d were refused", known, refused)
	}
	if wait := r.room(m, "dmarc@Mail.receiver.example"); wait > 0 {
		t.Errorf("a receiver has to wait for %s", wait)
	}
}

func TestRoomOfStrangersDoesNotGrowWithThePlatform(t *testing.T) {
	for verified, want := range map[int][2]int{3: {fewReports, fewReports}, 300: {600, 600}, 1_000_000: {strangersReports, 2_000_000}} {
		if got := [2]int{reportsHourly(verified, false), reportsHourly(verified, true)}; got != want {
			t.Errorf("with %d domains, %v reports an hour, want %v", verified, got, want)
		}
	}
}
