package dev

import (
	"io"
	"net"
)

// A tcpProxy forwards each connection to the first of its backends that is running.
type tcpProxy struct {
	net.Listener
	backends []string
}

// startProxy starts a proxy at addr, which runs until it is closed.
func startProxy(addr string, backends ...string) (*tcpProxy, error) {
	l, err := net.Listen("tcp", addr)
	if err != nil {
		return nil, err
	}
	p := &tcpProxy{Listener: l, backends: backends}
	go p.acceptLoop()
	return p, nil
}

func (p *tcpProxy) acceptLoop() {
	for {
		c, err := p.Accept()
		if err != nil {
			return
		}
		go p.forwardConn(c)
	}
}

// forwardConn connects a client to the first backend that accepts a connection. If none does, it
// closes the client's connection.
func (p *tcpProxy) forwardConn(client net.Conn) {
	defer client.Close()
	for _, addr := range p.backends {
		backend, err := net.Dial("tcp", addr)
		if err != nil {
			continue
		}
		defer backend.Close()
		go func() {
			_, _ = io.Copy(backend, client) // an error means that one side has disconnected
			backend.Close()
		}()
		_, _ = io.Copy(client, backend)
		return
	}
}
