//go:build !linux

package disk

import "os"

func flushRange(f *os.File, _, _ int64) error { return f.Sync() }
