package platform

import (
	"context"
	"errors"
	"net/http"
	"slices"
	"strings"

	"github.com/danielgtaylor/huma/v2"

	"authd/api"
	"authd/cluster/state"
	"authd/cluster/state/apply"
	"authd/internal/apiserver/request"
	"authd/zone"
)

// A recordContainer is a platform zone or a delegated domain, viewed as a set of records. The
// record operations are the same for both.
type recordContainer struct {
	apex         zone.Name
	domainID     state.ID // zero for a platform zone
	records      []zone.RRset
	servedRRsets func() []zone.RRset
}

// A recordContainerPath is the part of a request path that names a recordContainer.
type recordContainerPath interface {
	findContainer(r *request.Request, st state.State) (recordContainer, error)
}

func (in ZonePath) findContainer(_ *request.Request, st state.State) (recordContainer, error) {
	p, err := findZone(st, in.Zone)
	if err != nil {
		return recordContainer{}, err
	}
	return recordContainer{apex: p.Apex, records: p.Records, servedRRsets: p.ServedRRsets}, nil
}

// A domainContainerPath is a recordContainerPath that names a domain.
type domainContainerPath request.DomainPath

func (in domainContainerPath) findContainer(r *request.Request, st state.State) (recordContainer, error) {
	d, err := request.FindDomain(st, r.Caller, in.Domain)
	if err != nil {
		return recordContainer{}, err
	}
	return recordContainer{apex: d.Name, domainID: d.ID, records: d.Records, servedRRsets: func() []zone.RRset { return st.ServedRRsets(d) }}, nil
}

// commandTarget returns the Apex and Domain fields that identify c in a [state.SetRecords] command.
// Exactly one is set.
func (c recordContainer) commandTarget() (zone.Name, state.ID) {
	if c.domainID != (state.ID{}) {
		return "", c.domainID
	}
	return c.apex, c.domainID
}

const recordBatchDescription = "The request is atomic. An item without values deletes its RRset. If an item is rejected, nothing changes, and the error's " +
	"`field` identifies the item, as in `items[2].ttl`."

const recordPatchDescription = "Adds and removes values atomically and keeps all other values, so that two clients can each publish a challenge at the same " +
	"name. The request is idempotent."

// Parameters of the record operations, without the zone or domain. They are exported so that Huma
// sees their fields when they are embedded.
type (
	ListRecordsParams struct {
		Served bool `query:"include_generated" doc:"Return all records that are served, including those that authd generates, with absolute names. For a platform zone, the names that belong to domains are excluded."`
	}
	ChangeRecordsParams struct {
		request.WaitParam
		request.ReasonParam
		Body api.RecordList
	}
	ChangeRecordParams struct {
		RecordPath
		request.WaitParam
		request.ReasonParam
		Body api.RecordChange
	}
	PutRecordParams struct {
		RecordPath
		request.WaitParam
		request.ReasonParam
		ReplaceAllTypes bool `query:"only" doc:"Atomically delete the name's records of all other types. Use this to replace addresses with a CNAME without leaving the name empty in between."`
		Body            api.RecordSpec
	}
	DeleteRecordParams struct {
		RecordPath
		request.WaitParam
		request.ReasonParam
	}
)

