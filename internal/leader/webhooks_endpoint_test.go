package leader

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"authd/cluster/state"
	"authd/cluster/state/accounts"
	"authd/cluster/state/apply"
)

// A webhookFixture is a webhook endpoint together with a node that emits events, and a fake clock.
type webhookFixture struct {
	*testing.T
	*webhookEndpoint
	node *fakeNode
	now  time.Time
}

func newWebhookFixture(t *testing.T, types ...string) *webhookFixture {
	_, n := newTestLeader(t, func(*Config) {})
	after, _ := n.State().AuditLog().Head()
	n.apply(accounts.AddWebhook{Webhook: accounts.Webhook{ID: "h1", URL: "https://hooks.example/", Types: types, LastDeliveredSeq: after}})
	h, _ := n.State().Accounts().Webhook("h1")
	return &webhookFixture{t, newWebhookEndpoint(h), n, time.Unix(1_800_000_000, 0)}
}

// takeDueDeliveries returns the deliveries that are due now, and marks them as in flight.
func (f *webhookFixture) takeDueDeliveries() (list []WebhookDelivery) {
	list, _ = f.dueDeliveries(f.node.State(), f.now)
	return list
}

func (f *webhookFixture) respond(d WebhookDelivery, status int) {
	f.applyResult(&d, WebhookDeliveryResult{Status: status}, f.now)
}

// emitEvents emits n events that belong to no domain.
func (f *webhookFixture) emitEvents(n int) {
	for i := range n {
		f.node.apply(accounts.AddTenant{ID: fmt.Sprintf("t%d-%d", f.node.State().Index(), i), Name: "x"})
	}
}

// A webhook with a long backlog reads only part of it at a time, so that other webhooks are served
// in between.
func TestWebhookBacklogIsReadInBatches(t *testing.T) {
	f := newWebhookFixture(t, "webhook.*")
	f.emitEvents(maxWebhookEventsPerRead)
	f.node.apply(accounts.AddWebhook{Webhook: accounts.Webhook{ID: "h2", URL: "https://hooks.example/"}})
	last, _ := f.node.State().AuditLog().Head()
	list, wakeAt := f.dueDeliveries(f.node.State(), f.now)
	if len(list) != 1 || f.queuedThroughSeq == last || !wakeAt.Equal(f.now) {
		t.Fatalf("got %d deliveries, read up to event %d of %d, wakeAt = %s; want 1 delivery, a partial read and an immediate wakeup", len(list), f.queuedThroughSeq, last, wakeAt)
	}
	f.respond(list[0], 204)
	list = f.takeDueDeliveries()
	if len(list) != 1 || list[0].Event.Seq != last {
		t.Errorf("next deliveries = %+v, want only the last event", list)
	}
}

func TestOneDomainsEventsAreDeliveredInOrder(t *testing.T) {
	f := newWebhookFixture(t, "tenant.*")
	f.emitEvents(3)
	var got []uint64
	for range 3 {
		list := f.takeDueDeliveries()
		if len(list) != 1 || len(f.takeDueDeliveries()) != 0 {
			t.Fatalf("got %d deliveries at once, want exactly 1 in flight", len(list))
		}
		got = append(got, list[0].Event.Seq)
		f.respond(list[0], 204)
	}
	if got[0]+1 != got[1] || got[1]+1 != got[2] || len(f.takeDueDeliveries()) != 0 {
		t.Errorf("delivered events %v, want three consecutive ones and no more", got)
	}
	if cursor, ok := f.cursorToCommit(); !ok || cursor.LastDeliveredSeq != got[2] {
		t.Errorf("cursorToCommit() = %+v, %t; want the last delivered event, true", cursor, ok)
	}
}

func TestWebhookDeliveryIsRetriedForFiveDays(t *testing.T) {
	f := newWebhookFixture(t, "tenant.*")
	f.emitEvents(1)
	first, start := "", f.now
	for i := 0; f.disableReason == ""; i++ {
		list := f.takeDueDeliveries()
		if len(list) != 1 {
			t.Fatalf("got %d deliveries, want 1", len(list))
		}
		if first == "" {
			first = list[0].ID
		}
		if list[0].ID != first || strings.Contains(first, ".") {
			t.Errorf("delivery ID = %s, want %s as in the first attempt, without a dot", list[0].ID, first)
		}
		f.respond(list[0], 500)
		delay := webhookRetryDelays[min(i, len(webhookRetryDelays)-1)]
		f.now = f.now.Add(delay - time.Second)
		if len(f.takeDueDeliveries()) != 0 {
			t.Errorf("delivery was retried before its delay of %s", delay)
		}
		f.now = f.now.Add(time.Second)
	}
	if elapsed := f.now.Sub(start); !strings.Contains(f.disableReason, "five days: HTTP status 500") || len(f.takeDueDeliveries()) != 0 || elapsed < webhookEventGiveUpTimeout || elapsed > webhookEventGiveUpTimeout+3*time.Hour {
		t.Errorf("gave up after %s with reason %q, want five days and the last HTTP status", elapsed, f.disableReason)
	}
}

