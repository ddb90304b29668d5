package zone

import (
	"bytes"
	"log/slog"
	"net"
	"net/netip"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/miekg/dns"
)

// startSuccessor starts a server that inherits the sockets of first.
func startSuccessor(t *testing.T, first *Server, listen ...netip.AddrPort) *Server {
	t.Helper()
	sockets, err := first.Sockets()
	if err != nil {
		t.Fatal(err)
	}
	second, err := Listen(ServerConfig{
		Listen: listen, Inherited: sockets, Workers: 1, Index: newPacketTestIndex(t),
		RateLimit: RateLimit{Off: true}, Logger: slog.New(slog.DiscardHandler),
	})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { second.Close(t.Context()) })
	return second
}

// Queries are not retried, so a lost datagram or a reset connection fails the test.
func TestSocketHandoverLosesNoQuery(t *testing.T) {
	const clients, handovers = 4, 8
	server := startTestServer(t, defaultLimits(), "127.0.0.1")
	address := server.Addresses()[0]
	query := packTestQuery(t, "short.p-dns.test.", dns.TypeTXT)
	var wg sync.WaitGroup
	var stop atomic.Bool
	var answered atomic.Int64
	for i := range clients {
		wg.Go(func() {
			for !stop.Load() {
				err := queryOnce(address, i%2 == 1, query)
				if err != nil {
					t.Errorf("query %d: %v", answered.Load(), err)
					return
				}
				answered.Add(1)
			}
		})
	}
	for range handovers {
		before := answered.Load()
		if err := server.Pause(t.Context()); err != nil {
			t.Fatal(err)
		}
		next := startSuccessor(t, server, address)
		if err := server.Close(t.Context()); err != nil {
			t.Error(err)
		}
		server = next
		waitFor(t, func() bool { return t.Failed() || answered.Load() > before+20 })
	}
	stop.Store(true)
	wg.Wait()
	t.Logf("%d queries over %d handovers", answered.Load(), handovers)
}

func queryOnce(addr netip.AddrPort, tcp bool, query []byte) error {
	_, err := exchangeOnce(addr, tcp, query)
	return err
}

func exchangeOnce(addr netip.AddrPort, tcp bool, query []byte) ([]byte, error) {
	network := "udp"
	if tcp {
		network = "tcp"
		query = append([]byte{0, byte(len(query))}, query...)
	}
	conn, err := net.DialTimeout(network, addr.String(), testTimeout)
	if err != nil {
		return nil, err
	}
	defer conn.Close()
	conn.SetDeadline(time.Now().Add(testTimeout))
	if _, err := conn.Write(query); err != nil {
		return nil, err
	}
	reply := make([]byte, MaxTCPSize)
	n, err := conn.Read(reply)
	return reply[:n], err
}

// Once the successor may have served a change, the paused server must not answer with older data.
func TestPausedServerDoesNotAnswer(t *testing.T) {
	first := startTestServer(t, defaultLimits(), "127.0.0.1") // identified by its NSID, which the successor lacks
	address := first.Addresses()[0]
	query := new(dns.Msg).SetQuestion("short.p-dns.test.", dns.TypeTXT)
	query.SetEdns0(1232, false).IsEdns0().Option = []dns.EDNS0{&dns.EDNS0_NSID{Code: dns.EDNS0NSID}}
	packed, err := query.Pack()
	if err != nil {
		t.Fatal(err)
	}
	answeredByFirst := func(tcp bool) bool {
		t.Helper()
		reply, err := exchangeOnce(address, tcp, packed)
		if err != nil {
			t.Fatal(err)
		}
		return bytes.Contains(reply, []byte("node-1"))
	}
	for range 20 {
		if !answeredByFirst(false) || !answeredByFirst(true) {
			t.Fatal("the running server did not send the reply, want its NSID")
		}
		if err := first.Pause(t.Context()); err != nil {
			t.Fatal(err)
		}
		queued := mustDial(t, "udp", address)
		if _, err := queued.Write(packed); err != nil {
			t.Fatal(err)
		}
		second := startSuccessor(t, first, address)
		for range 10 {
			if answeredByFirst(false) || answeredByFirst(true) {
				t.Error("the paused server sent the reply, want the successor to")
			}
		}
		if _, err := queued.Read(make([]byte, MaxUDPSize)); err != nil {
			t.Errorf("reading the reply to a query sent during the pause: %v", err)
		}
		if err := second.Pause(t.Context()); err != nil {
			t.Fatal(err)
		}
		if err := second.Close(t.Context()); err != nil {
			t.Fatal(err)
		}
		first.Resume()
	}
}

func TestSuccessorMayChangeAddresses(t *testing.T) {
	first := startTestServer(t, defaultLimits(), "127.0.0.1", "127.0.0.2")
	kept := first.Addresses()[0]
	removed := first.Addresses()[1]
	second := startSuccessor(t, first, kept, netip.MustParseAddrPort("127.0.0.3:0"))
	if err := first.Close(t.Context()); err != nil {
		t.Fatal(err)
	}
	for _, addr := range second.Addresses() {
		for _, tcp := range []bool{false, true} {
			if err := queryOnce(addr, tcp, packTestQuery(t, "short.p-dns.test.", dns.TypeTXT)); err != nil {
				t.Errorf("query to %s (TCP %t): %v", addr, tcp, err)
			}
		}
	}
	if conn, err := net.Dial("tcp", removed.String()); err == nil {
		conn.Close()
		t.Errorf("Dial(%s) succeeded, want the address closed because the successor does not list it", removed)
	}
}

func TestInheritedSocketOfWrongTypeFails(t *testing.T) {
	first := startTestServer(t, defaultLimits(), "127.0.0.1")
	sockets, err := first.Sockets()
	if err != nil {
		t.Fatal(err)
	}
	for i := range sockets {
		sockets[i].TCP = !sockets[i].TCP
	}
	s, err := Listen(ServerConfig{Listen: first.Addresses(), Inherited: sockets, Index: newPacketTestIndex(t), Logger: slog.New(slog.DiscardHandler)})
	if err == nil {
		s.Close(t.Context())
		t.Fatal("Listen with swapped socket types succeeded, want an error")
	}
	if !strings.Contains(err.Error(), "taking over") {
		t.Errorf("Listen error = %q, want it to mention taking over the socket", err)
	}
}
