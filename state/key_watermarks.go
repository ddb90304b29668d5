package state

import (
	"slices"

	"authd/keys"
	"authd/state/apply"
)

// This file stores when the name servers got each change, so that a key does not sign too early.
//
// A name server that lags behind still answers without a new next key, and resolvers cache that
// answer. The next key's wait for caches must therefore start when the last server has it. The
// state machine cannot ask the servers, so the leader reports their progress in marks. A mark says
// that at time At, they had every change from before UpTo. A watermark is a list of marks, which
// all domains share.
//
// Suppose that shop.example gets a next key at 12:00, while a node is down. The node catches up at
// 15:00, and the leader records a mark. A planned switch is then possible from 16:00. An urgent one
// waits for that node only for [keys.Timing.PropagationTimeout], and then for caches.

// Watermarks records up to which time the name servers have every change, and when a next key last
// began to wait for them. Servers describes the slowest node or secondary. FastestServer describes
// the secondary that is furthest ahead. It matters only if receivers query just the secondaries,
// because even an urgently needed key must then reach one of them before it signs. See
// [keys.Facts].
type Watermarks struct {
	Servers       keys.Watermark `cbor:"1,keyasint,omitempty"`
	FastestServer keys.Watermark `cbor:"2,keyasint,omitempty"`
	LastPublished keys.Time      `cbor:"4,keyasint,omitempty"` // when a next key last began to wait
}

// Watermarks returns the cluster's watermarks. The caller must not modify them.
func (st State) Watermarks() Watermarks { return st.watermarks }

// ServersBehind reports whether a next key has been published that not all name servers are known
// to have. The key may then be waiting for the leader to advance the watermark Servers.
func (m Watermarks) ServersBehind() bool {
	return m.LastPublished != 0 && m.Servers.UpTo() <= m.LastPublished
}

// noteWaits raises LastPublished to the time at which the newest next key of r began to wait for
// the name servers, so that the leader finds out when they have it.
func (m *Watermarks) noteWaits(r *Ring) {
	for _, s := range r.Slots {
		if s.Stage == keys.NextKey {
			m.LastPublished = max(m.LastPublished, s.Since)
		}
	}
}

// caughtUp returns m as if all name servers had every change at now. It is for predicting the
// earliest time at which a key can move, because real servers can only be slower.
func (m Watermarks) caughtUp(now keys.Time) Watermarks {
	if m.ServersBehind() {
		m.Servers = append(slices.Clip(m.Servers), keys.Mark{At: now, UpTo: now + 1})
	}
	return m
}

// RecordWatermarks is the command by which the leader reports the progress of the name servers; see
// [Watermarks]. Each field is the [State.KeyTime] of a state that those servers have, and is
// ignored unless it shows progress.
//
// Several changes can share a second, so having a state proves only that a server has all changes
// of earlier seconds. In an idle cluster, no watermark could thus ever cover the last change. So
// the leader also proposes this command with no fields set, which only advances the time of the
// state.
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
