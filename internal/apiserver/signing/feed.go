package signing

import (
	"context"
	"encoding/hex"
	"strconv"
	"strings"
	"time"

	"authd/api"
	"authd/cluster"
	"authd/internal/apiserver/request"
	"authd/state"
)

// The feed lets mail servers follow changes to signing keys. Nodes keep no state about clients:
// each reply contains a [feedCursor], from which any node can continue.
//
// The initial list of all From: domains is a paginated scan of the domains in ID order. Changes
// during the scan are delivered afterwards, from the events since the scan began, so none is
// missed. A few events, such as the suspension of a tenant, affect many domains and start another
// scan.

const (
	// minFeedReadInterval is the minimum time between two reads of the audit log for a waiting
	// client. Without it, a flood of changes would wake every client for every change.
	minFeedReadInterval = 100 * time.Millisecond
	// maxEventsPerFeedPage limits the events examined for one reply. Most events do not affect
	// signing keys.
	maxEventsPerFeedPage = 20_000
	// feedPath is below /v1/dkim, but is not part of the Vault-compatible API.
	feedPath = "/v1/dkim/changes"
)

// A keyFeedHandler serves the feed of changes to signing keys.
type keyFeedHandler struct{ *keyHandler }

func (h *keyFeedHandler) Register(routes *request.Routes) {
	routes.Register(request.Op("list-signing-changes", "GET "+feedPath,
		"Watch the signing keys of all From domains",
		"Omit `after` in the first request to list all From domains. Then poll any node, setting `after` to the",
		"`next` value of the previous response. If nothing has changed, the node waits up to `wait` seconds and",
		"returns no items. Each item replaces the previous item for its From domain. Status 410 means that the",
		"changes since that cursor are no longer retained: start again without `after`. Items contain no private",
		"keys unless you set `keys`; fetch them from `GET /v1/dkim/{domain}`. If that response has different",
		"fingerprints than the item, the node is lagging: retry the request.",
	), h.followChanges)
}

// A feedCursor is a client's position in the feed.
type feedCursor struct {
	lastSeenSeq uint64 // sequence number of the last event that the client has seen
	// eventHashPrefix is a prefix of that event's hash. It detects a different history that has
	// another event with the same number.
	eventHashPrefix string
	// scanKind selects the domains to list before the next event: none, all, or those affected by
	// event lastSeenSeq.
	scanKind     string
	nextDomainID state.ID // first domain that the scan has not listed yet
}

// Values of feedCursor.scanKind.
const (
	scanKindNone              = ""
	scanKindAllSigningDomains = "list"  // all domains that sign
	scanKindEventDomains      = "again" // the domains affected by the cursor's event
)

// cursorHashLen is the number of hex digits of an event's hash in a cursor.
const cursorHashLen = 12

func (c feedCursor) String() string {
	text := strconv.FormatUint(c.lastSeenSeq, 10) + "." + c.eventHashPrefix
	if c.scanKind != scanKindNone {
		text += "." + c.scanKind + "." + c.nextDomainID.String()
	}
	return text
}

// lastCompleteSeq returns the sequence number of the last event for which a client at the cursor c
// has received all changes of keys. It returns 0 if the client has not finished reading the initial
// list of all keys.
func (c feedCursor) lastCompleteSeq() uint64 {
	switch {
	case c.scanKind == scanKindNone:
		return c.lastSeenSeq
	case c.scanKind == scanKindEventDomains && c.lastSeenSeq > 0:
		return c.lastSeenSeq - 1
	}
	return 0
}

// isIn reports whether the audit log of st has the event to which the cursor c points. It is false
// if that event is no longer retained, or if its hash differs, as after a restore from a backup.
func (c feedCursor) isIn(st state.State) bool {
	current, known := cursorAfterEvent(st, c.lastSeenSeq)
	return known && current.eventHashPrefix == c.eventHashPrefix
}

func parseFeedCursor(text string) (c feedCursor, ok bool) {
	parts := strings.Split(text, ".")
	hasWrongLength := len(parts) != 2 && len(parts) != 4
	if hasWrongLength || len(parts[1]) != cursorHashLen {
		return c, false
	}
	var err error
	if c.lastSeenSeq, err = strconv.ParseUint(parts[0], 10, 63); err != nil {
		return c, false
	}
	c.eventHashPrefix = parts[1]
	if len(parts) == 4 {
		c.scanKind = parts[2]
		isScan := c.scanKind == scanKindAllSigningDomains || c.scanKind == scanKindEventDomains
		if c.nextDomainID, err = state.ParseID(parts[3]); err != nil || !isScan {
			return c, false
		}
	}
	return c, c.String() == text
}

// cursorAfterEvent returns the cursor that follows event seq. It returns false if st no longer
// retains that event.
func cursorAfterEvent(st state.State, seq uint64) (feedCursor, bool) {
	hash, ok := st.AuditLog().HashAt(seq)
	return feedCursor{lastSeenSeq: seq, eventHashPrefix: hex.EncodeToString(hash[:])[:cursorHashLen]}, ok
}

