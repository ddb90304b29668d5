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
	// streamBuffer is what both kernel buffers of a connection are set to; the kernel
	// takes twice that. By default a client that does not read could fill megabytes, and
	// there may be thousands of such. A resolver a tenth of a second away still gets a
	// thousand answers a second through it.
	tcpBufferSize = 64 << 10

	// drainAccept is how long a closing listener takes connections that were
	// established before it closed; what is left then is reset by the kernel.
	acceptDrainDuration = 20 * time.Millisecond
	// lastAccepts is how often that is repeated because more came meanwhile.
	maxAcceptDrains = 50
	// acceptPause follows an accept that failed, mostly for want of descriptors.
	acceptRetryDelay = 50 * time.Millisecond
)

// tcpListener accepts connections of one address.
type tcpListener struct {
	server   *Server
	listener *net.TCPListener
	counters *socketCounters
}

func (s *Server) openTCP(address netip.AddrPort) (*tcpListener, error) {
	l, err := adoptOrOpen(s.config.inheritedFiles(true, address), 0, adoptTCP, func() (*net.TCPListener, error) { return listenTCP(address) })
	if err != nil {
		return nil, err
	}
	if err := limitSocketBuffers(l); err != nil {
		l.Close()
		return nil, err
	}
	return &tcpListener{server: s, listener: l, counters: s.newCounters("tcp", address)}, nil
}

// boundBuffers bounds the kernel's buffers of a listener's connections, which inherit
// its settings.
func limitSocketBuffers(l *net.TCPListener) error {
	raw, err := l.SyscallConn()
	if err != nil {
		return err
	}
	var optErr error
	err = raw.Control(func(fd uintptr) {
		optErr = errors.Join(
			os.NewSyscallError("setsockopt SO_SNDBUF", unix.SetsockoptInt(int(fd), unix.SOL_SOCKET, unix.SO_SNDBUF, tcpBufferSize)),
			os.NewSyscallError("setsockopt SO_RCVBUF", unix.SetsockoptInt(int(fd), unix.SOL_SOCKET, unix.SO_RCVBUF, tcpBufferSize)))
	})
	return errors.Join(err, optErr)
}

func (l *tcpListener) port() uint16 {
	return l.listener.Addr().(*net.TCPAddr).AddrPort().Port()
}

func (l *tcpListener) startDrain() { l.listener.SetDeadline(time.Now().Add(acceptDrainDuration)) }

// pending says whether a connection waits to be accepted.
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
		if l.server.waitIfPaused() {
			if l.server.closing.Load() {
				return // a successor takes those that wait
			}
			continue
		}
		conn, err := l.listener.AcceptTCP()
		switch {
		case err == nil:
			l.server.admitConn(conn, l.counters)
		case errors.Is(err, net.ErrClosed):
			return
		case l.server.pause.Load() != nil: // park
		case l.server.closing.Load():
			// Those established at the last moment; past that the kernel resets them.
			if drains++; drains > maxAcceptDrains || l.server.socketsShared.Load() || !l.hasPendingConn() {
				return
			}
			l.startDrain()
		default:
			l.server.config.Logger.Error("accepting DNS connection", "address", l.listener.Addr().String(), "error", err)
			select {
			case <-time.After(acceptRetryDelay):
			case <-l.server.stopped:
			}
		}
	}
}
