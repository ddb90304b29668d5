//go:build !portable

package zone

import (
	"context"
	"encoding/binary"
	"net"
	"net/netip"
	"os"
	"runtime"
	"syscall"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"
)

const (
	// batchSize is how many datagrams one system call receives or sends. Past 64
	// there is nothing to gain (bench: the call is some percent of the work) and
	// the first of a batch waits for the last.
	batchSize = 64
	// querySize is how much of a datagram is looked at; a longer one is cut off
	// and gets the FORMERR of a cut-off message.
	maxUDPQuerySize = 2048
	// bufferSize is asked for both socket buffers: at 500,000 queries a second
	// some 20 ms of them.
	udpBufferSize = 4 << 20
	// receiveTries is how often an error of the socket itself is passed over
	// before waiting for the next datagram.
	maxReceiveAttempts = 3
	// pollPause is how long a worker sleeps where it cannot wait for its socket, the
	// kernel being short of memory.
	pollRetryDelay = time.Millisecond
	// drainBatches bounds what a closing socket still answers: more than its buffer
	// holds, since a successor may read it too and let it never be empty.
	maxDrainBatches = 1024

	// sharesPorts says that every worker can have a socket of its own.
	supportsReusePort = true

	controlWords = 6 // 48 octets: a header and in6_pktinfo
)

// mmsghdr is struct mmsghdr of recvmmsg(2); Go pads it as C does.
type mmsghdr struct {
	header unix.Msghdr
	length uint32
}

// udpSocket is a socket that the runtime's poller does not know: a worker waits for
// it in the kernel. All reading and writing asks not to block.
type udpSocket struct {
	*os.File
	address netip.AddrPort
}

// takeUDP makes a socket of conn, which it closes.
func newUDPSocket(conn *net.UDPConn) (*udpSocket, error) {
	defer conn.Close()
	fd, err := dupSocket(conn)
	if err != nil {
		return nil, err
	}
	// os.NewFile leaves a socket that is not non-blocking out of the poller.
	if err := unix.SetNonblock(fd, false); err != nil {
		unix.Close(fd)
		return nil, os.NewSyscallError("fcntl", err)
	}
	return &udpSocket{File: os.NewFile(uintptr(fd), "udp"), address: toAddrPort(conn.LocalAddr())}, nil
}

// udpWorker reads one socket and answers, on a thread of its own. Its memory is laid
// out once; a round receives a batch, answers it and sends what there is to send.
type udpWorker struct {
	server     *Server
	socket     *udpSocket
	raw        syscall.RawConn
	wake       *os.File // an eventfd: ends a wait
	pollFDs    [2]unix.PollFd
	responder  *Responder
	counters   *socketCounters
	isWildcard bool
	received   int // messages of the last round, whose headers must be set again

	in, out         [batchSize]mmsghdr
	inData, outData [batchSize]unix.Iovec
	from            [batchSize]unix.RawSockaddrInet6 // room for IPv4 too
	control         [batchSize][controlWords]uint64
	messages        [batchSize][]byte // those of the batch, in queries
	queries         *[batchSize][maxUDPQuerySize]byte
	replies         *[batchSize][MaxUDPSize]byte
}

func (s *Server) newUDPWorker(socket *udpSocket, address netip.AddrPort) (*udpWorker, error) {
	raw, err := socket.SyscallConn()
	if err != nil {
		return nil, err
	}
	wake, err := unix.Eventfd(0, unix.EFD_CLOEXEC)
	if err != nil {
		return nil, os.NewSyscallError("eventfd", err)
	}
	w := &udpWorker{
		server: s, socket: socket, raw: raw, wake: os.NewFile(uintptr(wake), "wake"),
		responder:  s.makeResponder(),
		counters:   s.newCounters("udp", address),
		isWildcard: address.Addr().IsUnspecified(),
		received:   batchSize,
		queries:    new([batchSize][maxUDPQuerySize]byte),
		replies:    new([batchSize][MaxUDPSize]byte),
	}
	for i := range batchSize {
		w.inData[i].Base = &w.queries[i][0]
		w.inData[i].SetLen(maxUDPQuerySize)
		w.in[i].header.Name = (*byte)(unsafe.Pointer(&w.from[i]))
		w.in[i].header.Iov = &w.inData[i]
		w.in[i].header.SetIovlen(1)
		if w.isWildcard {
			w.in[i].header.Control = (*byte)(unsafe.Pointer(&w.control[i]))
		}
		w.out[i].header.Iov = &w.outData[i]
		w.out[i].header.SetIovlen(1)
	}
	return w, nil
}

// interrupt ends the worker's wait for a datagram.
func (w *udpWorker) interrupt() { w.wake.Write([]byte{7: 1}) } // the sum may have any octet order

func (w *udpWorker) close() {
	w.socket.Close()
	w.wake.Close()
}

