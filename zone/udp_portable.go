//go:build !linux || portable

package zone

import (
	"errors"
	"net"
	"net/netip"
	"time"
)

// maxUDPQuerySize is the number of bytes of a datagram that are read.
const maxUDPQuerySize = 2048

// supportsReusePort reports whether each worker can have its own socket on the same port.
const supportsReusePort = false

// A udpWorker answers the queries on one UDP socket. This fallback for systems other than Linux is
// only good enough to try authd. It uses one socket per address and one system call per datagram,
// and lets the system choose the source address of replies from a wildcard socket.
type udpWorker struct {
	server    *Server
	socket    *udpSocket
	responder *Responder
	counters  *socketCounters
}

// A udpSocket is a UDP socket together with its local address.
type udpSocket struct {
	*net.UDPConn
	address netip.AddrPort
}

func listenUDP(address netip.AddrPort) (*udpSocket, error) {
	conn, err := net.ListenUDP(networkName("udp", address), net.UDPAddrFromAddrPort(address))
	if err != nil {
		return nil, err
	}
	return &udpSocket{UDPConn: conn, address: conn.LocalAddr().(*net.UDPAddr).AddrPort()}, nil
}

func (s *Server) newUDPWorker(socket *udpSocket, address netip.AddrPort) (*udpWorker, error) {
	return &udpWorker{
		server:    s,
		socket:    socket,
		responder: s.makeResponder(),
		counters:  s.newCounters("udp", address),
	}, nil
}

// interrupt wakes the worker if it is waiting for a datagram.
func (w *udpWorker) interrupt() { w.socket.SetReadDeadline(time.Unix(1, 0)) }

func (w *udpWorker) close() { w.socket.Close() }

func (w *udpWorker) stopReceiving() {}

// kernelDropCount returns 0, because only Linux reports drops per socket.
func (w *udpWorker) kernelDropCount() uint64 { return 0 }

func (w *udpWorker) run() {
	defer w.close()
	query := make([]byte, maxUDPQuerySize)
	reply := make([]byte, 0, MaxUDPSize)
	for {
		n, from, err := w.socket.ReadFromUDPAddrPort(query)
		switch {
		case err == nil:
		case w.server.closing.Load() || errors.Is(err, net.ErrClosed):
			return
		default:
			continue // the error concerns one datagram: it was too long, or its sender is gone
		}
		start := time.Now()
		w.responder.BeginBatch(start)
		source := newQuerySource(from.Addr(), false)
		if isReflectionPort(from.Port()) {
			w.responder.batchStats[droppedCounterIndex]++
		} else if out := w.responder.reply(reply, query[:n], &source); len(out) > 0 {
			w.socket.WriteToUDPAddrPort(out, from)
		}
		w.counters.observeDuration(1, time.Since(start))
		w.counters.addAndResetBatch(&w.responder.batchStats)
	}
}

func listenTCP(address netip.AddrPort) (*net.TCPListener, error) {
	return net.ListenTCP(networkName("tcp", address), net.TCPAddrFromAddrPort(address))
}
