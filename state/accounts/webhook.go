package accounts

import (
	"cmp"
	"slices"
	"strconv"
	"strings"

	"authd/api"
	"authd/state/apply"
)

// A Webhook is a URL to which the leader delivers events. It has no queue of its own:
// LastDeliveredSeq is a cursor into the audit log.
type Webhook struct {
	ID  string `cbor:"1,keyasint"`
	URL string `cbor:"2,keyasint"`
	// Types holds patterns for [api.MatchEventType]. If it is empty, all types are delivered.
	Types []string `cbor:"4,keyasint,omitempty"`
	Note  string   `cbor:"5,keyasint,omitempty"`
	// LastDeliveredSeq is the sequence number up to which all events have been delivered, except
	// those in Pending.
	LastDeliveredSeq uint64 `cbor:"6,keyasint,omitempty"`
	CreatedAt        int64  `cbor:"9,keyasint"`
	// FailingSince is when the delivery of a pending event first failed, or 0 if none has.
	FailingSince int64 `cbor:"10,keyasint,omitempty"`
	// DisabledReason explains why the webhook is disabled. It is empty for an enabled webhook.
	DisabledReason string `cbor:"11,keyasint,omitempty"`
	// CursorRevision is incremented when LastDeliveredSeq is changed other than by a delivery, so
	// that outdated progress from the leader cannot undo the change.
	CursorRevision uint32 `cbor:"13,keyasint,omitempty"`
	// RestoreNoticePending is set after a restore or a recovery, until the receiver has been
	// notified.
	RestoreNoticePending bool `cbor:"14,keyasint,omitempty"`
	// Pending covers the events up to LastDeliveredSeq that the receiver has yet to accept, in
	// ascending order. It may cover accepted ones too.
	Pending []SeqRange `cbor:"15,keyasint,omitempty"`
}

// A SeqRange holds the sequence numbers from First to Last, inclusive.
type SeqRange struct {
	First uint64 `cbor:"1,keyasint"`
	Last  uint64 `cbor:"2,keyasint"`
}

const (
	// MaxPendingRanges limits [Webhook.Pending].
	MaxPendingRanges = 32
	// MaxWebhooks limits the webhooks for which the leader scans events. It also bounds the
	// sockets that slow receivers can hold.
	MaxWebhooks = 100

	maxWebhookURLLen     = 1000 // in bytes
	maxWebhookEventTypes = 50
	maxEventTypeLen      = 64 // in bytes
)

// SubscribesToType reports whether h receives the events of the given type.
func (h *Webhook) SubscribesToType(eventType string) bool {
	isWebhookType := strings.Contains(eventType, ".") // The other types are names of objects.
	matches := func(pattern string) bool { return api.MatchEventType(pattern, eventType) }
	return isWebhookType && (len(h.Types) == 0 || slices.ContainsFunc(h.Types, matches))
}

// DeliveredThrough returns the sequence number up to which the receiver has accepted all events.
func (h *Webhook) DeliveredThrough() uint64 {
	if len(h.Pending) > 0 {
		return h.Pending[0].First - 1
	}
	return h.LastDeliveredSeq
}

// DisplayURL returns the URL without its path and query, which may hold a secret.
func (h *Webhook) DisplayURL() string {
	scheme, _, _ := strings.Cut(h.URL, "://")
	return scheme + "://" + h.host()
}

func (h *Webhook) host() string {
	_, authority, _ := strings.Cut(h.URL, "://")
	if end := strings.IndexAny(authority, "/?#"); end >= 0 {
		authority = authority[:end]
	}
	return authority[strings.LastIndex(authority, "@")+1:]
}

// State returns the delivery status of h: "ok", "failing" or "disabled".
func (h *Webhook) State() string {
	switch {
	case h.DisabledReason != "":
		return "disabled"
	case h.FailingSince != 0:
		return "failing"
	}
	return "ok"
}

// Webhooks returns all webhooks, sorted by ID. The caller must not modify the slice.
func (a *Accounts) Webhooks() []Webhook { return a.webhooks }

// Webhook returns the webhook with the given ID.
func (a *Accounts) Webhook(id string) (Webhook, bool) {
	if i, ok := a.findWebhook(id); ok {
		return a.webhooks[i], true
	}
	return Webhook{}, false
}

func (a *Accounts) findWebhook(id string) (int, bool) {
	return slices.BinarySearchFunc(a.webhooks, id, func(h Webhook, id string) int { return cmp.Compare(h.ID, id) })
}

// AddWebhook creates a webhook. Delivery begins with the event that follows its cursor.
func (a *Accounts) AddWebhook(w apply.Writer, c AddWebhook) (changed bool, r *apply.Rejection) {
	h := c.Webhook
	if r := h.check(); r != nil {
		return false, r
	}
	i, found := a.findWebhook(h.ID)
	if found {
		return false, apply.Conflict("id", "webhook %s already exists", apply.Quote(h.ID))
	}
	switch {
	case len(a.webhooks) >= MaxWebhooks:
		return false, apply.Conflict("id", "the cluster has reached the limit of %d webhooks: delete one first",
			len(a.webhooks))
	case h.LastDeliveredSeq > w.LastEventSeq():
		return false, futureEvent(w, "start_after_seq", h.LastDeliveredSeq)
	}
	h = Webhook{ID: h.ID, URL: h.URL, Types: h.Types, Note: h.Note, LastDeliveredSeq: h.LastDeliveredSeq}
	h.CreatedAt = w.Time()
	a.webhooks = slices.Insert(slices.Clone(a.webhooks), i, h)
	w.Audit(api.ObjectWebhook, h.ID, nil, h.fields())
	return true, nil
}

