package dev

import (
	"fmt"
	"io"
	"net"
)

// front is an address of authd dev itself, for browsers. It passes each connection on to the pages of a node that runs. So a link still
// works after the visitor has killed the node that made it.
type front struct {
	net.Listener
	pages []string // of all nodes
}

func (d *devCluster) openFront() (*front, error) {
	l, err := net.Listen("tcp", d.front())
	if err != nil {
		return nil, fmt.Errorf("opening the address for browsers: %w", err)
	}
	f := &front{Listener: l}
	for i := range d.nodes {
		f.pages = append(f.pages, d.pages(i+1))
	}
	go f.run() // it ends with Close
	return f, nil
}

func (f *front) run() {
	for {
		c, err := f.Accept()
		if err != nil {
			return
		}
		go f.pass(c)
	}
}

// pass connects a browser to the first node that runs. If none does, the browser says that nobody answers.
func (f *front) pass(browser net.Conn) {
	defer browser.Close()
	for _, at := range f.pages {
		node, err := net.Dial("tcp", at)
		if err != nil {
			continue
		}
		defer node.Close()
		go func() {
			_, _ = io.Copy(node, browser) // an error: one of both is gone
			node.Close()
		}()
		_, _ = io.Copy(browser, node)
		return
	}
}
