//go:build !portable

package zone

import (
	"syscall"
	"unsafe"

	"golang.org/x/sys/unix"
)

// kernelDropCount returns the number of datagrams that the kernel has dropped on a socket since it
// was opened, usually because its receive buffer was full. All processes that share the socket see
// the same count. It returns 0 for a closed socket.
func kernelDropCount(conn syscall.Conn) uint64 {
	raw, err := conn.SyscallConn()
	if err != nil {
		return 0
	}
	var info [unix.SK_MEMINFO_VARS]uint32
	length := uint32(unsafe.Sizeof(info))
	raw.Control(func(fd uintptr) {
		_, _, errno := unix.Syscall6(unix.SYS_GETSOCKOPT, fd, unix.SOL_SOCKET, unix.SO_MEMINFO,
			uintptr(unsafe.Pointer(&info)), uintptr(unsafe.Pointer(&length)), 0)
		if errno != 0 {
			info = [unix.SK_MEMINFO_VARS]uint32{} // SO_MEMINFO requires Linux 4.12
		}
	})
	return uint64(info[unix.SK_MEMINFO_DROPS])
}
