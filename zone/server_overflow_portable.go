//go:build !linux || portable

package zone

import "syscall"

// overflowed is what no other system tells of a single socket.
func kernelDropCount(syscall.Conn) uint64 { return 0 }
