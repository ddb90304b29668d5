package platform

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strings"

	"authd/api"
	"authd/internal/apiserver/request"
	"authd/state"
	"authd/state/apply"
	"authd/zone"
	"authd/zone/dnsdata"
)

func (a *API) registerRecords(routes *request.Routes) {
	routes.Register(request.Op("list-records", "GET /v1/records/{zone}", "List custom records",
		"`zone` is a platform zone, or a delegated domain's ID. With `name` and `type`, the ETag is that of the RRset.",
	), listRecords)
	routes.Register(request.Upsert("update-records", "PATCH /v1/records/{zone}",
		"Add, change or delete records",
		"An item with `values` replaces its RRset, and an empty list deletes it. `add` and `remove` keep the other",
		"values. They, `replace_all_types` and conditional headers require a single item. The request is atomic,",
		"and the response lists the changed RRsets that still exist. Names that authd manages are reserved.",
	), a.updateRecords)
}

// A recordZone is a platform zone or a delegated domain.
type recordZone struct {
	apex     dnsdata.Name
	domainID state.ID // zero for a platform zone
	records  []dnsdata.RRset
	served   func() []dnsdata.RRset // includes the records that authd generates
}

func findRecordZone(req *request.Request, text string) (recordZone, error) {
	st := req.State
	if p, err := findZone(st, text); err == nil {
		return recordZone{apex: p.Apex, records: p.Records, served: p.ServedRRsets}, nil
	}
	d, err := req.FindDomain(text)
	if p, ok := errors.AsType[*request.Error](err); ok && p.Status == http.StatusNotFound {
		p.Field = "zone"
		p.Detail = fmt.Sprintf("platform zone or domain %q not found", request.TruncateInput(text))
	}
	if err != nil {
		return recordZone{}, err
	}
	return recordZone{d.Name, d.ID, d.Records, func() []dnsdata.RRset { return st.ServedRRsets(d) }}, nil
}

func listRecords(ctx context.Context, in *struct {
	ZonePath
	Served bool   `query:"include_generated" doc:"Include authd's own records, and use absolute names."`
	Name   string `query:"name" maxLength:"1024" doc:"Only this name: relative, @, or absolute with a trailing dot."`
	Type   string `query:"type" maxLength:"20" example:"TXT" doc:"Only this type."`
}) (*reply[api.RecordList], error) {
	z, err := findRecordZone(request.FromContext(ctx), in.Zone)
	if err != nil {
		return nil, err
	}
	var want zone.Question
	if err := cmp.Or(
		parseField("name", &want.Name, &in.Name, z.parseOwner),
		parseField("type", &want.Type, &in.Type, dnsdata.ParseType),
	); err != nil {
		return nil, err
	}
	matches := func(s dnsdata.RRset) bool {
		return (in.Name == "" || s.Owner == want.Name) && (in.Type == "" || s.Type == want.Type)
	}
	if in.Served {
		return newReply(0, viewRecords(z.served(), dnsdata.Root, matches)), nil
	}
	var etag apply.ETag
	if in.Name != "" {
		etag = apply.RRsetETag(z.records, want.Name, want.Type)
	}
	return newReply(etag, viewRecords(z.records, z.apex, matches)), nil
}

func viewRecords(sets []dnsdata.RRset, apex dnsdata.Name, keep func(dnsdata.RRset) bool) api.RecordList {
	items := []api.RRset{}
	for _, s := range sets {
		if keep(s) {
			name := request.RelativeName(s.Owner, apex)
			items = append(items, api.RRset{Name: name, Type: s.Type.String(), TTL: s.TTL, Values: s.Values()})
		}
	}
	return api.RecordList{Items: items}
}

func (a *API) updateRecords(ctx context.Context, in *struct {
	ZonePath
	WriteParams
	Body api.RecordChangeList
}) (*reply[api.RecordList], error) {
	req := request.FromContext(ctx)
	z, err := findRecordZone(req, in.Zone)
	if err != nil {
		return nil, err
	}
	isConditional := req.Precondition.Exists || req.Precondition.Absent || len(req.Precondition.ETags) > 0
	if isConditional && len(in.Body.Items) != 1 {
		return nil, request.InvalidField("items",
			"If-Match and If-None-Match apply to one RRset: send exactly one item")
	}
	c := state.SetRecords{Domain: z.domainID}
	if z.domainID == (state.ID{}) {
		c.PlatformApex = z.apex
	}
	fields := map[zone.Question]string{} // the item of each RRset, such as "items[2]"
	for i, item := range in.Body.Items {
		field := apply.IndexedField("items", i)
		if err := z.addChange(&c, field, item); err != nil {
			return nil, err
		}
		key := zone.Question{Name: c.RRsets[i].Owner, Type: c.RRsets[i].Type}
		switch {
		case c.Replace != state.ReplaceSameType && len(in.Body.Items) > 1:
			return nil, request.InvalidField(field, "an item that has replace_all_types or lacks values must be the "+
				"only item: send it in a separate request")
		case fields[key] != "":
			return nil, request.InvalidField(field,
				"%s has the same name and type: list all values of an RRset in one item", fields[key])
		}
		fields[key] = field
	}
	etag, err := a.write(ctx, in.WriteParams, c)
	if p, ok := errors.AsType[*request.Error](err); ok && p.Rejection() != nil {
		item := fields[zone.Question{Name: p.Rejection().Owner, Type: p.Rejection().Type}]
		if item != "" && !slices.Contains([]string{"", "tenant", "domain", "zone"}, p.Field) {
			p.Field = item + "." + p.Field
		}
	}
	if err != nil {
		return nil, err
	}
	req.State = a.Writer.LocalNode.State()
	if z, err = findRecordZone(req, in.Zone); err != nil {
		return nil, err
	}
	wasChanged := func(s dnsdata.RRset) bool { return fields[zone.Question{Name: s.Owner, Type: s.Type}] != "" }
	return newReply(etag, viewRecords(z.records, z.apex, wasChanged)), nil
}

