package zone

import (
	"cmp"
	"crypto/rand"
	"encoding/binary"
	"fmt"
	"net/netip"
	"slices"
	"sync/atomic"
	"time"
)

// A RateLimit limits the UDP replies to one client prefix (/24 or /56) for queries without a valid
// cookie. Over a limit, an answer is truncated, so that a real client retries over TCP and the
// victim of a forged address receives no more bytes than the attacker sent. An error reply loses
// its EDNS options. No query is ever dropped. The zero value selects the defaults.
type RateLimit struct {
	// Off disables rate limiting.
	Off bool
	// Answers is the number of answers per second for one existing name. All names that match one
	// wildcard, or lie below one delegation, count as one. Zero means 200, as in NSD. Resolvers
	// cache answers for 300 seconds or more, so even a full /24 of them queries a name less than
	// once per second.
	Answers int
	// NXDomains is the number of NXDOMAIN replies per second for one zone. Zero means 50. Mail
	// receivers only query names that were published, whereas an attacker can invent names
	// endlessly.
	NXDomains int
	// Errors is the number of error replies per second, such as FORMERR, NOTIMP and REFUSED, that
	// may include EDNS options. Zero means 50.
	Errors int
	// Total is the number of complete replies per second of any kind. Zero means 50,000, which is
	// ten times the rate at which the largest resolvers query one operator.
	Total int
	// Exempt lists the prefixes to which neither the rate limits nor the per-prefix TCP connection
	// limit apply. Nil means the loopback addresses, which only the local machine can use.
	Exempt []netip.Prefix
}

// Defaults and limits for the fields of [RateLimit].
const (
	defaultAnswerRate   = 200
	defaultNXDomainRate = 50
	defaultErrorRate    = 50
	defaultTotalRate    = 50_000
	maxConfigurableRate = 100_000_000
	maxExemptPrefixes   = 256
)

// Check returns an error if a rate or prefix is invalid. The error begins with the field's key in
// the configuration file, as in "nxdomains_per_second: -1 is not between 0 and 100000000".
func (l *RateLimit) Check() error {
	for _, n := range []struct {
		key  string
		rate int
	}{
		{"responses_per_second", l.Answers},
		{"nxdomains_per_second", l.NXDomains},
		{"errors_per_second", l.Errors},
		{"total_per_second", l.Total},
	} {
		if n.rate < 0 || n.rate > maxConfigurableRate {
			return fmt.Errorf("%s: %d is not between 0 and %d", n.key, n.rate, maxConfigurableRate)
		}
	}
	if len(l.Exempt) > maxExemptPrefixes {
		return fmt.Errorf("exempt: %d prefixes exceed the limit of %d", len(l.Exempt), maxExemptPrefixes)
	}
	for i, p := range l.Exempt {
		if !p.IsValid() || p.Addr().Is4In6() || p != p.Masked() {
			return fmt.Errorf("exempt[%d]: %s has host bits set: use %s", i, p, p.Masked())
		}
	}
	return nil
}

// isExempt reports whether the client address a is exempt from limits.
func (l *RateLimit) isExempt(a netip.Addr) bool {
	if l.Exempt == nil {
		return a.IsLoopback()
	}
	return slices.ContainsFunc(l.Exempt, func(p netip.Prefix) bool { return p.Contains(a) })
}

// A rateLimitClass is a category of replies with its own rate limit.
type rateLimitClass uint8

const (
	rateClassAnswer rateLimitClass = iota
	rateClassNXDomain
	rateClassError
	numRateLimitClasses
)

// The rate limiter's tables have a fixed size of 3 MiB in total. Keys that map to the same counter
// share its limit. During a flood of a million queries per second over 5,000 pairs of name and
// prefix, one in fifty other names of a busy prefix is limited too, and falls back to TCP.
const (
	numPrefixCounters = 1 << 16
	numNameCounters   = 1 << 18
)

// A rateLimiter limits replies without locks, using the generic cell rate algorithm (GCRA, ITU-T
// I.371). Each counter is a timestamp that every reply advances by a fixed interval. The limit is
// reached when the timestamp is too far ahead of the clock. A timestamp in the past is equivalent
// to zero, so counters never need to be cleared.
//
// A client prefix that stays below the lowest limit touches only one counter in a small table.
// Replies are counted by name only for busier prefixes.
type rateLimiter struct {
	config              RateLimit
	hashSeed            uint64 // keeps attackers from predicting which keys share a counter
	busyPrefixThreshold gcraRate
	totalRate           gcraRate
	rateByClass         [numRateLimitClasses]gcraRate

	countersByPrefix [numPrefixCounters]prefixCounters
	countersByName   [numNameCounters]atomic.Int64
}

