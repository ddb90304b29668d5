//go:build !linux || portable

package zone

import "syscall"

// kernelDropCount returns 0, because only Linux reports drops per socket.
func kernelDropCount(syscall.Conn) uint64 { return 0 }
