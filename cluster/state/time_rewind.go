package state

import (
	"io"
	"reflect"
	"slices"
	"strings"
	"time"

	"authd/cluster/state/apply"
	"authd/cluster/state/audit"
)

// If cluster time is ahead of the true time, an operator can rewind it. Every timestamp in the state
// moves back with it, so all ages and remaining waits stay the same: no key is revoked earlier or
// later, and an expired token stays expired. Only events, which are hashed, and DMARC totals, which
// receivers have dated, keep their times; see [State.EventTime].

// RewindTime is the command that moves cluster time and all timestamps back by Seconds.
type RewindTime struct {
	Seconds int64 `cbor:"1,keyasint"`
}

func (RewindTime) Code() apply.Code { return 70 }

// timeRewinds summarizes the [RewindTime] commands that have been applied.
type timeRewinds struct {
	ClusterSeconds int64 `cbor:"1,keyasint,omitempty"` // see [State.RewoundSeconds]
	DataSeconds    int64 `cbor:"2,keyasint,omitempty"` // see [State.CredentialTimeOffset]
	// Recent lists the rewinds that may follow a retained event, oldest first.
	Recent []timeRewind `cbor:"3,keyasint,omitempty"`
}

// A timeRewind is one rewind and its place in the audit log.
type timeRewind struct {
	LastEventSeq uint64 `cbor:"1,keyasint,omitempty"` // the last event before the rewind
	Seconds      int64  `cbor:"2,keyasint,omitempty"`
}

// RewoundSeconds returns the total by which this cluster's time has been rewound. Times that were
// read under different totals are not comparable.
func (st State) RewoundSeconds() int64 { return st.tables().rewinds.ClusterSeconds }

// CredentialTimeOffset returns the total by which the data has been rewound. Credentials that only
// a client stores depend on it, so that no rewind extends them. Unlike [State.RewoundSeconds], it
// follows a backup into a new cluster.
func (st State) CredentialTimeOffset() int64 { return st.tables().rewinds.DataSeconds }

// LastEventSeqBefore returns the sequence number of the last event before the given time.
func (st State) LastEventSeqBefore(at time.Time) uint64 {
	var rewoundAfter uint64
	if recent := st.tables().rewinds.Recent; len(recent) > 0 {
		rewoundAfter = recent[len(recent)-1].LastEventSeq
	}
	return st.AuditLog().LastSeqBefore(at, rewoundAfter)
}

// EventTime returns the time of the retained event e, moved back by all later rewinds. Unlike
// e.Time, it is comparable with cluster time and with the timestamps in st.
func (st State) EventTime(e *audit.Event) time.Time {
	at := e.Time.Unix()
	for _, r := range st.tables().rewinds.Recent {
		if e.Seq <= r.LastEventSeq {
			at = max(at-r.Seconds, 1)
		}
	}
	return time.Unix(at, 0).UTC()
}

// PredatesRewind reports whether e was prepared before the last rewind of st, so that its times are
// wrong.
func (e Entry) PredatesRewind(st State) bool {
	return e.RewoundSeconds != nil && *e.RewoundSeconds < st.RewoundSeconds()
}

// rewindMissedBy returns the seconds by which the data of st has been rewound since backup was saved.
// A key must have the same times in both, because a revoked key is recognized by them.
func (st State) rewindMissedBy(backup State) int64 {
	switch {
	case st.Origin() == backup.Origin():
		return st.RewoundSeconds() - backup.RewoundSeconds()
	case st.Settings().ClusterID == backup.Settings().ClusterID && st.DomainCount() > 0:
		// The cluster was rebuilt from a backup, and only later rewinds concern its data.
		return st.CredentialTimeOffset() - backup.CredentialTimeOffset()
	}
	return 0
}

func (w clusterRules) rewindTime(c RewindTime) Result {
	if c.Seconds <= 0 || c.Seconds >= w.time {
		return rejected(apply.Invalid("current_time", "cluster time cannot be set back by %d seconds", c.Seconds))
	}
	w.rewind(c.Seconds)
	return w.recordClusterEvent(RecordClusterEvent{EventType: "cluster.time_confirmed"})
}

