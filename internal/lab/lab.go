//go:build lab

// Package lab has the clocks and keys with which tests run real nodes: time can be skipped, and key
// pairs are fast but insecure. It exists only with the lab build tag, so no release contains it.
package lab

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"os"
	"strconv"
	"sync/atomic"
	"time"
	"unsafe"
)

// Environment variables with which lab tests configure their nodes. Release builds ignore them.
const (
	// clockSpeedEnv speeds up the clock. It holds the simulated start time in Unix seconds, the
	// real start time in Unix nanoseconds, and the speed factor, as in
	// "1767225600,1767225600000000000,8000". All processes of a run use the same value.
	clockSpeedEnv = "AUTHD_LAB_TIME"
	// skippedTimeFileEnv names a file that holds the number of seconds that a test has skipped.
	// clockErrorFileEnv is similar, but simulates a wrong wall clock. The node polls the file.
	skippedTimeFileEnv = "AUTHD_LAB_CLOCK"
	clockErrorFileEnv  = "AUTHD_LAB_CLOCK_ERROR"
	// skipIntervalsEnv, if not empty, makes skipped time count also for the intervals that a node
	// measures with the monotonic clock, such as that between two checks of a parent zone.
	skipIntervalsEnv = "AUTHD_LAB_SKIP_INTERVALS"
	// signingEnv, if not empty, selects RSA keys that can sign, and take little time to generate.
	signingEnv = "AUTHD_LAB_SIGNING"
)

// NewClock returns the node's clock, which the environment may skew or speed up.
func NewClock() (func() time.Time, error) {
	if path := cmp.Or(os.Getenv(skippedTimeFileEnv), os.Getenv(clockErrorFileEnv)); path != "" {
		now, err := newSkewedClock(path)
		if err != nil || os.Getenv(skipIntervalsEnv) == "" {
			return now, err
		}
		return func() time.Time { return now().Round(0) }, nil // without the monotonic reading
	}
	text := os.Getenv(clockSpeedEnv)
	if text == "" {
		return time.Now, nil
	}
	var epoch, realStart, factor int64
	if n, err := fmt.Sscanf(text, "%d,%d,%d", &epoch, &realStart, &factor); n != 3 || factor < 1 {
		return nil, fmt.Errorf("reading %s %q: want seconds, nanoseconds and a factor: %w", clockSpeedEnv, text, err)
	}
	return func() time.Time {
		return time.Unix(epoch, (time.Now().UnixNano()-realStart)*factor)
	}, nil
}

// SkipsTime reports whether the wall clock simulates the passing of time, so that its jumps are
// not errors.
func SkipsTime() bool {
	return os.Getenv(clockSpeedEnv) != "" || os.Getenv(skippedTimeFileEnv) != ""
}

// newSkewedClock returns a clock that is off by the number of seconds in the file at path. The skew
// is zero until the file exists.
func newSkewedClock(path string) (func() time.Time, error) {
	// The monotonic reading must stay unchanged, as it does when the system clock is set. That
	// requires knowing the layout of time.Time, so verify it first.
	now := time.Now()
	if later := shiftWallClock(now, 3600); later.Sub(now) != 0 || later.Round(0).Sub(now.Round(0)) != time.Hour {
		return nil, errors.New("skew clock: unexpected layout of time.Time")
	}
	var skew atomic.Int64
	read := func() {
		text, err := os.ReadFile(path)
		if err != nil {
			return
		}
		if n, err := strconv.ParseInt(string(bytes.TrimSpace(text)), 10, 64); err == nil {
			skew.Store(n)
		}
	}
	read()
	go func() {
		for range time.Tick(20 * time.Millisecond) {
			read()
		}
	}()
	return func() time.Time { return shiftWallClock(time.Now(), skew.Load()) }, nil
}

// shiftWallClock returns t with its wall clock reading shifted by seconds and its monotonic reading
// unchanged.
func shiftWallClock(t time.Time, seconds int64) time.Time {
	const secondShift = 30 // the lower bits hold the nanoseconds
	*(*uint64)(unsafe.Pointer(&t)) += uint64(seconds) << secondShift
	return t
}
