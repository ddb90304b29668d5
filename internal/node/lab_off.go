//go:build !lab

package node

import (
	"log/slog"
	"time"

	"authd/keys"
)

// isLabBuild is false in release builds, which cannot turn verification off on public addresses.
const isLabBuild = false

// newClock returns the clock that all components of the node use. Only a lab build can skew it or
// speed it up.
func newClock() (func() time.Time, error) { return time.Now, nil }

// newLabKeySource returns nil, because only lab builds have an insecure key source.
func newLabKeySource(*slog.Logger) keys.PairSource { return nil }

// labSkipsTime reports false, because only lab builds can skip time.
func labSkipsTime() bool { return false }
