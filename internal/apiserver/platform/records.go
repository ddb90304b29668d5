package platform

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"strings"

	"authd/api"
	"authd/cluster/state"
	"authd/internal/apiserver/request"
	"authd/zone"
)

type (
	recordReply struct {
		ETag string `header:"ETag" doc:"Version of the RRset's TTL and values. Send it in If-Match."`
		Body api.RRset
	}
	recordsReply struct{ Body api.RecordList }
	// RecordPath holds the path parameters that name an RRset.
	RecordPath struct {
		Name string `path:"name" maxLength:"1024" example:"default._bimi" doc:"The owner name: relative to the zone, @ for the apex, or absolute with a trailing dot."`
		Type string `path:"type" maxLength:"20" example:"TXT"`
	}
)

// A recordHandler serves the extra records that users add to platform zones and domains.
type recordHandler struct{ *request.Writer }

// Register adds the record operations to routes.
func (h *recordHandler) Register(routes *request.Routes) {
	h.registerZoneRoutes(routes, "/v1/zones/{zone}/records")
	h.registerDomainRoutes(routes, "/v1/domains/{domain}/records")
}

func listRecords(ctx context.Context, path recordContainerPath, in ListRecordsParams) (*recordsReply, error) {
	container, err := path.findContainer(request.FromContext(ctx), request.FromContext(ctx).State)
	if err != nil {
		return nil, err
	}
	if in.Served {
		return &recordsReply{api.RecordList{Items: viewRecords(container.servedRRsets(), zone.Root)}}, nil
	}
	if request.FromContext(ctx).IsUndoLookup {
		// The audit history uses absolute names.
		container.apex = zone.Root
	}
	return &recordsReply{api.RecordList{Items: viewRecords(container.records, container.apex)}}, nil
}

// changeRecords sets several RRsets atomically, and removes those without values.
func (h *recordHandler) changeRecords(ctx context.Context, path recordContainerPath, in ChangeRecordsParams) (*recordsReply, error) {
	container, err := path.findContainer(request.FromContext(ctx), request.FromContext(ctx).State)
	if err != nil {
		return nil, err
	}
	c := state.SetRecords{}
	c.PlatformApex, c.Domain = container.commandTarget()
	for i, item := range in.Body.Items {
		spec := &api.RecordSpec{TTL: item.TTL, Values: item.Values}
		if len(item.Values) == 0 {
			spec = nil
		}
		set, err := RecordPath{item.Name, item.Type}.ParseRRset(container.apex, spec)
		if err != nil {
			return nil, prefixFieldWithItemIndex(i, err)
		}
		c.RRsets = append(c.RRsets, set)
	}
	if _, err := h.Write(ctx, in.WaitParam, in.ReasonParam.Reason, c); err != nil {
		return nil, prefixFieldWithItemIndex(rejectedRRsetIndex(c.RRsets, err), err)
	}
	if container, err = path.findContainer(request.FromContext(ctx), h.Replica.State()); err != nil {
		return nil, err
	}
	return &recordsReply{api.RecordList{Items: viewRecords(container.records, container.apex)}}, nil
}

// rejectedRRsetIndex returns the index of the RRset for which the state machine rejected a batch,
// or -1 if err concerns none of them.
func rejectedRRsetIndex(sets []zone.RRset, err error) int {
	p, ok := errors.AsType[*request.Error](err)
	if !ok || p.Rejection() == nil {
		return -1
	}
	r := p.Rejection()
	return slices.IndexFunc(sets, func(s zone.RRset) bool { return s.Owner == r.Owner && s.Type == r.Type })
}

// prefixFieldWithItemIndex prefixes the field of err with item i of a batch, as in "items[2].ttl".
// It returns err unchanged if i is negative.
func prefixFieldWithItemIndex(i int, err error) error {
	if p, ok := errors.AsType[*request.Error](err); ok && i >= 0 {
		p.Field = request.IndexedField("items", i) + "." + p.Field
	}
	return err
}

func (h *recordHandler) putRecord(ctx context.Context, path recordContainerPath, in PutRecordParams) (*recordReply, error) {
	container, err := path.findContainer(request.FromContext(ctx), request.FromContext(ctx).State)
	if err != nil {
		return nil, err
	}
	set, err := in.ParseRRset(container.apex, &in.Body)
	if err != nil {
		// A conflict with a managed name is more useful to report than an invalid value.
		if managed := zone.CheckManagedConflict(container.apex, set); container.domainID != (state.ID{}) && set.Owner != "" && managed != nil {
			return nil, request.InvalidField("values", "%s", managed)
		}
		return nil, err
	}
	c := state.SetRecords{}
	if in.ReplaceAllTypes {
		c.Replace = state.ReplaceAllTypes
	}
	if err := h.setRecord(ctx, container, c, set, in.WaitParam, in.ReasonParam); err != nil {
		return nil, err
	}
	return newRecordReply(set, container.apex), nil
}