func (h *recordHandler) registerZoneRoutes(routes *request.Routes, path string) {
	op := func(method, path, id, summary, doc string) huma.Operation {
		return huma.Operation{OperationID: id, Method: method, Path: path, Tags: []string{"Platform"}, Summary: summary, Description: doc}
	}
	recordPath := path + "/{name}/{type}"
	request.Register(routes, op(http.MethodGet, path, "list-zone-records", "List the operator's records in a platform zone", ""), request.AccessRead, func(ctx context.Context, in *struct {
		ZonePath
		ListRecordsParams
	}) (*recordsReply, error) {
		return listRecords(ctx, in.ZonePath, in.ListRecordsParams)
	})
	request.Register(routes, op(http.MethodPatch, path, "update-zone-records", "Set or delete multiple RRsets in a platform zone", recordBatchDescription), request.AccessAdmin, func(ctx context.Context, in *struct {
		ZonePath
		ChangeRecordsParams
	}) (*recordsReply, error) {
		return h.changeRecords(ctx, in.ZonePath, in.ChangeRecordsParams)
	})
	request.Register(routes, op(http.MethodPut, recordPath, "put-zone-record", "Create or replace an RRset in a platform zone", ""), request.AccessAdmin|request.SupportsPreconditions, func(ctx context.Context, in *struct {
		ZonePath
		PutRecordParams
	}) (*recordReply, error) {
		return h.putRecord(ctx, in.ZonePath, in.PutRecordParams)
	})
	request.Register(routes, op(http.MethodDelete, recordPath, "drop-zone-record", "Delete an RRset from a platform zone", ""), request.AccessAdmin|request.SupportsPreconditions, func(ctx context.Context, in *struct {
		ZonePath
		DeleteRecordParams
	}) (*struct{}, error) {
		return nil, h.deleteRecord(ctx, in.ZonePath, in.DeleteRecordParams)
	})
	request.Register(routes, op(http.MethodGet, recordPath, "show-zone-record", "Get an RRset of a platform zone", ""), request.AccessRead, func(ctx context.Context, in *struct {
		ZonePath
		RecordPath
	}) (*recordReply, error) {
		return showRecord(ctx, request.FromContext(ctx).State, in.ZonePath, in.RecordPath)
	})
	request.Register(routes, op(http.MethodPatch, recordPath, "change-zone-record", "Add or remove individual values of an RRset in a platform zone", recordPatchDescription), request.AccessAdmin|request.SupportsPreconditions, func(ctx context.Context, in *struct {
		ZonePath
		ChangeRecordParams
	}) (*recordReply, error) {
		return h.changeRecord(ctx, in.ZonePath, in.ChangeRecordParams)
	})
}

// registerDomainRoutes adds the routes for a domain's extra records. Any record in a delegated zone
// may let its author pass DMARC as the customer, so the scope app can only read them.
func (h *recordHandler) registerDomainRoutes(routes *request.Routes, path string) {
	op := func(method, path, id, summary, doc string) huma.Operation {
		return huma.Operation{OperationID: id, Method: method, Path: path, Tags: []string{"Domains"}, Summary: summary, Description: doc}
	}
	recordPath := path + "/{name}/{type}"
	request.Register(routes, op(http.MethodGet, path, "list-domain-records", "List a domain's extra records", ""), request.AccessRead|request.AccessTenantOrApp, func(ctx context.Context, in *struct {
		request.DomainPath
		ListRecordsParams
	}) (*recordsReply, error) {
		return listRecords(ctx, domainContainerPath(in.DomainPath), in.ListRecordsParams)
	})
	request.Register(routes, op(http.MethodPatch, path, "update-domain-records", "Set or delete multiple extra RRsets of a delegated domain", recordBatchDescription), request.AccessOwnTenant, func(ctx context.Context, in *struct {
		request.DomainPath
		ChangeRecordsParams
	}) (*recordsReply, error) {
		return h.changeRecords(ctx, domainContainerPath(in.DomainPath), in.ChangeRecordsParams)
	})
	request.Register(routes, op(http.MethodPut, recordPath, "put-domain-record", "Create or replace an extra RRset of a delegated domain", "Names that authd manages are reserved. NS records require the `admin` scope."), request.AccessOwnTenant|request.SupportsPreconditions, func(ctx context.Context, in *struct {
		request.DomainPath
		PutRecordParams
	}) (*recordReply, error) {
		return h.putRecord(ctx, domainContainerPath(in.DomainPath), in.PutRecordParams)
	})
	request.Register(routes, op(http.MethodDelete, recordPath, "drop-domain-record", "Delete an extra RRset of a domain", ""), request.AccessOwnTenant|request.SupportsPreconditions, func(ctx context.Context, in *struct {
		request.DomainPath
		DeleteRecordParams
	}) (*struct{}, error) {
		return nil, h.deleteRecord(ctx, domainContainerPath(in.DomainPath), in.DeleteRecordParams)
	})
	request.Register(routes, op(http.MethodGet, recordPath, "show-domain-record", "Get an extra RRset of a domain", ""), request.AccessRead|request.AccessTenantOrApp, func(ctx context.Context, in *struct {
		request.DomainPath
		RecordPath
	}) (*recordReply, error) {
		return showRecord(ctx, request.FromContext(ctx).State, domainContainerPath(in.DomainPath), in.RecordPath)
	})
	request.Register(routes, op(http.MethodPatch, recordPath, "change-domain-record", "Add or remove individual values of an extra RRset of a delegated domain", recordPatchDescription), request.AccessOwnTenant|request.SupportsPreconditions, func(ctx context.Context, in *struct {
		request.DomainPath
		ChangeRecordParams
	}) (*recordReply, error) {
		return h.changeRecord(ctx, domainContainerPath(in.DomainPath), in.ChangeRecordParams)
	})
}

