package accounts

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"authd/cluster/state/apply"
)

func TestWebhooksThatCannotBe(t *testing.T) {
	w := newWorld(t)
	good := Webhook{ID: "h1", URL: "https://hooks.example/"}
	for field, change := range map[string]func(*Webhook){
		"id":       func(h *Webhook) { h.ID = "H 1" },
		"url":      func(h *Webhook) { h.URL = strings.Repeat("x", maxWebhookURL+1) },
		"types":    func(h *Webhook) { h.Types = slices.Repeat([]string{"domain.*"}, maxWebhookTypes+1) },
		"types[0]": func(h *Webhook) { h.Types = []string{""} },
		"note":     func(h *Webhook) { h.Note = "a\nb" },
		"after":    func(h *Webhook) { h.After = 1 << 40 },
	} {
		h := good
		change(&h)
		w.MustReject(AddWebhook{h}, apply.KindInvalid, field)
	}
	stranger := good
	stranger.Tenant = "nobody"
	w.MustReject(AddWebhook{stranger}, apply.KindNotFound, "tenant")
	w.MustApply(AddWebhook{good})
	w.MustReject(AddWebhook{good}, apply.KindConflict, "id")
	for i := range maxTenantWebhooks {
		if i == maxUnprovenWebhooks {
			w.MustReject(AddWebhook{Webhook{ID: "own-early", URL: good.URL, Tenant: "acme"}}, apply.KindConflict, "tenant")
			w.trusted("acme")
		}
		w.MustApply(AddWebhook{Webhook{ID: fmt.Sprint("own-", i), URL: good.URL, Tenant: "acme"}})
	}
	w.MustReject(AddWebhook{Webhook{ID: "own-more", URL: good.URL, Tenant: "acme"}}, apply.KindConflict, "tenant")
	for _, c := range []any{RemoveWebhook{"x"}, RotateWebhookSecret{"x", 1}, SetWebhook{ID: "x"}} {
		w.MustReject(c, apply.KindNotFound, "id")
	}
}

// trusted has an admin say that a tenant is no stranger.
func (w *world) trusted(tenant string) {
	w.MustApply(PatchTenant{ID: tenant, MaxChanges: new(uint32(DefaultTenantChanges))})
}

// Somebody has hundreds of accounts, and as many webhooks as they may have.
func TestWebhooksOfManyAccountsLeaveRoom(t *testing.T) {
	if testing.Short() {
		t.Skip("skipping slow test in short mode")
	}
	w := newWorld(t)
	add := func(id, tenant string) AddWebhook {
		return AddWebhook{Webhook{ID: id, URL: "https://hooks.example/", Tenant: tenant}}
	}
	for i := range allUnprovenWebhooks / maxUnprovenWebhooks {
		tenant := fmt.Sprint("free", i)
		w.MustApply(AddTenant{ID: tenant, Name: tenant})
		for n := range maxUnprovenWebhooks {
			w.MustApply(add(fmt.Sprint(tenant, "-", n), tenant))
		}
	}
	w.MustReject(AddWebhook{Webhook{ID: "customer", URL: "https://hooks.example/", Tenant: "acme"}}, apply.KindConflict, "tenant")
	w.trusted("acme")
	w.MustApply(add("customer", "acme"))
	for i := 0; len(w.a.Webhooks()) < MaxWebhooks-platformWebhooks; i++ {
		tenant := fmt.Sprint("more", i)
		w.MustApply(AddTenant{ID: tenant, Name: tenant})
		w.trusted(tenant)
		w.MustApply(add(tenant, tenant))
	}
	w.trusted("zeta")
	w.MustReject(AddWebhook{Webhook{ID: "one-more", URL: "https://hooks.example/", Tenant: "zeta"}}, apply.KindConflict, "id")
	w.MustApply(AddWebhook{Webhook{ID: "platform", URL: "https://hooks.example/"}})
}

// The leader notes late what it has delivered. That must not undo what a person said meanwhile.
func TestAWebhooksPlaceMovesOn(t *testing.T) {
	w := newWorld(t)
	w.Events = make([]string, 10)
	last := w.LastEventSeq()
	w.MustApply(AddWebhook{Webhook{ID: "h1", URL: "https://hooks.example/", After: 2}})
	require := func(after uint64, failing int64) {
		t.Helper()
		if h, _ := w.a.Webhook("h1"); h.After != after || h.FailingSince != failing {
			t.Errorf("it is behind %d, failing since %d; want %d and %d", h.After, h.FailingSince, after, failing)
		}
	}
	note := func(p WebhookCursor) bool {
		t.Helper()
		p.ID = "h1"
		return w.MustApply(RecordDeliveries{[]WebhookCursor{{ID: "gone"}, p}})
	}
	note(WebhookCursor{After: 4, FailingSince: 9})
	require(4, 9)
	if note(WebhookCursor{After: 4, FailingSince: 9}) || note(WebhookCursor{After: 3}) || note(WebhookCursor{After: last + 100}) {
		t.Error("a place of before, the same, or one that is not yet was taken")
	}
	w.MustApply(SetWebhook{ID: "h1", After: new(uint64(1))})
	require(1, 0)
	note(WebhookCursor{After: 5})
	require(1, 0)
	if w.MustApply(SetWebhook{ID: "h1", DisableReason: "it fails"}) {
		t.Error("the leader disabled what somebody had go on meanwhile")
	}
	w.MustApply(SetWebhook{ID: "h1", DisableReason: "it fails", Revision: 1})
	if h, _ := w.a.Webhook("h1"); h.DisabledReason != "it fails" || h.After != 1 {
		t.Errorf("disabled: %+v", h)
	}
	w.MustApply(SetWebhook{ID: "h1"})
	if h, _ := w.a.Webhook("h1"); h.DisabledReason != "" || h.After != 1 {
		t.Errorf("resumed: %+v", h)
	}
	w.MustApply(RotateWebhookSecret{"h1", 1})
	if w.MustApply(RotateWebhookSecret{"h1", 1}) {
		t.Error("a request that came twice rotated twice")
	}
}
