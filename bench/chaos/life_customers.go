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
	detectionDelay = 24*time.Hour + 2*10*time.Minute
	// checkSlack comes on top, in our time, because the leader begins checks once a second. So does the time in which
	// questions wait for their turns: see busy.
	detectionSlack = 6 * time.Second
	// lostAfter is how long all of a domain's records are gone until nobody signs for it.
	lostDomainDelay = 72 * time.Hour
)

// dnsCounts are what customers did, and what came of it.
type customerDNSStats struct {
	recordsRemoved, recordsChanged, serverFailures int // records, and name servers
	selectorSwitches, rotationsHeld                int // signing to another record, and rotations
	verifiable                                     int // answers to signers with a key whose record is there
	markedUnverifiable                             int // with a key that is marked so
	markedWhenDue                                  int // of these, how many had to be marked by then
	recentlyMissing                                int // with one whose record went away a moment ago
	domainLost                                     int // with no key, because the records were gone for three days
	wronglyVerifiable                              int // with a key that nobody can verify, and that is not marked
}

func (c *customerDNSStats) String() string {
	held := ""
	if c.rotationsHeld > 0 {
		held = fmt.Sprintf(", %d rotations were held", c.rotationsHeld)
	}
	return fmt.Sprintf("%d records vanished, %d changed, %d name servers failed; signing moved %d times to a record that was there%s. "+
		"Signers got a key whose record was there %d times, one marked as unverifiable %d times (%d times it had to be by then), one whose record had vanished "+
		"a short while before %d times, none for a lost domain %d times, and one that nobody could verify %d times",
		c.recordsRemoved, c.recordsChanged, c.serverFailures, c.selectorSwitches, held, c.verifiable, c.markedUnverifiable, c.markedWhenDue, c.recentlyMissing, c.domainLost, c.wronglyVerifiable)
}

// prove has a node check the DNS of a new domain until it is verified and a key signs, as customers do.
func (l *lifecycleTest) verifyNewDomain(ctx context.Context, n *node, v *apiDomain) error {
	return waitFor(ctx, recoveryTimeout, "verifying "+v.ID, func() error {
		r, err := l.cluster.request(ctx, n, http.MethodPost, "/v1/domains/"+v.ID+"/verify?wait=served", nil, nil)
		if err != nil {
			return err
		}
		var reply struct {
			Detail string    `json:"detail"`
			Domain apiDomain `json:"domain"`
		}
		if err := json.Unmarshal(r.body, &reply); err != nil || reply.Domain.State != "verified" || findKeyInStage(&reply.Domain, "active").ID == 0 {
			return fmt.Errorf("%d: %s: %s (%w)", r.status, reply.Domain.State, reply.Detail, err)
		}
		*v = reply.Domain
		return nil
	})
}

// keep is what a customer does to its records: now and then some vanish for a while, or change, or the name
// server fails. At the end all stays as it is. A careless customer leaves a domain without any for days.
func (l *lifecycleTest) simulateCustomer(ctx context.Context, z *customerZone, careless bool, seed uint64) {
	random := mathrand.New(mathrand.NewPCG(seed, 6))
	days := func(minDays, maxDays int) time.Duration {
		return l.clock.realDuration(time.Duration(minDays)*24*time.Hour + time.Duration(random.Int64N(int64(maxDays-minDays)*int64(24*time.Hour))))
	}
	numKeyRecords := 0
	for _, r := range z.records {
		if strings.Contains(r.Header().Name, "._domainkey.") {
			numKeyRecords++
		}
	}
	for delay := days(0, 6); ; delay = days(4, 10) {
		sleep(ctx, delay)
		if ctx.Err() != nil {
			return
		}
		indexes, useWrongValue := random.Perm(len(z.records)), random.IntN(2) == 0
		var duration time.Duration
		switch choice := random.IntN(8); {
		case careless:
			duration = days(4, 6)
		case choice == 0:
			indexes, duration = nil, days(0, 1)
		case choice == 1 || numKeyRecords < 2:
			duration = days(0, 2)
		default: // the record of one key stays
			kept := random.IntN(numKeyRecords)
			indexes = slices.DeleteFunc(indexes[:1+random.IntN(len(indexes))], func(i int) bool { return i == kept })
			duration = days(0, 6)
		}
		l.mu.Lock()
		switch {
		case indexes == nil:
			l.dnsStats.serverFailures++
		case useWrongValue:
			l.dnsStats.recordsChanged += len(indexes)
		default:
			l.dnsStats.recordsRemoved += len(indexes)
		}
		l.mu.Unlock()
		l.customers.breakZone(z, indexes, useWrongValue)
		sleep(ctx, duration)
		if ctx.Err() != nil {
			return
		}
		l.customers.repairZone(z)
	}
}