// Retry-After delays the event's own domain in full, and other domains by at most a minute.
func TestWebhookHonorsRetryAfter(t *testing.T) {
	for retryAfter, want := range map[time.Duration]time.Duration{time.Hour: time.Hour, time.Second: 5 * time.Second, 100 * 24 * time.Hour: maxWebhookRetryAfterPerDomain} {
		f := newWebhookFixture(t, "none")
		f.queueOneEventPerDomain(2)
		first := f.takeDueDeliveries()[0]
		f.applyResult(&first, WebhookDeliveryResult{Status: 503, RetryAfter: retryAfter}, f.now)
		f.now = f.now.Add(want - time.Second)
		early, _ := f.dueDeliveries(f.node.State(), f.now)
		for _, d := range early {
			if d.domain == first.domain {
				t.Errorf("Retry-After %s: the event was retried before %s", retryAfter, want)
			}
		}
		f.now = f.now.Add(time.Second)
		late := f.takeDueDeliveries()
		if len(late) != 1 || late[0].domain != first.domain {
			t.Errorf("Retry-After %s: got %d deliveries after %s, want only the retried event", retryAfter, len(late), want)
		}
	}
	f := newWebhookFixture(t, "none")
	f.queueOneEventPerDomain(12)
	d := f.takeDueDeliveries()[0]
	f.applyResult(&d, WebhookDeliveryResult{Status: 503, RetryAfter: time.Hour}, f.now)
	if len(f.takeDueDeliveries()) != 0 {
		t.Error("deliveries started immediately after Retry-After, want a pause")
	}
	f.now = f.now.Add(maxWholeWebhookRetryAfter)
	if len(f.takeDueDeliveries()) == 0 {
		t.Error("no deliveries after maxWholeWebhookRetryAfter, want other domains to resume")
	}
}

// The events that shorten an ordinary backoff do not shorten Retry-After.
func TestRetryAfterIsNotCutShort(t *testing.T) {
	for _, tt := range []struct {
		name       string
		numDomains int
		then       func(f *webhookFixture, others []WebhookDelivery)
	}{
		{"another domain succeeds", 2, func(f *webhookFixture, others []WebhookDelivery) { f.respond(others[0], 204) }},
		{"new event", 1, func(f *webhookFixture, _ []WebhookDelivery) { f.queuesByDomain[state.ID{1}].hasNewEvent = true }},
		{"receiver is down", maxInFlightPerWebhook, func(f *webhookFixture, others []WebhookDelivery) {
			for _, d := range others {
				f.applyResult(&d, WebhookDeliveryResult{Status: 503, RetryAfter: time.Hour}, f.now)
			}
		}},
	} {
		f := newWebhookFixture(t, "none")
		f.queueOneEventPerDomain(tt.numDomains)
		list := f.takeDueDeliveries()
		f.applyResult(&list[0], WebhookDeliveryResult{Status: 503, RetryAfter: time.Hour}, f.now)
		tt.then(f, list[1:])
		end := f.now.Add(time.Hour)
		f.now = end.Add(-time.Second)
		if early, wakeAt := f.dueDeliveries(f.node.State(), f.now); len(early) != 0 || !wakeAt.Equal(end) {
			t.Errorf("%s: dueDeliveries() during Retry-After = %d deliveries, %s; want 0, %s", tt.name, len(early), wakeAt, end)
			continue
		}
		f.now = end
		if got := len(f.takeDueDeliveries()); got != 1 {
			t.Errorf("%s: got %d deliveries after Retry-After, want 1", tt.name, got)
		}
	}
}

// Events that wait for Retry-After must not use up the webhook's queue limit for long, because no
// event of any domain is read until there is room.
func TestRetryAfterDoesNotStallFullWebhook(t *testing.T) {
	f := newWebhookFixture(t, "tenant.*")
	f.emitEvents(1)
	first := f.takeDueDeliveries()[0]
	f.applyResult(&first, WebhookDeliveryResult{Status: 429, RetryAfter: time.Hour}, f.now)
	f.emitEvents(maxQueuedEventsPerWebhook + 10)
	f.fillQueues(f.node.State())
	end := f.now.Add(maxWholeWebhookRetryAfter)
	if _, q, wakeAt := f.nextQueue(end.Add(-time.Second)); q != nil || !wakeAt.Equal(end) {
		t.Errorf("nextQueue() within the first minute: ready = %t, wakeAt = %s; want false, %s", q != nil, wakeAt, end)
	}
	f.now = end
	for list := f.takeDueDeliveries(); len(list) > 0; list = f.takeDueDeliveries() {
		f.respond(list[0], 204)
	}
	if head, _ := f.node.State().AuditLog().Head(); f.deliveredThroughSeq() != head {
		t.Errorf("deliveredThroughSeq() after a minute = %d, want %d", f.deliveredThroughSeq(), head)
	}
}