// check validates the size and character set of the fields of h. The API decides which URLs are
// allowed.
func (h *Webhook) check() *apply.Rejection {
	if r := apply.CheckID("id", h.ID); r != nil {
		return r
	}
	if r := apply.CheckDisplayText("note", h.Note); r != nil {
		return r
	}
	if h.URL == "" || len(h.URL) > maxWebhookURLLen || apply.HasControlChars(h.URL) {
		return apply.Invalid("url", "%s must be 1 to %d bytes long and contain no control characters",
			apply.Quote(h.URL), maxWebhookURLLen)
	}
	if len(h.Types) > maxWebhookEventTypes {
		return apply.Invalid("event_types",
			"got %d event types, but at most %d are allowed: use a pattern such as domain.* to match several",
			len(h.Types), maxWebhookEventTypes)
	}
	for i, t := range h.Types {
		if t == "" || len(t) > maxEventTypeLen || apply.HasControlChars(t) {
			return apply.Invalid(apply.IndexedField("event_types", i), "%s is not an event type", apply.Quote(t))
		}
	}
	return nil
}

// RemoveWebhook removes a webhook.
func (a *Accounts) RemoveWebhook(w apply.Writer, c RemoveWebhook) (changed bool, r *apply.Rejection) {
	i, found := a.findWebhook(c.ID)
	if !found {
		return false, webhookNotFound(c.ID)
	}
	w.Audit(api.ObjectWebhook, c.ID, a.webhooks[i].fields(), nil)
	a.webhooks = slices.Delete(slices.Clone(a.webhooks), i, i+1)
	return true, nil
}

func webhookNotFound(id string) *apply.Rejection {
	return apply.NotFound("id", "no webhook %s", apply.Quote(id))
}

// ReplayWebhook enables a webhook, and optionally moves its cursor.
func (a *Accounts) ReplayWebhook(w apply.Writer, c ReplayWebhook) (changed bool, r *apply.Rejection) {
	i, found := a.findWebhook(c.ID)
	if !found {
		return false, webhookNotFound(c.ID)
	}
	before := a.webhooks[i].fields()
	after := *cmp.Or(c.After, &a.webhooks[i].LastDeliveredSeq)
	if after > w.LastEventSeq() {
		return false, futureEvent(w, "after", after)
	}
	h := a.mutableWebhook(i)
	h.CursorRevision++
	h.LastDeliveredSeq = after
	if c.After != nil {
		h.Pending = nil
	}
	h.DisabledReason = ""
	h.FailingSince = 0
	w.Audit(api.ObjectWebhook, h.ID, before, h.fields())
	return true, nil
}

func futureEvent(w apply.Writer, field string, seq uint64) *apply.Rejection {
	return apply.Invalid(field, "event %d does not exist yet; the newest event is %d", seq, w.LastEventSeq())
}

// RecordDeliveries stores the progress of a webhook, so that the next leader can continue from there.
func (a *Accounts) RecordDeliveries(w apply.Writer, c RecordDeliveries) (changed bool, r *apply.Rejection) {
	i, found := a.findWebhook(c.ID)
	if !found {
		return false, nil
	}
	old := a.webhooks[i]
	isOutdated := old.CursorRevision != c.Revision || c.LastDeliveredSeq < old.LastDeliveredSeq
	isInvalid := c.LastDeliveredSeq > w.LastEventSeq() || len(c.Pending) > MaxPendingRanges
	if isOutdated || isInvalid || old.DisabledReason != "" {
		return false, nil
	}
	h := a.mutableWebhook(i)
	h.LastDeliveredSeq = c.LastDeliveredSeq
	h.Pending = c.Pending
	h.FailingSince = c.FailingSince
	h.RestoreNoticePending = h.RestoreNoticePending && !c.RestoreAnnounced
	if c.Gone {
		h.DisabledReason = "the endpoint responded with 410 Gone"
		w.Audit(api.ObjectWebhook, h.ID, old.fields(), h.fields())
	}
	moved := h.LastDeliveredSeq != old.LastDeliveredSeq || h.RestoreNoticePending != old.RestoreNoticePending
	return c.Gone || moved || !slices.Equal(h.Pending, old.Pending) || h.FailingSince != old.FailingSince, nil
}

// mutableWebhook clones the list of webhooks and returns a pointer to element i.
func (a *Accounts) mutableWebhook(i int) *Webhook {
	a.webhooks = slices.Clone(a.webhooks)
	return &a.webhooks[i]
}

// fields describes h for the audit log. Of the URL, it includes only the host, because the other
// parts may hold a secret.
func (h *Webhook) fields() apply.Fields {
	return apply.Fields{
		"host":                  h.host(),
		"event_types":           strings.Join(h.Types, ", "),
		"disabled_reason":       h.DisabledReason,
		"note":                  h.Note,
		"delivered_through_seq": strconv.FormatUint(h.DeliveredThrough(), 10),
	}
}

// validWebhooks reports whether the webhooks in a snapshot are well formed, sorted and within the
// limit.
func validWebhooks(list []Webhook) bool {
	for i, h := range list {
		isSorted := i == 0 || list[i-1].ID < h.ID
		text := h.URL + h.Note + strings.Join(h.Types, "")
		if !isSorted || apply.CheckID("id", h.ID) != nil || apply.HasControlChars(text) {
			return false
		}
	}
	return len(list) <= MaxWebhooks
}
