//go:build linux

package main

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// A txtRegister is a TXT record to which a single client writes increasing numbers. At any moment,
// the value that a node may serve therefore has a lower and an upper bound.
type txtRegister struct {
	domain, label string
	packedQuery   []byte // the DNS query for the record in wire format, with ID 0
	isInitial     bool   // added before the first trial

	maxValueSent        atomic.Int64           // highest value sent to any node
	maxValueAcked       atomic.Int64           // highest value acknowledged
	maxServedByAllNodes atomic.Int64           // highest value that all nodes are confirmed to serve
	maxSeenByNode       [maxNodes]atomic.Int64 // highest value that each node has served or acknowledged
}

func (r *txtRegister) name() string { return r.label + "." + r.domain }

// registerValue returns the text of a register that holds number.
func registerValue(number int64) string { return "v" + strconv.FormatInt(number, 10) }

// storeMax atomically raises bound to at least n.
func storeMax(bound *atomic.Int64, n int64) {
	for {
		old := bound.Load()
		if old >= n || bound.CompareAndSwap(old, n) {
			return
		}
	}
}

// minAllowedValue returns the lowest value that the node with the given index may serve from now
// on.
func (r *txtRegister) minAllowedValue(node int) int64 {
	return max(r.maxServedByAllNodes.Load(), r.maxSeenByNode[node].Load())
}

// packTXTQuery returns a TXT query for name in wire format, with ID 0.
func packTXTQuery(name string) []byte {
	const recursionDesired, typeTXT, classIN = 0x01, 16, 1
	q := []byte{0, 0, recursionDesired, 0, 0, 1, 0, 0, 0, 0, 0, 0}
	for label := range strings.SplitSeq(strings.TrimSuffix(name, "."), ".") {
		q = append(append(q, byte(len(label))), label...)
	}
	return append(q, 0, 0, typeTXT, 0, classIN)
}

// errWrongAnswer is wrapped by the errors for malformed or unexpected DNS replies.
var errWrongAnswer = errors.New("wrong answer")

// parseTXTReply checks that reply is an authoritative answer to query, and returns the first string
// of its first record.
func parseTXTReply(query, reply []byte) (string, error) {
	const headerLen = 12
	if len(reply) < len(query) || !bytes.EqualFold(reply[headerLen:len(query)], query[headerLen:]) {
		return "", fmt.Errorf("%w: question does not match the query", errWrongAnswer)
	}
	const replyBit, rcodeBits, authoritative = 0x80, 0x0f, 0x04
	if reply[2]&replyBit == 0 || reply[3]&rcodeBits != 0 ||
		reply[2]&authoritative == 0 || binary.BigEndian.Uint16(reply[6:]) == 0 {
		return "", fmt.Errorf("%w: flags %02x%02x, %d answers",
			errWrongAnswer, reply[2], reply[3], binary.BigEndian.Uint16(reply[6:]))
	}
	// The text follows 13 bytes: a compressed owner name, the type, class, TTL and RDATA length,
	// and the length of the first string.
	rr := reply[len(query):]
	if len(rr) < 13 || rr[0]&0xc0 != 0xc0 || len(rr) < 13+int(rr[12]) {
		return "", fmt.Errorf("%w: %x", errWrongAnswer, rr)
	}
	return string(rr[13 : 13+int(rr[12])]), nil
}

// probeStats counts the results of the probe queries to one node.
type probeStats struct {
	queriesSent, healthyNodeTimeouts, faultyNodeTimeouts, wrongAnswers int64
	lateAnswers                                                        int64         // healthyNodeTimeouts that were answered after the timeout
	healthyNodeQueries                                                 int64         // queries answered or timed out while the node had no fault
	maxAnswerGap                                                       time.Duration // longest interval between answers while the node had no fault
}

// A probeSet continuously queries every node and checks the answers. It never retries a query.
type probeSet struct {
	cluster       *testCluster
	interval      time.Duration // mean time between queries to one node
	workload      *workload
	reportProblem func(format string, args ...any)

	mu           sync.Mutex // guards stats, statsResetAt and the probers' pending queries
	stats        [maxNodes]probeStats
	statsResetAt time.Time // when takeStats was last called

	stop chan struct{}
	wg   sync.WaitGroup
}

// A pendingQuery is a probe query that has not been answered yet.
type pendingQuery struct {
	sentAt          time.Time // zero if the entry is unused
	register        *txtRegister
	minAllowedValue int64
	nodeFaulty      bool
	timedOut        bool // already counted as a failure, so an answer would be late
}

// queryTimeout is how long a node may take to answer a DNS query.
const queryTimeout = 2 * time.Second

