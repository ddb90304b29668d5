package platform

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"strings"

	"authd/api"
	"authd/cluster/state/apply"
	"authd/internal/apiserver/request"
	"authd/zone"
)

type recordsReply struct {
	ETag string `header:"ETag" doc:"Version of the RRset, if the request names exactly one and it exists. Send it in If-Match."`
	Body api.RecordList
}

// A recordHandler serves the extra records that users add to platform zones and domains.
type recordHandler struct{ *request.Writer }

// Register adds the record operations to routes.
func (h *recordHandler) Register(routes *request.Routes) {
	h.registerZoneRoutes(routes, "/v1/zones/{zone}/records")
	h.registerDomainRoutes(routes, "/v1/domains/{domain}/records")
}

func listRecords(ctx context.Context, path recordContainerPath, in ListRecordsParams) (*recordsReply, error) {
	container, err := path.findContainer(request.FromContext(ctx).State)
	if err != nil {
		return nil, err
	}
	matches, err := in.parseFilter(container.apex)
	if err != nil {
		return nil, err
	}
	sets := container.records
	if in.Served {
		sets = container.servedRRsets()
		// Use absolute names.
		container.apex = zone.Root
	}
	sets = filterRRsets(sets, matches)
	out := &recordsReply{Body: api.RecordList{Items: viewRecords(sets, container.apex)}}
	if in.Name != "" && in.Type != "" && !in.Served && len(sets) == 1 {
		out.ETag = request.FormatETag(apply.RRsetETag(sets, sets[0].Owner, sets[0].Type))
	}
	return out, nil
}

// parseFilter returns a function that reports whether an RRset has the requested name and type.
func (in ListRecordsParams) parseFilter(apex zone.Name) (matches func(zone.RRset) bool, err error) {
	var want rrsetKey
	if in.Name != "" {
		if want.owner, err = request.ParseOwnerName("name", in.Name, apex); err != nil {
			return nil, err
		}
	}
	if in.Type != "" {
		if want.rrType, err = zone.ParseType(in.Type); err != nil {
			return nil, request.InvalidField("type", "%s", err)
		}
	}
	return func(s zone.RRset) bool {
		return (in.Name == "" || s.Owner == want.owner) && (in.Type == "" || s.Type == want.rrType)
	}, nil
}

// An rrsetKey identifies an RRset within a zone.
type rrsetKey struct {
	owner  zone.Name
	rrType zone.Type
}

func filterRRsets(sets []zone.RRset, keep func(zone.RRset) bool) (kept []zone.RRset) {
	for _, s := range sets {
		if keep(s) {
			kept = append(kept, s)
		}
	}
	return kept
}

// changeRecords applies the items of a PATCH request atomically.
func (h *recordHandler) changeRecords(ctx context.Context, path recordContainerPath, in ChangeRecordsParams) (*recordsReply, error) {
	req := request.FromContext(ctx)
	container, err := path.findContainer(req.State)
	if err != nil {
		return nil, err
	}
	if p := req.Precondition; (p.Exists || p.Absent || len(p.ETags) > 0) && len(in.Body.Items) != 1 {
		return nil, request.InvalidField("items", "If-Match and If-None-Match apply to one RRset: send exactly one item")
	}
	c, err := container.buildCommand(in.Body.Items)
	if err != nil {
		return nil, err
	}
	result, err := h.Write(ctx, in.WaitParam, in.ReasonParam.Reason, c)
	if err != nil {
		return nil, prefixFieldWithItemIndex(rejectedRRsetIndex(c.RRsets, err), err)
	}
	if container, err = path.findContainer(h.Replica.State()); err != nil {
		return nil, err
	}
	requested := map[rrsetKey]bool{}
	for _, s := range c.RRsets {
		requested[rrsetKey{s.Owner, s.Type}] = true
	}
	sets := filterRRsets(container.records, func(s zone.RRset) bool { return requested[rrsetKey{s.Owner, s.Type}] })
	return &recordsReply{request.FormatETag(result.ETag), api.RecordList{Items: viewRecords(sets, container.apex)}}, nil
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
// It returns err unchanged if i is negative or the field is not part of an item.
func prefixFieldWithItemIndex(i int, err error) error {
	if p, ok := errors.AsType[*request.Error](err); ok && i >= 0 && !slices.Contains([]string{"", "tenant", "domain", "zone"}, p.Field) {
		p.Field = request.IndexedField("items", i) + "." + p.Field
	}
	return err
}

// ParseRRset returns the RRset that in describes in the zone apex. If in has no values, the RRset
// has no data, which means removal. If the values do not parse, it returns the owner, type and TTL
// along with the error.
func ParseRRset(apex zone.Name, in api.RRset) (zone.RRset, error) {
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
	if len(in.Values) == 0 {
		return zone.RRset{Owner: name, Type: rrType}, nil
	}
	for i, v := range in.Values {
		if target := likelyRelativeTarget(rrType, v); target != "" {
			return zone.RRset{}, request.InvalidField(request.IndexedField("values", i), "%q: names in record values must be fully qualified; use %s, or add a trailing dot if the name really has only one label",
				request.TruncateInput(v), absoluteName(target, apex))
		}
	}
	ttl := cmp.Or(in.TTL, defaultTTL(name, rrType, apex))
	set, err := zone.ParseRRset(name, rrType, ttl, in.Values)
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
