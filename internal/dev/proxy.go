package dev

import (
	"fmt"
	"io"
	"net"
)

// A pagesProxy is a TCP proxy that forwards each browser connection to the web pages of a running
// node. Links point to the proxy, so they keep working after the user kills the node that created
// them.
type pagesProxy struct {
	net.Listener
	backends []string // page addresses of all nodes
}

func (lc *localCluster) startPagesProxy() (*pagesProxy, error) {
	l, err := net.Listen("tcp", lc.pagesProxyAddr())
	if err != nil {
		return nil, fmt.Errorf("start proxy for web pages: %w", err)
	}
	p := &pagesProxy{Listener: l, backends: lc.allNodes(lc.pagesAddr)}
	go p.acceptLoop() // returns when the listener is closed
	return p, nil
}

func (p *pagesProxy) acceptLoop() {
	for {
		c, err := p.Accept()
		if err != nil {
			return
		}
		go p.forwardConn(c)
	}
}

// forwardConn connects a browser to the first node that accepts a connection. If none does, it
// closes the browser's connection.
func (p *pagesProxy) forwardConn(browser net.Conn) {
	defer browser.Close()
	for _, addr := range p.backends {
		backend, err := net.Dial("tcp", addr)
		if err != nil {
			continue
		}
		defer backend.Close()
		go func() {
			_, _ = io.Copy(backend, browser) // an error means that one side has disconnected
			backend.Close()
		}()
		_, _ = io.Copy(browser, backend)
		return
	}
}
