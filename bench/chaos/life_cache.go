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

// scaled is the time that the nodes of a run live in: it goes faster than ours,
// and everything that lasts is counted in it, TTLs as well.
type scaledClock struct {
	epoch     int64 // what it was at began, in seconds since 1970
	realStart time.Time
	factor    int64
}

func newScaledClock(factor int64) *scaledClock {
	now := time.Now()
	return &scaledClock{now.Unix(), now, factor}
}

// now is the time in the run.
func (c *scaledClock) now() time.Time { return c.fromReal(time.Now()) }

func (c *scaledClock) fromReal(t time.Time) time.Time {
	return time.Unix(c.epoch, (t.UnixNano()-c.realStart.UnixNano())*c.factor)
}

// env tells a node the same.
func (c *scaledClock) envVar() string {
	return fmt.Sprintf("AUTHD_LAB_TIME=%d,%d,%d", c.epoch, c.realStart.UnixNano(), c.factor)
}

// real is how long something of the run lasts for us.
func (c *scaledClock) realDuration(d time.Duration) time.Duration { return d / time.Duration(c.factor) }

// until is how long we wait for a moment of the run.
func (c *scaledClock) realTimeUntil(t time.Time) time.Duration {
	return c.realDuration(t.Sub(time.Unix(c.epoch, 0))) - time.Since(c.realStart)
}

// answer is what a node said of a name: a TXT record, or (no text) that there is
// none, and for how long that may be kept.
type txtAnswer struct {
	text string
	ttl  time.Duration
}

// answerTime is how long a node may take, after which the question is as if it had
// not been asked.
const txtQueryTimeout = 500 * time.Millisecond

// askTXT asks a node for the TXT record of a name.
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

// readAnswer is the answer in a reply.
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
		if soa, ok := rr.(*dns.SOA); ok { // RFC 2308 section 5
			return txtAnswer{ttl: time.Duration(min(soa.Hdr.Ttl, soa.Minttl)) * time.Second}, nil
		}
	}
	return txtAnswer{}, fmt.Errorf("%s with %d answers and no SOA", dns.RcodeToString[r.Rcode], len(r.Answer))
}

// cache is the worst resolver that keeps to the rules: it asks its node at every
// opportunity, keeps each answer for its full TTL, and replies with the oldest it
// still may. A TTL counts from when the question was sent, so that how long a
// reply was under way, which time makes thousands of times longer, counts for
// nothing. Safe for concurrent use.
type worstCaseCache struct {
	node  int
	clock *scaledClock

	mu      sync.Mutex // guards held
	entries map[string][]cacheEntry
}

// held is an answer, kept by how often it was given from a time on.
type cacheEntry struct {
	text          string
	from, expires time.Time
}

// keptFor is for how long answers are remembered that nobody gets any more.
const cacheHistoryDuration = 60 * time.Second

// ask asks the node once, and says when and whether it answered.
func (c *worstCaseCache) refresh(name string) (at time.Time, err error) {
	at = c.clock.now()
	a, err := queryTXT(c.node, name)
	if err != nil {
		return at, err
	}
	c.store(name, a, at)
	return at, nil
}

// get is what somebody gets who asks the cache now; not ok: nothing, because it
// holds nothing and its node does not answer.
func (c *worstCaseCache) lookup(name string) (text string, ok bool) {
	at, _ := c.refresh(name) // where the node does not answer it has what it has
	return c.answerAt(name, at)
}

func (c *worstCaseCache) store(name string, a txtAnswer, at time.Time) {
	c.mu.Lock()
	defer c.mu.Unlock()
	list, expires := c.entries[name], at.Add(a.ttl)
	if n := len(list); n > 0 && list[n-1].text == a.text && !at.Before(list[n-1].from) {
		if expires.After(list[n-1].expires) {
			list[n-1].expires = expires
		}
		return
	}
	list = append(list, cacheEntry{a.text, at, expires})
	slices.SortStableFunc(list, func(a, b cacheEntry) int { return a.from.Compare(b.from) })
	cutoff := at.Add(-cacheHistoryDuration * time.Duration(c.clock.factor))
	c.entries[name] = slices.DeleteFunc(list, func(e cacheEntry) bool { return e.expires.Before(cutoff) })
}

// reply is what it replies at a time, which may be long past: the oldest answer
// that it had and still might give.
func (c *worstCaseCache) answerAt(name string, at time.Time) (text string, ok bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, e := range c.entries[name] {
		if !at.Before(e.from) && at.Before(e.expires) {
			return e.text, true
		}
	}
	return "", false
}

// describe lists what a cache holds, for a complaint.
func (c *worstCaseCache) describe(name string) string {
	c.mu.Lock()
	defer c.mu.Unlock()
	var parts []string
	for _, e := range c.entries[name] {
		text := e.text
		if len(text) > 40 {
			text = text[:20] + "…" + text[len(text)-12:]
		}
		parts = append(parts, fmt.Sprintf("%s to %s: %s", e.from.UTC().Format("02T15:04:05"), e.expires.UTC().Format("02T15:04:05"), strconv.Quote(text)))
	}
	return strings.Join(parts, "; ")
}