// A receiver is down overnight, and no one retries by hand. The next event finds it working, and
// all other events follow at once, even those with a long backoff.
func TestNewEventTriggersEarlyWebhookRetry(t *testing.T) {
	for _, numQueued := range []int{1, 20} {
		// The receiver counts as down with 20 failing domains, but not with one.
		f := newWebhookFixture(t, "tenant.*")
		f.queueOneEventPerDomain(numQueued)
		for end := f.now.Add(10 * time.Hour); f.now.Before(end); f.now = f.now.Add(time.Minute) {
			for _, d := range f.takeDueDeliveries() {
				f.respond(d, 502)
			}
		}
		for _, d := range f.takeDueDeliveries() {
			f.respond(d, 502)
		}
		f.now = f.now.Add(minWebhookEarlyRetryInterval)
		if n := len(f.takeDueDeliveries()); n != 0 {
			t.Fatalf("%d queued: got %d deliveries without a new event, want 0", numQueued, n)
		}
		f.emitEvents(1)
		list := f.takeDueDeliveries()
		if len(list) != 1 {
			t.Fatalf("%d queued: got %d deliveries after a new event, want 1", numQueued, len(list))
		}
		f.respond(list[0], 200)
		for got := 0; got < numQueued; {
			list := f.takeDueDeliveries()
			if len(list) == 0 {
				t.Fatalf("%d queued: only %d were delivered after the receiver recovered, want all", numQueued, got)
			}
			for _, d := range list {
				f.respond(d, 200)
				got++
			}
		}
	}
}

// A receiver that is down is tried at most every five seconds, however many events arrive. Those
// attempts do not lengthen the backoff that applies once the events stop.
func TestEarlyWebhookRetriesAreRateLimited(t *testing.T) {
	f := newWebhookFixture(t, "tenant.*")
	f.queueOneEventPerDomain(maxInFlightPerWebhook)
	for _, d := range f.takeDueDeliveries() {
		f.respond(d, 502)
	}
	sent := 0
	for range 600 {
		f.now = f.now.Add(time.Second)
		f.emitEvents(1)
		for _, d := range f.takeDueDeliveries() {
			f.respond(d, 502)
			sent++
		}
	}
	if limit := 600 / int(minWebhookEarlyRetryInterval/time.Second); sent > limit+1 || sent < limit/2 {
		t.Errorf("got %d attempts in ten minutes, want %d to %d", sent, limit/2, limit+1)
	}
	f.now = f.now.Add(minWebhookEarlyRetryInterval)
	for _, d := range f.takeDueDeliveries() {
		f.respond(d, 502)
	}
	if _, wakeAt := f.dueDeliveries(f.node.State(), f.now); wakeAt.Sub(f.now) > webhookRetryDelays[4] {
		t.Errorf("backoff after ten minutes = %s, want at most 30m", wakeAt.Sub(f.now))
	}
}

// An event that the receiver rejects while accepting others is skipped after five days. The webhook
// stays enabled.
func TestRejectedEventDoesNotDisableWebhook(t *testing.T) {
	f := newWebhookFixture(t, "none")
	f.queueOneEventPerDomain(3)
	rejectedSeq := f.oldestQueuedSeq()
	skipped := false
	tries := 0
	for end := f.now.Add(webhookEventGiveUpTimeout + 2*time.Hour); f.now.Before(end); f.now = f.now.Add(time.Minute) {
		n := f.queuedThroughSeq
		if f.numQueued < 2 {
			// Keep other events flowing.
			f.emitEvents(1)
			f.queuedThroughSeq = n + 1
			f.queuesByDomain[state.ID{99}] = &domainEventQueue{eventSeqs: []uint64{f.queuedThroughSeq}}
			f.numQueued++
		}
		for _, d := range f.takeDueDeliveries() {
			status := 200
			if d.Event.Seq == rejectedSeq {
				status = 400
				tries++
			}
			f.applyResult(&d, WebhookDeliveryResult{Status: status}, f.now)
			skipped = skipped || d.givenUp
		}
	}
	if f.disableReason != "" || !skipped || f.oldestQueuedSeq() == rejectedSeq {
		t.Errorf("disableReason = %q, skipped = %v; want the webhook enabled and the event skipped", f.disableReason, skipped)
	}
	if tries > 200 {
		t.Errorf("the rejected event was sent %d times, want at most 200", tries)
	}
}

