package state

import (
	"slices"

	"authd/keys"
	"authd/state/apply"
)

// This file stores when the name servers got each change, so that a key does not sign too early.
//
// A name server that lags behind still answers without a new standby key, and resolvers cache that
// answer. The standby's wait for caches must therefore start when the last server has it. The state
// machine cannot ask the servers, so the leader reports their progress in marks. A mark says that
// at time At, they had every change from before UpTo. A watermark is a list of marks, which all
// domains share.
//
// Suppose that shop.example gets a standby at 12:00, while a node is down. The node catches up at
// 15:00, and the leader records a mark. A planned switch is then possible from 16:00. An urgent one
// waits for that node only for [keys.Timing.PropagationTimeout], and then for caches.

// Watermarks records how far name servers have followed the log, and how far they must follow it.
// Servers follows the slowest node or secondary. FastestServer matters only if receivers query just
// the secondaries: even an urgent key must then reach one of them. See [keys.Facts].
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
		if s.Stage == keys.NextKey {
			m.LastPublished = max(m.LastPublished, s.Since)
		}
	}
}

// caughtUp returns m as if all servers had every change at now. It is for predictions: no real mark
// can let a key move sooner.
func (m Watermarks) caughtUp(now keys.Time) Watermarks {
	if m.ServersBehind() {
		m.Servers = append(slices.Clip(m.Servers), keys.Mark{At: now, UpTo: now + 1})
	}
	return m
}

// RecordWatermarks is the command that adds a mark to each of the [Watermarks]. A field is the
// [State.KeyTime] of a state that those servers have, and is ignored unless it shows progress.
//
// Several changes can share a second, so a state vouches only for those of earlier seconds. In an
// idle cluster, no mark would ever cover the last change. The empty command solves that: it only
// advances the time of the state.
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
