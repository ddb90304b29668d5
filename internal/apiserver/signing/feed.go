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
	feedPause = 100 * time.Millisecond
	// maxFeedEvents bounds the events of one reply. Most concern no key that signs.
	maxFeedEvents = 20_000
	// feedPath is below /v1/dkim, but no client of HashiCorp Vault's reads it.
	feedPath = "/v1/dkim/changes"
)

// signingFeed tells mail servers which keys sign.
type signingFeed struct {
	*request.ScanLimiter
	replica Replica
	uses    KeyUsage
	now     func() time.Time
	ended   <-chan struct{} // closed when the server stops
}

func (h *signingFeed) Register(to *request.Routes) {
	request.Register(to, huma.Operation{
		OperationID: "follow-signing", Method: http.MethodGet, Path: feedPath, Tags: []string{"Signing"},
		Summary: "Follow which keys sign: all From: domains first, then each change",
		Description: "Ask without after, then again and again with next of the last reply, at any node. If there is nothing new, the node waits, " +
			"and then replies with no items. Each item replaces what was said of its From: domain. 410 says that the changes after that place are not " +
			"remembered any more: begin again without after. The reply has no private keys: read the document of a From: domain " +
			"that an item names. If that document has other selectors, the node is behind: ask it again.",
	}, request.AccessSigner|request.AccessOwnTenant|request.AccessVendor, h.followSigning)
}

// feedPlace is where a client is in the feed.
type feedPlace struct {
	seq  uint64 // the last event that it knows
	hash string // the beginning of that event's hash: another history may have another event of that number
	// walk says which domains are listed before the next event: those that event seq concerns, or all.
	walk string
	from state.ID // the first domain that is not listed yet
}

// Walks of a feedPlace.
const (
	walkNone  = ""
	walkFirst = "list"  // all domains that sign
	walkEvent = "again" // those that the event concerns
)

// placeHash is how many digits of an event's hash a place has.
const placeHash = 12

func (p feedPlace) String() string {
	text := strconv.FormatUint(p.seq, 10) + "." + p.hash
	if p.walk != walkNone {
		text += "." + p.walk + "." + p.from.String()
	}
	return text
}

func parseFeedPlace(text string) (p feedPlace, ok bool) {
	parts := strings.Split(text, ".")
	if len(parts) != 2 && len(parts) != 4 || len(parts[1]) != placeHash {
		return p, false
	}
	var err error
	if p.seq, err = strconv.ParseUint(parts[0], 10, 63); err != nil {
		return p, false
	}
	p.hash = parts[1]
	if len(parts) == 4 {
		p.walk = parts[2]
		if p.from, err = state.ParseID(parts[3]); err != nil || p.walk != walkFirst && p.walk != walkEvent {
			return p, false
		}
	}
	return p, p.String() == text
}

// placeAt is the place after an event; false if the machine does not remember it.
func placeAt(m state.State, seq uint64) (feedPlace, bool) {
	hash, ok := m.AuditLog().HashAt(seq)
	return feedPlace{seq: seq, hash: hex.EncodeToString(hash[:])[:placeHash]}, ok
}

func (h *signingFeed) followSigning(ctx context.Context, in *struct {
	After string `query:"after" maxLength:"100" doc:"next of the last reply. Left out: from the beginning."`
	Wait  int    `query:"wait" default:"20" minimum:"0" maximum:"20" doc:"For how many seconds the node waits if there is nothing new."`
	Limit int    `query:"limit" default:"1000" minimum:"1" maximum:"10000" doc:"Approximate maximum number of items."`
}) (*struct{ Body api.SigningChanges }, error) {
	req := request.FromContext(ctx)
	place, err := h.feedStart(ctx, in.After)
	if err != nil {
		return nil, err
	}
	if current := currentAt(h.replica.State(), place, h.now().Unix()); current != 0 && req.Caller.Scope == accounts.ScopeSigner {
		h.uses.RecordSignerRequest(req.Caller.Signer, current)
	}
	until := time.Now().Add(time.Duration(in.Wait) * time.Second)
	for {
		m := h.replica.State()
		f := newFeed(m, req.Caller, in.Limit)
		if place, err = h.readFeed(ctx, f, place); err != nil {
			return nil, err
		}
		out := api.SigningChanges{Items: f.items, Next: place.String(), First: in.After == "", Complete: place.walk != walkFirst}
		read := time.Now()
		if len(f.items) > 0 || out.First || f.more {
			return &struct{ Body api.SigningChanges }{out}, nil
		}
		if !h.awaitNews(ctx, m.Index()+1, read.Add(feedPause), until) {
			return &struct{ Body api.SigningChanges }{out}, nil
		}
	}
}

// currentAt is until when a client that asks from a place on knows all changes; 0: it has not read the first list yet.
func currentAt(m state.State, p feedPlace, now int64) int64 {
	if p.walk == walkFirst {
		return 0
	}
	if missed, ok := m.AuditLog().Event(p.seq + 1); ok {
		return missed.Time.Unix()
	}
	return now
}

// readFeed reads a part. Lists wait for their turn, as all long lists do.
func (h *signingFeed) readFeed(ctx context.Context, f *feed, from feedPlace) (feedPlace, error) {
	if from.walk != walkNone {
		done, err := h.Acquire(ctx)
		if err != nil {
			return from, err
		}
		defer done()
	}
	return f.read(from)
}

// feedStart is the place where a request goes on.
func (h *signingFeed) feedStart(ctx context.Context, after string) (feedPlace, error) {
	if after == "" {
		m := h.replica.State()
		head, _ := m.AuditLog().Head()
		p, _ := placeAt(m, head)
		p.walk = walkFirst
		return p, nil
	}
	p, ok := parseFeedPlace(after)
	if !ok {
		return p, feedForgotten() // perhaps a node of another release gave it
	}
	// Another node may have told what this one has not applied yet.
	ctx, cancel := context.WithTimeout(ctx, request.CatchUpTimeout)
	defer cancel()
	for m := h.replica.State(); ; m = h.replica.State() {
		if head, _ := m.AuditLog().Head(); p.seq <= head || h.replica.WaitApplied(ctx, m.Index()+1) != nil {
			return p, nil
		}
	}
}

// awaitNews waits until an index is applied, and not before the earliest time. False: the time is up.
func (h *signingFeed) awaitNews(ctx context.Context, index uint64, earliest, until time.Time) bool {
	if !time.Now().Before(until) {
		return false
	}
	ctx, cancel := context.WithDeadline(ctx, until)
	defer cancel()
	news := make(chan bool, 1)
	go func() {
		err := h.replica.WaitApplied(ctx, index)
		if err == nil {
			select {
			case <-time.After(time.Until(earliest)):
			case <-ctx.Done():
			}
		}
		news <- err == nil
	}()
	select {
	case some := <-news:
		return some
	case <-h.ended:
		return false
	}
}
