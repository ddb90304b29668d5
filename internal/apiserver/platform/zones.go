package platform

import (
	"context"
	"fmt"
	"net/http"
	"net/netip"
	"strings"

	"github.com/danielgtaylor/huma/v2"

	"authd/api"
	"authd/cluster/state"
	"authd/cluster/state/platform"
	"authd/internal/apiserver/request"
	"authd/internal/leader"
	"authd/zone"
)

type (
	zoneReply struct {
		ETag string `header:"ETag" doc:"Version of the zone's contact and records. Send it in If-Match."`
		Body api.Zone
	}
	// ZonePath holds the path parameter that names a platform zone.
	ZonePath struct {
		Zone string `path:"zone" maxLength:"1024" example:"p-dns.test"`
	}
)

// A zoneHandler serves the platform zones.
type zoneHandler struct {
	*request.Writer
	leader interface {
		CheckParent(ctx context.Context, apex zone.Name) leader.ParentCheck
	}
}

// Register adds the zone operations to routes.
func (h *zoneHandler) Register(routes *request.Routes) {
	h.registerParentZoneRoutes(routes)
	tags := []string{"Platform"}
	request.Register(routes, huma.Operation{
		OperationID: "list-zones", Method: http.MethodGet, Path: "/v1/zones", Tags: tags, Summary: "List platform zones",
	}, func(ctx context.Context, in *request.PageParams) (*struct{ Body api.ZoneList }, error) {
		st := request.FromContext(ctx).State
		var out struct{ Body api.ZoneList }
		var err error
		out.Body.Items, out.Body.NextCursor, err = request.Paginate(*in, st.PlatformConfig().AllZones(),
			func(p *platform.Zone) string { return fmt.Sprintf("%010d", p.Number) },
			func(p *platform.Zone) api.Zone { return viewZone(st, p) })
		return &out, err
	})
	request.Register(routes, huma.Operation{
		OperationID: "get-zone", Method: http.MethodGet, Path: "/v1/zones/{zone}", Tags: tags,
		Summary:     "Get a platform zone",
		Description: "Includes the name servers to configure at the registrar, and the operator's records.",
	}, func(ctx context.Context, in *ZonePath) (*zoneReply, error) {
		return newZoneReply(request.FromContext(ctx).State, in.Zone)
	})
	request.Register(routes, huma.Operation{
		OperationID: "put-zone", Method: http.MethodPut, Path: "/v1/zones/{zone}", Tags: tags,
		Summary: "Add a platform zone or update its contact",
	}, request.Edit(h.Writer, h.putZone))
	request.Register(routes, huma.Operation{
		OperationID: "delete-zone", Method: http.MethodDelete, Path: "/v1/zones/{zone}", Tags: tags,
		Summary: "Delete an unused platform zone",
	}, func(ctx context.Context, in *struct {
		ZonePath
		request.WaitParam
		request.ReasonParam
	}) (*struct{}, error) {
		if _, done, err := h.PreviousIdempotentResult(ctx, in.WaitParam); done {
			return nil, err
		}
		p, err := findZone(request.FromContext(ctx).State, in.Zone)
		if err != nil {
			return nil, err
		}
		_, err = h.Write(ctx, in.WaitParam, in.ReasonParam.Reason, platform.RemoveZone{Apex: p.Apex})
		return nil, err
	})
}

func (h *zoneHandler) putZone(ctx context.Context, in *struct {
	ZonePath
	request.WaitParam
	request.ReasonParam
	Body *api.ZoneSpec
}) (*zoneReply, error) {
	var body api.ZoneSpec
	if in.Body != nil {
		body = *in.Body
	}
	apex, err := request.ParseHost("zone", in.Zone)
	if err != nil {
		return nil, err
	}
	rname, err := parseZoneContact(body.Contact, apex)
	if err != nil {
		return nil, err
	}
	if old, ok := request.FromContext(ctx).State.PlatformConfig().ZoneByApex(apex); ok && body.Contact == "" {
		rname = old.SOAContact
	}
	internal := !isForCustomersByDefault(request.FromContext(ctx).State, apex)
	if body.UsedForNewDomains != nil {
		internal = !*body.UsedForNewDomains
	}
	result, err := h.Write(ctx, in.WaitParam, in.ReasonParam.Reason, platform.PutZone{Apex: apex, Contact: rname, Internal: internal})
	if err != nil {
		return nil, err
	}
	out, err := newZoneReply(h.Replica.State(), in.Zone)
	if err == nil {
		out.ETag = request.FormatETag(result.ETag)
	}
	return out, err
}

