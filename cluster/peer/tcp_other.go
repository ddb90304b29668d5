//go:build !linux

package peer

import "syscall"

// control does nothing: keep-alive probes notice a dead connection too, only later.
func setUserTimeout(string, string, syscall.RawConn) error { return nil }