// findable holds the keys that a node gave against the customer's DNS; s.mu is held. Receivers must find one of
// them, unless the node says that they do not, or nobody can know that yet.
func (l *lifecycleTest) checkKeyPublished(wd *watchedDomain, n *node, selectors []string, unverifiable bool, kind string) {
	missingSince := l.customers.missingSince(wd.customer, selectors[:1])
	if wd.lastSelector != "" && wd.lastSelector != selectors[0] && !l.customers.missingSince(wd.customer, []string{wd.lastSelector}).IsZero() && missingSince.IsZero() {
		l.mu.Lock()
		l.dnsStats.selectorSwitches++
		l.mu.Unlock()
	}
	wd.lastSelector = selectors[0]
	missingSince = l.customers.missingSince(wd.customer, selectors)
	queueDelay := l.customers.maxQueueDelay(wd.customer)
	l.mu.Lock()
	defer l.mu.Unlock()
	switch {
	case unverifiable:
		l.dnsStats.markedUnverifiable++
		if !missingSince.IsZero() && l.isDetectionOverdue(missingSince, queueDelay) {
			l.dnsStats.markedWhenDue++
		}
	case missingSince.IsZero():
		l.dnsStats.verifiable++
	case !l.isDetectionOverdue(missingSince, queueDelay):
		l.dnsStats.recentlyMissing++
		l.awaitingDNSCheck++
	default:
		l.dnsStats.wronglyVerifiable++
		if l.stats[kind] == nil {
			l.stats[kind] = &transitionStats{}
		}
		l.stats[kind].failed++
		l.reportProblemLocked("%s (%s): %s gives %s as verifiable on %s, but the customer's DNS has had no such record since %s", wd.name, wd.id, n.id(),
			strings.Join(selectors, " and "), l.clock.now().UTC().Format("02T15:04:05"), missingSince.UTC().Format("02T15:04:05"))
	}
}

// overdue says whether all nodes must know by now what is so since a time; mu is held. Time in which the
// cluster is hurt does not count. busy is for how long, in our time, their questions may have waited.
func (l *lifecycleTest) isDetectionOverdue(since time.Time, queueDelay time.Duration) bool {
	if l.faultFreeSince.After(since) {
		since = l.faultFreeSince
	}
	return !l.faultFreeSince.IsZero() && l.clock.now().Sub(since) > l.detectionTimeout()+queueDelay*time.Duration(l.clock.factor)
}

// noticed is the time until all nodes must know.
func (l *lifecycleTest) detectionTimeout() time.Duration {
	return detectionDelay + detectionSlack*time.Duration(l.clock.factor)
}

// leave notes whether the cluster is left alone from now on.
func (l *lifecycleTest) setFaultFree(faultFree bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.faultFreeSince = time.Time{}
	if faultFree {
		l.faultFreeSince = l.clock.now()
	}
}

// mayBeLost says whether a domain may be without a key: all its records were gone for three days, and the
// customer has not added them again, or only a moment ago.
func (l *lifecycleTest) mayBeLost(z *customerZone) bool {
	removedAt, repairedAt := l.customers.lastTotalOutage(z)
	queueDelay := l.customers.maxQueueDelay(z)
	l.mu.Lock()
	defer l.mu.Unlock()
	lost := !removedAt.IsZero() && (repairedAt.IsZero() && l.clock.now().Sub(removedAt) >= lostDomainDelay || repairedAt.Sub(removedAt) >= lostDomainDelay && !l.isDetectionOverdue(repairedAt, queueDelay))
	if lost {
		l.dnsStats.domainLost++
		if !repairedAt.IsZero() {
			l.awaitingDNSCheck++
		}
	}
	return lost
}