func (z recordZone) parseOwner(text string) (dnsdata.Name, error) {
	return dnsdata.ParseOwner(text, z.apex)
}

// addChange appends the RRset of one item to c. The field names the item in errors.
func (z recordZone) addChange(c *state.SetRecords, field string, item api.RecordChange) error {
	values := field + ".values"
	switch edits := len(item.Add)+len(item.Remove) > 0; {
	case item.ReplaceAllTypes && len(item.Values) == 0:
		return request.InvalidField(values, "replace_all_types requires at least one value")
	case item.Values != nil && edits:
		return request.InvalidField(values, "values replaces the whole RRset and cannot be combined with add or remove")
	case item.Values == nil && !edits && item.TTL == 0:
		return request.InvalidField(values, "nothing to change: set values, add, remove or ttl")
	case item.ReplaceAllTypes:
		c.Replace = state.ReplaceAllTypes
	}
	owner, err := z.parseOwner(item.Name)
	if err != nil {
		return request.InvalidField(field+".name", "%s", err)
	}
	rrType, err := dnsdata.ParseType(item.Type)
	if err := cmp.Or(err, dnsdata.CheckType(rrType)); err != nil {
		return request.InvalidField(field+".type", "%s", err)
	}
	if err := dnsdata.CheckApexCNAME(owner, z.apex, rrType); err != nil && len(item.Values)+len(item.Add) > 0 {
		return request.InvalidField(field+".type", "%s", err)
	}
	set := dnsdata.RRset{Owner: owner, Type: rrType}
	switch {
	case len(item.Values) > 0:
		set.TTL = cmp.Or(item.TTL, z.defaultTTL(set))
		set.Data, err = z.parseValues(values, set, item.Values)
	case item.Values == nil:
		c.Replace = state.EditListedValues
		set.TTL = item.TTL
		if set.Data, err = z.parseValues(field+".add", set, item.Add); err != nil {
			return err
		}
		c.RemoveValues, err = z.parseValues(field+".remove", set, item.Remove)
	}
	for _, removed := range c.RemoveValues {
		if slices.ContainsFunc(set.Data, func(added []byte) bool { return slices.Equal(added, removed) }) {
			return request.InvalidField(field+".remove", "the same value cannot be in both add and remove")
		}
	}
	c.RRsets = append(c.RRsets, set)
	return err
}

func (z recordZone) defaultTTL(set dnsdata.RRset) uint32 {
	if set.Owner == z.apex && set.Type == dnsdata.TypeTXT {
		return zone.TTLMail // shares its RRset with the domain's SPF record
	}
	return 300
}

// parseValues returns the RDATA of values, which have the owner and type of set.
func (z recordZone) parseValues(field string, set dnsdata.RRset, values []string) ([][]byte, error) {
	if len(values) == 0 {
		return nil, nil
	}
	for i, v := range values {
		if target := likelyRelativeTarget(set.Type, v); target != "" {
			absolute := strings.TrimPrefix(request.TruncateInput(target)+"."+z.apex.String(), "@.")
			return nil, request.InvalidField(apply.IndexedField(field, i), "%q: names in record values must be "+
				"fully qualified; use %s, or add a trailing dot if the name really has only one label",
				request.TruncateInput(v), absolute)
		}
	}
	set.TTL = cmp.Or(set.TTL, z.defaultTTL(set))
	parsed, err := dnsdata.ParseRRset(set.Owner, set.Type, set.TTL, values)
	if err == nil {
		return parsed.Data, nil
	}
	if z.domainID != (state.ID{}) {
		// A conflict with a managed name is more useful to report than an invalid value.
		err = cmp.Or(zone.CheckManagedConflict(z.apex, set), err)
	}
	return nil, request.InvalidField(field, "%s", err)
}

// likelyRelativeTarget returns the target name in value if it must have been meant as relative to
// the zone, because it is a single label or @. Otherwise it returns "".
func likelyRelativeTarget(t dnsdata.Type, value string) string {
	fields := strings.Fields(value)
	i := len(fields) - 1
	switch t {
	case dnsdata.TypeCNAME, dnsdata.TypeNS, dnsdata.TypeMX, dnsdata.TypePTR, dnsdata.TypeSRV:
	case dnsdata.TypeSVCB, dnsdata.TypeHTTPS:
		i = 1
	default:
		return ""
	}
	// Leave other invalid targets, such as IPv6 addresses, for dnsdata.ParseRRset to reject.
	const labelChars = "@-_0123456789abcdefghijklmnopqrstuvwxyz"
	if i < 0 || i >= len(fields) || strings.Trim(strings.ToLower(fields[i]), labelChars) != "" {
		return ""
	}
	return fields[i]
}
