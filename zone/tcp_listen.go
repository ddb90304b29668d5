package zone

import (
	"errors"
	"net"
	"net/netip"
	"os"
	"time"

	"golang.org/x/sys/unix"
)

const (
	// tcpBufferSize is the size of a connection's send and receive buffers; the kernel doubles it.
	// With the defaults, each of thousands of clients that do not read could tie up megabytes. A
	// resolver with a round trip of 100 ms still gets a thousand answers per second.
	tcpBufferSize = 64 << 10

	// acceptDrainDuration is how long a closing listener keeps accepting established connections.
	// The kernel resets those that remain.
	acceptDrainDuration = 20 * time.Millisecond
	// maxAcceptDrainExtensions limits how often a closing listener extends its drain because more
	// connections have arrived.
	maxAcceptDrainExtensions = 50
	// acceptRetryDelay is the delay after a failed accept, which usually means that the process is
	// out of descriptors.
	acceptRetryDelay = 50 * time.Millisecond
)

// A tcpListener accepts the TCP connections for one address.
type tcpListener struct {
	server   *Server
	listener *net.TCPListener
	counters *socketCounters
}

func (s *Server) openTCP(address netip.AddrPort) (*tcpListener, error) {
	l, err := listenTCP(address)
	if err != nil {
		return nil, err
	}
	if err := limitSocketBuffers(l); err != nil {
		l.Close()
		return nil, err
	}
	return &tcpListener{server: s, listener: l, counters: s.newCounters("tcp", address)}, nil
}

// limitSocketBuffers sets the buffer sizes of l, which its accepted connections inherit.
func limitSocketBuffers(l *net.TCPListener) error {
	raw, err := l.SyscallConn()
	if err != nil {
		return err
	}
	var optErr error
	err = raw.Control(func(fd uintptr) {
		optErr = errors.Join(
			setSocketOption(int(fd), "SO_SNDBUF", unix.SOL_SOCKET, unix.SO_SNDBUF, tcpBufferSize),
			setSocketOption(int(fd), "SO_RCVBUF", unix.SOL_SOCKET, unix.SO_RCVBUF, tcpBufferSize))
	})
	return errors.Join(err, optErr)
}

func setSocketOption(fd int, name string, level, option, value int) error {
	return os.NewSyscallError("setsockopt "+name, unix.SetsockoptInt(fd, level, option, value))
}

func (l *tcpListener) port() uint16 {
	return l.listener.Addr().(*net.TCPAddr).AddrPort().Port()
}

func (l *tcpListener) startDrain() { l.listener.SetDeadline(time.Now().Add(acceptDrainDuration)) }

// hasPendingConn reports whether a connection is waiting to be accepted.
func (l *tcpListener) hasPendingConn() (pending bool) {
	raw, err := l.listener.SyscallConn()
	if err != nil {
		return false
	}
	raw.Control(func(fd uintptr) {
		n, err := unix.Poll([]unix.PollFd{{Fd: int32(fd), Events: unix.POLLIN}}, 0)
		pending = err == nil && n > 0
	})
	return pending
}

func (l *tcpListener) run() {
	defer l.listener.Close()
	for drains := 0; ; {
		conn, err := l.listener.AcceptTCP()
		switch {
		case err == nil:
			l.server.admitConn(conn, l.counters)
		case errors.Is(err, net.ErrClosed):
			return
		case l.server.closing.Load():
			// Keep accepting connections that were established at the last moment, because the
			// kernel resets those left over.
			drains++
			if drains > maxAcceptDrainExtensions || !l.hasPendingConn() {
				return
			}
			l.startDrain()
		default:
			l.server.config.Logger.Error("accepting DNS connection",
				"address", l.listener.Addr().String(), "error", err)
			select {
			case <-time.After(acceptRetryDelay):
			case <-l.server.closeStarted:
			}
		}
	}
}
