package console

import (
	"strconv"
	"time"

	"authd/api"
)

// A webhookRow is the table row for a webhook.
type webhookRow struct {
	api.Webhook
	Path    string
	Badge   badge
	Message string
}

func (req *request) newWebhookRow(w api.Webhook) webhookRow {
	row := webhookRow{Webhook: w, Path: "/webhooks/" + w.ID, Badge: badge{"good", "Healthy"}, Message: "Events are delivered through sequence number " + strconv.FormatUint(w.DeliveredThroughSeq, 10) + "."}
	switch {
	case w.DisabledReason != "":
		row.Badge = badge{"bad", "Disabled"}
		row.Message = "Delivery has stopped: " + w.DisabledReason + "."
	case w.FailingSince != nil:
		row.Badge = badge{"warn", "Failing"}
		row.Message = "Deliveries have been failing since " + formatDayWithTimeIfToday(req.now, *w.FailingSince) + "."
	}
	return row
}

// webhookRows returns the rows for the webhooks that the token may manage.
func (req *request) webhookRows() (rows []webhookRow, err error) {
	list, err := collectUpTo(req.ListWebhooks(req.ctx), 500)
	for _, w := range list {
		rows = append(rows, req.newWebhookRow(w))
	}
	return rows, err
}

func (req *request) serveWebhooks() error {
	rows, err := req.webhookRows()
	if err != nil {
		return err
	}
	return req.render("/audit", "webhooks", rows)
}

// A webhookPage is the data of the page that shows a webhook and its recent delivery attempts.
type webhookPage struct {
	webhookRow
	Now time.Time
}

func (req *request) serveWebhook() error {
	w, err := req.Client.GetWebhook(req.ctx, req.r.PathValue("id"))
	if err != nil {
		return err
	}
	return req.render("/audit", "webhook", webhookPage{req.newWebhookRow(w), req.now})
}

// serveTestWebhook sends a test message and shows the receiver's response.
func (req *request) serveTestWebhook() error {
	attempt, err := req.TestWebhook(req.ctx, req.r.PathValue("id"))
	if err != nil {
		return err
	}
	result := "The receiver accepted the test message."
	if attempt.HTTPStatus == 0 {
		result = "The test message got no response: " + attempt.Error + "."
	} else if !attempt.Accepted {
		result = "The receiver responded to the test message with status " + strconv.Itoa(attempt.HTTPStatus) + ". Only a 2xx status counts as delivered."
	}
	req.setNoticeOrWarning(attempt.Accepted, result)
	return req.serveWebhook()
}

// serveResumeWebhook resumes a webhook's deliveries immediately.
func (req *request) serveResumeWebhook() error {
	w, err := req.ReplayWebhook(req.ctx, req.r.PathValue("id"), nil)
	if err != nil {
		return err
	}
	return req.redirect("/webhooks/"+w.ID, "replayed")
}
