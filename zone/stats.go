package zone

import (
	"math/bits"
	"sync/atomic"
	"time"

	"authd/zone/dnsdata"
)

// Stats holds a server's counters since it started, summed over all workers.
type Stats struct {
	Queries     map[string]uint64            // by protocol, family and type group, such as "udp/ipv4/TXT"
	Responses   map[string]uint64            // by protocol and RCODE, such as "udp/NOERROR"
	RateLimited map[string]uint64            // replies over a rate limit, by the name of the limit
	Durations   map[string]DurationHistogram // time from reading a batch to sending its replies, by protocol
	Dropped     uint64                       // messages that got no reply
	// KernelDropped counts the datagrams that the kernel dropped because a socket's receive buffer
	// was full.
	KernelDropped uint64
}

// A DurationHistogram is a histogram of durations.
type DurationHistogram struct {
	Bounds []time.Duration // upper bounds of all buckets but the last, which is unbounded
	Counts []uint64        // per bucket and not cumulative; one longer than Bounds
	Sum    time.Duration
}

// Indexes into batchCounts. Each worker counts into its own batchCounts without synchronization,
// and adds it to its socketCounters once per batch.
const (
	firstTypeCounter      = 0
	firstRcodeCounter     = firstTypeCounter + numQueryTypeGroups
	firstRateLimitCounter = firstRcodeCounter + numRcodeCounters
	droppedCounterIndex   = firstRateLimitCounter + numRateLimitCounters
	unloggedCounterIndex  = droppedCounterIndex + 1 // reset by Server.TakeQueries
	numCounters           = unloggedCounterIndex + 1

	numQueryTypeGroups   = 12
	numRcodeCounters     = 24                           // NOERROR through BADCOOKIE
	numRateLimitCounters = int(numRateLimitClasses) + 1 // one per class, plus the total limit
)

type batchCounts [numCounters]uint32

// The histogram's bucket bounds double from 2 µs to 1.05 s. A final bucket holds all longer
// durations.
const (
	firstDurationBucketBound = 2 * time.Microsecond
	numDurationBucketBounds  = 20
)

// durationBucketIndex returns the index of the histogram bucket for d.
func durationBucketIndex(d time.Duration) int {
	return min(bits.Len64(uint64(max(d-1, 0)/firstDurationBucketBound)), numDurationBucketBounds)
}

// socketCounters holds the running totals of one socket, which [Server.Stats] reads. The padding
// prevents false sharing between workers.
type socketCounters struct {
	proto, family   string // such as "udp" and "ipv4"
	values          [numCounters]atomic.Uint64
	durationBuckets [numDurationBucketBounds + 1]atomic.Uint64
	totalDuration   atomic.Int64 // in nanoseconds
	_               [64]byte
}

// addAndResetBatch adds the counts in t to c and resets t.
func (c *socketCounters) addAndResetBatch(t *batchCounts) {
	for i, n := range t {
		if n != 0 {
			c.values[i].Add(uint64(n))
			t[i] = 0
		}
	}
}

// observeDuration records n messages whose batch took d from being read to being answered.
func (c *socketCounters) observeDuration(n int, d time.Duration) {
	c.durationBuckets[durationBucketIndex(d)].Add(uint64(n))
	c.totalDuration.Add(int64(n) * int64(d))
}

// queryTypeGroup returns the group in which queries of type t are counted. Common types have their
// own group and all others share one, so that clients cannot create counters.
func queryTypeGroup(t dnsdata.Type) int {
	switch t {
	case dnsdata.TypeA:
		return 1
	case dnsdata.TypeNS:
		return 2
	case dnsdata.TypeCNAME:
		return 3
	case dnsdata.TypeSOA:
		return 4
	case dnsdata.TypeMX:
		return 5
	case dnsdata.TypeTXT:
		return 6
	case dnsdata.TypeAAAA:
		return 7
	case dnsdata.TypeHTTPS:
		return 8
	case dnsdata.TypeDS:
		return 9
	case dnsdata.TypeANY:
		return 10
	case typeAXFR, typeIXFR:
		return 11
	}
	return 0
}

var typeGroupNames = [numQueryTypeGroups]string{
	"other", "A", "NS", "CNAME", "SOA", "MX", "TXT", "AAAA", "HTTPS", "DS", "ANY", "XFR",
}

var rcodeNames = [numRcodeCounters]string{
	rcodeSuccess: "NOERROR", rcodeFormErr: "FORMERR", rcodeServFail: "SERVFAIL", rcodeNXDomain: "NXDOMAIN",
	rcodeNotImp: "NOTIMP", rcodeRefused: "REFUSED", rcodeNotAuth: "NOTAUTH", rcodeBadVers: "BADVERS",
	rcodeBadCookie: "BADCOOKIE",
}

var rateLimitNames = [numRateLimitCounters]string{
	rateClassAnswer:     "answer",
	rateClassNXDomain:   "nxdomain",
	rateClassError:      "error",
	numRateLimitClasses: "total",
}

// Stats returns the server's counters. The maps contain every type group and response code, even
// those with a count of zero.
func (s *Server) Stats() Stats {
	merged := Stats{
		Queries: map[string]uint64{}, Responses: map[string]uint64{},
		RateLimited: map[string]uint64{}, Durations: map[string]DurationHistogram{},
	}
	for _, w := range s.workers {
		merged.KernelDropped += w.kernelDropCount()
	}
	for _, c := range s.counters {
		merge := func(dst map[string]uint64, prefix string, names []string, first int) {
			for i, name := range names {
				if name != "" {
					dst[prefix+name] += c.values[first+i].Load()
				}
			}
		}
		merge(merged.Queries, c.proto+"/"+c.family+"/", typeGroupNames[:], firstTypeCounter)
		merge(merged.Responses, c.proto+"/", rcodeNames[:], firstRcodeCounter)
		merge(merged.RateLimited, "", rateLimitNames[:], firstRateLimitCounter)
		merged.Dropped += c.values[droppedCounterIndex].Load()
		merged.Durations[c.proto] = c.addDurations(merged.Durations[c.proto])
	}
	return merged
}

func (c *socketCounters) addDurations(h DurationHistogram) DurationHistogram {
	if h.Counts == nil {
		h.Counts = make([]uint64, numDurationBucketBounds+1)
		for i := range numDurationBucketBounds {
			h.Bounds = append(h.Bounds, firstDurationBucketBound<<i)
		}
	}
	for i := range c.durationBuckets {
		h.Counts[i] += c.durationBuckets[i].Load()
	}
	h.Sum += time.Duration(c.totalDuration.Load())
	return h
}
