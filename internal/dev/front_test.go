package dev

import (
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
)

// Each page and each form comes from a node that runs, and that node sees the address that the browser has.
func TestBrowsersReachANodeThatRuns(t *testing.T) {
	var nodes []*httptest.Server
	f := &front{}
	for _, name := range []string{"node-1", "node-2"} {
		s := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			_, _ = io.WriteString(w, name+" at "+r.Host)
		}))
		defer s.Close()
		nodes, f.pages = append(nodes, s), append(f.pages, strings.TrimPrefix(s.URL, "http://"))
	}
	var err error
	if f.Listener, err = net.Listen("tcp", "127.0.0.1:0"); err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	go f.run()
	for _, want := range []string{"node-1", "node-2"} {
		reply, err := http.Get("http://" + f.Addr().String())
		if err != nil {
			t.Fatal(err)
		}
		text, err := io.ReadAll(reply.Body)
		reply.Body.Close()
		if err != nil || string(text) != want+" at "+f.Addr().String() {
			t.Errorf("want a page of %s, and got %q, %v", want, text, err)
		}
		nodes[0].Close() // the browser had a connection to it
	}
}
