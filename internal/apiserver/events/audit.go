package events

import (
	"context"
	"iter"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/danielgtaylor/huma/v2"

	"authd/api"
	"authd/cluster/state"
	"authd/cluster/state/audit"
	"authd/internal/apiserver/request"
	"authd/zone"
)

// An auditHandler serves the audit log, which records who changed what.
type auditHandler struct {
	*request.ScanLimiter
	replica Replica
}

func (h *auditHandler) Register(routes *request.Routes) {
	request.Register(routes, huma.Operation{
		OperationID: "list-audit-events", Method: http.MethodGet, Path: "/v1/audit", Tags: []string{"Operations"},
		Summary: "List audit log events, oldest first",
		Description: "Each change is recorded as an event: `type` identifies the change, and `data` holds the resulting values. Each event carries " +
			"a SHA-256 hash of the previous event and itself, which `authd audit verify` checks. The cluster retains the last 100,000 " +
			"events, and every node also writes all events to files. " +
			"To follow the log, poll with `after` and `after_hash` set to the `newest_seq` and `head_hash` of the last page. Returns 410 " +
			"if events following `after` are no longer retained, or if a restore has replaced that event.",
	}, h.listAudit)
	routes.API.OpenAPI().Components.Schemas.Map()["Event"].Properties["data"] = routes.Schema(api.EventData{})
}

// An auditQuery holds the query parameters of GET /v1/audit.
type auditQuery struct {
	After int64 `query:"after" default:"-1" minimum:"-1" doc:"Return only events after this event number. Defaults to the oldest retained event."`
	Limit int   `query:"limit" default:"100" minimum:"1" maximum:"1000" doc:"Maximum number of events to return."`

	AfterHash string `query:"after_hash" maxLength:"64" doc:"Hash of the event given in after. If it differs, the cluster was restored from a backup, and the response is 410."`

	Latest bool  `query:"newest_first" doc:"Return the newest events first."`
	Before int64 `query:"before" minimum:"1" doc:"With newest_first: return only events before this event number. Defaults to starting at the newest event."`

	Type  string `query:"type" maxLength:"64" example:"key.*" doc:"Return only events of this type. A trailing .* matches all types with that prefix."`
	Actor string `query:"actor" maxLength:"64" example:"4be0643f1d98573b" doc:"Return only changes made with the access token that has this ID. Use local for changes made by root on a node."`

	Domain               string `query:"domain" maxLength:"1024" example:"customer.example" doc:"Return only events of this domain, even if it has been removed. Accepts its name, its ID, or the name that the customer entered."`
	candidateDomainNames []string
	ManualOnly           bool `query:"manual" doc:"Return only requested changes, excluding those that authd made automatically."`

	Since time.Time `query:"since" doc:"Return only events at or after this time."`
	Until time.Time `query:"until" doc:"Return only events before this time."`
}

// seqRange returns the sequence numbers of the last event before the requested time range and of
// the last event within it.
func (in *auditQuery) seqRange(st state.State) (before, last uint64) {
	a := st.AuditLog()
	before, _ = a.LastEvicted()
	last, _ = a.Head()
	if !in.Since.IsZero() {
		before = a.LastSeqBefore(in.Since)
	}
	if !in.Until.IsZero() {
		last = a.LastSeqBefore(in.Until)
	}
	return before, last
}

// eventsBefore iterates over the events before seq that may match, newest first. The events of one
// domain ID are found without decoding the others.
func (in *auditQuery) eventsBefore(st state.State, seq uint64) iter.Seq[*audit.Event] {
	if _, err := state.ParseID(in.Domain); err != nil {
		return st.AuditLog().EventsBefore(seq)
	}
	events := slices.Collect(st.AuditLog().EventsOfDomain(in.Domain))
	slices.Reverse(events)
	return slices.Values(slices.DeleteFunc(events, func(e *audit.Event) bool { return e.Seq >= seq }))
}

func (in *auditQuery) matches(e *audit.Event) bool {
	return (in.Type == "" || api.MatchEventType(in.Type, e.Type)) && (in.Actor == "" || in.Actor == e.Actor) &&
		(in.Domain == "" || in.Domain == e.DomainID || slices.Contains(in.candidateDomainNames, e.Domain)) && (!in.ManualOnly || isManualActor(e.Actor))
}

// isManualActor reports whether actor is an access token, a customer with a setup link, or root on
// a node, as opposed to one of authd's own jobs.
func isManualActor(actor string) bool {
	_, err := strconv.ParseUint(actor, 16, 64)
	return actor == "local" || err == nil && len(actor) == 16 || strings.HasPrefix(actor, request.SetupLinkActorPrefix)
}

