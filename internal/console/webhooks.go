package console

import (
	"strconv"
	"time"

	"authd/api"
)

// webhookRow is a webhook as the console shows it.
type webhookRow struct {
	api.Webhook
	Path    string
	Badge   badge
	Message string
}

func (v *visit) webhookOf(w api.Webhook) webhookRow {
	row := webhookRow{Webhook: w, Path: "/webhooks/" + w.ID, Badge: badge{"good", "Works"}, Message: "The receiver has all events up to number " + strconv.FormatUint(w.After, 10) + "."}
	switch {
	case w.DisabledReason != "":
		row.Badge, row.Message = badge{"bad", "Disabled"}, "It gets no more events: "+w.DisabledReason+"."
	case w.FailingSince != nil:
		row.Badge, row.Message = badge{"warn", "Fails"}, "The receiver has rejected events since "+when(v.now, *w.FailingSince)+"."
	}
	return row
}

// webhookRows are the webhooks that the token may change.
func (v *visit) webhookRows() (rows []webhookRow, err error) {
	all, err := first(v.Webhooks(v.ctx), 500)
	for _, w := range all {
		rows = append(rows, v.webhookOf(w))
	}
	return rows, err
}

func (v *visit) webhooks() error {
	rows, err := v.webhookRows()
	if err != nil {
		return err
	}
	return v.show("/audit", "webhooks", rows)
}

// webhookPage is one webhook with its last tries.
type webhookPage struct {
	webhookRow
	Now time.Time
}

func (v *visit) webhook() error {
	w, err := v.Client.Webhook(v.ctx, v.r.PathValue("id"))
	if err != nil {
		return err
	}
	return v.show("/audit", "webhook", webhookPage{v.webhookOf(w), v.now})
}

// testWebhook sends a test message, and shows what the receiver answered.
func (v *visit) testWebhook() error {
	a, err := v.TestWebhook(v.ctx, v.r.PathValue("id"))
	if err != nil {
		return err
	}
	result := "The receiver accepted the test message."
	if a.Status == 0 {
		result = "The test message got no answer: " + a.Problem + "."
	} else if !a.OK {
		result = "The receiver answered the test message with status " + strconv.Itoa(a.Status) + ". It must be from 200 to 299."
	}
	v.showResult(a.OK, result)
	return v.webhook()
}

// replayWebhook has a webhook go on at once.
func (v *visit) replayWebhook() error {
	w, err := v.ReplayWebhook(v.ctx, v.r.PathValue("id"), nil)
	if err != nil {
		return err
	}
	return v.goTo("/webhooks/"+w.ID, "replayed")
}
