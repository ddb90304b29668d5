package request

import (
	"fmt"
	"time"

	"authd/state"
)

// This file holds conversions to API types that several resource packages use.

// UnixTime converts Unix seconds from the state to a time in UTC.
func UnixTime(seconds int64) time.Time { return time.Unix(seconds, 0).UTC() }

// UnixTimeOrNil is like [UnixTime], but returns nil for zero, which means not set.
func UnixTimeOrNil(seconds int64) *time.Time {
	if seconds == 0 {
		return nil
	}
	t := UnixTime(seconds)
	return &t
}

// ClusterTime returns the later of now and the state's time, in Unix seconds. The state's time
// never goes backward, so it decides what is due.
func ClusterTime(st state.State, now time.Time) int64 { return max(now.Unix(), st.Time()) }

// Reply returns the output of an operation that responds with only a body.
func Reply[T any](body T) *struct{ Body T } { return &struct{ Body T }{body} }

// Strings returns the string form of each item. The result is never nil.
func Strings[T fmt.Stringer](items []T) []string {
	list := []string{}
	for _, item := range items {
		list = append(list, item.String())
	}
	return list
}
