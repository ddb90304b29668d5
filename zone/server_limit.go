package zone

import (
	"crypto/rand"
	"encoding/binary"
	"fmt"
	"net/netip"
	"sync/atomic"
	"time"
)

// RateLimit bounds what one source prefix (/24 or /56) gets over UDP without a
// valid cookie. Past a limit an answer is cut to TC, so that a real client comes
// back over TCP and a forged one gets no more octets than were sent in its name;
// an error loses its EDNS options. Nothing is ever left unanswered. The zero
// value is the defaults.
type RateLimit struct {
	// Off turns limiting off.
	Off bool
	// Answers is how many answers a second, for one name that exists, a prefix
	// gets; names made by one wildcard, or below one delegation,
	// count as one. 0: 200, as NSD has it: a resolver keeps an answer for 300 s
	// and more, so that a whole /24 of resolvers asks for one name less than once a
	// second.
	Answers int
	// NXDomains is how many NXDOMAINs a second of one zone a prefix gets. 0: 50. Mail
	// asks for names that it was told of; whoever makes names up never runs out.
	NXDomains int
	// Errors is how many FORMERR, NOTIMP, REFUSED and such a second a prefix gets
	// with EDNS options. 0: 50.
	Errors int
	// Total is how many replies a second a prefix gets in full, whatever they are.
	// 0: 50,000, which is ten times what the largest resolvers ask of one operator.
	Total int
	// Exempt are prefixes that are never limited, nor in TCP connections; nil:
	// loopback, from where only this machine can send.
	Exempt []netip.Prefix
}

// Defaults and bounds of RateLimit.
const (
	defaultAnswerRate   = 200
	defaultNXDomainRate = 50
	defaultErrorRate    = 50
	defaultTotalRate    = 50_000
	maxRate             = 100_000_000
	maxExemptPrefixes   = 256
)

// Check refuses rates and prefixes out of their bounds. The error begins with the
// field as a configuration file spells it: `nxdomain: -1 is not between …`.
func (c *RateLimit) Check() error {
	for _, n := range []struct {
		key  string
		rate int
	}{{"answers", c.Answers}, {"nxdomain", c.NXDomains}, {"errors", c.Errors}, {"total", c.Total}} {
		if n.rate < 0 || n.rate > maxRate {
			return fmt.Errorf("%s: %d is not between 0 and %d", n.key, n.rate, maxRate)
		}
	}
	if len(c.Exempt) > maxExemptPrefixes {
		return fmt.Errorf("exempt: %d prefixes, at most %d", len(c.Exempt), maxExemptPrefixes)
	}
	for i, p := range c.Exempt {
		if !p.IsValid() || p.Addr().Is4In6() || p != p.Masked() {
			return fmt.Errorf("exempt[%d]: %s has host bits set: write %s", i, p, p.Masked())
		}
	}
	return nil
}

// exempt says whether a source is never limited.
func (c *RateLimit) isExempt(a netip.Addr) bool {
	if c.Exempt == nil {
		return a.IsLoopback()
	}
	for _, p := range c.Exempt {
		if p.Contains(a) {
			return true
		}
	}
	return false
}

// limitClass is what a limit counts.
type limitClass uint8

const (
	classAnswer limitClass = iota
	classNXDomain
	classError
	numLimitClasses
)

// Sizes of the limiter's tables: 3 MiB together, whatever comes. Two keys in one
// word share its limit; with a flood of a million queries a second against 5,000
// pairs of name and prefix, one in fifty other names that a busy prefix asks for
// is limited too, and goes over TCP.
const (
	numPrefixCounters = 1 << 16
	numNameCounters   = 1 << 18
)

