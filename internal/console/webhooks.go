package console

import (
	"strconv"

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
	Commands []command
}

func (req *request) serveWebhook() error {
	w, err := req.Client.GetWebhook(req.ctx, req.r.PathValue("id"))
	if err != nil {
		return err
	}
	return req.render("/audit", "webhook", webhookPage{req.newWebhookRow(w), webhookCommands(w)})
}