// stateWithEvent returns a state whose audit log has reached event seq. It waits if this node lags
// behind the one on which the client saw that event. It returns a 410 error if the event belongs to
// a history that a restore has replaced, and a 503 error if this node cannot tell. A negative seq
// or an empty hash is not checked.
func (h *auditHandler) stateWithEvent(ctx context.Context, seq int64, hash string) (state.State, error) {
	st := request.FromContext(ctx).State
	if seq < 0 {
		return st, nil
	}
	start := time.Now()
	waitCtx, cancel := context.WithTimeout(ctx, request.CatchUpTimeout)
	defer cancel()
	for head, _ := st.AuditLog().Head(); uint64(seq) > head; head, _ = st.AuditLog().Head() {
		if h.replica.WaitApplied(waitCtx, st.Index()+1) != nil {
			if h.replica.LastCaughtUp(ctx).Before(start) || h.replica.State().Index() > st.Index() {
				return st, request.Errorf(http.StatusServiceUnavailable, api.CodeNoLeader, "",
					"this node is not in sync with the leader, and does not have event %d; retry on another node", seq).WithHeader("Retry-After", "1")
			}
			return st, request.Errorf(http.StatusGone, api.CodeGone, "after",
				"event %d does not exist; the newest event is %d. If the cluster was restored from a backup, reload your data and continue after event %[2]d", seq, head)
		}
		st = h.replica.State()
	}
	if current, ok := st.AuditLog().HashAt(uint64(seq)); ok && hash != "" && hash != current.String() {
		return st, request.Errorf(http.StatusGone, api.CodeGone, "after_hash",
			"event %d has a different hash, so the cluster was restored from a backup: reload your data and continue after the newest event", seq)
	}
	return st, nil
}

func (h *auditHandler) listAudit(ctx context.Context, in *auditQuery) (*struct{ Body api.AuditPage }, error) {
	st, err := h.stateWithEvent(ctx, in.After, in.AfterHash)
	if err != nil {
		return nil, err
	}
	trimmed, base := st.AuditLog().LastEvicted()
	last, head := st.AuditLog().Head()
	after := trimmed
	if in.After >= 0 {
		after = uint64(in.After)
	}
	if after < trimmed {
		return nil, eventsTrimmedError("after", after, trimmed)
	}
	if in.Latest && in.After >= 0 {
		return nil, request.InvalidField("after", "after cannot be combined with newest_first; use before instead")
	}
	release, err := h.Acquire(ctx)
	if err != nil {
		return nil, err
	}
	defer release()
	if n, err := zone.ParseHostInput(in.Domain); err == nil {
		for _, name := range request.CandidateDomainNames(n) {
			in.candidateDomainNames = append(in.candidateDomainNames, name.Host())
		}
	}
	rangeStart, rangeEnd := in.seqRange(st)
	out := api.AuditPage{Items: []api.Event{}, OldestSeq: trimmed + 1, NewestSeq: last, HashBeforeOldest: base.String(), HeadHash: head.String()}
	if in.Latest {
		before := rangeEnd + 1
		if in.Before > 0 {
			before = min(before, uint64(in.Before))
		}
		scanned := 0
		for e := range in.eventsBefore(st, before) {
			if e.Seq <= rangeStart {
				break
			}
			if len(out.Items) == in.Limit || scanned == request.MaxScanPerPage {
				out.NextCursor = &before
				break
			}
			before, scanned = e.Seq, scanned+1
			if in.matches(e) {
				out.Items = append(out.Items, api.Event(*e))
			}
		}
		return &struct{ Body api.AuditPage }{out}, nil
	}
	scanned := 0
	for e := range st.AuditLog().EventsAfter(max(after, rangeStart)) {
		if e.Seq > rangeEnd {
			break
		}
		if len(out.Items) == in.Limit || scanned == request.MaxScanPerPage {
			out.NextCursor = &after
			break
		}
		after, scanned = e.Seq, scanned+1
		if in.matches(e) {
			out.Items = append(out.Items, api.Event(*e))
		}
	}
	return &struct{ Body api.AuditPage }{out}, nil
}

// eventsTrimmedError returns the 410 error for a request for events that the audit log no longer
// holds.
func eventsTrimmedError(field string, after, trimmed uint64) *request.Error {
	return request.Errorf(http.StatusGone, api.CodeGone, field,
		"events %d to %d are no longer retained; reload the current state and continue with %s=%d, or read the audit log files on the nodes",
		after+1, trimmed, field, trimmed)
}
