package reports

import (
	"context"
	"fmt"
	"math"
	"net/netip"
	"testing"
	"testing/synctest"
	"time"

	"authd/internal/apiserver/request"
	"authd/internal/fairqueue"
	"authd/state"
)

func TestKeyVerdict(t *testing.T) {
	for _, c := range []struct {
		passed, failed uint64
		want           state.DKIMPassVerdict
	}{
		{0, 0, state.VerdictUnclear},
		{1, 0, state.VerdictPassing},
		{95, 5, state.VerdictPassing},
		{94, 6, state.VerdictMostlyPassing},
		{76, 24, state.VerdictMostlyPassing},
		{75, 25, state.VerdictFailing},
		{3, 40, state.VerdictFailing},
		{0, 10, state.VerdictFailing},
		{0, 9, state.VerdictUnclear}, // a few failures, as from mailing lists
		{9, 9, state.VerdictUnclear},
		{math.MaxUint32, math.MaxUint32, state.VerdictFailing},
	} {
		if got := keyVerdict(c.passed, c.failed); got != c.want {
			t.Errorf("keyVerdict(%d, %d) = %d, want %d", c.passed, c.failed, got, c.want)
		}
	}
}

func TestSmallSenderCountsAreCapped(t *testing.T) {
	const huge = math.MaxUint32
	for receiver, want := range map[uint8]string{
		0: "100000 [{1 100000 0 100000 3}] [{203.0.113.9 100000}]",
		1: fmt.Sprintf("%[1]d [{1 %[1]d 0 %[1]d 3}] [{203.0.113.9 %[1]d}]", uint32(huge)),
	} {
		c := state.RecordDMARCReport{LargeReceiverNumber: receiver, Domains: []state.DMARCReportDomain{{
			Keys: []state.DMARCReportKey{{KeyID: 1, Passed: huge, FailedFromOtherServers: huge}}, Failed: huge,
			Sources: []state.DMARCFailureSource{{Address: netip.MustParseAddr("203.0.113.9"), Failed: huge}},
		}}}
		assignVerdicts(&c)
		d := &c.Domains[0]
		if got := fmt.Sprint(d.Failed, d.Keys, d.Sources); got != want {
			t.Errorf("totals from receiver %d = %s, want %s", receiver, got, want)
		}
	}
}

func TestRunThrottledAppliesCooldown(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const work = 100 * time.Millisecond
		queue, start := fairqueue.New(1), time.Now()
		for i := range 3 {
			err := runThrottled(t.Context(), queue, "", false, func() { time.Sleep(work) })
			if err != nil {
				t.Fatal(err)
			}
			elapsed := time.Since(start)
			want := work + time.Duration(i)*(work+queueIdleToWorkRatio*work)
			if elapsed != want {
				t.Errorf("the work was done after %s, want %s", elapsed, want)
			}
		}
		start = time.Now()
		for range 2 {
			_ = runThrottled(t.Context(), queue, "", false, func() { time.Sleep(time.Minute) })
		}
		elapsed := time.Since(start)
		want := queueIdleToWorkRatio*work + 2*time.Minute + maxQueueCooldown
		if elapsed != want {
			t.Errorf("two long jobs were done after %s, want %s", elapsed, want)
		}
		shortCtx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		err := runThrottled(shortCtx, queue, "b", true, func() {
			t.Error("work ran during the cooldown")
		})
		if !isTemporary(err) {
			t.Errorf("runThrottled() during the cooldown = %v, want a temporary error", err)
		}
		time.Sleep(time.Minute)
	})
}

// An attacker can get any number of free names from a dynamic DNS provider.
func TestFreeSubdomainsShareReportLimit(t *testing.T) {
	now := time.Now()
	r := &API{now: func() time.Time { return now }, limiter: request.NewRateLimiter()}
	st := state.Empty()
	rejected := 0
	for i := range 1000 {
		if r.chargeReportToSender(st, fmt.Sprintf("dmarc@n%d.duckdns.org", i)) > 0 {
			rejected++
		}
	}
	if rejected == 0 {
		t.Error("reports from 1,000 free names were all accepted, want some rejected")
	}
	if numKeys := r.limiter.Len(); numKeys > 1000-rejected+1 {
		t.Errorf("limiter has %d keys after %d rejections, want at most %d", numKeys, rejected, 1000-rejected+1)
	}
	if wait := r.chargeReportToSender(st, "dmarc@Mail.receiver.example"); wait > 0 {
		t.Errorf("chargeReportToSender() for an unrelated receiver = %s, want 0", wait)
	}
}

func TestSmallSenderReportLimitIsCapped(t *testing.T) {
	for verified, want := range map[int][2]int{
		3:         {minHourlyReportLimit, minHourlyReportLimit},
		300:       {600, 600},
		1_000_000: {maxSmallSenderReportsPerHour, 2_000_000},
	} {
		if got := [2]int{hourlyReportLimit(verified, false), hourlyReportLimit(verified, true)}; got != want {
			t.Errorf("hourly limits of small and large senders with %d domains = %v, want %v", verified, got, want)
		}
	}
}