const (
	queryExpiryInterval = 100 * time.Millisecond
	queriesPerBurst     = 10      // queries sent at once
	receiveBufferSize   = 8 << 20 // holds the answers that arrive while this program waits for a CPU
)

func (p *probeSet) start() error {
	p.stop = make(chan struct{})
	for i := range p.cluster.nodes {
		c, err := net.Dial("udp", clientFacingAddr(i+1)+":53")
		if err != nil {
			return err
		}
		u := c.(*net.UDPConn)
		raw, err := u.SyscallConn()
		if err != nil {
			return err
		}
		if err := growReceiveBuffer(raw); err != nil {
			return err
		}
		prober := &nodeProber{set: p, node: i, conn: u, raw: raw, pendingByQueryID: make([]pendingQuery, 1<<16)}
		p.wg.Go(prober.sendLoop)
		p.wg.Go(prober.receiveLoop)
	}
	return nil
}

// growReceiveBuffer sets a socket's receive buffer to receiveBufferSize, exceeding the system limit
// if the process is allowed to.
func growReceiveBuffer(raw syscall.RawConn) (err error) {
	if e := raw.Control(func(fd uintptr) {
		if unix.SetsockoptInt(int(fd), unix.SOL_SOCKET, unix.SO_RCVBUFFORCE, receiveBufferSize) != nil {
			err = unix.SetsockoptInt(int(fd), unix.SOL_SOCKET, unix.SO_RCVBUF, receiveBufferSize)
		}
	}); e != nil {
		return e
	}
	return err
}

func (p *probeSet) stopProbing() {
	close(p.stop)
	p.wg.Wait()
}

// takeStats returns the statistics of each node and resets them.
func (p *probeSet) takeStats() (all [maxNodes]probeStats) {
	p.mu.Lock()
	defer p.mu.Unlock()
	all = p.stats
	p.stats = [maxNodes]probeStats{}
	p.statsResetAt = time.Now()
	return all
}

// waitForLateAnswers waits until the healthy nodes have answered the queries that have timed out.
// It gives up after maxStall, and the remaining queries then count as failures.
func (p *probeSet) waitForLateAnswers(ctx context.Context) {
	_ = waitFor(ctx, maxStall, "late answers", func() error {
		p.mu.Lock()
		defer p.mu.Unlock()
		if slices.ContainsFunc(p.stats[:], func(s probeStats) bool { return s.lateAnswers < s.healthyNodeTimeouts }) {
			return errors.New("a query has no answer")
		}
		return nil
	})
}

// A nodeProber sends probe queries to one node.
type nodeProber struct {
	set              *probeSet
	node             int
	conn             *net.UDPConn
	raw              syscall.RawConn
	pendingByQueryID []pendingQuery // indexed by query ID; guarded by probeSet.mu
	lastQueryID      uint16
	query            []byte
	lastAnswerAt     time.Time // reset to zero when the node is faulty
}

func (p *nodeProber) isNodeFaulty() bool { return p.set.cluster.nodes[p.node].faulty.Load() }

func (p *nodeProber) sendLoop() {
	defer p.conn.Close()
	tick := time.NewTicker(queriesPerBurst * p.set.interval)
	defer tick.Stop()
	for {
		select {
		case <-p.set.stop:
			return
		case <-tick.C:
		}
		registers := p.set.workload.registers()
		if len(registers) == 0 {
			continue
		}
		for range queriesPerBurst {
			p.sendQuery(registers[rand.IntN(len(registers))])
		}
	}
}

func (p *nodeProber) sendQuery(r *txtRegister) {
	p.query = append(p.query[:0], r.packedQuery...)
	p.set.mu.Lock()
	p.lastQueryID++
	id := p.lastQueryID
	binary.BigEndian.PutUint16(p.query, id)
	p.markTimedOut(&p.pendingByQueryID[id])
	p.pendingByQueryID[id] = pendingQuery{
		sentAt:          time.Now(),
		register:        r,
		minAllowedValue: r.minAllowedValue(p.node),
		nodeFaulty:      p.isNodeFaulty(),
	}
	p.set.stats[p.node].queriesSent++
	p.set.mu.Unlock()
	// An error here stems from the ICMP response to an earlier query. If this query is lost, it
	// times out.
	_, _ = p.conn.Write(p.query)
}

// markTimedOut counts q as failed, unless it is unused or already counted. The caller must hold
// p.set.mu.
func (p *nodeProber) markTimedOut(q *pendingQuery) {
	if q.sentAt.IsZero() || q.timedOut {
		return
	}
	q.timedOut = true
	q.nodeFaulty = q.nodeFaulty || p.isNodeFaulty()
	c := &p.set.stats[p.node]
	switch {
	case q.nodeFaulty && q.sentAt.Before(p.set.statsResetAt): // sent during the previous trial
	case q.nodeFaulty:
		c.faultyNodeTimeouts++
	default:
		c.healthyNodeTimeouts++
		c.healthyNodeQueries++
		p.set.reportProblem("node-%d did not answer the query for %s, sent at %s, within %s",
			p.node+1, q.register.name(), q.sentAt.Format("15:04:05.000"), queryTimeout)
	}
}

