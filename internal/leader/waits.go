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
type awaited string

const (
	agreedCheck        awaited = "a DNS check that two nodes agree on"
	lastCheck          awaited = "a last DNS check"
	secondNode         awaited = "another node that reaches its name servers"
	silentHost         awaited = "name servers that answer for nobody"
	confirmedLoss      awaited = "an operator to confirm that many records are gone"
	copiedZone         awaited = "a new secondary to copy a delegated zone"
	copiedPlatformZone awaited = "a new secondary to copy a platform zone"
	emergencyCopy      awaited = "secondaries to answer the key of an emergency"
	failingStep        awaited = "a step of its keys that fails each time"
)

// deadline is how a wait ends, and who tells of it.
type deadline struct {
	most     time.Duration // then the leader goes on with what is confirmed; 0: only a person ends the wait
	ownEntry bool          // something else than the entry "waits" tells of it
}

// deadlines has all waits. TestNoWaitLastsAsLongAsItsTrouble takes away each deadline in turn.
func deadlines() map[awaited]deadline {
	return map[awaited]deadline{
		agreedCheck:        {most: 24 * time.Hour},
		lastCheck:          {most: 24 * time.Hour},
		secondNode:         {most: 24 * time.Hour},
		silentHost:         {most: 3 * 24 * time.Hour, ownEntry: true},                            // the domain is doubted
		confirmedLoss:      {most: preserveTime * time.Second, ownEntry: true},                    // customer_dns
		copiedZone:         {most: secondaryLag, ownEntry: true},                                  // secondary_behind
		copiedPlatformZone: {most: secondaryLag, ownEntry: true},                                  // secondary_behind
		emergencyCopy:      {most: state.EmergencySecondaryTimeout * time.Second, ownEntry: true}, // rotation
		failingStep:        {},
	}
}

// over says whether what has waited long enough for whom. since is when the wait began, in seconds since 1970; 0: when the leader first asked.
func (t *term) over(what string, whom awaited, since int64) bool {
	end, now := t.leader.deadlines[whom], t.Now().Unix()
	if !end.ownEntry {
		since = t.waits.note(wait{what, whom}, cmp.Or(since, now), now)
	}
	return end.most != 0 && time.Duration(now-since)*time.Second >= end.most
}

const (
	// listWaitsAfter is after how long somebody is told of a wait, and waitForgotten how long after it was last noted it has ended, in seconds.
	listWaitsAfter = 3600
	waitForgotten  = 1800
	// maxWaits bounds the waits that are remembered, and maxNamedWaits those that the list names.
	maxWaits      = 10_000
	maxNamedWaits = 3
)

// wait is one thing that waits, such as a domain, and what for.
type wait struct {
	what string
	whom awaited
}

// waitList has what waits now.
type waitList struct {
	mu     sync.Mutex // guards what follows
	all    map[wait]struct{ since, last int64 }
	tidied int64 // when a full list was last searched for waits that have ended
}

// note says that something is put off once more, and gives since when it waits. That is began if the wait is new.
func (w *waitList) note(one wait, began, now int64) (since int64) {
	w.mu.Lock()
	defer w.mu.Unlock()
	times, known := w.all[one]
	if !known && len(w.all) >= maxWaits {
		if now-w.tidied >= 60 {
			w.tidied = now
			w.forget(now)
		}
		if len(w.all) >= maxWaits {
			return began
		}
	}
	if now-times.last > waitForgotten || began < now {
		times.since = began
	}
	if times.last = now; w.all == nil {
		w.all = make(map[wait]struct{ since, last int64 })
	}
	w.all[one] = times
	return times.since
}

func (w *waitList) forget(now int64) {
	for one, times := range w.all {
		if now-times.last > waitForgotten {
			delete(w.all, one)
		}
	}
}

// wrong names what has waited longest, for each kind of wait.
func (w *waitList) wrong(ends map[awaited]deadline, now int64) (list []cluster.Issue) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.forget(now)
	kinds := map[awaited][]wait{}
	for one, times := range w.all {
		if times.last-times.since >= listWaitsAfter {
			kinds[one.whom] = append(kinds[one.whom], one)
		}
	}
	for whom, long := range kinds {
		slices.SortFunc(long, func(a, b wait) int {
			return cmp.Or(cmp.Compare(w.all[a].since, w.all[b].since), strings.Compare(a.what, b.what))
		})
		var names []string
		for _, one := range long[:min(len(long), maxNamedWaits)] {
			names = append(names, one.what)
		}
		if more := len(long) - len(names); more > 0 {
			names = append(names, fmt.Sprintf("%d more", more))
		}
		message := strings.Join(names, ", ") + " waits for " + string(whom)
		if most := ends[whom].most; most != 0 {
			message += fmt.Sprintf(", for %.0f hours at most", most.Hours())
		}
		list = append(list, cluster.Issue{Code: "waits", Subject: string(whom), Since: w.all[long[0]].since, Message: message})
	}
	slices.SortFunc(list, func(a, b cluster.Issue) int { return strings.Compare(a.Subject, b.Subject) })
	return list
}
