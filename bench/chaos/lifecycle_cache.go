package main

import (
	"fmt"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/miekg/dns"
)

// A scaledClock is the accelerated clock of the nodes in a life cycle test. All durations in the
// cluster, including TTLs, are measured in this cluster time.
type scaledClock struct {
	scaledStartUnix int64 // cluster time at realStart, in Unix seconds
	realStart       time.Time
	factor          int64
}

func newScaledClock(factor int64) *scaledClock {
	now := time.Now()
	return &scaledClock{now.Unix(), now, factor}
}

// now returns the current cluster time.
func (c *scaledClock) now() time.Time { return c.fromReal(time.Now()) }

func (c *scaledClock) fromReal(t time.Time) time.Time {
	return time.Unix(c.scaledStartUnix, (t.UnixNano()-c.realStart.UnixNano())*c.factor)
}

// envVar returns the environment variable that makes a node use this clock.
func (c *scaledClock) envVar() string {
	return fmt.Sprintf("AUTHD_LAB_TIME=%d,%d,%d", c.scaledStartUnix, c.realStart.UnixNano(), c.factor)
}

// realDuration converts a duration in cluster time to real time.
func (c *scaledClock) realDuration(d time.Duration) time.Duration { return d / time.Duration(c.factor) }

// scaledDuration is the inverse of realDuration.
func (c *scaledClock) scaledDuration(d time.Duration) time.Duration {
	return d * time.Duration(c.factor)
}

// realTimeUntil returns the real time that remains until the cluster time t.
func (c *scaledClock) realTimeUntil(t time.Time) time.Duration {
	return c.realDuration(t.Sub(time.Unix(c.scaledStartUnix, 0))) - time.Since(c.realStart)
}

// A txtAnswer is the text of a TXT record and its TTL. Empty text means a negative answer.
type txtAnswer struct {
	text string
	ttl  time.Duration
}

// txtQueryTimeout is how long queryTXT waits for an answer, in real time. A query that times out is
// not a failure.
const txtQueryTimeout = 500 * time.Millisecond

// queryTXT queries a node for the TXT record of name.
func queryTXT(node int, name string) (txtAnswer, error) {
	q := new(dns.Msg).SetQuestion(name, dns.TypeTXT)
	q.SetEdns0(1232, false)
	c := dns.Client{Timeout: txtQueryTimeout}
	r, _, err := c.Exchange(q, clientFacingAddr(node)+":53")
	if err != nil {
		return txtAnswer{}, err
	}
	return parseTXTAnswer(r)
}

// parseTXTAnswer extracts the TXT record or the negative answer from r.
func parseTXTAnswer(r *dns.Msg) (txtAnswer, error) {
	if r.Truncated || r.Rcode != dns.RcodeSuccess && r.Rcode != dns.RcodeNameError {
		return txtAnswer{}, fmt.Errorf("%s, truncated %t", dns.RcodeToString[r.Rcode], r.Truncated)
	}
	for _, rr := range r.Answer {
		if txt, ok := rr.(*dns.TXT); ok {
			return txtAnswer{strings.Join(txt.Txt, ""), time.Duration(txt.Hdr.Ttl) * time.Second}, nil
		}
	}
	for _, rr := range r.Ns {
		if soa, ok := rr.(*dns.SOA); ok { // RFC 2308, section 5
			return txtAnswer{ttl: time.Duration(min(soa.Hdr.Ttl, soa.Minttl)) * time.Second}, nil
		}
	}
	return txtAnswer{}, fmt.Errorf("%s with %d answers and no SOA", dns.RcodeToString[r.Rcode], len(r.Answer))
}

// A stalestResolverCache models the most stale resolver that the DNS standards allow. It queries
// its node at every opportunity, keeps each answer for its full TTL, and replies with the oldest
// answer that has not expired. A TTL starts when the query is sent, so that network latency, which
// the scaled clock magnifies, does not extend it.
//
// It is safe for concurrent use.
type stalestResolverCache struct {
	upstreamNode int
	clock        *scaledClock

	mu            sync.Mutex // guards entriesByName
	entriesByName map[string][]cacheEntry
}

// A cacheEntry is an answer and the period in which the cache may return it. Consecutive identical
// answers extend one entry.
type cacheEntry struct {
	text               string
	validFrom, expires time.Time
}

// cacheHistoryDuration is how long expired entries are kept, in real time, so that answerAt can
// look into the past.
const cacheHistoryDuration = 60 * time.Second

// refresh queries the node once and stores the answer. It returns the cluster time at which it sent
// the query.
func (c *stalestResolverCache) refresh(name string) (at time.Time, err error) {
	at = c.clock.now()
	a, err := queryTXT(c.upstreamNode, name)
	if err != nil {
		return at, err
	}
	c.store(name, a, at)
	return at, nil
}

// lookup refreshes name and returns the answer that a client of the cache would get now. It reports
// false if nothing is cached and the node does not answer.
func (c *stalestResolverCache) lookup(name string) (text string, ok bool) {
	at, _ := c.refresh(name) // on error, use the cached entries
	return c.answerAt(name, at)
}

func (c *stalestResolverCache) store(name string, a txtAnswer, at time.Time) {
	c.mu.Lock()
	defer c.mu.Unlock()
	list, expires := c.entriesByName[name], at.Add(a.ttl)
	if n := len(list); n > 0 && list[n-1].text == a.text && !at.Before(list[n-1].validFrom) {
		if expires.After(list[n-1].expires) {
			list[n-1].expires = expires
		}
		return
	}
	list = append(list, cacheEntry{a.text, at, expires})
	slices.SortStableFunc(list, func(a, b cacheEntry) int { return a.validFrom.Compare(b.validFrom) })
	cutoff := at.Add(-cacheHistoryDuration * time.Duration(c.clock.factor))
	c.entriesByName[name] = slices.DeleteFunc(list, func(e cacheEntry) bool { return e.expires.Before(cutoff) })
}

// answerAt returns the oldest answer for name that was valid at the given time, which may be in the
// past.
func (c *stalestResolverCache) answerAt(name string, at time.Time) (text string, ok bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, e := range c.entriesByName[name] {
		if !at.Before(e.validFrom) && at.Before(e.expires) {
			return e.text, true
		}
	}
	return "", false
}

// describe formats the cached entries for name, for use in a problem report.
func (c *stalestResolverCache) describe(name string) string {
	c.mu.Lock()
	defer c.mu.Unlock()
	var parts []string
	for _, e := range c.entriesByName[name] {
		text := e.text
		if len(text) > 40 {
			text = text[:20] + "…" + text[len(text)-12:]
		}
		parts = append(parts, fmt.Sprintf("%s to %s: %s",
			e.validFrom.UTC().Format("02T15:04:05"), e.expires.UTC().Format("02T15:04:05"), strconv.Quote(text)))
	}
	return strings.Join(parts, "; ")
}
