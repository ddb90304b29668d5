package main

import (
	"context"
	"encoding/json"
	"fmt"
	mathrand "math/rand/v2"
	"net/http"
	"slices"
	"strings"
	"time"
)

// How soon authd has to know what is so in a customer's DNS.
const (
	// noticed is the time until then: it checks each domain once a day, and believes that records are gone
	// after two more checks, ten minutes apart.
	noticed = 24*time.Hour + 2*10*time.Minute
	// checkSlack comes on top, in our time, because the leader begins checks once a second. So does the time in which
	// questions wait for their turns: see busy.
	checkSlack = 6 * time.Second
	// lostAfter is how long all of a domain's records are gone until nobody signs for it.
	lostAfter = 72 * time.Hour
)

// dnsCounts are what customers did, and what came of it.
type dnsCounts struct {
	vanished, changed, failed int // records, and name servers
	moved, held               int // signing to another record, and rotations
	found                     int // answers to signers with a key whose record is there
	unverifiable              int // with a key that is marked so
	due                       int // of these, how many had to be marked by then
	recent                    int // with one whose record went away a moment ago
	lost                      int // with no key, because the records were gone for three days
	wrong                     int // with a key that nobody can verify, and that is not marked
}

func (c *dnsCounts) String() string {
	held := ""
	if c.held > 0 {
		held = fmt.Sprintf(", %d rotations were held", c.held)
	}
	return fmt.Sprintf("%d records vanished, %d changed, %d name servers failed; signing moved %d times to a record that was there%s. "+
		"Signers got a key whose record was there %d times, one marked as unverifiable %d times (%d times it had to be by then), one whose record had vanished "+
		"a short while before %d times, none for a lost domain %d times, and one that nobody could verify %d times",
		c.vanished, c.changed, c.failed, c.moved, held, c.found, c.unverifiable, c.due, c.recent, c.lost, c.wrong)
}

// prove has a node check the DNS of a new domain until it is verified and a key signs, as customers do.
func (l *life) prove(ctx context.Context, n *node, v *domainView) error {
	return until(ctx, recoverLimit, "verifying "+v.ID, func() error {
		r, err := l.w.request(ctx, n, http.MethodPost, "/v1/domains/"+v.ID+"/verify?wait=served", nil, nil)
		if err != nil {
			return err
		}
		var reply struct {
			Detail string     `json:"detail"`
			Domain domainView `json:"domain"`
		}
		if err := json.Unmarshal(r.body, &reply); err != nil || reply.Domain.State != "verified" || keyAt(&reply.Domain, "active").ID == 0 {
			return fmt.Errorf("%d: %s: %s (%w)", r.status, reply.Domain.State, reply.Detail, err)
		}
		*v = reply.Domain
		return nil
	})
}

// keep is what a customer does to its records: now and then some vanish for a while, or change, or the name
// server fails. At the end all stays as it is. A careless customer leaves a domain without any for days.
func (l *life) keep(ctx context.Context, z *customer, careless bool, seed uint64) {
	random := mathrand.New(mathrand.NewPCG(seed, 6))
	days := func(least, most int) time.Duration {
		return l.clock.real(time.Duration(least)*24*time.Hour + time.Duration(random.Int64N(int64(most-least)*int64(24*time.Hour))))
	}
	keys := 0
	for _, r := range z.records {
		if strings.Contains(r.Header().Name, "._domainkey.") {
			keys++
		}
	}
	for rest := days(0, 6); ; rest = days(4, 10) {
		pause(ctx, rest)
		if ctx.Err() != nil {
			return
		}
		which, wrong := random.Perm(len(z.records)), random.IntN(2) == 0
		var lasts time.Duration
		switch what := random.IntN(8); {
		case careless:
			lasts = days(4, 6)
		case what == 0:
			which, lasts = nil, days(0, 1)
		case what == 1 || keys < 2:
			lasts = days(0, 2)
		default: // the record of one key stays
			stays := random.IntN(keys)
			which = slices.DeleteFunc(which[:1+random.IntN(len(which))], func(i int) bool { return i == stays })
			lasts = days(0, 6)
		}
		l.mu.Lock()
		switch {
		case which == nil:
			l.dns.failed++
		case wrong:
			l.dns.changed += len(which)
		default:
			l.dns.vanished += len(which)
		}
		l.mu.Unlock()
		l.customers.spoil(z, which, wrong)
		pause(ctx, lasts)
		if ctx.Err() != nil {
			return
		}
		l.customers.mend(z)
	}
}

// findable holds the keys that a node gave against the customer's DNS; s.mu is held. Receivers must find one of
// them, unless the node says that they do not, or nobody can know that yet.
func (l *life) findable(s *subject, n *node, selectors []string, unverifiable bool, kind string) {
	gone := l.customers.gone(s.customer, selectors[:1])
	if s.signs != "" && s.signs != selectors[0] && !l.customers.gone(s.customer, []string{s.signs}).IsZero() && gone.IsZero() {
		l.mu.Lock()
		l.dns.moved++
		l.mu.Unlock()
	}
	s.signs = selectors[0]
	gone = l.customers.gone(s.customer, selectors)
	busy := l.customers.busy(s.customer)
	l.mu.Lock()
	defer l.mu.Unlock()
	switch {
	case unverifiable:
		l.dns.unverifiable++
		if !gone.IsZero() && l.overdue(gone, busy) {
			l.dns.due++
		}
	case gone.IsZero():
		l.dns.found++
	case !l.overdue(gone, busy):
		l.dns.recent++
		l.awaited++
	default:
		l.dns.wrong++
		if l.table[kind] == nil {
			l.table[kind] = &counts{}
		}
		l.table[kind].failed++
		l.complainLocked("%s (%s): %s gives %s as verifiable on %s, but the customer's DNS has had no such record since %s", s.name, s.id, n.id(),
			strings.Join(selectors, " and "), l.clock.now().UTC().Format("02T15:04:05"), gone.UTC().Format("02T15:04:05"))
	}
}

// overdue says whether all nodes must know by now what is so since a time; mu is held. Time in which the
// cluster is hurt does not count. busy is for how long, in our time, their questions may have waited.
func (l *life) overdue(since time.Time, busy time.Duration) bool {
	if l.calm.After(since) {
		since = l.calm
	}
	return !l.calm.IsZero() && l.clock.now().Sub(since) > l.noticed()+busy*time.Duration(l.clock.factor)
}

// noticed is the time until all nodes must know.
func (l *life) noticed() time.Duration { return noticed + checkSlack*time.Duration(l.clock.factor) }

// leave notes whether the cluster is left alone from now on.
func (l *life) leave(alone bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.calm = time.Time{}
	if alone {
		l.calm = l.clock.now()
	}
}

// mayBeLost says whether a domain may be without a key: all its records were gone for three days, and the
// customer has not added them again, or only a moment ago.
func (l *life) mayBeLost(z *customer) bool {
	bare, mended := l.customers.bare(z)
	busy := l.customers.busy(z)
	l.mu.Lock()
	defer l.mu.Unlock()
	may := !bare.IsZero() && (mended.IsZero() && l.clock.now().Sub(bare) >= lostAfter || mended.Sub(bare) >= lostAfter && !l.overdue(mended, busy))
	if may {
		l.dns.lost++
		if !mended.IsZero() {
			l.awaited++
		}
	}
	return may
}
