package leader

import (
	"context"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"authd/api"
	"authd/cluster/state/accounts"
	"authd/cluster/state/audit"
	"authd/internal/leader/webhook"
)

// A webhookFixture is a sender with a fake clock and receiver.
type webhookFixture struct {
	*webhookSender
	node    *fakeNode
	now     time.Time
	respond func(WebhookDelivery) webhook.Result
	got     []WebhookDelivery
}

func newWebhookFixture(t *testing.T) *webhookFixture {
	f := &webhookFixture{now: time.Unix(1_800_000_000, 0)}
	f.respondWith(http.StatusOK)
	var mu sync.Mutex
	l, n := newTestLeader(t, func(c *Config) {
		c.Now = func() time.Time { return f.now }
		c.DeliverWebhook = func(_ context.Context, d WebhookDelivery) webhook.Result {
			mu.Lock()
			defer mu.Unlock()
			f.got = append(f.got, d)
			return f.respond(d)
		}
	})
	h := accounts.Webhook{ID: "h1", URL: "https://hooks.example/"}
	n.apply(accounts.AddWebhook{Webhook: h})
	f.node = n
	f.webhookSender = newWebhookSender(l.term.Load(), h)
	return f
}

func (f *webhookFixture) respondWith(status int) {
	f.respond = func(WebhookDelivery) webhook.Result { return webhook.Result{Status: status} }
}

// emit appends an event to the fixture's own audit log, and returns its number.
func (f *webhookFixture) emit(eventType string, domain int) uint64 {
	e := &audit.Event{Type: eventType, DomainID: fmt.Sprint(domain), Data: []byte("{}")}
	f.node.State().AuditLog().Add(e)
	return e.Seq
}

// runFor returns the deliveries from now until just before d has passed.
func (f *webhookFixture) runFor(d time.Duration) []WebhookDelivery {
	f.got = nil
	for end := f.now.Add(d); f.now.Before(end); f.now = f.now.Add(minWebhookBackoff) {
		for f.sendBatch(f.node.State()) {
		}
	}
	return f.got
}

func TestWebhookCatchesUpInOrderAfterOutage(t *testing.T) {
	f := newWebhookFixture(t)
	const numEvents = maxWebhookQueueLen + 100
	var last uint64
	for i := range numEvents {
		f.emit(string(api.ObjectKey), i%20)
		last = f.emit(api.EventDomainUpdated, i%20)
	}
	f.respondWith(http.StatusBadGateway)
	if n := len(f.runFor(minWebhookBackoff)); n != maxWebhookBatchSize || f.progress.FailingSince == 0 {
		t.Errorf("a dead receiver got %d requests, progress = %+v; want one batch and a failure", n, f.progress)
	}
	f.runFor(time.Hour)
	f.respondWith(http.StatusNoContent)
	got := f.runFor(maxWebhookBackoff + minWebhookBackoff)
	newest := map[string]uint64{}
	for _, d := range got {
		if d.Event.Seq <= newest[d.Event.DomainID] {
			t.Fatalf("event %d arrived after event %d", d.Event.Seq, newest[d.Event.DomainID])
		}
		newest[d.Event.DomainID] = d.Event.Seq
	}
	if len(got) != numEvents || f.progress.LastDeliveredSeq != last || f.progress.FailingSince != 0 {
		t.Errorf("delivered %d events, progress = %+v; want %d, through %d", len(got), f.progress, numEvents, last)
	}
	if len(f.attempts) != maxWebhookAttempts || !f.attempts[0].Accepted {
		t.Errorf("attempts = %+v, want the last %d", f.attempts, maxWebhookAttempts)
	}
}

