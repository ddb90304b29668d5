//go:build lab

package node

import (
	"log/slog"
	"time"

	"authd/internal/lab"
	"authd/keys"
)

// isLabBuild allows domain verification to be turned off, because lab tests have no customer DNS.
const isLabBuild = true

func newClock() (func() time.Time, error) { return lab.NewClock() }

func newLabKeySource(logger *slog.Logger) keys.PairSource { return lab.NewKeySource(logger) }

func labSkipsTime() bool { return lab.SkipsTime() }
