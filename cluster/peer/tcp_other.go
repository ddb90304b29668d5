//go:build !linux

package peer

import "syscall"

// setUserTimeout does nothing on this platform. Keep-alive probes also detect a dead connection,
// but later.
func setUserTimeout(string, string, syscall.RawConn) error { return nil }
