//go:build !portable

package zone

import (
	"log/slog"
	"net"
	"net/netip"
	"runtime"
	"sync"
	"testing"
	"time"

	"github.com/miekg/dns"
	"golang.org/x/sys/unix"
)

// newUnstartedWorker returns a worker that is not running, so datagrams queue in its socket until
// the test serves them.
func newUnstartedWorker(t *testing.T, address string) *udpWorker {
	t.Helper()
	s := newServer(ServerConfig{Index: newPacketTestIndex(t), Logger: slog.New(slog.DiscardHandler)}, testLimits())
	addr := netip.AddrPortFrom(netip.MustParseAddr(address), 0)
	socket, err := listenUDP(addr)
	if err != nil {
		t.Fatal(err)
	}
	w, err := s.newUDPWorker(socket, addr)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { w.close() })
	return w
}

func (w *udpWorker) serveQueuedBatches() (n int) {
	w.raw.Control(func(fd uintptr) {
		for w.serveBatch(fd, unix.MSG_DONTWAIT) {
			n++
		}
	})
	return n
}

// The batches mix clients, replies of different lengths, and messages that get no reply.
func TestBatchRepliesReachTheirSenders(t *testing.T) {
	for _, address := range usableAddresses(t, "127.0.0.1", "0.0.0.0", "::1", "::") {
		t.Run(address, func(t *testing.T) { checkBatchRepliesReachSenders(t, address) })
	}
}

func checkBatchRepliesReachSenders(t *testing.T, address string) {
	const clients, perClient = 7, 20 // several batches in total
	w := newUnstartedWorker(t, address)
	to := w.socket.address
	if a := to.Addr(); a.IsUnspecified() && a.Is4() {
		to = netip.AddrPortFrom(netip.MustParseAddr("127.0.0.1"), to.Port())
	} else if a.IsUnspecified() {
		to = netip.AddrPortFrom(netip.IPv6Loopback(), to.Port())
	}
	names := []string{"short.p-dns.test.", "key.p-dns.test.", "none.p-dns.test.", "elsewhere.test."}
	var conns []net.Conn
	for range clients {
		conns = append(conns, mustDial(t, "udp", to))
	}
	for i := range perClient {
		for j, conn := range conns {
			message := packTestQuery(t, names[(i+j)%len(names)], dns.TypeTXT)
			message[0], message[1] = byte(j), byte(i)
			if (i+j)%3 == 0 {
				conn.Write([]byte("none"))
			}
			conn.Write(message)
		}
	}
	if n := w.serveQueuedBatches(); n < 2 || n > clients*perClient*2/udpBatchSize+1 {
		t.Errorf("served %d batches, want several full ones", n)
	}
	buffer := make([]byte, MaxUDPSize)
	for j, conn := range conns {
		for i := range perClient {
			n, err := conn.Read(buffer)
			if err != nil {
				t.Fatalf("client %d, query %d: %v", j, i, err)
			}
			m := mustUnpack(t, buffer[:n])
			want := names[(i+j)%len(names)]
			if m.Question[0].Name != want || buffer[0] != byte(j) || buffer[1] != byte(i) {
				t.Fatalf("client %d, query %d: got the reply to query %d of client %d", j, i, buffer[1], buffer[0])
			}
		}
	}
}

// A datagram that is already queued when the server closes must still be answered.
func TestClosingWorkerAnswersQueuedDatagrams(t *testing.T) {
	w := newUnstartedWorker(t, "127.0.0.1")
	conn := mustDial(t, "udp", w.socket.address)
	const queued = 3 * udpBatchSize
	for range queued {
		conn.Write(packTestQuery(t, "short.p-dns.test.", dns.TypeTXT))
	}
	w.server.closing.Store(true)
	w.server.stopReading.Store(true)
	var wg sync.WaitGroup
	wg.Go(w.run)
	wg.Wait()
	buffer := make([]byte, MaxUDPSize)
	for i := range queued {
		if _, err := conn.Read(buffer); err != nil {
			t.Fatalf("after %d replies: %v", i, err)
		}
	}
}

