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

// If the leader puts off some work because it waits for something outside, it asks term.over each time. That ends the wait at its deadline,
// and after an hour the list of what is wrong names it. TestEveryWaitHasAnEnd in internal/archtest finds code that waits without asking.
//
// Only an emergency counts from a replicated time. The other waits begin again with each leader, on purpose. They are for the evidence that
// one leader gathers, and a replicated time would be over before the first check after a restore or a long outage. A new leader often has
// not got the old one's trouble, and otherwise the wait ends in the first term that lasts as long as the deadline.

// awaited is what something waits for, as the end of the sentence "X waits for …".
type waitReason string

const (
	waitAgreedCheck           waitReason = "a DNS check that two nodes agree on"
	waitFinalCheck            waitReason = "a last DNS check"
	waitSecondNode            waitReason = "another node that reaches its name servers"
	waitUnreachableProvider   waitReason = "name servers that answer for nobody"
	waitOperatorConfirmation  waitReason = "an operator to confirm that many records are gone"
	waitDelegatedZoneTransfer waitReason = "a new secondary to copy a delegated zone"
	waitPlatformZoneTransfer  waitReason = "a new secondary to copy a platform zone"
	waitEmergencyPropagation  waitReason = "secondaries to answer the key of an emergency"
	waitFailingStep           waitReason = "a step of its keys that fails each time"
)

// deadline is how a wait ends, and who tells of it.
type waitPolicy struct {
	timeout     time.Duration // then the leader goes on with what is confirmed; 0: only a person ends the wait
	hasOwnIssue bool          // something else than the entry "waits" tells of it
}

// deadlines has all waits. TestNoWaitLastsAsLongAsItsTrouble takes away each deadline in turn.
func defaultWaitPolicies() map[waitReason]waitPolicy {
	return map[waitReason]waitPolicy{
		waitAgreedCheck:           {timeout: 24 * time.Hour},
		waitFinalCheck:            {timeout: 24 * time.Hour},
		waitSecondNode:            {timeout: 24 * time.Hour},
		waitUnreachableProvider:   {timeout: 3 * 24 * time.Hour, hasOwnIssue: true},                            // the domain is doubted
		waitOperatorConfirmation:  {timeout: preserveHoldSeconds * time.Second, hasOwnIssue: true},             // customer_dns
		waitDelegatedZoneTransfer: {timeout: maxSecondaryLag, hasOwnIssue: true},                               // secondary_behind
		waitPlatformZoneTransfer:  {timeout: maxSecondaryLag, hasOwnIssue: true},                               // secondary_behind
		waitEmergencyPropagation:  {timeout: state.EmergencySecondaryTimeout * time.Second, hasOwnIssue: true}, // rotation
		waitFailingStep:           {},
	}
}

// over says whether what has waited long enough for whom. since is when the wait began, in seconds since 1970; 0: when the leader first asked.
func (t *term) waitExpired(subject string, reason waitReason, since int64) bool {
	policy, now := t.leader.waitPolicies[reason], t.Now().Unix()
	if !policy.hasOwnIssue {
		since = t.waits.recordWait(waitKey{subject, reason}, cmp.Or(since, now), now)
	}
	return policy.timeout != 0 && time.Duration(now-since)*time.Second >= policy.timeout
}

const (
	// listWaitsAfter is after how long somebody is told of a wait, and waitForgotten how long after it was last noted it has ended, in seconds.
	waitIssueSeconds  = 3600
	waitForgetSeconds = 1800
	// maxWaits bounds the waits that are remembered, and maxNamedWaits those that the list names.
	maxWaits      = 10_000
	maxNamedWaits = 3
)

// wait is one thing that waits, such as a domain, and what for.
type waitKey struct {
	subject string
	reason  waitReason
}

// waitList has what waits now.
type waitTracker struct {
	mu          sync.Mutex // guards what follows
	active      map[waitKey]struct{ since, lastSeen int64 }
	lastSweepAt int64 // when a full list was last searched for waits that have ended
}

// note says that something is put off once more, and gives since when it waits. That is began if the wait is new.
func (w *waitTracker) recordWait(key waitKey, start, now int64) (since int64) {
	w.mu.Lock()
	defer w.mu.Unlock()
	times, known := w.active[key]
	if !known && len(w.active) >= maxWaits {
		if now-w.lastSweepAt >= 60 {
			w.lastSweepAt = now
			w.removeEnded(now)
		}
		if len(w.active) >= maxWaits {
			return start
		}
	}
	if now-times.lastSeen > waitForgetSeconds || start < now {
		times.since = start
	}
	if times.lastSeen = now; w.active == nil {
		w.active = make(map[waitKey]struct{ since, lastSeen int64 })
	}
	w.active[key] = times
	return times.since
}

func (w *waitTracker) removeEnded(now int64) {
	for key, times := range w.active {
		if now-times.lastSeen > waitForgetSeconds {
			delete(w.active, key)
		}
	}
}

// wrong names what has waited longest, for each kind of wait.
func (w *waitTracker) issues(policies map[waitReason]waitPolicy, now int64) (list []cluster.Issue) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.removeEnded(now)
	byReason := map[waitReason][]waitKey{}
	for key, times := range w.active {
		if times.lastSeen-times.since >= waitIssueSeconds {
			byReason[key.reason] = append(byReason[key.reason], key)
		}
	}
	for reason, waits := range byReason {
		slices.SortFunc(waits, func(a, b waitKey) int {
			return cmp.Or(cmp.Compare(w.active[a].since, w.active[b].since), strings.Compare(a.subject, b.subject))
		})
		var names []string
		for _, key := range waits[:min(len(waits), maxNamedWaits)] {
			names = append(names, key.subject)
		}
		if more := len(waits) - len(names); more > 0 {
			names = append(names, fmt.Sprintf("%d more", more))
		}
		message := strings.Join(names, ", ") + " waits for " + string(reason)
		if timeout := policies[reason].timeout; timeout != 0 {
			message += fmt.Sprintf(", for %.0f hours at most", timeout.Hours())
		}
		list = append(list, cluster.Issue{Code: "waits", Subject: string(reason), Since: w.active[waits[0]].since, Message: message})
	}
	slices.SortFunc(list, func(a, b cluster.Issue) int { return strings.Compare(a.Subject, b.Subject) })
	return list
}