// isForCustomersByDefault reports whether new customers get names in the zone apex when the request
// does not specify it. An existing zone keeps its setting. Customers need two zones and keep their
// names permanently, so a third zone most likely has another purpose, such as a legacy system.
func isForCustomersByDefault(st state.State, apex zone.Name) bool {
	count := 0
	for p := range st.PlatformConfig().AllZones() {
		if p.Apex == apex {
			return !p.Internal
		}
		if !p.Internal {
			count++
		}
	}
	return count < 2 && !strings.HasSuffix(apex.Host(), ".arpa")
}

// findZone returns the platform zone that the path parameter text names.
func findZone(st state.State, text string) (*platform.Zone, error) {
	apex, err := request.ParseHost("zone", text)
	if err != nil {
		return nil, err
	}
	p, ok := st.PlatformConfig().ZoneByApex(apex)
	if !ok {
		return nil, request.NotFound("zone", "platform zone %q not found", request.TruncateInput(text))
	}
	return p, nil
}

func newZoneReply(st state.State, text string) (*zoneReply, error) {
	p, err := findZone(st, text)
	if err != nil {
		return nil, err
	}
	return &zoneReply{request.FormatETag(p.ETag()), viewZone(st, p)}, nil
}

func viewZone(st state.State, p *platform.Zone) api.Zone {
	out := api.Zone{
		Zone: p.Apex.Host(), Contact: formatZoneContact(p.SOAContact), UsedForNewDomains: !p.Internal, Serial: p.Serial,
		NS: []api.NameServerWithGlue{}, Records: viewRecords(p.Records, p.Apex),
	}
	add := func(label string, addresses []netip.Addr) {
		out.NS = append(out.NS, api.NameServerWithGlue{Name: label + "." + p.Apex.String(), Addresses: request.Strings(addresses)})
	}
	for s := range st.PlatformConfig().PublicServers() {
		add(s.Label, s.Addresses)
	}
	for s := range st.PlatformConfig().Secondaries() {
		if st.PlatformConfig().IsInNSRRset(s, p.Apex) {
			add(s.Name, s.Addresses)
		}
	}
	return out
}

// parseZoneContact parses a zone's contact, given as a mail address or in RNAME form (RFC 1035,
// section 8). The default is hostmaster at apex.
func parseZoneContact(text string, apex zone.Name) (zone.Name, error) {
	if text == "" {
		text = "hostmaster." + apex.String()
	}
	errInvalid := request.InvalidField("contact", "invalid contact %q: must be an email address, such as hostmaster@%s", request.TruncateInput(text), apex.Host())
	if local, domain, ok := strings.Cut(text, "@"); ok {
		if local == "" || strings.ContainsFunc(local, func(r rune) bool { return r <= ' ' || r > '~' }) || strings.Contains(domain, "@") {
			return "", errInvalid
		}
		host, err := request.ParseHost("contact", domain)
		if err != nil {
			return "", err
		}
		n, err := host.Child(local)
		if err != nil {
			return "", errInvalid
		}
		return n, nil
	}
	n, err := zone.ParseOwner(strings.TrimSuffix(text, ".")+".", zone.Root)
	if err != nil || n.NumLabels() < 2 {
		return "", errInvalid
	}
	return n, nil
}

// formatZoneContact converts an RNAME to a mail address.
func formatZoneContact(n zone.Name) string { return n.FirstLabel() + "@" + n.Parent().Host() }