func (h *keyFeedHandler) followChanges(ctx context.Context, in *struct {
	After string `query:"after" maxLength:"100" doc:"The next value of the previous response. Omit it to start from the beginning."`
	Wait  int    `query:"wait" default:"20" minimum:"0" maximum:"20" doc:"Maximum time to wait for a change, in seconds."`
	Limit int    `query:"limit" default:"1000" minimum:"1" maximum:"10000" doc:"Approximate maximum number of items to return."`
	Keys  bool   `query:"keys" doc:"Whether the items include the keys. The node authorizes and logs each key as it does for GET /v1/dkim/{domain}."`

	Unsigned string `header:"Authd-Unsigned-Mail" hidden:"true" maxLength:"1000"` // see api.WithUnsignedMail
}) (*struct{ Body api.SigningChanges }, error) {
	req := request.FromContext(ctx)
	cursor, err := h.startCursor(ctx, in.After)
	if err != nil {
		return nil, err
	}
	contact := cluster.SignerContact{Polls: in.Wait > 0}
	if contact.Polls { // Other requests may read ahead of the keys that the server has loaded.
		contact.SyncedAt = h.LocalNode.State().SyncedAt(cursor.lastCompleteSeq(), h.Now().Unix())
		contact.Unsigned = parseUnsignedMail(in.Unsigned)
	}
	h.recordContact(ctx, contact)
	deadline := time.Now().Add(time.Duration(in.Wait) * time.Second)
	for {
		lease, p := h.newLease(ctx)
		if p != nil {
			return nil, p
		}
		st := req.State
		f := newFeedPageBuilder(st, req.Caller, in.Limit)
		if in.Keys {
			f.addKeys = func(item *api.FromDomainKeys, d *state.Domain) { h.addKeys(req, item, d) }
		}
		if cursor, err = h.readPage(ctx, f, cursor); err != nil {
			return nil, err
		}
		out := api.SigningChanges{
			Items:            f.items,
			NextCursor:       cursor.String(),
			StartsFullList:   in.After == "",
			FullListComplete: cursor.scanKind != scanKindAllSigningDomains,
		}
		// A client with a backlog knows less than this node.
		if now := h.Now().Unix(); out.FullListComplete {
			lease.AgeSeconds = max(lease.AgeSeconds, now-st.SyncedAt(cursor.lastCompleteSeq(), now))
		}
		out.Lease = lease
		readAt := time.Now()
		if len(f.items) > 0 || out.StartsFullList || f.hasMore {
			out.Nodes = h.listNodes(req)
			return request.Reply(out), nil
		}
		if !h.waitForChange(ctx, st.Index()+1, readAt.Add(minFeedReadInterval), deadline) {
			out.Lease.AgeSeconds += int64(time.Since(readAt) / time.Second)
			out.Nodes = h.listNodes(req)
			return request.Reply(out), nil
		}
	}
}

// addKeys adds the keys of d to item, unless one of them cannot be decrypted. A failure must not
// fail the page, or one damaged key would stop the feed for all domains.
func (h *keyFeedHandler) addKeys(r *request.Request, item *api.FromDomainKeys, d *state.Domain) {
	req := &keyRequest{Request: r, wantsCompactKeys: true}
	var doc api.SigningDocument
	if err := h.fillSigningDocument(req, &doc, d); err == nil && !req.hasWithheldKey {
		item.Keys = &doc
		item.SigningTenant = d.Tenant
	}
}

// listNodes returns the API addresses of the cluster's nodes, so that a mail server can update its
// list of them. It returns nil if this node is stale, because an outdated list could bring back a
// deleted node, and omit the only one that works. It also returns nil for a token that is limited
// to a tenant.
func (h *keyFeedHandler) listNodes(req *request.Request) (list []api.NodeEndpoint) {
	isTenantToken := req.Caller.Token != nil && req.Caller.Token.Tenant != ""
	if req.Condition.Stale || isTenantToken {
		return nil
	}
	for _, e := range h.LocalNode.APIEndpoints() {
		list = append(list, api.NodeEndpoint(e))
	}
	return list
}

// readPage reads one page into f and returns the next cursor. A scan first waits for the scan
// limiter, like every other long list.
func (h *keyFeedHandler) readPage(ctx context.Context, f *feedPageBuilder, from feedCursor) (feedCursor, error) {
	if from.scanKind != scanKindNone {
		release, err := h.ScanLimiter.Acquire(ctx)
		if err != nil {
			return from, err
		}
		defer release()
	}
	return f.fillFromCursor(from)
}

// startCursor returns the cursor from which a request continues. An empty after starts the initial
// list.
func (h *keyFeedHandler) startCursor(ctx context.Context, after string) (feedCursor, error) {
	if after == "" {
		st := h.LocalNode.State()
		head, _ := st.AuditLog().Head()
		c, _ := cursorAfterEvent(st, head)
		c.scanKind = scanKindAllSigningDomains
		return c, nil
	}
	c, ok := parseFeedCursor(after)
	if !ok {
		return c, cursorExpiredError() // it may come from a node of another release
	}
	ctx, cancel := context.WithTimeout(ctx, request.CatchUpTimeout)
	defer cancel()
	// The cursor may come from a node that is ahead of this one. The client must not start over
	// with older data then.
	if !c.isIn(h.LocalNode.State()) && h.LocalNode.CatchUp(ctx) != nil {
		return c, staleNodeError()
	}
	if !c.isIn(h.LocalNode.State()) {
		return c, cursorExpiredError()
	}
	return c, nil
}

// waitForChange waits until index is applied and the time earliest has passed. It returns false if
// the deadline passes, ctx ends or the server stops before index is applied.
func (h *keyFeedHandler) waitForChange(ctx context.Context, index uint64, earliest, deadline time.Time) bool {
	if !time.Now().Before(deadline) {
		return false
	}
	ctx, cancel := context.WithDeadline(ctx, deadline)
	defer cancel()
	applied := make(chan bool, 1)
	go func() {
		err := h.LocalNode.WaitApplied(ctx, index)
		if err == nil {
			select {
			case <-time.After(time.Until(earliest)):
			case <-ctx.Done():
			}
		}
		applied <- err == nil
	}()
	select {
	case ok := <-applied:
		return ok
	case <-h.Shutdown:
		return false
	}
}
