//go:build !linux || portable

package zone

import (
	"errors"
	"net"
	"net/netip"
	"time"
)

// querySize is how much of a datagram is looked at.
const maxUDPQuerySize = 2048

// sharesPorts says that every worker can have a socket of its own.
const supportsReusePort = false

// udpWorker is the fallback for systems other than Linux, enough to try authd
// there: one datagram a system call, one socket an address, and no word from the kernel about which of a
// wildcard's addresses was asked, so that the system chooses where a reply comes
// from.
type udpWorker struct {
	server    *Server
	socket    *udpSocket
	responder *Responder
	counters  *socketCounters
}

// udpSocket is a socket with the address it has.
type udpSocket struct {
	*net.UDPConn
	address netip.AddrPort
}

func newUDPSocket(conn *net.UDPConn) (*udpSocket, error) {
	return &udpSocket{UDPConn: conn, address: toAddrPort(conn.LocalAddr())}, nil
}

func listenUDP(address netip.AddrPort) (*udpSocket, error) {
	conn, err := net.ListenUDP(networkName("udp", address), net.UDPAddrFromAddrPort(address))
	if err != nil {
		return nil, err
	}
	return newUDPSocket(conn)
}

func (s *Server) newUDPWorker(socket *udpSocket, address netip.AddrPort) (*udpWorker, error) {
	return &udpWorker{server: s, socket: socket, responder: s.makeResponder(), counters: s.newCounters("udp", address)}, nil
}

// interrupt ends the worker's wait for a datagram.
func (w *udpWorker) interrupt() { w.socket.SetReadDeadline(time.Unix(1, 0)) }

func (w *udpWorker) close() { w.socket.Close() }

func (w *udpWorker) stopReceiving() {}

func (w *udpWorker) run() {
	defer w.close()
	query, reply := make([]byte, maxUDPQuerySize), make([]byte, 0, MaxUDPSize)
	for {
		if w.server.waitIfPaused() {
			if w.server.closing.Load() {
				return
			}
			w.socket.SetReadDeadline(time.Time{})
		}
		n, from, err := w.socket.ReadFromUDPAddrPort(query)
		switch {
		case err == nil:
		case w.server.closing.Load() || errors.Is(err, net.ErrClosed):
			return
		default:
			continue // of one datagram: too long for us, or its sender is gone
		}
		start := time.Now()
		w.responder.beginBatch(start)
		source := newQuerySource(from.Addr(), false)
		if isReflectionPort(from.Port()) {
			w.responder.counts[counterDropped]++
		} else if out := w.responder.reply(reply, query[:n], &source); len(out) > 0 {
			w.socket.WriteToUDPAddrPort(out, from)
		}
		w.counters.observeDuration(1, time.Since(start))
		w.counters.drainBatch(&w.responder.counts)
	}
}

func listenTCP(address netip.AddrPort) (*net.TCPListener, error) {
	return net.ListenTCP(networkName("tcp", address), net.TCPAddrFromAddrPort(address))
}