func TestServeBatchDoesNotAllocate(t *testing.T) {
	w := newUnstartedWorker(t, "127.0.0.1")
	conn := mustDial(t, "udp", w.socket.address)
	message := packTestQuery(t, "short.p-dns.test.", dns.TypeTXT)
	buffer := make([]byte, MaxUDPSize)
	var answered bool
	serve := func(fd uintptr) { answered = w.serveBatch(fd, unix.MSG_DONTWAIT) }
	allocations := testing.AllocsPerRun(100, func() {
		conn.Write(message)
		w.raw.Control(serve)
		if !answered {
			t.Fatal("serveBatch = false, want true")
		}
		conn.Read(buffer)
	})
	if allocations != 0 {
		t.Errorf("serveBatch allocates %v times, want 0", allocations)
	}
}

func TestListenOpensAddressesThatMachineLacks(t *testing.T) {
	s := startTestServer(t, testLimits(), "192.0.2.99", "127.0.0.1")
	if got := s.Addresses(); len(got) != 2 {
		t.Errorf("Addresses() = %v, want both addresses", got)
	}
}

// onOwnThread runs f on a thread that exits afterwards, so that its scheduling attributes affect no
// other test. Because f runs in a new goroutine, it must not call t.Fatal.
func onOwnThread(f func()) {
	var wg sync.WaitGroup
	wg.Go(func() {
		runtime.LockOSThread()
		f()
	})
	wg.Wait()
}

func TestRaiseThreadPriorityOnlyShortensSlice(t *testing.T) {
	onOwnThread(func() {
		before, err := unix.SchedGetAttr(0, 0)
		if err != nil {
			t.Error(err)
			return
		}
		raiseThreadPriority()
		after, err := unix.SchedGetAttr(0, 0)
		if err != nil {
			t.Error(err)
			return
		}
		if after.Policy != before.Policy || after.Nice != before.Nice {
			t.Errorf("policy, nice = %d, %d; want them unchanged at %d, %d",
				after.Policy, after.Nice, before.Policy, before.Nice)
		}
		// Kernels before 6.12 neither report nor accept a time slice.
		if before.Runtime != 0 && after.Runtime != workerTimeSlice {
			t.Errorf("time slice = %d ns, want %d", after.Runtime, workerTimeSlice)
		}
	})
}

func TestRaiseThreadPriorityKeepsCustomPolicy(t *testing.T) {
	onOwnThread(func() {
		before, err := unix.SchedGetAttr(0, 0)
		if err != nil {
			t.Error(err)
			return
		}
		// Only root may raise a priority, so the thread keeps its nice value and any custom policy.
		if before.Policy == unix.SCHED_NORMAL {
			before.Policy = unix.SCHED_BATCH
			if err := unix.SchedSetAttr(0, before, 0); err != nil {
				t.Error(err)
				return
			}
		}
		raiseThreadPriority()
		if after, err := unix.SchedGetAttr(0, 0); err != nil || *after != *before {
			t.Errorf("SchedGetAttr = %+v, %v; want %+v", after, err, before)
		}
	})
}

// The kernel drops and counts the datagrams that do not fit into the receive buffer. The server
// answers the others, and later queries too.
func TestKernelDropsAreCounted(t *testing.T) {
	w := newUnstartedWorker(t, "127.0.0.1")
	err := withFD(w.raw, func(fd int) error { return unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_RCVBUF, 64<<10) })
	if err != nil {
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

func TestOnlyBusyWorkerYields(t *testing.T) {
	// One policy sees all the loads in turn, each for a second. A busy worker must yield more than
	// 100 times, or the runtime preempts it.
	var p yieldPolicy
	now := time.Unix(0, 0)
	p.recordBatch(now)
	for _, tt := range []struct{ batches, want int }{
		{50_000, 125},
		{20, 0},
		{5000, 125},
		{250, 0},
		{1, 0},
		{333, 111},
	} {
		got := 0
		for range tt.batches {
			now = now.Add(time.Second / time.Duration(tt.batches))
			if p.recordBatch(now) {
				got++
			}
		}
		if got != tt.want {
			t.Errorf("%d batches in a second caused %d yields, want %d", tt.batches, got, tt.want)
		}
	}
}

func TestWorkerConsultsYieldPolicy(t *testing.T) {
	w := newUnstartedWorker(t, "127.0.0.1")
	w.yield.intervalStart = time.Now().Add(24 * time.Hour) // so that the interval outlasts the test
	conn := mustDial(t, "udp", w.socket.address)
	for range udpBatchSize + 1 {
		conn.Write(packTestQuery(t, "short.p-dns.test.", dns.TypeTXT))
	}
	if n := w.serveQueuedBatches(); n == 0 || w.yield.numBatches != n {
		t.Errorf("the policy counted %d of %d batches, want all, and at least one", w.yield.numBatches, n)
	}
}
