package zone

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"sync"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// A Socket is an open DNS socket that a process hands over to its successor. Both processes then
// share one receive queue, so no query is lost when the old process closes its descriptor. Separate
// sockets with SO_REUSEPORT would lose the queries queued on the old one.
type Socket struct {
	// TCP reports whether the socket is a TCP listener rather than a UDP socket.
	TCP bool
	// Address is the local address of the socket.
	Address netip.AddrPort
	// File holds the descriptor. It must come from [Server.Sockets] or [os.NewFile]: on any other
	// file, calling Fd would put the socket into blocking mode for all processes that share it.
	File *os.File
}

// Sockets returns duplicates of all of the server's sockets, for a successor process. The caller
// must close them. The server keeps running.
func (s *Server) Sockets() (sockets []Socket, err error) {
	s.socketsSharedWithProcess.Store(true)
	add := func(conn syscall.Conn, tcp bool, address netip.AddrPort) {
		if err != nil {
			return
		}
		var fd int
		if fd, err = dupSocket(conn); err == nil {
			sockets = append(sockets, Socket{TCP: tcp, Address: address, File: os.NewFile(uintptr(fd), address.String())})
		}
	}
	for _, w := range s.workers {
		add(w.socket, false, w.socket.address)
	}
	for _, l := range s.listeners {
		add(l.listener, true, toAddrPort(l.listener.Addr()))
	}
	if err != nil {
		closeSockets(sockets)
		return nil, fmt.Errorf("duplicate DNS sockets: %w", err)
	}
	return sockets, nil
}

// TakeSocketOwnership tells the server that the process whose sockets it inherited has exited.
// Until then, [Server.Close] does not make the sockets refuse new datagrams, because that would
// affect both processes.
func (s *Server) TakeSocketOwnership() { s.socketsSharedWithProcess.Store(false) }

// A pauseState coordinates one period during which the server does not read its sockets.
type pauseState struct {
	awaitingPause sync.WaitGroup // counts the workers and listeners that have not stopped yet
	resumed       chan struct{}
}

// Pause stops reading from the sockets, and waits until all datagrams already read are answered or
// ctx is done. New queries stay queued in the sockets for a successor or until [Server.Resume].
// Established TCP connections are still served. [Server.Close] ends a pause without reading the
// sockets again.
func (s *Server) Pause(ctx context.Context) error {
	p := &pauseState{resumed: make(chan struct{})}
	p.awaitingPause.Add(len(s.workers) + len(s.listeners))
	if !s.pause.CompareAndSwap(nil, p) {
		return errors.New("DNS server is already paused")
	}
	for _, w := range s.workers {
		w.interrupt()
	}
	for _, l := range s.listeners {
		l.listener.SetDeadline(time.Unix(1, 0))
	}
	parked := make(chan struct{})
	go func() {
		p.awaitingPause.Wait()
		close(parked)
	}()
	select {
	case <-parked:
		return nil
	case <-ctx.Done():
		return fmt.Errorf("pause DNS server: %w", ctx.Err())
	}
}

// Resume resumes reading after [Server.Pause]. It does nothing if the server is not paused.
func (s *Server) Resume() {
	p := s.pause.Swap(nil)
	if p == nil {
		return
	}
	for _, l := range s.listeners {
		l.listener.SetDeadline(time.Time{})
	}
	close(p.resumed)
}

// waitIfPaused blocks a worker or listener until the server resumes or closes, and reports whether
// it was paused.
func (s *Server) waitIfPaused() bool {
	p := s.pause.Load()
	if p == nil {
		return false
	}
	p.awaitingPause.Done()
	select {
	case <-p.resumed:
	case <-s.closeStarted:
	}
	return true
}

func toAddrPort(a net.Addr) netip.AddrPort {
	var addr netip.AddrPort
	switch a := a.(type) {
	case *net.UDPAddr:
		addr = a.AddrPort()
	case *net.TCPAddr:
		addr = a.AddrPort()
	}
	return netip.AddrPortFrom(addr.Addr().Unmap(), addr.Port())
}

// dupSocket duplicates the descriptor of conn. It does not use the File methods of package net,
// whose result puts the socket into blocking mode when it is used.
func dupSocket(conn syscall.Conn) (fd int, err error) {
	raw, err := conn.SyscallConn()
	if err != nil {
		return 0, err
	}
	var dupErr error
	err = raw.Control(func(oldFD uintptr) { fd, dupErr = unix.FcntlInt(oldFD, unix.F_DUPFD_CLOEXEC, 0) })
	return fd, errors.Join(err, dupErr)
}

func closeSockets(sockets []Socket) {
	for _, s := range sockets {
		s.File.Close()
	}
}

// inheritedFiles returns the inherited TCP or UDP sockets for address. Port 0 matches any port.
func (c *ServerConfig) inheritedFiles(tcp bool, address netip.AddrPort) []*os.File {
	var files []*os.File
	for _, s := range c.Inherited {
		if s.TCP == tcp && s.Address.Addr() == address.Addr() && (address.Port() == 0 || s.Address.Port() == address.Port()) {
			files = append(files, s.File)
		}
	}
	return files
}

func adoptUDP(file *os.File) (*udpSocket, error) {
	conn, err := net.FilePacketConn(file)
	if err != nil {
		return nil, fmt.Errorf("taking over socket: %w", err)
	}
	udp, ok := conn.(*net.UDPConn)
	if !ok {
		conn.Close()
		return nil, fmt.Errorf("taking over socket: it is %s, not UDP", conn.LocalAddr().Network())
	}
	return newUDPSocket(udp)
}

func adoptTCP(file *os.File) (*net.TCPListener, error) {
	l, err := net.FileListener(file)
	if err != nil {
		return nil, fmt.Errorf("taking over listener: %w", err)
	}
	tcp, ok := l.(*net.TCPListener)
	if !ok {
		l.Close()
		return nil, fmt.Errorf("taking over listener: it is %s, not TCP", l.Addr().Network())
	}
	return tcp, nil
}
