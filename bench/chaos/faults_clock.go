package main

import (
	"bufio"
	"bytes"
	"context"
	"fmt"
	"net/http"
	"strconv"
	"strings"
	"time"
)

// clockOffsets are the errors that stepClock adds to a node's clock.
var clockOffsets = [...]time.Duration{-10 * year, -time.Hour, time.Hour, 10 * year}

const (
	year = 365 * 24 * time.Hour
	// maxStateClockSkew limits the difference between the state machine's time and a node's clock
	// once all clocks are correct again. It is smaller than any of the clockOffsets.
	maxStateClockSkew = 5 * time.Minute
)

// stepClock offsets n's wall clock for a while. The node must keep answering, and the state
// machine's time must not follow the wrong clock.
func (t *trial) stepClock(ctx context.Context, n *node) error {
	t.workload.markFaultStart()
	if err := n.setClockOffset(clockOffsets[t.random.IntN(len(clockOffsets))]); err != nil {
		return err
	}
	sleep(ctx, t.randomDuration(4*time.Second, 8*time.Second))
	err := t.waitForWriteAfterFault(ctx)
	if err == nil && t.random.IntN(2) == 0 {
		// Restart the node, so that it opens new connections with the wrong clock.
		n.faulty.Store(true)
		if err = n.kill(); err == nil {
			err = n.start()
		}
		if err == nil {
			sleep(ctx, t.randomDuration(2*time.Second, 4*time.Second))
		}
	}
	e := n.setClockOffset(0)
	if err == nil {
		err = e
	}
	if err != nil {
		return err
	}
	sleep(ctx, 500*time.Millisecond) // the node polls its clock file
	if err := t.waitRecovered(ctx, n); err != nil {
		return err
	}
	if err := t.waitHealthyOrRestartNode(ctx, n); err != nil {
		return err
	}
	for _, n := range t.nodes {
		skew, err := n.fetchStateClockSkew(ctx)
		if err != nil {
			return err
		}
		if skew.Abs() > maxStateClockSkew {
			t.findings.wrongAnswers++
			t.findings.reportProblem("state machine time is %s off the clock of %s after a clock step", -skew, n.id())
		}
	}
	return nil
}

// fetchStateClockSkew returns how far n's clock is ahead of the state machine's time, according to
// its metrics.
func (n *node) fetchStateClockSkew(ctx context.Context) (time.Duration, error) {
	const metric = "authd_clock_offset_seconds "
	r, err := n.cluster.request(ctx, n, http.MethodGet, "/metrics", nil, nil)
	if err != nil {
		return 0, err
	}
	for lines := bufio.NewScanner(bytes.NewReader(r.body)); lines.Scan(); {
		if text, ok := strings.CutPrefix(lines.Text(), metric); ok {
			seconds, err := strconv.ParseFloat(text, 64)
			return time.Duration(seconds * float64(time.Second)), err
		}
	}
	return 0, fmt.Errorf("%s: /metrics has no %s", n.id(), metric)
}