func TestStatusGoneDisablesWebhook(t *testing.T) {
	f := newWebhookFixture(t, "tenant.*")
	f.emitEvents(2)
	f.respond(f.takeDueDeliveries()[0], 410)
	if f.disableReason == "" || len(f.takeDueDeliveries()) != 0 {
		t.Errorf("after status 410: disableReason = %q, want a reason and no more deliveries", f.disableReason)
	}
}

// queueOneEventPerDomain queues one event for each of n domains.
func (f *webhookFixture) queueOneEventPerDomain(n int) {
	f.emitEvents(n)
	f.queuedThroughSeq, _ = f.node.State().AuditLog().Head()
	for i := range n {
		f.queuesByDomain[state.ID{byte(i + 1)}] = &domainEventQueue{eventSeqs: []uint64{f.queuedThroughSeq - uint64(n-1-i)}}
	}
	f.numQueued = n
}

// An event that the receiver rejects blocks only its own domain. A receiver that accepts nothing
// gets one event at a time, and all of them once it recovers.
func TestRejectedEventBlocksOnlyItsDomain(t *testing.T) {
	f := newWebhookFixture(t, "none")
	f.queueOneEventPerDomain(20)
	for _, d := range f.takeDueDeliveries() {
		status := 200
		if d.Event.Seq == f.oldestQueuedSeq() {
			status = 500
		}
		f.respond(d, status)
	}
	if got := len(f.takeDueDeliveries()); got != maxInFlightPerWebhook {
		t.Errorf("got %d deliveries besides the blocked domain, want %d", got, maxInFlightPerWebhook)
	}

	f = newWebhookFixture(t, "none")
	f.queueOneEventPerDomain(20)
	for _, d := range f.takeDueDeliveries() {
		f.respond(d, 502)
	}
	if !f.isDown() || len(f.takeDueDeliveries()) != 0 {
		t.Fatal("want the receiver to count as down, with no deliveries due, after it rejected all events")
	}
	for _, delay := range webhookRetryDelays[:3] {
		f.now = f.now.Add(delay)
		list := f.takeDueDeliveries()
		if len(list) != 1 {
			t.Fatalf("got %d deliveries to a receiver that is down, want 1", len(list))
		}
		f.respond(list[0], 502)
	}
	f.now = f.now.Add(webhookRetryDelays[3])
	f.respond(f.takeDueDeliveries()[0], 200)
	if got := len(f.takeDueDeliveries()); got != maxInFlightPerWebhook {
		t.Errorf("got %d deliveries after recovery, want %d", got, maxInFlightPerWebhook)
	}
}

func TestWebhookGetsBackupRestoreNoticeBeforeEvents(t *testing.T) {
	f := newWebhookFixture(t, "tenant.*")
	f.hook.RestoreNoticePending = true
	f.emitEvents(1)
	d := f.takeDueDeliveries()[0]
	if d.Event != nil || d.FirstMissingSeq != 0 || d.LastMissingSeq != f.hook.LastDeliveredSeq || len(f.takeDueDeliveries()) != 0 {
		t.Fatalf("first delivery after a restore = %+v, want only a restore notice", d)
	}
	f.respond(d, 500)
	if len(f.takeDueDeliveries()) != 0 {
		t.Error("a delivery started right after the restore notice failed, want none")
	}
	f.now = f.now.Add(webhookRetryDelays[0])
	f.respond(f.takeDueDeliveries()[0], 200)
	if cursor, ok := f.cursorToCommit(); !ok || !cursor.RestoreAnnounced {
		t.Errorf("cursorToCommit() = %+v, %t; want RestoreAnnounced, true", cursor, ok)
	}
	if list := f.takeDueDeliveries(); len(list) != 1 || list[0].Event == nil {
		t.Errorf("deliveries after the notice = %+v, want one event", list)
	}
}

// A receiver controls the names in its certificate, and thus part of the error text. The state
// machine must accept that text, or the webhook would never be disabled.
func TestWebhookDisableReasonIsSanitized(t *testing.T) {
	f := newWebhookFixture(t, "tenant.*")
	f.emitEvents(1)
	result := WebhookDeliveryResult{Failure: "x509:\ncertificate\x00 is valid for " + strings.Repeat("bücher.example, ", 100) + "\xff"}
	for end := f.now.Add(webhookEventGiveUpTimeout + 3*time.Hour); f.disableReason == "" && f.now.Before(end); f.now = f.now.Add(time.Minute) {
		for _, d := range f.takeDueDeliveries() {
			f.applyResult(&d, result, f.now)
		}
	}
	if rejection := apply.CheckDisplayText("disable", f.disableReason); rejection != nil || !strings.Contains(f.disableReason, "x509: certificate  is valid") {
		t.Errorf("CheckDisplayText() = %v for reason %q, want nil and the sanitized error", rejection, f.disableReason)
	}
}
