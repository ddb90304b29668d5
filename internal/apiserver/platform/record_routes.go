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
	findContainer(st state.State) (recordContainer, error)
}

func (in ZonePath) findContainer(st state.State) (recordContainer, error) {
	p, err := findZone(st, in.Zone)
	if err != nil {
		return recordContainer{}, err
	}
	return recordContainer{apex: p.Apex, records: p.Records, servedRRsets: p.ServedRRsets}, nil
}

// A domainContainerPath is a recordContainerPath that names a domain.
type domainContainerPath request.DomainPath

func (in domainContainerPath) findContainer(st state.State) (recordContainer, error) {
	d, err := request.FindDomain(st, in.Domain)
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

const changeRecordsDescription = "An item with `values` replaces its RRset, and an empty list deletes it. An item with `add` or `remove` keeps the " +
	"other values, so that two clients can each publish a challenge at the same name. The request is atomic: if an item is rejected, nothing " +
	"changes, and the error's `field` identifies the item, as in `items[2].ttl`. A request with several items can only replace and delete " +
	"RRsets. `add`, `remove`, `replace_all_types` and the conditional headers require a single item, and the ETag is that of its RRset. " +
	"The response lists the changed RRsets that still exist."

// Parameters of the record operations, without the zone or domain. They are exported so that Huma
// sees their fields when they are embedded.
type (
	ListRecordsParams struct {
		Served bool `query:"include_generated" doc:"Return all records that are served, including those that authd generates, with absolute names. For a platform zone, the names that belong to domains are excluded."`

		Name string `query:"name" maxLength:"1024" example:"default._bimi" doc:"Return only records with this name: relative to the zone, @ for the apex, or absolute with a trailing dot."`
		Type string `query:"type" maxLength:"20" example:"TXT" doc:"Return only records of this type."`
	}
	ChangeRecordsParams struct {
		request.WaitParam
		request.ReasonParam
		Body api.RecordChangeList
	}
)

func (h *recordHandler) registerZoneRoutes(routes *request.Routes, path string) {
	tags := []string{"Platform"}
	request.Register(routes, huma.Operation{
		OperationID: "list-zone-records", Method: http.MethodGet, Path: path, Tags: tags, Summary: "List the operator's records in a platform zone",
	}, func(ctx context.Context, in *struct {
		ZonePath
		ListRecordsParams
	}) (*recordsReply, error) {
		return listRecords(ctx, in.ZonePath, in.ListRecordsParams)
	})
	request.Register(routes, huma.Operation{
		OperationID: "update-zone-records", Method: http.MethodPatch, Path: path, Tags: tags, Metadata: request.UpsertMetadata(),
		Summary: "Add, update or delete records in a platform zone", Description: changeRecordsDescription,
	}, func(ctx context.Context, in *struct {
		ZonePath
		ChangeRecordsParams
	}) (*recordsReply, error) {
		return h.changeRecords(ctx, in.ZonePath, in.ChangeRecordsParams)
	})
}

// registerDomainRoutes adds the routes for a domain's extra records. Any record in a delegated zone
// may let its author pass DMARC as the customer, so the role app can only read them.
func (h *recordHandler) registerDomainRoutes(routes *request.Routes, path string) {
	tags := []string{"Domains"}
	request.Register(routes, huma.Operation{
		OperationID: "list-domain-records", Method: http.MethodGet, Path: path, Tags: tags, Summary: "List a domain's extra records",
	}, func(ctx context.Context, in *struct {
		request.DomainPath
		ListRecordsParams
	}) (*recordsReply, error) {
		return listRecords(ctx, domainContainerPath(in.DomainPath), in.ListRecordsParams)
	})
	request.Register(routes, huma.Operation{
		OperationID: "update-domain-records", Method: http.MethodPatch, Path: path, Tags: tags, Metadata: request.UpsertMetadata(),
		Summary:     "Add, update or delete extra records of a delegated domain",
		Description: changeRecordsDescription + " Names that authd manages are reserved.",
	}, func(ctx context.Context, in *struct {
		request.DomainPath
		ChangeRecordsParams
	}) (*recordsReply, error) {
		return h.changeRecords(ctx, domainContainerPath(in.DomainPath), in.ChangeRecordsParams)
	})
}

// buildCommand converts the items of a PATCH request to one command.
func (c recordContainer) buildCommand(items []api.RecordChange) (state.SetRecords, error) {
	var command state.SetRecords
	command.PlatformApex, command.Domain = c.commandTarget()
	indexByRRset := map[rrsetKey]int{}
	for i, item := range items {
		parsed, err := c.parseChange(item)
		if err != nil {
			return command, prefixFieldWithItemIndex(i, err)
		}
		if parsed.Replace != state.ReplaceSameType && len(items) > 1 {
			return command, request.InvalidField(request.IndexedField("items", i),
				"an item that has replace_all_types or lacks values must be the only item: send it in a separate request")
		}
		key := rrsetKey{parsed.RRsets[0].Owner, parsed.RRsets[0].Type}
		if first, ok := indexByRRset[key]; ok {
			return command, request.InvalidField(request.IndexedField("items", i),
				"items[%d] has the same name and type: list all values of an RRset in one item", first)
		}
		indexByRRset[key] = i
		command.Replace, command.RemoveValues = parsed.Replace, parsed.RemoveValues
		command.RRsets = append(command.RRsets, parsed.RRsets...)
	}
	return command, nil
}

// parseChange converts one item to a command without a target.
func (c recordContainer) parseChange(item api.RecordChange) (command state.SetRecords, err error) {
	switch {
	case item.ReplaceAllTypes && len(item.Values) == 0:
		return command, request.InvalidField("values", "replace_all_types requires at least one value")
	case item.Values == nil:
		return c.parseValueEdit(item)
	case len(item.Add)+len(item.Remove) > 0:
		return command, request.InvalidField("values", "values replaces the whole RRset and cannot be combined with add or remove")
	case item.ReplaceAllTypes:
		command.Replace = state.ReplaceAllTypes
	}
	set, err := ParseRRset(c.apex, api.RRset{Name: item.Name, Type: item.Type, TTL: item.TTL, Values: item.Values})
	if err != nil && c.domainID != (state.ID{}) && set.Owner != "" {
		// A conflict with a managed name is more useful to report than an invalid value.
		if managed := zone.CheckManagedConflict(c.apex, set); managed != nil {
			err = request.InvalidField("values", "%s", managed)
		}
	}
	command.RRsets = []zone.RRset{set}
	return command, err
}

// parseValueEdit converts an item that adds or removes values, or changes only the TTL.
func (c recordContainer) parseValueEdit(item api.RecordChange) (command state.SetRecords, err error) {
	if len(item.Add)+len(item.Remove) == 0 && item.TTL == 0 {
		return command, request.InvalidField("values", "nothing to change: set values, add, remove or ttl")
	}
	set, err := ParseRRset(c.apex, api.RRset{Name: item.Name, Type: item.Type})
	if err != nil {
		return command, err
	}
	parseValues := func(field string, texts []string) ([][]byte, error) {
		parsed, err := ParseRRset(c.apex, api.RRset{Name: item.Name, Type: item.Type, Values: texts})
		return parsed.Data, renameErrorField(field, "values", err)
	}
	command.Replace = state.EditListedValues
	set.TTL = item.TTL
	if set.Data, err = parseValues("add", item.Add); err != nil {
		return command, err
	}
	if command.RemoveValues, err = parseValues("remove", item.Remove); err != nil {
		return command, err
	}
	for _, data := range set.Data {
		if slices.ContainsFunc(command.RemoveValues, func(removed []byte) bool { return string(removed) == string(data) }) {
			return command, request.InvalidField("remove", "the same value cannot be in both add and remove")
		}
	}
	command.RRsets = []zone.RRset{set}
	return command, nil
}

// renameErrorField replaces the prefix oldField of err's field with field. It is used when part of
// a body was parsed as if it were a whole body.
func renameErrorField(field, oldField string, err error) error {
	if p, ok := errors.AsType[*request.Error](err); ok && strings.HasPrefix(p.Field, oldField) {
		p.Field = field + p.Field[len(oldField):]
	}
	return err
}
