//go:build !portable

package zone

import (
	"context"
	"encoding/binary"
	"errors"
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
	// udpBatchSize is the number of datagrams that one system call receives or sends. At 64,
	// benchmarks show the call overhead at a few percent, and larger batches would only delay their
	// first reply.
	udpBatchSize = 64
	// maxUDPQuerySize is the number of bytes of a datagram that are read. A longer one is truncated
	// and gets a FORMERR.
	maxUDPQuerySize = 2048
	// udpBufferSize is the requested size of the send and receive buffers. It holds about 20 ms of
	// traffic at 500,000 queries per second.
	udpBufferSize = 4 << 20
	// receiveRetryDelay is the delay after a read fails, as when the kernel is short of memory.
	receiveRetryDelay = time.Millisecond
	// maxDrainBatches limits the batches that a closing worker answers. It exceeds the capacity of
	// the receive buffer. The socket may never become empty if stopReceiving has failed.
	maxDrainBatches = 1024
	// A worker yields after each yieldInterval in which it served minBatchesToYield batches or more.
	yieldInterval     = 8 * time.Millisecond
	minBatchesToYield = 3

	// supportsReusePort reports whether each worker can have its own socket on the same port.
	supportsReusePort = true

	controlMessageWords = 6 // 48 bytes, for a cmsghdr and an in6_pktinfo
)

// mmsghdr mirrors struct mmsghdr from recvmmsg(2). Go pads it in the same way as C.
type mmsghdr struct {
	header unix.Msghdr
	length uint32
}

// A udpSocket is a UDP socket that is not registered with the runtime's network poller. Its worker
// blocks in the kernel to read from it.
type udpSocket struct {
	*os.File
	address netip.AddrPort
}

// newUDPSocket returns a udpSocket for a duplicate of conn's descriptor, and closes conn.
func newUDPSocket(conn *net.UDPConn) (*udpSocket, error) {
	defer conn.Close()
	raw, err := conn.SyscallConn()
	if err != nil {
		return nil, err
	}
	var fd int
	err = withFD(raw, func(original int) (err error) {
		fd, err = unix.FcntlInt(uintptr(original), unix.F_DUPFD_CLOEXEC, 0)
		return os.NewSyscallError("fcntl", err)
	})
	if err != nil {
		return nil, err
	}
	// os.NewFile does not add a blocking descriptor to the poller.
	if err := unix.SetNonblock(fd, false); err != nil {
		unix.Close(fd)
		return nil, os.NewSyscallError("fcntl", err)
	}
	return &udpSocket{File: os.NewFile(uintptr(fd), "udp"), address: conn.LocalAddr().(*net.UDPAddr).AddrPort()}, nil
}

// A udpWorker answers the queries on one UDP socket, on its own thread. It receives, answers and
// sends in batches, using buffers that are allocated once.
type udpWorker struct {
	server              *Server
	socket              *udpSocket
	raw                 syscall.RawConn
	responder           *Responder
	counters            *socketCounters
	boundToWildcardAddr bool
	lastBatchSize       int // size of the last batch, whose headers must be reset
	yield               yieldPolicy

	recvHeaders, sendHeaders [udpBatchSize]mmsghdr
	recvIovecs, sendIovecs   [udpBatchSize]unix.Iovec
	senderAddrs              [udpBatchSize]unix.RawSockaddrInet6 // also large enough for IPv4
	controlMessages          [udpBatchSize][controlMessageWords]uint64
	messages                 [udpBatchSize][]byte // the current batch, as slices of queries
	queryBuffers             *[udpBatchSize][maxUDPQuerySize]byte
	replyBuffers             *[udpBatchSize][MaxUDPSize]byte
}

