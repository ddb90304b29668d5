package state

import (
	"authd/keys"
	"authd/state/apply"
)

// This file keeps a wrong clock from shortening the waits of keys.
//
// Cluster time normally advances with the leader's monotonic clock. It jumps when the cluster
// follows its wall clocks across an interval that no node has measured, such as an outage of all
// nodes. If those clocks are wrong, a jump could revoke keys that mail in transit still needs. So
// keys wait by the key clock, which omits the jumps: a next key that has an hour left to wait still
// has that hour after a jump of 200 days.
//
// A [keys.Time] is a reading of the key clock. A "Unix time" is cluster time, in an int64.

// AdvanceTime is the command that makes cluster time jump forward to To, in Unix seconds. It
// changes nothing if that time has been reached.
type AdvanceTime struct {
	To int64 `cbor:"1,keyasint"`
}

func (AdvanceTime) Code() apply.Code { return 62 }

// TimeJumps sums up the jumps of cluster time, in seconds.
type TimeJumps struct {
	Total   int64 `cbor:"1,keyasint"`
	Last    int64 `cbor:"2,keyasint"`
	LastEnd int64 `cbor:"3,keyasint"` // the Unix time that the last jump reached
}

// TimeJumps returns how far cluster time has jumped.
func (st State) TimeJumps() TimeJumps { return st.timeJumps }

func (w *writer) advanceTime(c AdvanceTime) Result {
	if c.To <= w.time {
		return resultUnchanged
	}
	if w.time > 0 { // The first time that a cluster learns starts both clocks.
		jump := c.To - w.time
		w.timeJumps = TimeJumps{Total: w.timeJumps.Total + jump, Last: jump, LastEnd: c.To}
	}
	w.time = c.To
	return resultChanged
}

// KeyTime returns the time of the last log entry as a [keys.Time], which is cluster time without
// its jumps.
func (st State) KeyTime() keys.Time { return st.KeyTimeAt(st.time) }

// KeyTimeAt converts a cluster time in Unix seconds to a [keys.Time], by subtracting all jumps so
// far. It is correct only for times after the last jump.
func (st State) KeyTimeAt(unix int64) keys.Time { return keys.Time(unix - st.timeJumps.Total) }

// UnixTime is the inverse of [State.KeyTimeAt]. It returns 0 for 0 and for [keys.Never]. It adds
// all jumps of cluster time so far, so a time from before a jump comes out too late by the length
// of that jump.
func (st State) UnixTime(at keys.Time) int64 {
	if at == 0 || at == keys.Never {
		return 0
	}
	return int64(at) + st.timeJumps.Total
}

// KeyTiming returns the waits of the key life cycle.
func (st State) KeyTiming() keys.Timing {
	if timing := st.nonPlatformSettings.KeyTiming; timing != (keys.Timing{}) {
		return timing
	}
	return keys.DefaultTiming()
}

// A clock holds cluster time, and how far that has jumped. A [keys.Time] omits those jumps.
type clock struct {
	time      int64 // in Unix seconds
	timeJumps TimeJumps
}

// keyTimeFor converts now, the present time by the caller's clock, to a [keys.Time]. That clock may
// be behind the leader's, so the result is never earlier than the last log entry.
func (st State) keyTimeFor(now int64) keys.Time { return st.KeyTimeAt(max(now, st.time)) }

// keyDeadline converts a deadline in Unix seconds to a [keys.Time]. For 0, which means no deadline,
// it returns [keys.Never].
func (st State) keyDeadline(unix int64) keys.Time {
	if unix == 0 {
		return keys.Never
	}
	return st.KeyTimeAt(unix)
}