func (h *recordHandler) deleteRecord(ctx context.Context, path recordContainerPath, in DeleteRecordParams) error {
	container, err := path.findContainer(request.FromContext(ctx), request.FromContext(ctx).State)
	if err != nil {
		return err
	}
	set, err := in.ParseRRset(container.apex, nil)
	if err != nil {
		return err
	}
	if _, done, err := h.PreviousIdempotentResult(ctx, in.WaitParam); done {
		return err
	}
	if !ContainsRRset(container.records, set) {
		return recordNotFound(set, container.apex)
	}
	return h.setRecord(ctx, container, state.SetRecords{}, set, in.WaitParam, in.ReasonParam)
}

func (h *recordHandler) setRecord(ctx context.Context, container recordContainer, c state.SetRecords, set zone.RRset, w request.WaitParam, reason request.ReasonParam) error {
	c.RRsets = []zone.RRset{set}
	c.PlatformApex, c.Domain = container.commandTarget()
	_, err := h.Write(ctx, w, reason.Reason, c)
	return err
}

// ParseRRset returns the RRset that in and spec describe in the zone apex. If spec is nil, the
// RRset has no data, which means removal. If the values do not parse, it returns the owner, type
// and TTL along with the error.
func (in RecordPath) ParseRRset(apex zone.Name, spec *api.RecordSpec) (zone.RRset, error) {
	name, err := request.ParseOwnerName("name", in.Name, apex)
	if err != nil {
		return zone.RRset{}, err
	}
	rrType, err := zone.ParseType(in.Type)
	if err != nil {
		return zone.RRset{}, request.InvalidField("type", "%s", err)
	}
	if err := zone.CheckType(rrType); err != nil {
		return zone.RRset{}, request.InvalidField("type", "%s", err)
	}
	if spec == nil {
		return zone.RRset{Owner: name, Type: rrType}, nil
	}
	for i, v := range spec.Values {
		if target := likelyRelativeTarget(rrType, v); target != "" {
			return zone.RRset{}, request.InvalidField(request.IndexedField("values", i), "%q: names in values are absolute; write %s, or a final dot where the name has one label",
				request.TruncateInput(v), absoluteName(target, apex))
		}
	}
	ttl := cmp.Or(spec.TTL, defaultTTL(name, rrType, apex))
	set, err := zone.ParseRRset(name, rrType, ttl, spec.Values)
	if err != nil {
		return zone.RRset{Owner: name, Type: rrType, TTL: ttl}, request.InvalidField("values", "%s", err)
	}
	return set, nil
}

// defaultTTL returns the TTL of an RRset whose request specifies none.
func defaultTTL(name zone.Name, t zone.Type, apex zone.Name) uint32 {
	if name == apex && t == zone.TypeTXT {
		return zone.TTLMail // shares its RRset with the domain's SPF record
	}
	return 300
}

// likelyRelativeTarget returns the target name in value if it must have been meant as relative to
// the zone, because it is a single label or @. Otherwise it returns "".
func likelyRelativeTarget(t zone.Type, value string) string {
	fields := strings.Fields(value)
	i := len(fields) - 1
	switch t {
	case zone.TypeCNAME, zone.TypeNS, zone.TypeMX, zone.TypePTR, zone.TypeSRV:
	case zone.TypeSVCB, zone.TypeHTTPS:
		i = 1
	default:
		return ""
	}
	// Leave other invalid targets, such as IPv6 addresses, for zone.ParseRRset to reject.
	const labelChars = "@-_0123456789abcdefghijklmnopqrstuvwxyz"
	if i < 0 || i >= len(fields) || strings.Trim(strings.ToLower(fields[i]), labelChars) != "" {
		return ""
	}
	return fields[i]
}

func absoluteName(label string, apex zone.Name) string {
	if label == "@" {
		return apex.String()
	}
	return request.TruncateInput(label) + "." + apex.String()
}

// ContainsRRset reports whether sets has an RRset with the owner and type of target. It does not
// compare values.
func ContainsRRset(sets []zone.RRset, target zone.RRset) bool {
	for _, s := range sets {
		if s.Owner == target.Owner && s.Type == target.Type {
			return true
		}
	}
	return false
}

func recordNotFound(set zone.RRset, apex zone.Name) *request.Error {
	return request.NotFound("name", "%s has no extra %s records at %q", apex.Host(), set.Type, request.RelativeName(set.Owner, apex))
}

func viewRecords(sets []zone.RRset, apex zone.Name) []api.RRset {
	out := []api.RRset{}
	for _, s := range sets {
		out = append(out, viewRecord(s, apex))
	}
	return out
}

func viewRecord(s zone.RRset, apex zone.Name) api.RRset {
	return api.RRset{Name: request.RelativeName(s.Owner, apex), Type: s.Type.String(), TTL: s.TTL, Values: s.Values()}
}
