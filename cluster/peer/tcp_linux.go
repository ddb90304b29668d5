package peer

import (
	"errors"
	"syscall"

	"golang.org/x/sys/unix"
)

// control has the kernel close a connection whose data nobody acknowledges for deadAfter.
func control(_, _ string, c syscall.RawConn) error {
	var failed error
	err := c.Control(func(fd uintptr) {
		failed = unix.SetsockoptInt(int(fd), unix.IPPROTO_TCP, unix.TCP_USER_TIMEOUT, int(deadAfter.Milliseconds()))
	})
	return errors.Join(err, failed)
}
