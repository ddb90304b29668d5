//go:build !linux

package disk

import (
	"os"
)

// allocate does nothing. On systems other than Linux, authd is only meant for evaluation.
func allocate(*os.File, int64) error { return nil }

func syncData(f *os.File) error { return f.Sync() }

func flushRange(f *os.File, _, _ int64) error { return f.Sync() }
