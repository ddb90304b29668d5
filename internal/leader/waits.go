package leader

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"authd/cluster"
	"authd/cluster/state"
)

// Whenever the leader postpones work because it is waiting for something outside the cluster, it
// calls [term.waitExpired]. That ends the wait at its timeout, and raises an issue after an hour.
//
// Only an emergency rotation measures its wait from a replicated time. The other waits deliberately
// restart with each leader. They give one leader time to gather evidence, and a replicated time
// would have expired before the first check after a restore or a long outage. A new leader often
// does not have its predecessor's problem; if it does, the wait ends in the first term that
// outlasts the timeout.

// A waitReason identifies a kind of wait. Its text completes the sentence "X waits for ...".
type waitReason string

const (
	waitTwoNodeDNSAgreement       waitReason = "two nodes to agree on a DNS check"
	waitDNSCheckBeforeExpiry      waitReason = "a final DNS check before expiry"
	waitSecondNodeReachingServers waitReason = "a second node to reach the name servers"
	waitUnreachableProvider       waitReason = "an unreachable DNS provider to recover"
	waitMassFailureConfirmation   waitReason = "an operator to confirm that many records are missing"
	waitDelegatedZoneTransfer     waitReason = "a new secondary to transfer a delegated zone"
	waitPlatformZoneTransfer      waitReason = "a new secondary to transfer a platform zone"
	waitEmergencyPropagation      waitReason = "secondaries to serve an emergency key"
	waitFailingKeyStep            waitReason = "a repeatedly failing rotation step"
)

// A waitPolicy determines when a kind of wait ends and how it is reported.
type waitPolicy struct {
	timeout     time.Duration // then the leader proceeds with what is confirmed; 0 means never
	hasOwnIssue bool          // reported elsewhere, not by the generic "task_stalled" issue
}

// defaultWaitPolicies returns the policy for every kind of wait.
// TestWaitsTimeOutUnderPermanentFaults removes each timeout in turn, to show that it is needed.
func defaultWaitPolicies() map[waitReason]waitPolicy {
	return map[waitReason]waitPolicy{
		waitTwoNodeDNSAgreement:       {timeout: 24 * time.Hour},
		waitDNSCheckBeforeExpiry:      {timeout: 24 * time.Hour},
		waitSecondNodeReachingServers: {timeout: 24 * time.Hour},
		waitUnreachableProvider:       {timeout: 3 * 24 * time.Hour, hasOwnIssue: true},                              // the domain is listed as suspect
		waitMassFailureConfirmation:   {timeout: massFailureHoldSeconds * time.Second, hasOwnIssue: true},            // mass_dns_check_failure
		waitDelegatedZoneTransfer:     {timeout: maxSecondaryLag, hasOwnIssue: true},                                 // secondary_behind
		waitPlatformZoneTransfer:      {timeout: maxSecondaryLag, hasOwnIssue: true},                                 // secondary_behind
		waitEmergencyPropagation:      {timeout: state.EmergencyWaitForSecondaries * time.Second, hasOwnIssue: true}, // rotation_blocked
		waitFailingKeyStep:            {},
	}
}

// waitExpired records that subject is waiting for reason, and reports whether the wait has timed
// out. The since argument is the start of the wait in Unix seconds. Zero means the time of the
// first call, and is valid only for waits without an issue of their own.
func (t *term) waitExpired(subject string, reason waitReason, since int64) bool {
	policy, now := t.leader.waitPolicies[reason], t.Now().Unix()
	if !policy.hasOwnIssue {
		since = t.waits.recordWait(waitKey{subject, reason}, cmp.Or(since, now), now)
	}
	return policy.timeout != 0 && time.Duration(now-since)*time.Second >= policy.timeout
}

const (
	// A wait is reported as an issue after secondsUntilWaitIssue. It counts as ended if it has not
	// been recorded for secondsUntilWaitForgotten.
	secondsUntilWaitIssue     = 3600
	secondsUntilWaitForgotten = 1800
	// maxTrackedWaits limits the waits that are tracked, and maxWaitsNamedPerIssue those that one
	// issue names.
	maxTrackedWaits       = 10_000
	maxWaitsNamedPerIssue = 3
)

// A waitKey identifies a wait by its subject, such as a domain name, and its reason.
type waitKey struct {
	subject string
	reason  waitReason
}

// A waitTracker tracks the waits in progress.
type waitTracker struct {
	mu          sync.Mutex // guards the fields below
	active      map[waitKey]struct{ since, lastSeen int64 }
	lastSweepAt int64 // when a full tracker was last searched for ended waits
}

// recordWait records that a wait is still in progress, and returns the time at which it began. That
// is start if the wait is new or start is in the past.
func (w *waitTracker) recordWait(key waitKey, start, now int64) (since int64) {
	w.mu.Lock()
	defer w.mu.Unlock()
	times, known := w.active[key]
	if !known && len(w.active) >= maxTrackedWaits {
		if now-w.lastSweepAt >= 60 {
			w.lastSweepAt = now
			w.removeEnded(now)
		}
		if len(w.active) >= maxTrackedWaits {
			return start
		}
	}
	if now-times.lastSeen > secondsUntilWaitForgotten || start < now {
		times.since = start
	}
	times.lastSeen = now
	if w.active == nil {
		w.active = make(map[waitKey]struct{ since, lastSeen int64 })
	}
	w.active[key] = times
	return times.since
}

func (w *waitTracker) removeEnded(now int64) {
	for key, times := range w.active {
		if now-times.lastSeen > secondsUntilWaitForgotten {
			delete(w.active, key)
		}
	}
}

// issues returns one issue for each kind of wait that has lasted too long, naming the subjects that
// have waited longest.
func (w *waitTracker) issues(policies map[waitReason]waitPolicy, now int64) (list []cluster.Issue) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.removeEnded(now)
	byReason := map[waitReason][]waitKey{}
	for key, times := range w.active {
		if times.lastSeen-times.since >= secondsUntilWaitIssue {
			byReason[key.reason] = append(byReason[key.reason], key)
		}
	}
	for reason, waits := range byReason {
		slices.SortFunc(waits, func(a, b waitKey) int {
			return cmp.Or(cmp.Compare(w.active[a].since, w.active[b].since), strings.Compare(a.subject, b.subject))
		})
		var names []string
		for _, key := range waits[:min(len(waits), maxWaitsNamedPerIssue)] {
			names = append(names, key.subject)
		}
		if more := len(waits) - len(names); more > 0 {
			names = append(names, fmt.Sprintf("%d more", more))
		}
		message := "waiting for " + string(reason) + ": " + strings.Join(names, ", ")
		if timeout := policies[reason].timeout; timeout != 0 {
			message += fmt.Sprintf(" (timeout: %.0f hours)", timeout.Hours())
		}
		list = append(list, cluster.Issue{Code: "task_stalled", Subject: string(reason), Since: w.active[waits[0]].since, Message: message})
	}
	slices.SortFunc(list, func(a, b cluster.Issue) int { return strings.Compare(a.Subject, b.Subject) })
	return list
}