func (s *Server) newUDPWorker(socket *udpSocket, address netip.AddrPort) (*udpWorker, error) {
	raw, err := socket.SyscallConn()
	if err != nil {
		return nil, err
	}
	w := &udpWorker{
		server: s, socket: socket, raw: raw,
		responder:           s.makeResponder(),
		counters:            s.newCounters("udp", address),
		boundToWildcardAddr: address.Addr().IsUnspecified(),
		lastBatchSize:       udpBatchSize,
		queryBuffers:        new([udpBatchSize][maxUDPQuerySize]byte),
		replyBuffers:        new([udpBatchSize][MaxUDPSize]byte),
	}
	for i := range udpBatchSize {
		w.recvIovecs[i].Base = &w.queryBuffers[i][0]
		w.recvIovecs[i].SetLen(maxUDPQuerySize)
		w.recvHeaders[i].header.Name = (*byte)(unsafe.Pointer(&w.senderAddrs[i]))
		w.recvHeaders[i].header.Iov = &w.recvIovecs[i]
		w.recvHeaders[i].header.SetIovlen(1)
		if w.boundToWildcardAddr {
			w.recvHeaders[i].header.Control = (*byte)(unsafe.Pointer(&w.controlMessages[i]))
		}
		w.sendHeaders[i].header.Iov = &w.sendIovecs[i]
		w.sendHeaders[i].header.SetIovlen(1)
	}
	return w, nil
}

// interrupt wakes the worker, and keeps its reads from blocking again. It shuts the socket down for
// reading. For an unconnected UDP socket, Linux reports an error but does so anyway, so the error
// is ignored.
func (w *udpWorker) interrupt() {
	w.raw.Control(func(fd uintptr) { unix.Shutdown(int(fd), unix.SHUT_RD) })
}

func (w *udpWorker) close() { w.socket.Close() }

// kernelDropCount returns the number of datagrams that the kernel has dropped on the socket, usually
// because its receive buffer was full. It returns 0 for a closed socket, and before Linux 4.12.
func (w *udpWorker) kernelDropCount() uint64 {
	var info [unix.SK_MEMINFO_VARS]uint32
	length := uint32(unsafe.Sizeof(info))
	w.raw.Control(func(fd uintptr) {
		unix.Syscall6(unix.SYS_GETSOCKOPT, fd, unix.SOL_SOCKET, unix.SO_MEMINFO,
			uintptr(unsafe.Pointer(&info)), uintptr(unsafe.Pointer(&length)), 0)
	})
	return uint64(info[unix.SK_MEMINFO_DROPS])
}