func TestRejectedEventBlocksOnlyItsDomainForFiveDays(t *testing.T) {
	f := newWebhookFixture(t)
	rejected := f.emit(api.EventDomainAdded, 1)
	f.emit(api.EventDomainUpdated, 1)
	f.respond = func(d WebhookDelivery) webhook.Result {
		if d.Event != nil && d.Event.Seq == rejected {
			return webhook.Result{Status: http.StatusBadRequest}
		}
		return webhook.Result{Status: http.StatusOK}
	}
	id := f.runFor(time.Hour)[0].ID
	others := func(list []WebhookDelivery) []WebhookDelivery {
		return slices.DeleteFunc(list, func(d WebhookDelivery) bool { return d.ID == id })
	}
	other := f.emit(api.EventDomainAdded, 2)
	if got := others(f.runFor(minWebhookBackoff)); len(got) != 1 || got[0].Event.Seq != other {
		t.Fatalf("got %d other deliveries, want only the other domain's event", len(got))
	}
	got := f.runFor(webhookGiveUpTimeout - 2*time.Hour)
	if n := len(got); n > int(webhookGiveUpTimeout/maxWebhookBackoff) || len(others(got)) > 0 {
		t.Errorf("got %d deliveries, want only retries with a backoff", n)
	}
	if f.progress.LastDeliveredSeq >= rejected {
		t.Errorf("progress = %+v, want a cursor before event %d", f.progress, rejected)
	}
	got = others(f.runFor(2 * time.Hour))
	want := api.MissedEvents{FirstSeq: rejected, LastSeq: other}
	if len(got) != 1 || *got[0].Missed != want || f.progress.LastDeliveredSeq != other {
		t.Errorf("got %d deliveries, progress = %+v; want the notice %+v", len(got), f.progress, want)
	}
}

func TestWebhookHonorsRetryAfter(t *testing.T) {
	for _, retryAfter := range []time.Duration{2 * time.Minute, time.Hour} {
		f := newWebhookFixture(t)
		f.emit(api.EventDomainAdded, 1)
		f.respond = func(WebhookDelivery) webhook.Result { return webhook.Result{Status: 429, RetryAfter: retryAfter} }
		f.sendBatch(f.node.State())
		f.respondWith(http.StatusOK)
		f.emit(api.EventDomainAdded, 2)
		got := []int{
			len(f.runFor(maxWebhookPause)),
			len(f.runFor(min(retryAfter, maxWebhookBackoff) - maxWebhookPause)),
			len(f.runFor(minWebhookBackoff)),
		}
		if want := []int{0, 1, 1}; !slices.Equal(got, want) {
			t.Errorf("Retry-After %s: deliveries = %v, want %v", retryAfter, got, want)
		}
	}
}

func TestStatusGoneDisablesWebhook(t *testing.T) {
	f := newWebhookFixture(t)
	f.emit(api.EventDomainAdded, 1)
	f.respondWith(http.StatusGone)
	got := f.runFor(time.Hour)
	f.node.apply(f.progress)
	if h, _ := f.node.State().Accounts().Webhook("h1"); len(got) != 1 || h.DisabledReason == "" {
		t.Errorf("got %d deliveries to %+v, want one, and the webhook disabled", len(got), h)
	}
}

func TestWebhookNoticesPrecedeEvents(t *testing.T) {
	f := newWebhookFixture(t)
	f.hook.RestoreNoticePending = true
	f.webhookSender = newWebhookSender(f.term, f.hook)
	for range audit.MaxEvents {
		f.emit(string(api.ObjectKey), 1)
	}
	last := f.emit(api.EventDomainAdded, 1)
	f.respondWith(http.StatusBadGateway)
	if got := f.runFor(minWebhookBackoff); len(got) != 1 || f.progress.RestoreAnnounced {
		t.Fatalf("got %d deliveries, progress = %+v; want one failed notice", len(got), f.progress)
	}
	f.respondWith(http.StatusOK)
	got := f.runFor(time.Minute)
	if len(got) != 3 || !f.progress.RestoreAnnounced {
		t.Fatalf("got %d deliveries, progress = %+v; want two notices and an event", len(got), f.progress)
	}
	evicted := api.MissedEvents{FirstSeq: 1, LastSeq: last - audit.MaxEvents}
	if !got[0].Missed.CausedByRestore || *got[1].Missed != evicted || got[2].Event.Seq != last {
		t.Errorf("notices = %+v, %+v; want the restore and %+v", got[0].Missed, got[1].Missed, evicted)
	}
}

func TestWebhookCursorPassesUnsubscribedEvents(t *testing.T) {
	f := newWebhookFixture(t)
	var last uint64
	for range maxWebhookCursorLag {
		last = f.emit(string(api.ObjectKey), 1)
	}
	if got := f.runFor(time.Minute); len(got) != 0 || f.progress.LastDeliveredSeq != last {
		t.Errorf("got %d deliveries, progress = %+v; want none, through %d", len(got), f.progress, last)
	}
}