func showRecord(ctx context.Context, st state.State, path recordContainerPath, in RecordPath) (*recordReply, error) {
	container, err := path.findContainer(request.FromContext(ctx), st)
	if err != nil {
		return nil, err
	}
	target, err := in.ParseRRset(container.apex, nil)
	if err != nil {
		return nil, err
	}
	for _, s := range container.records {
		if s.Owner == target.Owner && s.Type == target.Type {
			return newRecordReply(s, container.apex), nil
		}
	}
	return nil, recordNotFound(target, container.apex)
}

func newRecordReply(s zone.RRset, apex zone.Name) *recordReply {
	return &recordReply{request.FormatETag(apply.RRsetETag([]zone.RRset{s}, s.Owner, s.Type)), viewRecord(s, apex)}
}

func (h *recordHandler) changeRecord(ctx context.Context, path recordContainerPath, in ChangeRecordParams) (*recordReply, error) {
	container, err := path.findContainer(request.FromContext(ctx), request.FromContext(ctx).State)
	if err != nil {
		return nil, err
	}
	command, err := in.buildCommand(container)
	if err != nil {
		return nil, err
	}
	result, err := h.Write(ctx, in.WaitParam, in.ReasonParam.Reason, command)
	if err != nil {
		return nil, err
	}
	out, err := showRecord(ctx, h.Replica.State(), path, in.RecordPath)
	if err != nil {
		// The last value was removed, by this request or a later one.
		out = &recordReply{Body: viewRecord(command.RRsets[0], container.apex)}
		out.Body.TTL, out.Body.Values = 0, []string{}
	}
	out.ETag = request.FormatETag(result.ETag)
	return out, nil
}

// buildCommand converts a PATCH request to a command.
func (in ChangeRecordParams) buildCommand(container recordContainer) (c state.SetRecords, err error) {
	body := in.Body
	if len(body.Add)+len(body.Remove) == 0 && body.TTL == 0 {
		return c, request.InvalidField("add", "nothing to change: give values to add, values to remove, or a ttl")
	}
	set, err := in.RecordPath.ParseRRset(container.apex, nil)
	if err != nil {
		return c, err
	}
	c.PlatformApex, c.Domain = container.commandTarget()
	c.Replace = state.EditListedValues
	set.TTL = body.TTL
	if set.Data, err = in.parseValues(container.apex, "add", body.Add); err != nil {
		return c, err
	}
	if c.RemoveValues, err = in.parseValues(container.apex, "remove", body.Remove); err != nil {
		return c, err
	}
	for _, data := range set.Data {
		if slices.ContainsFunc(c.RemoveValues, func(removed []byte) bool { return string(removed) == string(data) }) {
			return c, request.InvalidField("remove", "a value is to be added and removed at once: say which")
		}
	}
	c.RRsets = []zone.RRset{set}
	return c, nil
}

// parseValues parses texts as RDATA of the path's record type. Errors refer to field.
func (in RecordPath) parseValues(apex zone.Name, field string, texts []string) ([][]byte, error) {
	if len(texts) == 0 {
		return nil, nil
	}
	set, err := in.ParseRRset(apex, &api.RecordSpec{TTL: zone.MinTTL, Values: texts})
	return set.Data, renameErrorField(field, "values", err)
}

// renameErrorField replaces the prefix oldField of err's field with field. It is used when part of
// a body was parsed as if it were a whole body.
func renameErrorField(field, oldField string, err error) error {
	if p, ok := errors.AsType[*request.Error](err); ok && strings.HasPrefix(p.Field, oldField) {
		p.Field = field + p.Field[len(oldField):]
	}
	return err
}