func (p *nodeProber) expireQueries() {
	p.set.mu.Lock()
	defer p.set.mu.Unlock()
	faulty := p.isNodeFaulty()
	for i := range p.pendingByQueryID {
		q := &p.pendingByQueryID[i]
		if q.sentAt.IsZero() || q.timedOut {
			continue
		}
		q.nodeFaulty = q.nodeFaulty || faulty
		if time.Since(q.sentAt) > queryTimeout {
			p.markTimedOut(q)
		}
	}
}

// receiveLoop handles replies. It expires queries only after it has drained the socket, so that a
// reply waiting in the buffer does not count against the node.
func (p *nodeProber) receiveLoop() {
	buf, lastSweep := make([]byte, 4096), time.Now()
	for {
		select {
		case <-p.set.stop:
			return
		default:
		}
		// Errors are ignored: they are either the deadline, or ICMP errors while the node is down.
		_ = p.conn.SetReadDeadline(time.Now().Add(queryExpiryInterval))
		_ = p.raw.Read(func(fd uintptr) bool {
			for {
				n, _, err := unix.Recvfrom(int(fd), buf, unix.MSG_DONTWAIT)
				if errors.Is(err, unix.EAGAIN) {
					break
				}
				if err == nil && n >= 12 {
					p.handleReply(buf[:n])
				}
			}
			if time.Since(lastSweep) < queryExpiryInterval {
				return false
			}
			p.expireQueries()
			lastSweep = time.Now()
			return true
		})
	}
}

// handleReply checks one reply against its register's bounds and updates the statistics.
func (p *nodeProber) handleReply(reply []byte) {
	p.set.mu.Lock()
	defer p.set.mu.Unlock()
	q := &p.pendingByQueryID[binary.BigEndian.Uint16(reply)]
	if q.sentAt.IsZero() {
		return // no query with this ID is pending
	}
	if q.timedOut {
		if !q.nodeFaulty {
			p.set.stats[p.node].lateAnswers++
		}
		*q = pendingQuery{}
		return
	}
	r, c := q.register, &p.set.stats[p.node]
	text, err := parseTXTReply(r.packedQuery, reply)
	number := int64(-1)
	if err == nil {
		number, err = strconv.ParseInt(strings.TrimPrefix(text, "v"), 10, 64)
	}
	switch {
	case p.set.workload.mayHaveForked.Load() && number <= r.maxValueSent.Load() && (err == nil || !r.isInitial):
		// The node may have an older value, or lack a recently added register.
	case err != nil:
		c.wrongAnswers++
		p.set.reportProblem("node-%d: bad answer for %s: %v", p.node+1, r.name(), err)
	case number < q.minAllowedValue || number > r.maxValueSent.Load():
		c.wrongAnswers++
		p.set.reportProblem("node-%d: %s = %d, want from %d (served by all %d, seen here %d) to %d",
			p.node+1, r.name(), number,
			q.minAllowedValue, r.maxServedByAllNodes.Load(), r.maxSeenByNode[p.node].Load(), r.maxValueSent.Load())
	default:
		storeMax(&r.maxSeenByNode[p.node], number)
	}
	now := time.Now()
	if q.nodeFaulty || p.isNodeFaulty() {
		p.lastAnswerAt = time.Time{}
	} else {
		c.healthyNodeQueries++
		if !p.lastAnswerAt.IsZero() {
			c.maxAnswerGap = max(c.maxAnswerGap, now.Sub(p.lastAnswerAt))
		}
		p.lastAnswerAt = now
	}
	*q = pendingQuery{}
}

// queryNode sends a single TXT query to a node and returns the text of the answer.
func queryNode(nodeNum int, query []byte) (string, error) {
	return queryServer(clientFacingAddr(nodeNum), query)
}

func queryServer(server string, query []byte) (string, error) {
	c, err := net.Dial("udp", net.JoinHostPort(server, "53"))
	if err != nil {
		return "", err
	}
	defer c.Close()
	if err := c.SetDeadline(time.Now().Add(queryTimeout)); err != nil {
		return "", err
	}
	if _, err := c.Write(query); err != nil {
		return "", err
	}
	buf := make([]byte, 4096)
	k, err := c.Read(buf)
	if err != nil {
		return "", err
	}
	return parseTXTReply(query, buf[:k])
}
