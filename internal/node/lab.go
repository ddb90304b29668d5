//go:build lab

package node

import (
	"bytes"
	"cmp"
	"crypto/rand"
	"encoding/binary"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"strconv"
	"sync/atomic"
	"time"
	"unsafe"

	"authd/keys"
)

// isLabBuild allows domain verification to be turned off, because lab tests have no customer DNS.
const isLabBuild = true

// Environment variables with which lab tests configure their nodes. Release builds ignore them.
const (
	// labClockSpeedEnv speeds up the clock. It holds the simulated start time in Unix seconds, the
	// real start time in Unix nanoseconds, and the speed factor, as in
	// "1767225600,1767225600000000000,8000". All processes of a run use the same value.
	labClockSpeedEnv = "AUTHD_LAB_TIME"
	// labSkippedTimeFileEnv names a file that holds the number of seconds that a test has skipped.
	// labClockErrorFileEnv is similar, but simulates a wrong wall clock. The node polls the file.
	labSkippedTimeFileEnv = "AUTHD_LAB_CLOCK"
	labClockErrorFileEnv  = "AUTHD_LAB_CLOCK_ERROR"
	// labSigningEnv, if not empty, selects RSA keys that can sign, and take little time to generate.
	labSigningEnv = "AUTHD_LAB_SIGNING"
)

// newClock returns the node's clock, which the environment may skew or speed up.
func newClock() (func() time.Time, error) {
	if path := cmp.Or(os.Getenv(labSkippedTimeFileEnv), os.Getenv(labClockErrorFileEnv)); path != "" {
		return newSkewedClock(path)
	}
	text := os.Getenv(labClockSpeedEnv)
	if text == "" {
		return time.Now, nil
	}
	var epoch, realStart, factor int64
	if n, err := fmt.Sscanf(text, "%d,%d,%d", &epoch, &realStart, &factor); n != 3 || factor < 1 {
		return nil, fmt.Errorf("reading %s %q: want seconds, nanoseconds and a factor: %w", labClockSpeedEnv, text, err)
	}
	return func() time.Time {
		return time.Unix(epoch, (time.Now().UnixNano()-realStart)*factor)
	}, nil
}

// labSkipsTime reports whether the wall clock simulates the passing of time, so that its jumps are
// not errors.
func labSkipsTime() bool {
	return os.Getenv(labClockSpeedEnv) != "" || os.Getenv(labSkippedTimeFileEnv) != ""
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

// newLabKeySource returns the fast, insecure source of key pairs that lab builds use.
func newLabKeySource(logger *slog.Logger) keys.PairSource {
	if os.Getenv(labSigningEnv) != "" {
		logger.Warn("this is a lab build: its keys are insecure")
		return keys.NewPrimeCombiningSource()
	}
	logger.Warn("this is a lab build: its keys cannot sign")
	// Use a new seed on every start, so that no key pair repeats.
	var seed [8]byte
	_, _ = rand.Read(seed[:]) // it never fails
	return keys.NewFakePairSource(binary.BigEndian.Uint64(seed[:]))
}
