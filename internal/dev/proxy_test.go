package dev

import (
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
)

// The proxy must forward each request to a running node, and must preserve the browser's Host
// header.
func TestPagesProxyFailsOverToRunningNode(t *testing.T) {
	var nodes []*httptest.Server
	proxy := &tcpProxy{}
	for _, name := range []string{"node-1", "node-2"} {
		s := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			_, _ = io.WriteString(w, name+" at "+r.Host)
		}))
		defer s.Close()
		nodes = append(nodes, s)
		proxy.backends = append(proxy.backends, strings.TrimPrefix(s.URL, "http://"))
	}
	var err error
	if proxy.Listener, err = net.Listen("tcp", "127.0.0.1:0"); err != nil {
		t.Fatal(err)
	}
	defer proxy.Close()
	go proxy.acceptLoop()
	for _, want := range []string{"node-1", "node-2"} {
		reply, err := http.Get("http://" + proxy.Addr().String())
		if err != nil {
			t.Fatal(err)
		}
		text, err := io.ReadAll(reply.Body)
		reply.Body.Close()
		if err != nil || string(text) != want+" at "+proxy.Addr().String() {
			t.Errorf("GET through the proxy = %q, %v, want a page from %s with the proxy's host", text, err, want)
		}
		nodes[0].Close() // also closes the client's open connection
	}
}
