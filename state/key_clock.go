package state

import (
	"slices"

	"authd/keys"
	"authd/state/apply"
)

// Cluster time normally advances with the leader's monotonic clock. It jumps when the cluster
// follows its wall clocks across an interval that no node has measured, such as an outage of all
// nodes. The wall clocks may be wrong, so keys wait by the key clock, which omits the jumps.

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

// KeyTime returns the key clock's reading at the last entry.
func (st State) KeyTime() keys.Time { return st.KeyTimeAt(st.time) }

// KeyTimeAt returns the key clock's reading at a cluster time after the last jump.
func (st State) KeyTimeAt(unix int64) keys.Time { return keys.Time(unix - st.timeJumps.Total) }

// UnixTime is the inverse of [State.KeyTimeAt]. It returns 0 for 0 and for [keys.Never]. A reading
// from before a jump appears later by the length of the jump.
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

// A clock holds cluster time, and the jumps by which the key clock is behind it.
type clock struct {
	time      int64 // in Unix seconds
	timeJumps TimeJumps
}

// keyTimeFor is like KeyTimeAt, for the present time of a reader whose clock may be behind the log.
func (st State) keyTimeFor(now int64) keys.Time { return st.KeyTimeAt(max(now, st.time)) }

// keyDeadline is like KeyTimeAt, but returns [keys.Never] for 0.
func (st State) keyDeadline(unix int64) keys.Time {
	if unix == 0 {
		return keys.Never
	}
	return st.KeyTimeAt(unix)
}

// Watermarks records how far name servers have followed the log, and how far they must follow it.
// See [keys.Facts].
type Watermarks struct {
	Servers       keys.Watermark `cbor:"1,keyasint,omitempty"`
	FastestServer keys.Watermark `cbor:"2,keyasint,omitempty"`
	LastPublished keys.Time      `cbor:"4,keyasint,omitempty"` // when a standby last began to wait

	// Only a backup of v0.11.0 has these fields, and loading clears them.
	OldSigners     keys.Watermark `cbor:"3,keyasint,omitempty"`
	OldLastRetired keys.Time      `cbor:"5,keyasint,omitempty"`
}

// Watermarks returns the cluster's watermarks. The caller must not modify them.
func (st State) Watermarks() Watermarks { return st.watermarks }

// ServersBehind reports whether a key may be waiting for a new mark in Servers.
func (m Watermarks) ServersBehind() bool {
	return m.LastPublished != 0 && m.Servers.UpTo() <= m.LastPublished
}

// noteWaits raises LastPublished to the times of the standbys in r.
func (m *Watermarks) noteWaits(r *Ring) {
	for _, s := range r.Slots {
		if s.Stage == keys.Standby {
			m.LastPublished = max(m.LastPublished, s.Since)
		}
	}
}

// caughtUp returns m as if all servers had every change at now. No real mark can let a key move
// sooner.
func (m Watermarks) caughtUp(now keys.Time) Watermarks {
	if m.ServersBehind() {
		m.Servers = append(slices.Clip(m.Servers), keys.Mark{At: now, UpTo: now + 1})
	}
	return m
}

// RecordWatermarks is the command that adds a mark to each of the [Watermarks]. A field is the
// [State.KeyTime] of a state that the group has, and is ignored unless it shows progress. The empty
// command only advances the time, so that a later mark can pass the last change.
type RecordWatermarks struct {
	Servers       keys.Time `cbor:"1,keyasint,omitempty"`
	FastestServer keys.Time `cbor:"2,keyasint,omitempty"`
	// Key 3 must not be used again.
}

func (RecordWatermarks) Code() apply.Code { return 49 }

func (w *writer) recordWatermarks(c RecordWatermarks) (result Result) {
	now := w.KeyTime()
	add := func(to *keys.Watermark, upTo keys.Time) {
		mark := keys.Mark{At: now, UpTo: min(upTo, now)}
		result.Changed = result.Changed || mark.UpTo > to.UpTo()
		*to = to.Add(mark, w.KeyTiming().Cache)
	}
	add(&w.watermarks.Servers, c.Servers)
	add(&w.watermarks.FastestServer, c.FastestServer)
	return result
}
