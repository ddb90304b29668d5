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

	"authd/api"
)

// These constants bound the time that authd may take to detect a change in a customer's DNS.
const (
	// dnsChangeDetectionDelay is in cluster time. authd checks each domain at least every four
	// hours, and confirms a failure with another check five minutes later.
	dnsChangeDetectionDelay = 4*time.Hour + 5*time.Minute
	// routineCheckInterval is the real time between two routine checks of the leader. In accelerated
	// time all domains are always due, so each waits for all others.
	routineCheckInterval = time.Second / 50
	// dnsChangeDetectionSlack is added in real time, because the leader starts checks only once per
	// second. The time that queries wait for the rate limiter is added too; see
	// fakeDNS.maxRateLimitDelay.
	dnsChangeDetectionSlack = 6 * time.Second
	// missingRecordsGracePeriod is how long all of a domain's records must be missing before
	// signers get no key.
	missingRecordsGracePeriod = 72 * time.Hour
)

// customerDNSStats counts the changes that customers made to their DNS, and the responses that
// signers got as a result.
type customerDNSStats struct {
	recordsRemoved, recordsChanged, serverFailures int
	switchesForMissingRecord                       int // key switches due to a missing record
	verifiableKeyResponses                         int // responses with a key whose record exists
	markedUnverifiableResponses                    int // responses with a key marked as unverifiable
	markedAfterDetectionDeadline                   int // of those, the responses that had to be marked by then
	recentlyMissingKeyResponses                    int // responses with a key whose record went missing only recently
	lostDomainResponses                            int // responses without a key, because the domain was lost
	unmarkedUnverifiableResponses                  int // responses with an unverifiable key that was not marked
}

func (c *customerDNSStats) String() string {
	return fmt.Sprintf("%d records vanished, %d changed, %d name servers failed; signing moved %d times to a record that was there. "+
		"Signers got a key whose record was there %d times, one marked as unverifiable %d times (%d times it had to be by then), one whose record had vanished "+
		"a short while before %d times, none for a lost domain %d times, and one that nobody could verify %d times",
		c.recordsRemoved, c.recordsChanged, c.serverFailures, c.switchesForMissingRecord, c.verifiableKeyResponses,
		c.markedUnverifiableResponses, c.markedAfterDetectionDeadline,
		c.recentlyMissingKeyResponses, c.lostDomainResponses, c.unmarkedUnverifiableResponses)
}

// verifyNewDomain requests DNS checks of a new domain, as a customer would, until it is verified
// and has an active key.
func (l *lifecycleTest) verifyNewDomain(ctx context.Context, n *node, id string) error {
	return waitFor(ctx, recoveryTimeout, "verification of "+id, func() error {
		r, err := l.cluster.request(ctx, n, http.MethodPost, "/v1/domains/"+id+"/verify?wait=propagated", nil, nil)
		if err != nil {
			return err
		}
		var reply apiDomain
		if err := json.Unmarshal(r.body, &reply); err != nil {
			return fmt.Errorf("decode reply with status %d: %w", r.status, err)
		}
		if reply.State != api.DomainVerified || selectorInStage(&reply, api.KeyActive) == "" {
			return fmt.Errorf("status %d, want a verified domain with an active key: %s", r.status, r.body)
		}
		return nil
	})
}