func TestRejectedTenantEventBlocksOnlyItsTenant(t *testing.T) {
	now := time.Now()
	s := &webhookSender{queue: []*webhookMessage{
		{id: "rejected", event: &audit.Event{Tenant: "acme"}, retryAt: now.Add(time.Minute)},
		{id: "same tenant", event: &audit.Event{Tenant: "acme"}},
		{id: "domain", event: &audit.Event{Tenant: "acme", DomainID: "1"}},
		{id: "other tenant", event: &audit.Event{Tenant: "globex"}},
		{id: "platform", event: &audit.Event{}},
	}}
	var got []string
	for _, m := range s.due(now) {
		got = append(got, m.id)
	}
	if want := []string{"domain", "other tenant", "platform"}; !slices.Equal(got, want) {
		t.Errorf("due() = %q, want %q", got, want)
	}
}

func TestWebhookRetriesBackOffAndKeepTheirID(t *testing.T) {
	f := newWebhookFixture(t)
	f.emit(api.EventDomainAdded, 1)
	start := f.now
	var got []int
	f.respond = func(WebhookDelivery) webhook.Result {
		got = append(got, int(f.now.Sub(start).Seconds()))
		return webhook.Result{Status: http.StatusInternalServerError}
	}
	list := f.runFor(20 * time.Minute)
	if want := []int{0, 5, 15, 35, 75, 155, 315, 615, 915}; !slices.Equal(got, want) {
		t.Errorf("attempts after %d seconds, want %d", got, want)
	}
	for _, d := range list {
		// A dot separates the ID from the rest of the signed text.
		if d.ID != list[0].ID || strings.Contains(d.ID, ".") {
			t.Errorf("ID = %s, want %s as in the first attempt, without a dot", d.ID, list[0].ID)
		}
	}
}

func TestRetryAfterIsNotCutShort(t *testing.T) {
	f := newWebhookFixture(t)
	delayed := f.emit(api.EventDomainAdded, 1)
	f.emit(api.EventDomainAdded, 2)
	f.respond = func(d WebhookDelivery) webhook.Result {
		if d.Event.Seq == delayed {
			return webhook.Result{Status: http.StatusServiceUnavailable, RetryAfter: 3 * time.Minute}
		}
		return webhook.Result{Status: http.StatusOK}
	}
	f.sendBatch(f.node.State())
	f.respondWith(http.StatusOK)
	f.emit(api.EventDomainUpdated, 1)
	if n := len(f.runFor(3 * time.Minute)); n != 0 {
		t.Errorf("got %d deliveries during Retry-After, want 0", n)
	}
	if n := len(f.runFor(minWebhookBackoff)); n != 2 {
		t.Errorf("got %d deliveries after Retry-After, want 2", n)
	}
}

func TestRetryAfterDoesNotStallFullWebhook(t *testing.T) {
	f := newWebhookFixture(t)
	var last uint64
	for range maxWebhookQueueLen + 10 {
		last = f.emit(api.EventDomainUpdated, 1)
	}
	f.respond = func(WebhookDelivery) webhook.Result { return webhook.Result{Status: 429, RetryAfter: time.Hour} }
	f.sendBatch(f.node.State())
	if len(f.queue) != maxWebhookQueueLen {
		t.Errorf("%d events are queued, want %d", len(f.queue), maxWebhookQueueLen)
	}
	f.respondWith(http.StatusOK)
	f.runFor(maxWebhookBackoff + minWebhookBackoff)
	if f.progress.LastDeliveredSeq != last {
		t.Errorf("progress = %+v, want all events through %d delivered", f.progress, last)
	}
}

func TestNewEventsDoNotFloodDeadReceiver(t *testing.T) {
	f := newWebhookFixture(t)
	f.respondWith(http.StatusBadGateway)
	for i := range 600 {
		f.emit(api.EventDomainAdded, i)
		f.sendBatch(f.node.State())
		f.now = f.now.Add(100 * time.Millisecond)
	}
	limit := maxWebhookBatchSize * int(time.Minute/minWebhookBackoff)
	if n := len(f.got); n < limit/2 || n > limit {
		t.Errorf("got %d attempts in a minute, want %d to %d", n, limit/2, limit)
	}
}
