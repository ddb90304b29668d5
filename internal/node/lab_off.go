//go:build !lab

package node

import (
	"log/slog"
	"time"

	"authd/keys"
)

// labBuild: only a build with the tag lab may switch verification off on public addresses.
const isLabBuild = false

// clock is what all parts of the node take the time from. Only a build with the tag lab has one that can be scaled or set wrong.
func newClock() (func() time.Time, error) { return time.Now, nil }

// labSource is what makes keys in a build with the tag lab.
func newLabKeySource(*slog.Logger) (keys.PairSource, error) { return nil, nil }