// shut makes the kernel refuse new datagrams, as if the socket were closed. Those that have arrived can
// still be read and answered. Without this, a datagram that arrives between the last read and the
// closing would be lost silently. The trick: a socket that is connected to itself receives from nobody
// else, but can still send to anybody.
func (w *udpWorker) stopReceiving() {
	w.raw.Control(func(fd uintptr) {
		local, err := unix.Getsockname(int(fd))
		if err != nil {
			return // the window stays, small as it is
		}
		switch a := local.(type) {
		case *unix.SockaddrInet4:
			if a.Addr == [4]byte{} {
				a.Addr = [4]byte{127, 0, 0, 1}
			}
		case *unix.SockaddrInet6:
			if a.Addr == [16]byte{} {
				a.Addr[15] = 1
			}
		}
		unix.Connect(int(fd), local)
	})
}

// run answers until the server ends, not only until it closes: what was on its way into
// a socket that was just shut has time to arrive. The worker has a thread of its own
// and waits in the kernel, which wakes it at once and schedules it first (hurry). Behind
// the runtime's poller an answer could wait 10 ms for a goroutine that computes.
func (w *udpWorker) run() {
	runtime.LockOSThread()
	raiseThreadPriority()
	defer w.close()
	w.raw.Control(func(fd uintptr) {
		raw, err := w.wake.SyscallConn()
		if err != nil {
			return // closed already
		}
		raw.Control(func(wake uintptr) { w.serve(fd, wake) })
	})
}

func (w *udpWorker) serve(fd, wake uintptr) {
	w.pollFDs = [2]unix.PollFd{{Fd: int32(fd), Events: unix.POLLIN}, {Fd: int32(wake), Events: unix.POLLIN}}
	for s := w.server; ; {
		switch {
		case s.waitIfPaused():
			if s.closing.Load() {
				return // a successor answers what is there
			}
		case s.stopReading.Load():
			for i := 0; i < maxDrainBatches && w.serveBatch(fd); i++ {
			}
			return
		case !w.serveBatch(fd):
			w.waitReadable()
		}
	}
}

// wait waits for a datagram or for interrupt.
func (w *udpWorker) waitReadable() {
	n, err := unix.Poll(w.pollFDs[:], -1)
	switch {
	case err != nil && err != unix.EINTR:
		time.Sleep(pollRetryDelay)
	case n > 0 && w.pollFDs[1].Revents != 0:
		var buf [8]byte
		w.wake.Read(buf[:])
	}
}

// round answers one batch; false when there is nothing to read.
func (w *udpWorker) serveBatch(fd uintptr) bool {
	n := w.receiveBatch(fd)
	if n == 0 {
		return false
	}
	// Two readings of the clock a batch: all its messages have the same time.
	start := time.Now()
	w.responder.beginBatch(start)
	w.sendBatch(fd, w.answerBatch(n))
	w.counters.observeDuration(n, time.Since(start))
	w.counters.drainBatch(&w.responder.counts)
	return true
}

// receive reads up to a batch without waiting. RawSyscall6 keeps the scheduler
// out of it: the call never blocks, and handing the processor over and back
// would cost more than it.
func (w *udpWorker) receiveBatch(fd uintptr) int {
	for i := range w.received {
		w.in[i].header.Namelen = unix.SizeofSockaddrInet6
		if w.isWildcard {
			w.in[i].header.SetControllen(controlWords * 8)
		}
	}
	w.received = 0
	for range maxReceiveAttempts {
		n, _, errno := unix.RawSyscall6(unix.SYS_RECVMMSG, fd, uintptr(unsafe.Pointer(&w.in[0])), batchSize, unix.MSG_DONTWAIT, 0, 0)
		if errno == 0 {
			w.received = int(n)
			return w.received
		}
		if errno == unix.EAGAIN {
			break
		}
	}
	return 0
}

// answer makes the replies to the first n messages and returns their number.
func (w *udpWorker) answerBatch(n int) int {
	numReplies := 0
	var from querySource
	for i := range n {
		w.messages[i] = w.queries[i][:w.in[i].length]
	}
	w.responder.Prefetch(w.messages[:n])
	for i := range n {
		if !w.shouldAnswer(i) {
			w.responder.counts[counterDropped]++
			continue
		}
		w.readSource(i, &from)
		w.responder.UsePrefetched(i)
		reply := w.responder.reply(w.replies[numReplies][:0], w.messages[i], &from)
		if len(reply) == 0 {
			continue
		}
		w.outData[numReplies].Base = &reply[0]
		w.outData[numReplies].SetLen(len(reply))
		h := &w.out[numReplies].header
		h.Name, h.Namelen = w.in[i].header.Name, w.in[i].header.Namelen
		h.Control = nil
		h.SetControllen(0)
		if w.isWildcard && w.setReplySource(i) {
			h.Control = w.in[i].header.Control
			h.Controllen = w.in[i].header.Controllen
		}
		numReplies++
	}
	return numReplies
}

// wanted says whether to read a datagram at all, by its source port.
func (w *udpWorker) shouldAnswer(i int) bool {
	// The port is at the same place in both families, in network order.
	return !isReflectionPort(binary.BigEndian.Uint16((*[2]byte)(unsafe.Pointer(&w.from[i].Port))[:]))
}