// stopReceiving makes the kernel refuse new datagrams as if the socket were closed, while those
// already queued can still be answered. Otherwise a datagram that arrives between the last read and
// the close would be lost silently. It connects the socket to itself, after which the socket
// receives from no other address but can still send to any.
func (w *udpWorker) stopReceiving() {
	w.raw.Control(func(fd uintptr) {
		local, err := unix.Getsockname(int(fd))
		if err != nil {
			return // accept the small chance of losing a datagram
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

// run answers queries until the server sets stopReading. At shutdown, the server does that only
// after a delay, so that datagrams in flight are still answered. The worker locks its thread and
// waits in the kernel, which wakes it immediately and schedules it first; see raiseThreadPriority.
// With the runtime's poller, a query could wait 10 ms behind a CPU-bound goroutine.
func (w *udpWorker) run() {
	runtime.LockOSThread()
	raiseThreadPriority()
	defer w.close()
	w.raw.Control(func(fd uintptr) {
		for !w.server.stopReading.Load() {
			w.serveBatch(fd, unix.MSG_WAITFORONE)
		}
		for i := 0; i < maxDrainBatches && w.serveBatch(fd, unix.MSG_DONTWAIT); i++ {
		}
	})
}

// serveBatch answers one batch of datagrams, and reports whether there were any. The flags are
// those of recvmmsg(2).
func (w *udpWorker) serveBatch(fd, flags uintptr) bool {
	n := w.receiveBatch(fd, flags)
	if n == 0 {
		return false
	}
	// The clock is read only twice per batch, so all of its messages share one timestamp.
	start := time.Now()
	w.responder.BeginBatch(start)
	w.sendBatch(fd, w.answerBatch(n))
	w.counters.observeDuration(n, time.Since(start))
	w.counters.addAndResetBatch(&w.responder.batchStats)
	if w.yield.recordBatch(start) {
		runtime.Gosched()
	}
	return true
}

// A yieldPolicy decides when a UDP worker yields to Go's scheduler. The runtime preempts a
// goroutine that has not done so for 10 ms, even if it mostly waits in system calls, and its
// monitor thread then wakes thousands of times a second. A busy worker avoids that by yielding
// first. A nearly idle worker does not yield, because that would cost more CPU time than it saves.
type yieldPolicy struct {
	intervalStart time.Time
	numBatches    int
}

// recordBatch counts a batch, and reports whether the worker should yield after it.
func (p *yieldPolicy) recordBatch(now time.Time) bool {
	p.numBatches++
	if now.Sub(p.intervalStart) < yieldInterval {
		return false
	}
	isBusy := p.numBatches >= minBatchesToYield
	*p = yieldPolicy{intervalStart: now}
	return isBusy
}

// receiveBatch reads up to udpBatchSize datagrams and returns their number.
func (w *udpWorker) receiveBatch(fd, flags uintptr) int {
	for i := range w.lastBatchSize {
		w.recvHeaders[i].header.Namelen = unix.SizeofSockaddrInet6
		if w.boundToWildcardAddr {
			w.recvHeaders[i].header.SetControllen(controlMessageWords * 8)
		}
	}
	first := &w.recvHeaders[0]
	n, _, errno := unix.Syscall6(unix.SYS_RECVMMSG, fd, uintptr(unsafe.Pointer(first)), udpBatchSize, flags, 0, 0)
	if errno != 0 {
		if !errno.Temporary() {
			time.Sleep(receiveRetryDelay)
		}
		return 0
	}
	w.lastBatchSize = int(n)
	if n == 1 && first.header.Namelen == 0 {
		return 0 // interrupt looks like an empty datagram without a sender
	}
	return int(n)
}

// answerBatch prepares the replies to the first n messages and returns the number of replies.
func (w *udpWorker) answerBatch(n int) int {
	numReplies := 0
	var from querySource
	for i := range n {
		w.messages[i] = w.queryBuffers[i][:w.recvHeaders[i].length]
	}
	w.responder.Prefetch(w.messages[:n])
	for i := range n {
		if !w.shouldAnswer(i) {
			w.responder.batchStats[droppedCounterIndex]++
			continue
		}
		w.readSenderAddr(i, &from)
		w.responder.UsePrefetched(i)
		reply := w.responder.reply(w.replyBuffers[numReplies][:0], w.messages[i], &from)
		if len(reply) == 0 {
			continue
		}
		w.sendIovecs[numReplies].Base = &reply[0]
		w.sendIovecs[numReplies].SetLen(len(reply))
		h := &w.sendHeaders[numReplies].header
		h.Name = w.recvHeaders[i].header.Name
		h.Namelen = w.recvHeaders[i].header.Namelen
		h.Control = nil
		h.SetControllen(0)
		if w.boundToWildcardAddr && w.setReplySource(i) {
			h.Control = w.recvHeaders[i].header.Control
			h.Controllen = w.recvHeaders[i].header.Controllen
		}
		numReplies++
	}
	return numReplies
}

// shouldAnswer reports whether the source port of message i may receive a reply.
func (w *udpWorker) shouldAnswer(i int) bool {
	// The port is in network byte order, at the same offset in both address families.
	return !isReflectionPort(binary.BigEndian.Uint16((*[2]byte)(unsafe.Pointer(&w.senderAddrs[i].Port))[:]))
}

// readSenderAddr stores the sender's address of message i in from.
func (w *udpWorker) readSenderAddr(i int, from *querySource) {
	if w.senderAddrs[i].Family == unix.AF_INET {
		ipv4 := (*unix.RawSockaddrInet4)(unsafe.Pointer(&w.senderAddrs[i]))
		from.addressLen = copy(from.address[:], ipv4.Addr[:])
		return
	}
	from.address = w.senderAddrs[i].Addr
	from.addressLen = len(from.address)
}

// setReplySource rewrites the packet info of message i, so that the reply is sent from the queried
// address over whichever interface routes to the client. It returns false if the message has no
// packet info.
func (w *udpWorker) setReplySource(i int) bool {
	h := &w.recvHeaders[i].header
	c := (*unix.Cmsghdr)(unsafe.Pointer(h.Control))
	data := unsafe.Add(unsafe.Pointer(c), unix.CmsgLen(0))
	holds := func(level, kind int32, size int) bool {
		return int(h.Controllen) >= unix.CmsgLen(size) && c.Level == level && c.Type == kind
	}
	switch {
	case holds(unix.IPPROTO_IP, unix.IP_PKTINFO, unix.SizeofInet4Pktinfo):
		(*unix.Inet4Pktinfo)(data).Ifindex = 0
		return true
	case holds(unix.IPPROTO_IPV6, unix.IPV6_PKTINFO, unix.SizeofInet6Pktinfo):
		info := (*unix.Inet6Pktinfo)(data)
		if !netip.AddrFrom16(info.Addr).IsLinkLocalUnicast() {
			info.Ifindex = 0
		}
		return true
	}
	return false
}

// sendBatch sends the first n replies. It drops any reply that the kernel rejects; the client will
// retry. The call never blocks, so it need not involve the scheduler.
func (w *udpWorker) sendBatch(fd uintptr, n int) {
	for i := 0; i < n; {
		sent, _, errno := unix.RawSyscall6(unix.SYS_SENDMMSG, fd, uintptr(unsafe.Pointer(&w.sendHeaders[i])),
			uintptr(n-i), unix.MSG_DONTWAIT, 0, 0)
		switch {
		case errno == unix.EINTR:
		case errno != 0 || sent == 0:
			w.responder.batchStats[droppedCounterIndex]++
			i++
		default:
			i += int(sent)
		}
	}
}

func listenUDP(address netip.AddrPort) (*udpSocket, error) {
	lc := net.ListenConfig{Control: func(network, _ string, c syscall.RawConn) error {
		return withFD(c, func(fd int) error {
			err := errors.Join(setFreeBind(fd), setUDPOptions(fd, network == "udp4", address.Addr().IsUnspecified()))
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
	if address.Port() == 0 {
		// Set SO_REUSEPORT only after binding, or the kernel could pick the port of another server.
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
		return errors.Join(withFD(c, setFreeBind), withFD(c, setReusePort))
	}}
	lc.SetMultipathTCP(false) // MPTCP does not help short exchanges and adds kernel attack surface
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
	return setSocketOption(fd, "SO_REUSEPORT", unix.SOL_SOCKET, unix.SO_REUSEPORT, 1)
}

// setFreeBind lets a socket of either family bind an address that the machine does not have yet.
func setFreeBind(fd int) error {
	return setSocketOption(fd, "IP_FREEBIND", unix.IPPROTO_IP, unix.IP_FREEBIND, 1)
}

func setUDPOptions(fd int, ipv4, isWildcard bool) error {
	// Only a privileged process can exceed net.core.rmem_max. Others run with a smaller buffer.
	if unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_RCVBUFFORCE, udpBufferSize) != nil {
		unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_RCVBUF, udpBufferSize)
	}
	unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_SNDBUF, udpBufferSize)

	// PMTUDISC_OMIT ignores ICMP "packet too big" messages, which an attacker could forge to make
	// the kernel fragment replies and then spoof a fragment (RFC 9715, section 3.1).
	if ipv4 {
		unix.SetsockoptInt(fd, unix.IPPROTO_IP, unix.IP_MTU_DISCOVER, unix.IP_PMTUDISC_OMIT)
	} else {
		unix.SetsockoptInt(fd, unix.IPPROTO_IPV6, unix.IPV6_MTU_DISCOVER, unix.IPV6_PMTUDISC_OMIT)
	}
	switch {
	case !isWildcard:
		return nil
	case ipv4:
		return setSocketOption(fd, "IP_PKTINFO", unix.IPPROTO_IP, unix.IP_PKTINFO, 1)
	}
	return setSocketOption(fd, "IPV6_RECVPKTINFO", unix.IPPROTO_IPV6, unix.IPV6_RECVPKTINFO, 1)
}

// On a node with one CPU, two sources of latency remain: the kernel only runs a waking worker first
// if it is owed CPU time, and Go's garbage collector briefly stops all goroutines. Together they
// delay the slowest replies by 2 to 3.5 ms during an import.
//
// Two remedies were tried and rejected. Real-time priority is unsafe, because the Go runtime can
// spin forever while waiting for a thread that the worker starves. Moving all other threads to the
// idle class would let a query flood stall the cluster.

// workerTimeSlice is the scheduler time slice of a UDP worker in nanoseconds, the smallest that the
// kernel allows. Since Linux 6.12, a waking thread preempts one with a longer slice. Older kernels
// ignore the setting.
const workerTimeSlice = 100_000

// raiseThreadPriority asks the kernel to schedule the calling thread promptly when it wakes, by
// shortening its time slice. That needs no privileges and does not increase the thread's share of
// the CPU. It leaves a thread with a non-default scheduling policy unchanged.
func raiseThreadPriority() {
	attr, err := unix.SchedGetAttr(0, 0)
	if err != nil || attr.Policy != unix.SCHED_NORMAL {
		return
	}
	attr.Runtime = workerTimeSlice
	unix.SchedSetAttr(0, attr, 0)
}
