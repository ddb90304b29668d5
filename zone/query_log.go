package zone

import (
	"net/netip"
	"sync/atomic"
	"time"

	"authd/zone/dnsdata"
)

const (
	// maxQueuedQueries is the number of queries that a server keeps until [Server.TakeQueries].
	maxQueuedQueries = 1024
	// maxLoggedPerPrefix is the number of queries per second that are kept for one /24 or /56, so
	// that one client cannot hide the others.
	maxLoggedPerPrefix = 100
	// numLogPrefixCounters is small enough for the CPU's cache. Prefixes may share a counter.
	numLogPrefixCounters = 4096
)

// A LoggedQuery describes a query and its reply.
type LoggedQuery struct {
	Time       time.Time  // in whole seconds
	Client     netip.Addr // may be forged, unless TCP is set
	TCP        bool
	Question   Question
	Rcode      string // such as "NXDOMAIN"
	Truncated  bool
	NumAnswers int
	Text       string // of one TXT record in the answer; "" if its RRset exceeds MaxUDPSize
}

// A queryQueue is a ring buffer with many writers, which never wait, and one reader.
type queryQueue struct {
	numAdded, numTaken atomic.Uint64
	entries            [maxQueuedQueries]queuedQuery
	countersByPrefix   [numLogPrefixCounters]atomic.Int64
}

type queuedQuery struct {
	isComplete atomic.Bool // passes the other fields from the writer to the reader
	query      LoggedQuery // without name and text, which would allocate
	name       [dnsdata.MaxNameLength]byte
	answer     wireRRset
}

// reserve returns a free entry, or nil if the queue is full or the client is over its limit.
func (l *queryQueue) reserve(from *querySource, now int64) *queuedQuery {
	counter := &l.countersByPrefix[mixHash(from.prefixKey(), hashMultiplier)%numLogPrefixCounters]
	if rate := newGCRARate(maxLoggedPerPrefix, false); !rate.allow(counter, now) {
		return nil
	}
	for { // repeats only if another worker took an entry, so it ends when the queue is full
		n := l.numAdded.Load()
		if n >= l.numTaken.Load()+maxQueuedQueries {
			return nil
		}
		if l.numAdded.CompareAndSwap(n, n+1) {
			return &l.entries[n%maxQueuedQueries]
		}
	}
}

// logQuery queues the current query, or counts it as skipped.
func (r *Responder) logQuery(v queryVerdict, from *querySource, rcode int, reply []byte) {
	e := r.queryQueue.reserve(from, r.uptime)
	if e == nil {
		r.batchStats[unloggedCounterIndex]++
		return
	}
	e.query = LoggedQuery{
		Time:       time.Unix(int64(r.unixTime), 0),
		Client:     from.addr(),
		TCP:        from.tcp,
		Question:   Question{Type: r.query.qtype},
		Rcode:      rcodeNames[rcode],
		Truncated:  reply[2]&flagTC != 0,
		NumAnswers: bigEndian16(reply[offsetANCount:]),
	}
	copy(e.name[:], r.query.qname)
	if v == verdictStandardQuery && e.query.NumAnswers > 0 && r.result.numAnswerRefs > 0 {
		e.answer = r.result.rrsetRefs[r.result.numAnswerRefs-1].wireRRset
	}
	e.isComplete.Store(true)
}

// TakeQueries calls visit for the queries that were kept since the last call, oldest first, and
// returns the number of those that were skipped. It requires [ServerConfig.LogQueries], and must
// not be called concurrently. Messages without a question, and those that the [TSIGHandler]
// answers, are neither kept nor counted.
func (s *Server) TakeQueries(visit func(LoggedQuery)) (skipped uint64) {
	l := s.queryQueue
	for n, end := l.numTaken.Load(), l.numAdded.Load(); n < end; n++ {
		e := &l.entries[n%maxQueuedQueries]
		if !e.isComplete.Swap(false) {
			break
		}
		q := e.query
		q.Question.Name, _ = dnsdata.ReadName(e.name[:]) // the responder has parsed it
		if e.answer.rrtype == dnsdata.TypeTXT && len(e.answer.wire) <= MaxUDPSize {
			q.Text = dnsdata.JoinTXTStrings(firstRDATA(e.answer.wire))
		}
		e.answer = wireRRset{}
		l.numTaken.Add(1)
		visit(q)
	}
	for _, c := range s.counters {
		skipped += c.values[unloggedCounterIndex].Swap(0)
	}
	return skipped
}
