//go:build linux

package main

// This file has a generator of DNS queries. dnsperf makes two system calls for each query, so on
// one core it cannot overload a server that receives and sends in batches.

import (
	"bytes"
	"encoding/binary"
	"log"
	"math/rand/v2"
	"os"
	"strconv"
	"time"
	"unsafe"

	"github.com/miekg/dns"
	"golang.org/x/sys/unix"
)

const (
	trialDuration = 1500 * time.Millisecond
	// replyTimeout is the silence after a trial's last query at which the missing replies are lost.
	replyTimeout = 100 * time.Millisecond
	// sendInterval is the generator's sleep when no query is due.
	sendInterval = 100 * time.Microsecond
	// maxSendDelay limits how much the generator catches up after a pause. Without it, the server
	// would be blamed for the flood that follows.
	maxSendDelay = 4 * time.Millisecond

	queriesPerBurst   = 16
	messagesPerBatch  = 64
	receiveBufferSize = 4 << 20 // as authd requests
	reflectorPort     = 5503
)

// These describe the header of a DNS message (RFC 1035, section 4.1.1).
const (
	headerSize                     = 12
	flagsOffset, answerCountOffset = 2, 6
	flagQR, flagAA, flagTC         = 1 << 15, 1 << 10, 1 << 9
	rcodeMask                      = 0xf
)

// A workload is a list of queries whose answers have the same RCODE.
type workload struct {
	bursts [][]byte
	rcode  int
}

// packBursts groups queries of bench/data into bursts of queriesPerBurst messages of equal size.
// The kernel splits a burst into datagrams (UDP_SEGMENT in udp(7)), which costs much less than
// sending each. The few queries that fill no burst are dropped.
func packBursts(queries []string) (bursts [][]byte) {
	bySize := map[int][]byte{}
	for _, query := range queries {
		message := must(newQuery(query).Pack())
		size := len(message)
		bySize[size] = append(bySize[size], message...)
		if len(bySize[size]) == queriesPerBurst*size {
			bursts = append(bursts, bySize[size])
			delete(bySize, size)
		}
	}
	return bursts
}

// isAnswer reports whether a reply is authoritative and complete, has the RCODE, and has answer
// records unless that is an error. A rate limiter's replies are truncated, so they do not count.
func isAnswer(reply []byte, rcode int) bool {
	if len(reply) < headerSize {
		return false
	}
	flags := int(binary.BigEndian.Uint16(reply[flagsOffset:])) & (flagQR | flagAA | flagTC | rcodeMask)
	hasRecords := binary.BigEndian.Uint16(reply[answerCountOffset:]) > 0
	return flags == flagQR|flagAA|rcode && hasRecords == (rcode == dns.RcodeSuccess)
}

// runTrial sends queries to s at the given rate for trialDuration, without waiting for replies.
func (w workload) runTrial(s server, rate float64) trial {
	fd := newUDPSocket() // a new port gets no late replies from an earlier trial
	defer unix.Close(fd)
	check(unix.Connect(fd, loopbackAddress(must(strconv.Atoi(s.address)))))
	replies := newBatch(headerSize)
	var numQueries, numReplies, numAnswers int
	var due, lastActivity, lastAnswer time.Duration
	interval := time.Duration(queriesPerBurst / rate * float64(time.Second))
	next := rand.N(len(w.bursts))
	serverPIDs, generatorPIDs := s.processes(), []int{os.Getpid()}
	serverTime, generatorTime := cpuTime(serverPIDs), cpuTime(generatorPIDs)
	began := time.Now()

	receive := func() {
		for n := messagesPerBatch; n == messagesPerBatch; {
			n = replies.receive(fd, unix.MSG_DONTWAIT)
			now := time.Since(began)
			for i := range n {
				numReplies++
				lastActivity = now
				if isAnswer(replies.message(i), w.rcode) {
					numAnswers++
					lastAnswer = now
				}
			}
		}
	}
	for due < trialDuration {
		now := time.Since(began)
		for due = max(due, now-maxSendDelay); due <= now; due += interval {
			sendBurst(fd, w.bursts[next])
			next = (next + 1) % len(w.bursts)
			numQueries += queriesPerBurst
			lastActivity = now
		}
		receive()
		if due > time.Since(began) {
			sleep(sendInterval)
		}
	}
	elapsed := time.Since(began).Seconds()
	t := trial{
		serverLoad:    (cpuTime(serverPIDs) - serverTime).Seconds() / elapsed,
		generatorLoad: (cpuTime(generatorPIDs) - generatorTime).Seconds() / elapsed,
	}
	for receive(); numReplies < numQueries && time.Since(began) < lastActivity+replyTimeout; receive() {
		sleep(sendInterval)
	}

	if numAnswers < numReplies {
		log.Printf("%d of %d replies from %s were not proper answers", numReplies-numAnswers, numReplies, s.name)
	}
	t.loss = 1 - float64(numAnswers)/float64(numQueries)
	t.rate = float64(numAnswers) / max(lastAnswer, trialDuration).Seconds()
	return t
}

