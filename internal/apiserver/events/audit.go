package events

import (
	"context"
	"iter"
	"net/http"
	"slices"
	"strings"
	"time"

	"authd/api"
	"authd/internal/apiserver/request"
	"authd/state"
	"authd/state/audit"
	"authd/zone/dnsdata"
)

// An auditQuery holds the query parameters of GET /v1/audit.
type auditQuery struct {
	After       int64  `query:"after" default:"-1" minimum:"-1" doc:"Only events after this event number."`
	AfterHash   string `query:"after_hash" maxLength:"64" doc:"Hash of that event, to detect a restore."`
	Before      int64  `query:"before" minimum:"1" doc:"Only events before this event number."`
	NewestFirst bool   `query:"newest_first"`
	Limit       int    `query:"limit" default:"100" minimum:"1" maximum:"1000" doc:"Maximum number of events."`

	Type   string `query:"type" maxLength:"64" doc:"Only a webhook type, or all events of an object such as pool."`
	Actor  string `query:"actor" maxLength:"64" doc:"Only changes by this token ID, or by root on a node (local)."`
	Domain string `query:"domain" maxLength:"1024" doc:"Only events of this domain name or ID, even if it is purged."`
	Manual bool   `query:"manual" doc:"Omit the changes that authd made automatically."`

	Since time.Time `query:"since" doc:"Only events at or after this time."`
	Until time.Time `query:"until" doc:"Only events before this time."`
}

// candidates iterates over the events in the requested range and order.
func (in *auditQuery) candidates(log *audit.Log) iter.Seq[*audit.Event] {
	after := uint64(max(in.After, 0))
	last, _ := log.Head()
	if !in.Since.IsZero() {
		after = max(after, log.LastSeqBefore(in.Since))
	}
	if !in.Until.IsZero() {
		last = log.LastSeqBefore(in.Until)
	}
	if in.Before > 0 {
		last = min(last, uint64(in.Before)-1)
	}
	isOutside := func(e *audit.Event) bool { return e.Seq <= after || e.Seq > last }
	if _, err := state.ParseID(in.Domain); err == nil { // The log finds these without decoding the others.
		events := slices.DeleteFunc(slices.Collect(log.EventsOfDomain(in.Domain)), isOutside)
		if in.NewestFirst {
			slices.Reverse(events)
		}
		return slices.Values(events)
	}
	events := log.EventsAfter(after)
	if in.NewestFirst {
		events = log.EventsBefore(last + 1)
	}
	return func(yield func(*audit.Event) bool) {
		for e := range events {
			if isOutside(e) || !yield(e) {
				return
			}
		}
	}
}

// filter returns a function that reports whether an event matches the query.
func (in *auditQuery) filter() func(*audit.Event) bool {
	var names []string
	if n, err := dnsdata.ParseHostInput(in.Domain); err == nil {
		for _, name := range request.CandidateDomainNames(n) {
			names = append(names, name.Host())
		}
	}
	return func(e *audit.Event) bool {
		hasType := in.Type == "" || api.MatchEventType(in.Type, e.Type)
		hasActor := in.Actor == "" || in.Actor == e.Actor
		hasDomain := in.Domain == "" || in.Domain == e.DomainID || slices.Contains(names, e.Domain)
		return hasType && hasActor && hasDomain && (!in.Manual || isManualActor(e.Actor))
	}
}

// isManualActor reports whether actor is an access token, a customer with a setup link, a person who
// logs in, or root on a node, as opposed to one of authd's own jobs.
func isManualActor(actor string) bool {
	return actor == request.LocalActorID || request.IsTokenID(actor) ||
		strings.HasPrefix(actor, request.SetupLinkActorPrefix) || strings.HasPrefix(actor, api.SSOActorPrefix)
}

// stateWithEvent returns a state whose audit log has reached event seq. It waits if this node lags
// behind the one on which the client saw that event. It returns a 410 error if the event belongs to
// a history that a restore has replaced, and a 503 error if this node cannot tell. A negative seq
// or an empty hash is not checked.
func (h *API) stateWithEvent(ctx context.Context, seq int64, hash string) (state.State, error) {
	st := request.FromContext(ctx).State
	if seq < 0 {
		return st, nil
	}
	start := time.Now()
	waitCtx, cancel := context.WithTimeout(ctx, request.CatchUpTimeout)
	defer cancel()
	for head, _ := st.AuditLog().Head(); uint64(seq) > head; head, _ = st.AuditLog().Head() {
		if h.LocalNode.WaitApplied(waitCtx, st.Index()+1) != nil {
			if h.LocalNode.LastCaughtUp().Before(start) || h.LocalNode.State().Index() > st.Index() {
				return st, request.NoLeader(time.Second,
					"this node is not in sync with the leader, and does not have event %d; retry on another node", seq)
			}
			return st, request.Errorf(http.StatusGone, api.CodeGone, "after",
				"event %d does not exist; the newest event is %d. If the cluster was restored from a backup, "+
					"reload your data and continue after event %[2]d", seq, head)
		}
		st = h.LocalNode.State()
	}
	if current, ok := st.AuditLog().HashAt(uint64(seq)); ok && hash != "" && hash != current.String() {
		return st, request.Errorf(http.StatusGone, api.CodeGone, "after_hash",
			"event %d has a different hash, so the cluster was restored from a backup: "+
				"reload your data and continue after the newest event", seq)
	}
	return st, nil
}

func (h *API) listAudit(ctx context.Context, in *auditQuery) (*struct{ Body api.AuditPage }, error) {
	st, err := h.stateWithEvent(ctx, in.After, in.AfterHash)
	if err != nil {
		return nil, err
	}
	if in.After >= 0 {
		if err := checkRetained(st, "after", uint64(in.After)); err != nil {
			return nil, err
		}
		if in.NewestFirst {
			return nil, request.InvalidField("after", "after cannot be combined with newest_first; use before instead")
		}
	}
	release, err := h.ScanLimiter.Acquire(ctx)
	if err != nil {
		return nil, err
	}
	defer release()

	evicted := st.AuditLog().LastEvicted()
	newest, head := st.AuditLog().Head()
	page := api.AuditPage{
		Items:     []api.Event{},
		OldestSeq: evicted + 1,
		NewestSeq: newest,
		HeadHash:  head.String(),
	}
	matches := in.filter()
	actors := []string{in.Actor}
	var cursor uint64
	scanned := 0
	for e := range in.candidates(st.AuditLog()) {
		if len(page.Items) == in.Limit || scanned == request.MaxScanPerPage {
			page.NextCursor = &cursor
			break
		}
		cursor = e.Seq
		scanned++
		if matches(e) {
			page.Items = append(page.Items, api.Event(*e))
			actors = append(actors, e.Actor)
		}
	}
	page.TokenNotes = request.TokenNotes(st, actors...)
	return request.Reply(page), nil
}

// checkRetained returns a 410 error unless the audit log holds all events after the given one.
func checkRetained(st state.State, field string, after uint64) error {
	evicted := st.AuditLog().LastEvicted()
	if after >= evicted {
		return nil
	}
	return request.Errorf(http.StatusGone, api.CodeGone, field,
		"events %d to %d are no longer retained; reload the current state and continue with %s=%d, "+
			"or read the nodes' logs", after+1, evicted, field, evicted)
}
