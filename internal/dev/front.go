package dev

import (
	"fmt"
	"io"
	"net"
)

// front is an address of authd dev itself, for browsers. It passes each connection on to the pages of a node that runs. So a link still
// works after the visitor has killed the node that made it.
type pagesProxy struct {
	net.Listener
	backends []string // of all nodes
}

func (d *localCluster) startPagesProxy() (*pagesProxy, error) {
	l, err := net.Listen("tcp", d.proxyAddr())
	if err != nil {
		return nil, fmt.Errorf("opening the address for browsers: %w", err)
	}
	p := &pagesProxy{Listener: l}
	for i := range d.nodes {
		p.backends = append(p.backends, d.pagesAddr(i+1))
	}
	go p.acceptLoop() // it ends with Close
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

// pass connects a browser to the first node that runs. If none does, the browser says that nobody answers.
func (p *pagesProxy) forwardConn(browser net.Conn) {
	defer browser.Close()
	for _, addr := range p.backends {
		backend, err := net.Dial("tcp", addr)
		if err != nil {
			continue
		}
		defer backend.Close()
		go func() {
			_, _ = io.Copy(backend, browser) // an error: one of both is gone
			backend.Close()
		}()
		_, _ = io.Copy(browser, backend)
		return
	}
}
