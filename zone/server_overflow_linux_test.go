//go:build !portable

package zone

import (
	"testing"

	"github.com/miekg/dns"
	"golang.org/x/sys/unix"
)

// The kernel drops and counts the datagrams that do not fit into the receive buffer. The server
// answers the others, and later queries too.
func TestKernelDropsAreCounted(t *testing.T) {
	w := newUnstartedWorker(t, "127.0.0.1")
	if err := withFD(w.raw, func(fd int) error { return unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_RCVBUF, 64<<10) }); err != nil {
		t.Fatal(err)
	}
	w.server.workers = []*udpWorker{w}
	address := w.socket.address
	question := packTestQuery(t, "key.p-dns.test.", dns.TypeTXT)
	const numQueries = 2_000
	flood := mustDial(t, "udp", address)
	for range numQueries {
		if _, err := flood.Write(question); err != nil {
			t.Fatal(err)
		}
	}
	dropped := w.server.Stats().KernelDropped
	w.serveQueuedBatches()
	answered := w.server.Stats().Responses["udp/NOERROR"]
	if dropped == 0 || answered == 0 || dropped+answered+w.server.Stats().Dropped != numQueries {
		t.Errorf("%d queries dropped and %d answered, want some of each and %d in total", dropped, answered, numQueries)
	}
	later := mustDial(t, "udp", address)
	if _, err := later.Write(question); err != nil {
		t.Fatal(err)
	}
	w.serveQueuedBatches()
	if _, err := later.Read(make([]byte, 1500)); err != nil {
		t.Errorf("reading the reply after the overflow: %v", err)
	}
	if after := w.server.Stats().KernelDropped; after != dropped {
		t.Errorf("KernelDropped = %d after a later query, want still %d", after, dropped)
	}
	w.close()
	if n := w.server.Stats().KernelDropped; n != 0 {
		t.Errorf("KernelDropped = %d for a closed socket, want 0", n)
	}
}
