package dev

import (
	"fmt"
	"io"
	"net"
)

// A tcpProxy forwards each connection to the first of its backends that is running.
type tcpProxy struct {
	net.Listener
	backends []string
}

// startPagesProxy starts the proxy for the nodes' web pages. Links point to the proxy, so they keep
// working after the user kills the node that created them.
func (lc *localCluster) startPagesProxy() (*tcpProxy, error) {
	l, err := net.Listen("tcp", lc.pagesProxyAddr())
	if err != nil {
		return nil, fmt.Errorf("start proxy for web pages: %w", err)
	}
	p := &tcpProxy{Listener: l, backends: lc.allNodes(lc.pagesAddr)}
	go p.acceptLoop() // returns when the listener is closed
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
