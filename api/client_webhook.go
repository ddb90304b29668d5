package api

import (
	"context"
	"net/http"
	"strconv"
)

// AddWebhook creates a webhook and returns it with its secret.
func (c *Client) AddWebhook(ctx context.Context, w NewWebhook, options ...RequestOption) (CreatedWebhook, error) {
	return doWrite[CreatedWebhook](ctx, c, http.MethodPost, v1Path("webhooks"), w, options)
}

// GetWebhook returns the webhook with the given ID.
func (c *Client) GetWebhook(ctx context.Context, id string) (Webhook, error) {
	return doGet[Webhook](ctx, c, v1Path("webhooks", id))
}

// ListWebhooks returns all webhooks.
func (c *Client) ListWebhooks(ctx context.Context) ([]Webhook, error) {
	list, err := doGet[WebhookList](ctx, c, v1Path("webhooks"))
	return list.Items, err
}

// DeleteWebhook removes the webhook with the given ID.
func (c *Client) DeleteWebhook(ctx context.Context, id string, options ...RequestOption) error {
	_, err := doWrite[struct{}](ctx, c, http.MethodDelete, v1Path("webhooks", id), nil, options)
	return err
}

// TestWebhook sends a test message to a webhook and returns the result of the delivery attempt.
func (c *Client) TestWebhook(ctx context.Context, id string) (WebhookAttempt, error) {
	return doControlRequest[WebhookAttempt](ctx, c, http.MethodPost, v1Path("webhooks", id, "test"), nil)
}

// ReplayWebhook resumes delivery immediately, starting after the event with sequence number after.
// If after is nil, delivery continues from the webhook's current position.
func (c *Client) ReplayWebhook(ctx context.Context, id string, after *uint64, options ...RequestOption) (Webhook, error) {
	if after != nil {
		options = append(options, func(r *request) { r.query.Set("after", strconv.FormatUint(*after, 10)) })
	}
	return doWrite[Webhook](ctx, c, http.MethodPost, v1Path("webhooks", id, "replay"), nil, options)
}
