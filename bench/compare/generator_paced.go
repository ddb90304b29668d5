//go:build linux

package main

import (
	"encoding/binary"
	"log"
	"math/rand/v2"
	"strconv"
	"strings"
	"sync/atomic"
	"time"

	"github.com/miekg/dns"
	"golang.org/x/sys/unix"
)

const (
	pacedRate       = 5000 // queries a second
	numPacedSockets = 16   // a server distributes queries among its workers by their source
	// maxLatency is the time after which a query is lost. It then counts with this latency, so that a
	// server cannot improve its quantiles by dropping queries.
	maxLatency = time.Second
)

// queryDuring sends single queries of bench/data to s at pacedRate while work runs, and returns
// their latencies. It never waits for a reply before it sends, so a server's pause delays every
// query that falls into it. A latency runs from the system call that sends the query to the kernel's
// timestamp on the reply, so it leaves out the time that the generator needs to wake up.
func queryDuring(s server, queries []string, work func()) (latencies []time.Duration) {
	var sockets [numPacedSockets]int
	for i := range sockets {
		sockets[i] = newTimestampingSocket()
		defer unix.Close(sockets[i])
		check(unix.Connect(sockets[i], loopbackAddress(must(strconv.Atoi(s.address)))))
	}
	type pendingQuery struct {
		index  int // in latencies
		rcode  int
		sentAt time.Time
	}
	pending := map[uint16]pendingQuery{} // by ID, which repeats only long after maxLatency
	reply := make([]byte, headerSize)
	control := make([]byte, unix.CmsgSpace(binary.Size(unix.Timespec{})))
	receive := func(fd int) {
		for {
			n, _, _, _, err := unix.Recvmsg(fd, reply, control, unix.MSG_DONTWAIT)
			if err == unix.EAGAIN {
				return
			}
			check(err)
			id := binary.BigEndian.Uint16(reply)
			q, ok := pending[id]
			if !ok || !isAnswer(reply[:n], q.rcode) {
				log.Fatalf("unexpected reply from %s, with the header %x", s.name, reply[:n])
			}
			delete(pending, id)
			var arrival unix.Timespec
			must(binary.Decode(control[unix.CmsgLen(0):], binary.NativeEndian, &arrival))
			latencies[q.index] = min(time.Unix(arrival.Unix()).Sub(q.sentAt), maxLatency)
		}
	}

	var isDone atomic.Bool
	go func() {
		work()
		isDone.Store(true)
	}()
	first := rand.N(len(queries))
	began := time.Now()
	for i := 0; !isDone.Load(); i++ {
		query := queries[(first+i)%len(queries)]
		message := must(newQuery(query).Pack())
		binary.BigEndian.PutUint16(message, uint16(i))
		q := pendingQuery{index: i, rcode: dns.RcodeSuccess}
		if strings.HasPrefix(query, missingPrefix) {
			q.rcode = dns.RcodeNameError
		}
		fd := sockets[i%len(sockets)]
		receive(fd)
		sleep(time.Duration(i)*time.Second/pacedRate - time.Since(began))
		q.sentAt = time.Now()
		must(unix.Write(fd, message))
		pending[uint16(i)] = q
		latencies = append(latencies, maxLatency)
	}
	for ended := time.Now(); len(pending) > 0 && time.Since(ended) < maxLatency; {
		sleep(sendInterval)
		for _, fd := range sockets {
			receive(fd)
		}
	}
	return latencies
}

func newTimestampingSocket() int {
	fd := newUDPSocket()
	check(unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_TIMESTAMPNS, 1))
	return fd
}
