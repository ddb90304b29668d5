package main

import (
	"cmp"
	"context"
	"encoding/json"
	"io"
	"net/http"
	"time"

	"authd/api"
)

// serveWebhook handles an event from authd, which retries unless the status is 2xx.
func (h *helpdesk) serveWebhook(w http.ResponseWriter, r *http.Request) {
	var event api.WebhookMessage
	body, err := io.ReadAll(r.Body)
	if err != nil || h.webhook.Verify(body, r.Header) != nil || json.Unmarshal(body, &event) != nil {
		http.Error(w, "invalid webhook", http.StatusBadRequest)
		return
	}
	if err := h.handleEvent(r.Context(), r.Header.Get("Webhook-Id"), event); err != nil {
		writeError(w, err)
	}
}

func (h *helpdesk) handleEvent(ctx context.Context, eventID string, event api.WebhookMessage) error {
	if d := event.Data.Domain; d != nil {
		return h.domainChanged(ctx, eventID, *d, event.Data.SetupURL)
	}
	if event.Data.DomainID == "" && event.Type != api.EventsMissed {
		return nil
	}
	// Either the tenant's domain was too large to attach, or events of all tenants were lost.
	for d, err := range h.authd.ListDomains(ctx, api.DomainFilter{Tenant: event.Data.Tenant}) {
		if err == nil {
			err = h.domainChanged(ctx, eventID, d, "")
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// domainChanged records the status of d, and tells its customer if they must act or are done.
func (h *helpdesk) domainChanged(ctx context.Context, eventID string, d api.Domain, setupURL string) error {
	c, err := customers.load(h.db, d.Tenant)
	if err != nil || c.ID == "" || c.ID == h.ownTenant {
		return err
	}
	canSend := d.CanSend
	if d.State == api.DomainDeleting { // as before the domain was added
		d.Status = ""
		canSend = false
	}
	// Let the next message follow the change. The node that answers may learn of it a moment later.
	for deadline := time.Now().Add(time.Second); time.Now().Before(deadline); time.Sleep(100 * time.Millisecond) {
		sender, err := h.senders.get(ctx, c, true)
		isApproved := sender.Action == api.ActionSend
		if err != nil || isApproved == canSend {
			break
		}
	}
	return h.db.update(func(tx *txn) error {
		if !isFirst(tx, "event "+eventID+" "+d.ID, 7*day) {
			return nil // a retry or a replay
		}
		c, _ := customers.get(tx, d.Tenant)
		isNew := d.Status != c.DomainStatus
		hasStopped := c.DomainCanSend && !canSend
		switch {
		case d.Status == api.StatusNeedsCustomer && (isNew || hasStopped):
			var text string
			for _, p := range d.Problems {
				if p.Responsible == api.ResponsibleCustomer && p.Severity != api.SeverityTip {
					text += p.Summary() + " " + p.Remedy + "\n\n"
				}
			}
			h.notify(tx, c, "Your domain needs your attention", text+cmp.Or(setupURL, "See your account page."))
		case d.Status == api.StatusReady && isNew:
			h.notify(tx, c, "Your domain is ready", "Your mail now comes from "+c.Address+".")
		}
		c.DomainStatus = d.Status
		c.DomainCanSend = canSend
		customers.put(tx, c.ID, c)
		return nil
	})
}

// notify writes to a customer. An unconfirmed address gets nothing, because it may be a stranger's.
func (h *helpdesk) notify(tx *txn, c customer, subject, body string) {
	if c.Confirmed {
		logError("notify "+c.ID, h.enqueue(tx, h.ownTenant, c.Address, subject, body))
	}
}
