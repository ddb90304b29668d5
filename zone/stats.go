package zone

import (
	"math/bits"
	"sync/atomic"
	"time"
)

// Stats are counters since the start, merged over the workers when read.
type Stats struct {
	Queries     map[string]uint64            // by "proto/family/type-group"
	Responses   map[string]uint64            // by "proto/rcode mnemonic"
	RateLimited map[string]uint64            // past a rate limit, by what was limited
	Durations   map[string]DurationHistogram // from batch in to batch out, by proto
	Dropped     uint64                       // datagrams that got no reply
	// Overflowed are datagrams that the kernel dropped, since they came faster than they
	// were answered and the socket was full.
	KernelDropped uint64

	Connections ConnectionStats
}

// ConnectionStats are of TCP.
type ConnectionStats struct {
	Open     int
	Accepted uint64
	Evicted  uint64 // closed to make room for a new one
	Rejected uint64 // new ones turned away
}

// Durations is a histogram.
type DurationHistogram struct {
	Bounds []time.Duration // upper ones; the last bucket has none
	Counts []uint64        // of each bucket alone: one a bound, and one more
	Sum    time.Duration
}

// What a slot of a tally counts. Each worker counts into its own tally without
// synchronisation and adds it to its counters once a batch.
const (
	counterTypes       = 0
	counterRcodes      = counterTypes + numTypeGroups
	counterRateLimited = counterRcodes + numRcodeCounters
	counterDropped     = counterRateLimited + numLimitCounters
	numCounters        = counterDropped + 1

	numTypeGroups    = 12
	numRcodeCounters = 24                       // 0 to BADCOOKIE
	numLimitCounters = int(numLimitClasses) + 1 // and the total of a prefix
)

type batchCounts [numCounters]uint32

// Buckets of the histogram: up to 2 µs, 4 µs, … 1.05 s, and above.
const (
	firstBucketBound = 2 * time.Microsecond
	numBucketBounds  = 20
)

// bucket is which bucket a duration falls in.
func bucketIndex(d time.Duration) int {
	return min(bits.Len64(uint64(max(d-1, 0)/firstBucketBound)), numBucketBounds)
}

// counters are what a tally is added to and Stats reads. The padding keeps two
// workers' counters out of one cache line.
type socketCounters struct {
	proto, family string // "udp", "ipv4"
	values        [numCounters]atomic.Uint64
	durations     [numBucketBounds + 1]atomic.Uint64
	totalDuration atomic.Int64 // nanoseconds
	_             [64]byte
}

// take adds the tally and empties it.
func (c *socketCounters) drainBatch(t *batchCounts) {
	for i, n := range t {
		if n != 0 {
			c.values[i].Add(uint64(n))
			t[i] = 0
		}
	}
}

// took counts n messages with the time from when their batch was read until its
// replies were written.
func (c *socketCounters) observeDuration(n int, d time.Duration) {
	c.durations[bucketIndex(d)].Add(uint64(n))
	c.totalDuration.Add(int64(n) * int64(d))
}

// typeGroup is the group in which a record type is counted. Usual types have a group each, and all
// others share one, so that no query can add a counter.
func typeGroup(t Type) int {
	switch t {
	case TypeA:
		return 1
	case TypeNS:
		return 2
	case TypeCNAME:
		return 3
	case TypeSOA:
		return 4
	case TypeMX:
		return 5
	case TypeTXT:
		return 6
	case TypeAAAA:
		return 7
	case TypeHTTPS:
		return 8
	case TypeDS:
		return 9
	case TypeANY:
		return 10
	case typeAXFR, typeIXFR:
		return 11
	}
	return 0
}

func typeGroupNames() [numTypeGroups]string {
	return [numTypeGroups]string{"other", "A", "NS", "CNAME", "SOA", "MX", "TXT", "AAAA", "HTTPS", "DS", "ANY", "XFR"}
}

func rcodeNames() [numRcodeCounters]string {
	return [numRcodeCounters]string{
		rcodeSuccess: "NOERROR", rcodeFormErr: "FORMERR", rcodeServFail: "SERVFAIL", rcodeNXDomain: "NXDOMAIN",
		rcodeNotImp: "NOTIMP", rcodeRefused: "REFUSED", rcodeNotAuth: "NOTAUTH", rcodeBadVers: "BADVERS",
		rcodeBadCookie: "BADCOOKIE",
	}
}

func limitNames() [numLimitCounters]string {
	return [numLimitCounters]string{classAnswer: "answer", classNXDomain: "nxdomain", classError: "error", numLimitClasses: "total"}
}

// Stats reads the counters. Every group and response code is there, at
// zero where it was never seen.
func (s *Server) Stats() Stats {
	merged := Stats{
		Queries: map[string]uint64{}, Responses: map[string]uint64{},
		RateLimited: map[string]uint64{}, Durations: map[string]DurationHistogram{},
		Connections: s.connectionStats(),
	}
	groups, rcodes, limits := typeGroupNames(), rcodeNames(), limitNames()
	for _, w := range s.workers {
		merged.KernelDropped += kernelDropCount(w.socket)
	}
	for _, c := range s.counters {
		merge := func(dst map[string]uint64, prefix string, names []string, first int) {
			for i, name := range names {
				if name != "" {
					dst[prefix+name] += c.values[first+i].Load()
				}
			}
		}
		merge(merged.Queries, c.proto+"/"+c.family+"/", groups[:], counterTypes)
		merge(merged.Responses, c.proto+"/", rcodes[:], counterRcodes)
		merge(merged.RateLimited, "", limits[:], counterRateLimited)
		merged.Dropped += c.values[counterDropped].Load()
		merged.Durations[c.proto] = c.addDurations(merged.Durations[c.proto])
	}
	return merged
}

func (c *socketCounters) addDurations(h DurationHistogram) DurationHistogram {
	if h.Counts == nil {
		h.Counts = make([]uint64, numBucketBounds+1)
		for i := range numBucketBounds {
			h.Bounds = append(h.Bounds, firstBucketBound<<i)
		}
	}
	for i := range c.durations {
		h.Counts[i] += c.durations[i].Load()
	}
	h.Sum += time.Duration(c.totalDuration.Load())
	return h
}
