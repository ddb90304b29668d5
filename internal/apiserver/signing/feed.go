package signing

import (
	"context"
	"encoding/hex"
	"net/http"
	"strconv"
	"strings"
	"time"

	"github.com/danielgtaylor/huma/v2"

	"authd/api"
	"authd/cluster/state"
	"authd/cluster/state/accounts"
	"authd/internal/apiserver/request"
)

// Mail servers follow which keys sign. A node remembers nothing of them: a reply says where it ended
// (feedPlace), and any node goes on from there.
//
// The list of all From: domains is a walk through the domains by ID, in pages. What happens meanwhile
// is in the events since the list began, so nothing is missed. A few events concern many domains at
// once, for example that a tenant is suspended. They begin another walk.

const (
	// feedPause is the least time between two reads of the events, for a client that waits: in a
	// flood of changes, each client would wake for every one.
	minFeedReadInterval = 100 * time.Millisecond
	// maxFeedEvents bounds the events of one reply. Most concern no key that signs.
	maxEventsPerPage = 20_000
	// feedPath is below /v1/dkim, but no client of HashiCorp Vault's reads it.
	feedPath = "/v1/dkim/changes"
)

// signingFeed tells mail servers which keys sign.
type feedHandler struct {
	*request.ScanLimiter
	replica  Replica
	usage    KeyUsage
	now      func() time.Time
	shutdown <-chan struct{} // closed when the server stops
}

func (h *feedHandler) Register(routes *request.Routes) {
	request.Register(routes, huma.Operation{
		OperationID: "follow-signing", Method: http.MethodGet, Path: feedPath, Tags: []string{"Signing"},
		Summary: "Follow which keys sign: all From: domains first, then each change",
		Description: "Ask without after, then again and again with next of the last reply, at any node. If there is nothing new, the node waits, " +
			"and then replies with no items. Each item replaces what was said of its From: domain. 410 says that the changes after that place are not " +
			"remembered any more: begin again without after. The reply has no private keys: read the document of a From: domain " +
			"that an item names. If that document has other selectors, the node is behind: ask it again.",
	}, request.AccessSigner|request.AccessOwnTenant|request.AccessVendor, h.followChanges)
}

// feedPlace is where a client is in the feed.
type feedCursor struct {
	seq  uint64 // the last event that it knows
	hash string // the beginning of that event's hash: another history may have another event of that number
	// walk says which domains are listed before the next event: those that event seq concerns, or all.
	scan   string
	nextID state.ID // the first domain that is not listed yet
}

// Walks of a feedPlace.
const (
	scanNone    = ""
	scanInitial = "list"  // all domains that sign
	scanEvent   = "again" // those that the event concerns
)

// placeHash is how many digits of an event's hash a place has.
const cursorHashLen = 12

func (c feedCursor) String() string {
	text := strconv.FormatUint(c.seq, 10) + "." + c.hash
	if c.scan != scanNone {
		text += "." + c.scan + "." + c.nextID.String()
	}
	return text
}

func parseFeedCursor(text string) (c feedCursor, ok bool) {
	parts := strings.Split(text, ".")
	if len(parts) != 2 && len(parts) != 4 || len(parts[1]) != cursorHashLen {
		return c, false
	}
	var err error
	if c.seq, err = strconv.ParseUint(parts[0], 10, 63); err != nil {
		return c, false
	}
	c.hash = parts[1]
	if len(parts) == 4 {
		c.scan = parts[2]
		if c.nextID, err = state.ParseID(parts[3]); err != nil || c.scan != scanInitial && c.scan != scanEvent {
			return c, false
		}
	}
	return c, c.String() == text
}

// placeAt is the place after an event; false if the machine does not remember it.
func cursorAt(st state.State, seq uint64) (feedCursor, bool) {
	hash, ok := st.AuditLog().HashAt(seq)
	return feedCursor{seq: seq, hash: hex.EncodeToString(hash[:])[:cursorHashLen]}, ok
}

func (h *feedHandler) followChanges(ctx context.Context, in *struct {
	After string `query:"after" maxLength:"100" doc:"next of the last reply. Left out: from the beginning."`
	Wait  int    `query:"wait" default:"20" minimum:"0" maximum:"20" doc:"For how many seconds the node waits if there is nothing new."`
	Limit int    `query:"limit" default:"1000" minimum:"1" maximum:"10000" doc:"Approximate maximum number of items."`
}) (*struct{ Body api.SigningChanges }, error) {
	req := request.FromContext(ctx)
	cursor, err := h.startCursor(ctx, in.After)
	if err != nil {
		return nil, err
	}
	if syncedAt := clientSyncedAt(h.replica.State(), cursor, h.now().Unix()); syncedAt != 0 && req.Caller.Scope == accounts.ScopeSigner {
		h.usage.RecordSignerRequest(req.Caller.Signer, syncedAt)
	}
	deadline := time.Now().Add(time.Duration(in.Wait) * time.Second)
	for {
		st := h.replica.State()
		f := newFeedPage(st, req.Caller, in.Limit)
		if cursor, err = h.readPage(ctx, f, cursor); err != nil {
			return nil, err
		}
		out := api.SigningChanges{Items: f.items, Next: cursor.String(), First: in.After == "", Complete: cursor.scan != scanInitial}
		readAt := time.Now()
		if len(f.items) > 0 || out.First || f.hasMore {
			return &struct{ Body api.SigningChanges }{out}, nil
		}
		if !h.waitForChange(ctx, st.Index()+1, readAt.Add(minFeedReadInterval), deadline) {
			return &struct{ Body api.SigningChanges }{out}, nil
		}
	}
}

// currentAt is until when a client that asks from a place on knows all changes; 0: it has not read the first list yet.
func clientSyncedAt(st state.State, c feedCursor, now int64) int64 {
	if c.scan == scanInitial {
		return 0
	}
	if missed, ok := st.AuditLog().Event(c.seq + 1); ok {
		return missed.Time.Unix()
	}
	return now
}

// readFeed reads a part. Lists wait for their turn, as all long lists do.
func (h *feedHandler) readPage(ctx context.Context, f *feedPage, from feedCursor) (feedCursor, error) {
	if from.scan != scanNone {
		release, err := h.Acquire(ctx)
		if err != nil {
			return from, err
		}
		defer release()
	}
	return f.read(from)
}

// feedStart is the place where a request goes on.
func (h *feedHandler) startCursor(ctx context.Context, after string) (feedCursor, error) {
	if after == "" {
		st := h.replica.State()
		head, _ := st.AuditLog().Head()
		c, _ := cursorAt(st, head)
		c.scan = scanInitial
		return c, nil
	}
	c, ok := parseFeedCursor(after)
	if !ok {
		return c, cursorExpiredError() // perhaps a node of another release gave it
	}
	// Another node may have told what this one has not applied yet.
	ctx, cancel := context.WithTimeout(ctx, request.CatchUpTimeout)
	defer cancel()
	for st := h.replica.State(); ; st = h.replica.State() {
		if head, _ := st.AuditLog().Head(); c.seq <= head || h.replica.WaitApplied(ctx, st.Index()+1) != nil {
			return c, nil
		}
	}
}

// awaitNews waits until an index is applied, and not before the earliest time. False: the time is up.
func (h *feedHandler) waitForChange(ctx context.Context, index uint64, earliest, deadline time.Time) bool {
	if !time.Now().Before(deadline) {
		return false
	}
	ctx, cancel := context.WithDeadline(ctx, deadline)
	defer cancel()
	applied := make(chan bool, 1)
	go func() {
		err := h.replica.WaitApplied(ctx, index)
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
	case <-h.shutdown:
		return false
	}
}
