package checks

import (
	"time"
)

// A unixTime is an instant of cluster time, in whole seconds since 1970, as the state stores it. The
// schedule holds several for each of up to a million domains, and a [time.Time] is three times as
// large. Zero means never.
type unixTime int64

// add returns t plus the whole seconds of d.
func (t unixTime) add(d time.Duration) unixTime { return t + unixTime(d/time.Second) }

// sub returns the time from u to t.
func (t unixTime) sub(u unixTime) time.Duration {
	return time.Unix(int64(t), 0).Sub(time.Unix(int64(u), 0))
}

// now returns the current cluster time.
func (c *Checker) now() unixTime { return unixTime(c.term.Now().Unix()) }