// source reads the address that message i came from.
func (w *udpWorker) readSource(i int, from *querySource) {
	if w.from[i].Family == unix.AF_INET {
		ipv4 := (*unix.RawSockaddrInet4)(unsafe.Pointer(&w.from[i]))
		from.length = copy(from.address[:], ipv4.Addr[:])
		return
	}
	from.address = w.from[i].Addr
	from.length = len(from.address)
}

// returnFrom turns the packet information of message i into that of its reply:
// from the address asked, by whatever interface leads back. False where there
// is none.
func (w *udpWorker) setReplySource(i int) bool {
	h := &w.in[i].header
	c := (*unix.Cmsghdr)(unsafe.Pointer(h.Control))
	data := unsafe.Add(unsafe.Pointer(c), unix.CmsgLen(0))
	switch {
	case int(h.Controllen) >= unix.CmsgLen(unix.SizeofInet4Pktinfo) && c.Level == unix.IPPROTO_IP && c.Type == unix.IP_PKTINFO:
		(*unix.Inet4Pktinfo)(data).Ifindex = 0
		return true
	case int(h.Controllen) >= unix.CmsgLen(unix.SizeofInet6Pktinfo) && c.Level == unix.IPPROTO_IPV6 && c.Type == unix.IPV6_PKTINFO:
		info := (*unix.Inet6Pktinfo)(data)
		if !netip.AddrFrom16(info.Addr).IsLinkLocalUnicast() {
			info.Ifindex = 0
		}
		return true
	}
	return false
}

// send sends the first n replies. One that the kernel refuses is dropped: its
// sender asks again.
func (w *udpWorker) sendBatch(fd uintptr, n int) {
	for i := 0; i < n; {
		sent, _, errno := unix.RawSyscall6(unix.SYS_SENDMMSG, fd, uintptr(unsafe.Pointer(&w.out[i])), uintptr(n-i), unix.MSG_DONTWAIT, 0, 0)
		switch {
		case errno == unix.EINTR:
		case errno != 0 || sent == 0:
			w.responder.counts[counterDropped]++
			i++
		default:
			i += int(sent)
		}
	}
}

func listenUDP(address netip.AddrPort) (*udpSocket, error) {
	lc := net.ListenConfig{Control: func(network, _ string, c syscall.RawConn) error {
		return withFD(c, func(fd int) error {
			err := setUDPOptions(fd, network == "udp4", address.Addr().IsUnspecified())
			if err == nil && address.Port() != 0 {
				err = setReusePort(fd)
			}
			return err
		})
	}}
	packets, err := lc.ListenPacket(context.Background(), networkName("udp", address), address.String())
	if err != nil {
		return nil, err
	}
	conn := packets.(*net.UDPConn)
	if address.Port() == 0 { // only now, or the kernel could choose the port of another server
		raw, err := conn.SyscallConn()
		if err == nil {
			err = withFD(raw, setReusePort)
		}
		if err != nil {
			conn.Close()
			return nil, err
		}
	}
	return newUDPSocket(conn)
}

func listenTCP(address netip.AddrPort) (*net.TCPListener, error) {
	lc := net.ListenConfig{KeepAlive: -1, Control: func(_, _ string, c syscall.RawConn) error {
		return withFD(c, setReusePort)
	}}
	lc.SetMultipathTCP(false) // nothing to gain for one question, and one kernel path less to trust
	l, err := lc.Listen(context.Background(), networkName("tcp", address), address.String())
	if err != nil {
		return nil, err
	}
	return l.(*net.TCPListener), nil
}

func withFD(c syscall.RawConn, set func(fd int) error) (err error) {
	if e := c.Control(func(fd uintptr) { err = set(int(fd)) }); e != nil {
		return e
	}
	return err
}

func setReusePort(fd int) error {
	return os.NewSyscallError("setsockopt SO_REUSEPORT", unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_REUSEPORT, 1))
}

func setUDPOptions(fd int, ipv4, isWildcard bool) error {
	// Past net.core.rmem_max only a privileged process gets what it asks for;
	// any other serves with less.
	if unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_RCVBUFFORCE, udpBufferSize) != nil {
		unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_RCVBUF, udpBufferSize)
	}
	unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_SNDBUF, udpBufferSize)

	// OMIT ignores forged "packet too big" messages, which would have our answers
	// cut into fragments that can be replaced (RFC 9715 section 3.1).
	if ipv4 {
		unix.SetsockoptInt(fd, unix.IPPROTO_IP, unix.IP_MTU_DISCOVER, unix.IP_PMTUDISC_OMIT)
	} else {
		unix.SetsockoptInt(fd, unix.IPPROTO_IPV6, unix.IPV6_MTU_DISCOVER, unix.IPV6_PMTUDISC_OMIT)
	}
	switch {
	case !isWildcard:
		return nil
	case ipv4:
		return os.NewSyscallError("setsockopt IP_PKTINFO", unix.SetsockoptInt(fd, unix.IPPROTO_IP, unix.IP_PKTINFO, 1))
	}
	return os.NewSyscallError("setsockopt IPV6_RECVPKTINFO", unix.SetsockoptInt(fd, unix.IPPROTO_IPV6, unix.IPV6_RECVPKTINFO, 1))
}