// limiter counts replies without locks. A counter is one word, which holds a time. Each reply moves
// that time forward by the interval that the limit allows. If it gets too far ahead of the clock,
// the limit is reached (the generic cell rate algorithm, ITU-T I.371). A time in the past means
// zero, so old counters need no clearing.
//
// A client prefix that asks less than the lowest limit needs only one word in a small table. Only
// for busier prefixes, replies are counted by name.
type rateLimiter struct {
	config  RateLimit
	seed    uint64 // so that nobody can compute which keys share a word
	busy    gcraRate
	total   gcraRate
	classes [numLimitClasses]gcraRate

	prefixes [numPrefixCounters]prefixCounters
	names    [numNameCounters]atomic.Int64
}

type prefixCounters struct{ busy, total atomic.Int64 }

// rate is a limit in nanoseconds.
type gcraRate struct {
	interval int64 // that one reply costs
	burst    int64 // how far ahead of the time a counter may be
	// lasting: after the limit is reached, the source gets no full reply until it asks less than the
	// limit allows. Otherwise it still gets full replies at the allowed rate.
	sticky bool
}

// second is how long a source may save up for: a burst of one second's replies.
const nanosPerSecond = int64(time.Second)

func newGCRARate(n, defaultRate int, burst int64, sticky bool) gcraRate {
	if n == 0 {
		n = defaultRate
	}
	interval := nanosPerSecond / int64(n)
	return gcraRate{interval: interval, burst: max(burst, interval), sticky: sticky}
}

func newRateLimiter(c RateLimit) *rateLimiter {
	if c.Off {
		return nil
	}
	var seed [8]byte
	rand.Read(seed[:]) // never fails
	l := &rateLimiter{config: c, seed: binary.LittleEndian.Uint64(seed[:])}
	l.classes[classAnswer] = newGCRARate(c.Answers, defaultAnswerRate, nanosPerSecond, true)
	l.classes[classNXDomain] = newGCRARate(c.NXDomains, defaultNXDomainRate, nanosPerSecond, true)
	l.classes[classError] = newGCRARate(c.Errors, defaultErrorRate, nanosPerSecond, true)
	// Not lasting: otherwise a large resolver would repeat all its queries over TCP, not only those
	// beyond the limit.
	l.total = newGCRARate(c.Total, defaultTotalRate, nanosPerSecond, false)
	slowest := max(l.classes[classAnswer].interval, l.classes[classNXDomain].interval, l.classes[classError].interval)
	l.busy = gcraRate{interval: slowest, burst: nanosPerSecond / 4, sticky: true}
	return l
}

// limits that a reply may be over.
type limitResult uint8

const (
	withinLimit limitResult = iota
	overNameLimit
	overTotalLimit
)

// take counts a reply of a class to a source and says whether it is over a
// limit. owner is a hash of what it was answered from.
func (l *rateLimiter) countReply(from *querySource, now int64, class limitClass, nameKey uint64) limitResult {
	prefix := mixHash(from.prefixKey()^l.seed, hashMultiplier)
	p := &l.prefixes[prefix>>(64-16)]
	if l.busy.allow(&p.busy, now) || l.config.isExempt(from.addr()) {
		return withinLimit
	}
	if !l.total.allow(&p.total, now) {
		return overTotalLimit
	}
	key := mixHash(prefix^nameKey^uint64(class), hashTailMultiplier)
	if !l.classes[class].allow(&l.names[key>>(64-18)], now) {
		return overNameLimit
	}
	return withinLimit
}

// take counts one reply; false where it is over. The tries bound the work where
// many workers count in one word: what is lost then is one count.
func (r *gcraRate) allow(counter *atomic.Int64, now int64) (ok bool) {
	const maxAttempts = 4
	for range maxAttempts {
		old := counter.Load()
		next := max(old, now) + r.interval
		ok = next-now <= r.burst
		if !ok {
			if !r.sticky {
				return false
			}
			next = min(next, now+r.burst+r.interval)
		}
		// Past the limit the word stays as it is within a batch, and workers that
		// share it do not fight over it.
		if next == old || counter.CompareAndSwap(old, next) {
			break
		}
	}
	return ok
}
