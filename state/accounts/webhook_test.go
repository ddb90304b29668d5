package accounts

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"authd/api"
	"authd/state/apply"
)

func TestAddWebhookValidation(t *testing.T) {
	f := newFixture(t)
	valid := Webhook{ID: "h1", URL: "https://hooks.example/"}
	for field, change := range map[string]func(*Webhook){
		"id":              func(h *Webhook) { h.ID = "H 1" },
		"url":             func(h *Webhook) { h.URL = strings.Repeat("x", maxWebhookURLLen+1) },
		"event_types":     func(h *Webhook) { h.Types = slices.Repeat([]string{"domain.*"}, maxWebhookEventTypes+1) },
		"event_types[0]":  func(h *Webhook) { h.Types = []string{""} },
		"note":            func(h *Webhook) { h.Note = "a\nb" },
		"start_after_seq": func(h *Webhook) { h.LastDeliveredSeq = 1 << 40 },
	} {
		h := valid
		change(&h)
		f.MustReject(AddWebhook{h}, apply.KindInvalid, field)
	}
	f.MustApply(AddWebhook{valid})
	f.MustReject(AddWebhook{valid}, apply.KindConflict, "id")
	for i := range MaxWebhooks - 1 {
		f.MustApply(AddWebhook{Webhook{ID: fmt.Sprint("more-", i), URL: valid.URL}})
	}
	f.MustReject(AddWebhook{Webhook{ID: "last", URL: valid.URL}}, apply.KindConflict, "id", "limit")
	for _, c := range []any{RemoveWebhook{"x"}, ReplayWebhook{ID: "x"}} {
		f.MustReject(c, apply.KindNotFound, "id")
	}
}

// The leader records deliveries with a delay. That must not undo a change that an operator made in
// the meantime.
func TestWebhookCursorIgnoresStaleProgress(t *testing.T) {
	f := newFixture(t)
	f.Events = make([]api.Change, 10)
	last := f.LastEventSeq()
	f.MustApply(AddWebhook{Webhook{ID: "h1", URL: "https://hooks.example/", LastDeliveredSeq: 2}})
	checkCursor := func(after uint64, failing int64) {
		t.Helper()
		if h, _ := f.accounts.Webhook("h1"); h.LastDeliveredSeq != after || h.FailingSince != failing {
			t.Errorf("After = %d and FailingSince = %d, want %d and %d",
				h.LastDeliveredSeq, h.FailingSince, after, failing)
		}
	}
	record := func(cursor RecordDeliveries) bool {
		t.Helper()
		cursor.ID = "h1"
		return f.MustApply(cursor)
	}
	record(RecordDeliveries{LastDeliveredSeq: 4, FailingSince: 9})
	checkCursor(4, 9)
	if record(RecordDeliveries{LastDeliveredSeq: 4, FailingSince: 9}) {
		t.Error("RecordDeliveries accepted an unchanged cursor")
	}
	if record(RecordDeliveries{LastDeliveredSeq: 3}) {
		t.Error("RecordDeliveries accepted an earlier cursor")
	}
	if record(RecordDeliveries{LastDeliveredSeq: last + 100}) {
		t.Error("RecordDeliveries accepted a future cursor")
	}
	f.MustApply(ReplayWebhook{ID: "h1", After: new(uint64(1))})
	checkCursor(1, 0)
	record(RecordDeliveries{LastDeliveredSeq: 5})
	checkCursor(1, 0)
	if record(RecordDeliveries{LastDeliveredSeq: 1, Gone: true}) {
		t.Error("RecordDeliveries with a stale revision disabled the webhook")
	}
	record(RecordDeliveries{LastDeliveredSeq: 1, Gone: true, Revision: 1})
	if h, _ := f.accounts.Webhook("h1"); h.DisabledReason == "" || h.LastDeliveredSeq != 1 {
		t.Errorf("after disabling: webhook = %+v, want it disabled with After = 1", h)
	}
	f.MustApply(ReplayWebhook{ID: "h1"})
	if h, _ := f.accounts.Webhook("h1"); h.DisabledReason != "" || h.LastDeliveredSeq != 1 {
		t.Errorf("after resuming: webhook = %+v, want it enabled with After = 1", h)
	}
}

func TestGoneWebhookKeepsFailingAfterRestore(t *testing.T) {
	restored := &Accounts{webhooks: []Webhook{{ID: "h", FailingSince: 5, DisabledReason: "410 Gone"}}}
	restored.DisableWebhooks(0, 9)
	if got := restored.webhooks[0].FailingSince; got != 5 {
		t.Errorf("FailingSince = %d, want 5, so that the issue remains", got)
	}
}
