package state

import (
	"slices"

	"authd/keys"
	"authd/state/apply"
)

// Watermarks records how far name servers have followed the log, and how far they must follow it.
// See [keys.Facts].
type Watermarks struct {
	Servers       keys.Watermark `cbor:"1,keyasint,omitempty"`
	FastestServer keys.Watermark `cbor:"2,keyasint,omitempty"`
	LastPublished keys.Time      `cbor:"4,keyasint,omitempty"` // when a standby last began to wait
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
