package main

import (
	"strings"
	"time"

	"authd/api"
)

const (
	receiptLifetime = 30 * day

	// A customer is suspended above either rate, but only once minReports recipients are affected.
	maxBouncePercent    = 5
	maxComplaintPercent = 0.3
	minReports          = 5
)

// A receipt records who sent a message to whom. Reports are never trusted to say that.
type receipt struct {
	Tenant, To string
	Expires    time.Time
}

type reportKind string

const (
	bounce    reportKind = "bounce"
	complaint reportKind = "complaint"
)

// suppressionKey includes the tenant, so that one customer cannot block another's mail. It keeps
// a "+tag", because anyone can make up a tagged address that bounces although the plain one works.
func suppressionKey(tenant, address string) string { return tenant + " " + strings.ToLower(address) }

// mailboxOf omits the "+tag" of an address, so that one mailbox cannot pose as many.
func mailboxOf(address string) string {
	return strings.ToLower(address[:strings.IndexAny(address, "+@")] + "@" + domainOf(address))
}

// classify returns what the verdict of a report says about the recipient, or "" if nothing.
func classify(verdict string) reportKind {
	switch verdict {
	case "abuse", "fraud", "virus": // RFC 5965, section 7.3
		return complaint
	// Only these statuses say that the address is dead. The others are about the sender, the message
	// or a passing condition, such as a blocklist or a full mailbox (RFC 3463).
	case "failed 5.1.1", // no such mailbox
		"failed 5.1.2",  // no such domain
		"failed 5.1.3",  // malformed address
		"failed 5.1.6",  // moved without a forwarding address
		"failed 5.1.10", // the domain accepts no mail (RFC 7505)
		"failed 5.2.1",  // disabled mailbox
		"failed 5.4.4":  // no route to the domain
		return bounce
	}
	return ""
}

// countReport suppresses the recipient of a message, and counts that against its sender. Every
// recipient holds valid tokens, so only the first report about a mailbox counts.
func (h *helpdesk) countReport(kind reportKind, messageID string) error {
	return h.db.update(func(tx *txn) error {
		r, ok := receipts.get(tx, messageID)
		if !ok || time.Now().After(r.Expires) {
			return nil
		}
		receipts.delete(tx, messageID) // a repeated report must not undo a lifted suppression
		suppressed.put(tx, suppressionKey(r.Tenant, r.To), kind)
		if !isFirst(tx, "report "+r.Tenant+" "+mailboxOf(r.To), receiptLifetime) {
			return nil
		}
		c, _ := customers.get(tx, r.Tenant)
		if kind == bounce {
			c.Bounces++
		} else {
			c.Complaints++
		}
		tooManyBounces := c.Bounces >= minReports && c.Percent(c.Bounces) > maxBouncePercent
		tooManyComplaints := c.Complaints >= minReports && c.Percent(c.Complaints) > maxComplaintPercent
		// Sign-ups with false addresses must not suspend the platform itself.
		canSuspend := c.Standing == active && c.ID != h.ownTenant
		if canSuspend && (tooManyBounces || tooManyComplaints) {
			c.Standing = suspending
			h.startSuspension(tx, c.ID)
			h.notify(tx, c, "Your account is suspended", "Too much of your mail bounced, or was reported as spam.")
		}
		customers.put(tx, c.ID, c)
		return nil
	})
}

// startSuspension suspends a tenant in authd too, so that no mail server signs for it.
func (h *helpdesk) startSuspension(tx *txn, tenant string) {
	h.startJob(tx, "suspension of "+tenant, func() error {
		reason := api.WithReason("too many bounces or complaints")
		if _, err := h.authd.UpdateTenant(h.ctx, tenant, api.TenantPatch{Suspended: new(true)}, reason); err != nil {
			return err
		}
		return h.updateCustomer(tenant, func(c *customer) { c.Standing = suspended })
	})
}
