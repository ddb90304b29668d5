package api

import (
	"context"
	"iter"
	"net/http"
	"strconv"
)

// AddWebhook adds a webhook.
func (c *Client) AddWebhook(ctx context.Context, w NewWebhook, options ...Option) (CreatedWebhook, error) {
	return write[CreatedWebhook](ctx, c, http.MethodPost, v1("webhooks"), w, options)
}

// Webhook shows one.
func (c *Client) Webhook(ctx context.Context, id string) (Webhook, error) {
	return get[Webhook](ctx, c, v1("webhooks", id))
}

// Webhooks lists them.
func (c *Client) Webhooks(ctx context.Context) iter.Seq2[Webhook, error] {
	return list[Webhook](ctx, c, v1("webhooks"), nil)
}

// RemoveWebhook removes one.
func (c *Client) RemoveWebhook(ctx context.Context, id string, options ...Option) error {
	_, err := write[struct{}](ctx, c, http.MethodDelete, v1("webhooks", id), nil, options)
	return err
}

// TestWebhook sends a test message, and shows what came of it.
func (c *Client) TestWebhook(ctx context.Context, id string) (WebhookAttempt, error) {
	return control[WebhookAttempt](ctx, c, http.MethodPost, v1("webhooks", id, "test"), nil)
}

// ReplayWebhook has a webhook go on at once, behind the event after. nil: where it is.
func (c *Client) ReplayWebhook(ctx context.Context, id string, after *uint64, options ...Option) (Webhook, error) {
	if after != nil {
		options = append(options, func(c *call) { c.query.Set("after", strconv.FormatUint(*after, 10)) })
	}
	return write[Webhook](ctx, c, http.MethodPost, v1("webhooks", id, "replay"), nil, options)
}

// WebhookSecret shows a webhook's secret.
func (c *Client) WebhookSecret(ctx context.Context, id string) (WebhookSecret, error) {
	return get[WebhookSecret](ctx, c, v1("webhooks", id, "secret"))
}

// RotateWebhookSecret gives a webhook another secret.
func (c *Client) RotateWebhookSecret(ctx context.Context, id string, options ...Option) (WebhookSecret, error) {
	return write[WebhookSecret](ctx, c, http.MethodPost, v1("webhooks", id, "secret"), nil, options)
}