// simulateCustomer repeatedly breaks and repairs a customer's DNS until ctx is done, and then
// leaves it as it is. It removes records, changes them, or makes the name server fail. A careless
// customer breaks all records for several days.
func (l *lifecycleTest) simulateCustomer(ctx context.Context, z *customerZone, careless bool, seed uint64) {
	random := mathrand.New(mathrand.NewPCG(seed, 6))
	days := func(minDays, maxDays int) time.Duration {
		return l.clock.realDuration(time.Duration(minDays)*24*time.Hour +
			time.Duration(random.Int64N(int64(maxDays-minDays)*int64(24*time.Hour))))
	}
	numKeyRecords := 0
	for _, r := range z.records {
		if strings.Contains(r.Header().Name, "._domainkey.") {
			numKeyRecords++
		}
	}
	for delay := days(0, 20); ; delay = days(15, 30) {
		sleep(ctx, delay)
		if ctx.Err() != nil {
			return
		}
		indexes := random.Perm(len(z.records))
		useWrongValue := random.IntN(2) == 0
		var duration time.Duration
		switch choice := random.IntN(8); {
		case careless:
			duration = days(10, 20)
		case choice == 0:
			indexes, duration = nil, days(0, 1)
		case choice == 1 || numKeyRecords < 2:
			duration = days(0, 2)
		default: // leave one key's record intact
			kept := random.IntN(numKeyRecords)
			indexes = slices.DeleteFunc(indexes[:1+random.IntN(len(indexes))], func(i int) bool { return i == kept })
			duration = days(0, 20)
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
		l.customerDNS.breakZone(z, indexes, useWrongValue)
		sleep(ctx, duration)
		if ctx.Err() != nil {
			return
		}
		l.customerDNS.repairZone(z)
	}
}

// checkKeyPublished checks the selectors that n returned to a signer against the customer's DNS. At
// least one must have a record, unless n marked them as unverifiable or cannot have detected the
// problem yet. The caller must hold wd.mu.
func (l *lifecycleTest) checkKeyPublished(wd *watchedDomain,
	n *node, selectors []string, unverifiable bool, kind string) {
	missingSince := l.customerDNS.selectorsMissingSince(wd.customer, selectors[:1])
	if wd.lastDeliveredSelector != "" && wd.lastDeliveredSelector != selectors[0] &&
		!l.customerDNS.selectorsMissingSince(wd.customer, []string{wd.lastDeliveredSelector}).IsZero() &&
		missingSince.IsZero() {
		l.mu.Lock()
		l.dnsStats.switchesForMissingRecord++
		l.mu.Unlock()
	}
	wd.lastDeliveredSelector = selectors[0]
	missingSince = l.customerDNS.selectorsMissingSince(wd.customer, selectors)
	queueDelay := l.customerDNS.maxRateLimitDelay(wd.customer)
	l.mu.Lock()
	defer l.mu.Unlock()
	switch {
	case unverifiable:
		l.dnsStats.markedUnverifiableResponses++
		if !missingSince.IsZero() && l.isDNSDetectionOverdue(missingSince, queueDelay) {
			l.dnsStats.markedAfterDetectionDeadline++
		}
	case missingSince.IsZero():
		l.dnsStats.verifiableKeyResponses++
	case !l.isDNSDetectionOverdue(missingSince, queueDelay):
		l.dnsStats.recentlyMissingKeyResponses++
		l.numResponsesAwaitingDNSCheck++
	default:
		l.dnsStats.unmarkedUnverifiableResponses++
		l.stats(kind).failedVerifications++
		l.reportProblemLocked("%s (%s): %s returned %s as verifiable at %s, but the customer's record has been missing since %s", wd.name, wd.id, n.id(),
			strings.Join(selectors, " and "), l.clock.now().UTC().Format("02T15:04:05"),
			missingSince.UTC().Format("02T15:04:05"))
	}
}

// isDNSDetectionOverdue reports whether all nodes must by now have detected a DNS change made at
// since. Only the time since the last fault counts. queueDelay is the real time that the nodes'
// queries may have waited for the rate limiter. The caller must hold l.mu.
func (l *lifecycleTest) isDNSDetectionOverdue(since time.Time, queueDelay time.Duration) bool {
	if l.faultFreeSince.After(since) {
		since = l.faultFreeSince
	}
	return !l.faultFreeSince.IsZero() &&
		l.clock.now().Sub(since) > l.dnsChangeDetectionTimeout()+queueDelay*time.Duration(l.clock.factor)
}

// dnsChangeDetectionTimeout returns the cluster time within which all nodes must detect a DNS
// change.
func (l *lifecycleTest) dnsChangeDetectionTimeout() time.Duration {
	round := time.Duration(l.numDomains) * routineCheckInterval
	return dnsChangeDetectionDelay + l.clock.scaledDuration(round+dnsChangeDetectionSlack)
}

// setFaultFree records whether the cluster is free of injected faults from now on.
func (l *lifecycleTest) setFaultFree(faultFree bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.faultFreeSince = time.Time{}
	if faultFree {
		l.faultFreeSince = l.clock.now()
	}
}

// domainStateMayBeLost reports whether authd may consider the customer's domain lost, and so return
// no key. That is the case if all its records were missing for three days, and are still missing or
// were repaired only recently.
func (l *lifecycleTest) domainStateMayBeLost(z *customerZone) bool {
	removedAt, repairedAt := l.customerDNS.lastAllRecordsOutage(z)
	queueDelay := l.customerDNS.maxRateLimitDelay(z)
	l.mu.Lock()
	defer l.mu.Unlock()
	lost := !removedAt.IsZero() && (repairedAt.IsZero() && l.clock.now().Sub(removedAt) >= missingRecordsGracePeriod ||
		repairedAt.Sub(removedAt) >= missingRecordsGracePeriod && !l.isDNSDetectionOverdue(repairedAt, queueDelay))
	if lost {
		l.dnsStats.lostDomainResponses++
		if !repairedAt.IsZero() {
			l.numResponsesAwaitingDNSCheck++
		}
	}
	return lost
}