// rewind moves all timestamps back. It passes the state through a snapshot, which reaches every
// object without a list of the tables, and rebuilds their checksums.
func (w *writer) rewind(seconds int64) {
	before := State{t: w.tables}
	pr, pw := io.Pipe()
	go func() { pw.CloseWithError(before.writeRewoundSnapshot(pw, seconds)) }()
	loaded, err := LoadTrustedSnapshot(pr, before)
	pr.Close()
	if err != nil {
		panic("rewind cluster time: " + err.Error())
	}
	w.tables = loaded.tables().fork()
	// Snapshots copy domains without decoding them.
	loaded.tables().domains.Scan(func(_ string, r storedDomain) bool {
		old := w.decodeDomain(r)
		d, ring := Rewound(*old, seconds), Rewound(old.Ring(), seconds)
		d.DMARCTotals = old.DMARCTotals
		d.Answers = old.Answers.WithSerialAndAttachment(d.Serial, ring.AppendEncoded(nil))
		w.scheduleAndStore(old, &d, ring)
		w.replacedDomains = nil // a rewind stops no mail, and there may be a million domains
		return true
	})
	w.rewinds.ClusterSeconds += seconds
	w.rewinds.DataSeconds += seconds
	lastEvicted, _ := loaded.AuditLog().LastEvicted()
	recent := slices.DeleteFunc(slices.Clone(w.rewinds.Recent), func(r timeRewind) bool { return r.LastEventSeq <= lastEvicted })
	w.rewinds.Recent = append(recent, timeRewind{w.LastEventSeq(), seconds})
}

// isTimestampName reports whether the int64 values in a field with the given name are Unix times. A
// test checks that this covers all fields of the state.
func isTimestampName(name string) bool {
	suffixes := []string{"At", "AtBySelector", "Since", "From", "Until", "Expiry", "Deadline", "Time", "End", "FormerPools"}
	return slices.ContainsFunc(suffixes, func(s string) bool { return strings.HasSuffix(name, s) })
}

// Rewound returns a copy of v in which the timestamps in all exported fields are earlier by the
// given number of seconds. A timestamp that is set stays set.
func Rewound[T any](v T, seconds int64) T {
	rewindValue(reflect.ValueOf(&v).Elem(), "", seconds)
	return v
}

// rewindValue updates v, which is part of the named field. It copies the data to which v refers,
// because earlier states share it.
func rewindValue(v reflect.Value, field string, seconds int64) {
	if v.IsZero() {
		return
	}
	rewoundCopy := func(old reflect.Value) reflect.Value {
		c := reflect.New(old.Type()).Elem()
		c.Set(old)
		rewindValue(c, field, seconds)
		return c
	}
	switch v.Kind() {
	case reflect.Int64:
		if v.Type() == reflect.TypeFor[int64]() && isTimestampName(field) {
			v.SetInt(max(v.Int()-seconds, 1))
		}
	case reflect.Struct:
		for i := range v.NumField() {
			if f := v.Field(i); f.CanSet() {
				rewindValue(f, v.Type().Field(i).Name, seconds)
			}
		}
	case reflect.Pointer:
		v.Set(rewoundCopy(v.Elem()).Addr())
	case reflect.Interface:
		v.Set(rewoundCopy(v.Elem()))
	case reflect.Slice, reflect.Array:
		if v.Type().Elem().Kind() == reflect.Uint8 {
			return
		}
		if v.Kind() == reflect.Slice {
			v.Set(reflect.AppendSlice(reflect.MakeSlice(v.Type(), 0, v.Len()), v))
		}
		for i := range v.Len() {
			rewindValue(v.Index(i), field, seconds)
		}
	case reflect.Map:
		m := reflect.MakeMapWithSize(v.Type(), v.Len())
		for it := v.MapRange(); it.Next(); {
			m.SetMapIndex(it.Key(), rewoundCopy(it.Value()))
		}
		v.Set(m)
	}
}
