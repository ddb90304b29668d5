package main

import (
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/json"
	"fmt"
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

// handleEvent stores nothing about a domain, so events may come in any order. An application that
// keeps a copy of the attached state must compare versions, as the guide explains.
func (h *helpdesk) handleEvent(ctx context.Context, eventID string, event api.WebhookMessage) error {
	if event.Type == api.EventsMissed {
		for d, err := range h.authd.ListDomains(ctx, api.DomainFilter{AllTenants: true, NeedsRepair: true}) {
			if err == nil {
				err = h.askForRepair(d, "", "")
			}
			if err != nil {
				return err
			}
		}
	}
	d := event.Data.Domain
	if d == nil {
		return nil
	}
	h.refreshSender(ctx, *d)
	if event.Type == api.EventDomainNeedsRepair && d.NeedsRepair {
		return h.askForRepair(*d, eventID, event.Data.SetupURL)
	}
	return nil
}

// refreshSender lets the next message follow a change of d, without waiting for the cache to expire.
func (h *helpdesk) refreshSender(ctx context.Context, d api.Domain) {
	c, err := customers.load(h.db, d.Tenant)
	if err != nil || c.ID == "" {
		return
	}
	// The node that answers may learn of the change a moment later.
	for deadline := time.Now().Add(time.Second); time.Now().Before(deadline); time.Sleep(100 * time.Millisecond) {
		sender, err := h.senders.get(ctx, c, true)
		isApproved := sender.Action == api.ActionSend
		if err != nil || isApproved == d.CanSend {
			return
		}
	}
}

// askForRepair tells the customer what to do, once for each event. Without an event, it skips a
// customer who was told the same in the last week.
func (h *helpdesk) askForRepair(d api.Domain, eventID, setupURL string) error {
	text := "Your mail still comes from your domain.\n\n"
	if !d.CanSend {
		text = "Your mail cannot come from your domain until you repair it.\n\n"
	}
	for _, p := range d.Problems {
		if p.Responsible == api.ResponsibleCustomer && p.Severity != api.SeverityTip {
			text += p.Summary() + " " + p.Remedy + "\n\n"
		}
	}
	return h.db.update(func(tx *txn) error {
		isNew := isFirst(tx, fmt.Sprintf("repair %s %x", d.ID, sha256.Sum256([]byte(text))), 7*day)
		if eventID != "" {
			isNew = isFirst(tx, "event "+eventID, 7*day)
		}
		if c, ok := customers.get(tx, d.Tenant); ok && isNew && c.ID != h.ownTenant {
			link := cmp.Or(setupURL, `Press "Set up your domain" on your account page.`)
			h.notify(tx, c, "Your domain needs your attention", text+link)
		}
		return nil
	})
}

// notify writes to a customer.
func (h *helpdesk) notify(tx *txn, c customer, subject, body string) {
	logError("notify "+c.ID, h.enqueue(tx, h.ownTenant, c.Address, subject, body))
}