type prefixCounters struct{ busyThresholdCounter, totalRateCounter atomic.Int64 }

// A gcraRate holds the parameters of one rate limit, in nanoseconds.
type gcraRate struct {
	interval int64 // time that one reply adds to a counter
	burst    int64 // how far a counter may run ahead of the clock
	// If blocksUntilRateDrops is set, a client that reaches the limit gets no complete replies
	// until its query rate drops below the limit. Otherwise it keeps getting them at the allowed
	// rate.
	blocksUntilRateDrops bool
}

// nanosPerSecond is also the burst size of the configurable limits: a client may use one second's
// worth of replies at once.
const nanosPerSecond = int64(time.Second)

func newGCRARate(perSecond int, sticky bool) gcraRate {
	return gcraRate{interval: nanosPerSecond / int64(perSecond), burst: nanosPerSecond, blocksUntilRateDrops: sticky}
}

func newRateLimiter(c RateLimit) *rateLimiter {
	if c.Off {
		return nil
	}
	var seed [8]byte
	rand.Read(seed[:]) // never fails
	l := &rateLimiter{config: c, hashSeed: binary.LittleEndian.Uint64(seed[:])}
	l.rateByClass[rateClassAnswer] = newGCRARate(cmp.Or(c.Answers, defaultAnswerRate), true)
	l.rateByClass[rateClassNXDomain] = newGCRARate(cmp.Or(c.NXDomains, defaultNXDomainRate), true)
	l.rateByClass[rateClassError] = newGCRARate(cmp.Or(c.Errors, defaultErrorRate), true)
	// The total limit is not sticky, so that a large resolver retries only its excess queries over
	// TCP rather than all of them.
	l.totalRate = newGCRARate(cmp.Or(c.Total, defaultTotalRate), false)
	var slowest int64
	for _, rate := range l.rateByClass {
		slowest = max(slowest, rate.interval)
	}
	l.busyPrefixThreshold = gcraRate{interval: slowest, burst: nanosPerSecond / 4, blocksUntilRateDrops: true}
	return l
}

// A rateLimitResult identifies the rate limit that a reply exceeds, if any.
type rateLimitResult uint8

const (
	withinLimit rateLimitResult = iota
	overPerNameRateLimit
	overTotalRateLimit
)

// countReply counts a reply of the given class to a client and returns the limit that it exceeds,
// if any. nameKey is the lookup's rate limit key, and now is in nanoseconds.
func (l *rateLimiter) countReply(from *querySource, now int64, class rateLimitClass, nameKey uint64) rateLimitResult {
	prefix := mixHash(from.prefixKey()^l.hashSeed, hashMultiplier)
	p := &l.countersByPrefix[prefix>>(64-16)]
	if l.busyPrefixThreshold.allow(&p.busyThresholdCounter, now) || l.config.isExempt(from.addr()) {
		return withinLimit
	}
	if !l.totalRate.allow(&p.totalRateCounter, now) {
		return overTotalRateLimit
	}
	key := mixHash(prefix^nameKey^uint64(class), hashTailMultiplier)
	if !l.rateByClass[class].allow(&l.countersByName[key>>(64-18)], now) {
		return overPerNameRateLimit
	}
	return withinLimit
}

// allow counts one reply in counter and reports whether it is within the limit. Under heavy
// contention it gives up after a few attempts, which only loses that one count.
func (r *gcraRate) allow(counter *atomic.Int64, now int64) (ok bool) {
	const maxAttempts = 4
	for range maxAttempts {
		old := counter.Load()
		next := max(old, now) + r.interval
		ok = next-now <= r.burst
		if !ok {
			if !r.blocksUntilRateDrops {
				return false
			}
			next = min(next, now+r.burst+r.interval)
		}
		// Once over the limit, the counter does not change within a batch, so workers that share it
		// avoid contending for it.
		if next == old || counter.CompareAndSwap(old, next) {
			break
		}
	}
	return ok
}