func sendBurst(fd int, burst []byte) {
	check(unix.SetsockoptInt(fd, unix.IPPROTO_UDP, unix.UDP_SEGMENT, len(burst)/queriesPerBurst))
	must(unix.Write(fd, burst))
}

// sleep is like [time.Sleep], which would extend a short pause to a millisecond.
func sleep(d time.Duration) {
	if d > 0 {
		duration := unix.NsecToTimespec(d.Nanoseconds())
		unix.Nanosleep(&duration, nil) // a signal may end it early
	}
}

func startReflector() server {
	reflector := start("Reflector", strconv.Itoa(reflectorPort), serverCPU, must(os.Executable()), "-reflect")
	reflector.waitUntilIdle()
	return reflector
}

// runReflector returns each query with the header of an answer, forever. It does little but the
// system calls that every name server needs.
func runReflector() {
	fd := newUDPSocket()
	check(unix.Bind(fd, loopbackAddress(reflectorPort)))
	queries := newBatch(dns.MinMsgSize)
	for {
		n := queries.receive(fd, unix.MSG_WAITFORONE)
		for i := range n {
			m := queries.message(i)
			if bytes.HasPrefix(m[headerSize+1:], []byte(missingPrefix)) {
				binary.BigEndian.PutUint16(m[flagsOffset:], flagQR|flagAA|dns.RcodeNameError)
			} else {
				binary.BigEndian.PutUint16(m[flagsOffset:], flagQR|flagAA)
				binary.BigEndian.PutUint16(m[answerCountOffset:], 1)
			}
		}
		queries.sendBack(fd, n)
	}
}

func newUDPSocket() int {
	fd := must(unix.Socket(unix.AF_INET, unix.SOCK_DGRAM|unix.SOCK_CLOEXEC, 0))
	check(unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_RCVBUF, receiveBufferSize))
	return fd
}

func loopbackAddress(port int) unix.Sockaddr {
	return &unix.SockaddrInet4{Addr: [4]byte{127, 0, 0, 1}, Port: port}
}

// A batch holds the datagrams of one call of recvmmsg(2).
type batch struct {
	headers [messagesPerBatch]struct {
		unix.Msghdr
		length uint32
	}
	iovecs  [messagesPerBatch]unix.Iovec
	senders [messagesPerBatch]unix.RawSockaddrInet4
	buffers [messagesPerBatch][]byte
}

// newBatch returns a batch that keeps the first size bytes of each datagram.
func newBatch(size int) *batch {
	b := new(batch)
	for i := range b.headers {
		b.buffers[i] = make([]byte, size)
		b.iovecs[i].Base = &b.buffers[i][0]
		b.headers[i].Name = (*byte)(unsafe.Pointer(&b.senders[i]))
		b.headers[i].Namelen = unix.SizeofSockaddrInet4
		b.headers[i].Iov = &b.iovecs[i]
		b.headers[i].SetIovlen(1)
	}
	return b
}

func (b *batch) message(i int) []byte { return b.buffers[i][:b.headers[i].length] }

// receive fills b, and returns the number of datagrams. The flags are those of recvmmsg(2).
func (b *batch) receive(fd, flags int) int {
	for i := range b.iovecs {
		b.iovecs[i].SetLen(len(b.buffers[i]))
	}
	return b.call(unix.SYS_RECVMMSG, fd, 0, messagesPerBatch, flags)
}

// sendBack returns the first n datagrams to their senders.
func (b *batch) sendBack(fd, n int) {
	for i := range n {
		b.iovecs[i].SetLen(len(b.message(i)))
	}
	for sent := 0; sent < n; {
		sent += b.call(unix.SYS_SENDMMSG, fd, sent, n-sent, 0)
	}
}

// call makes a system call for count datagrams from the index first, and returns how many it moved.
func (b *batch) call(trap uintptr, fd, first, count, flags int) int {
	n, _, errno := unix.Syscall6(trap, uintptr(fd), uintptr(unsafe.Pointer(&b.headers[first])),
		uintptr(count), uintptr(flags), 0, 0)
	if errno == unix.EAGAIN || errno == unix.EINTR {
		return 0
	}
	if errno != 0 {
		log.Panic(errno)
	}
	return int(n)
}
