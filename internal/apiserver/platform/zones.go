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
		ETag string `header:"ETag" doc:"Of the contact and the records; for If-Match."`
		Body api.Zone
	}
	ZonePath struct {
		Zone string `path:"zone" maxLength:"1024" example:"p-dns.test"`
	}
)

// platformZones are the platform zones.
type platformZones struct {
	*request.Writer
	leader interface {
		CheckParent(ctx context.Context, apex zone.Name) leader.ParentCheck
	}
}

// Register adds the operations.
func (h *platformZones) Register(to *request.Routes) {
	h.registerParents(to)
	tags := []string{"Platform"}
	request.Register(to, huma.Operation{
		OperationID: "list-zones", Method: http.MethodGet, Path: "/v1/zones", Tags: tags, Summary: "List platform zones",
	}, request.AccessRead, func(ctx context.Context, in *request.PageParams) (*struct{ Body api.ZoneList }, error) {
		m := request.FromContext(ctx).State
		var out struct{ Body api.ZoneList }
		var err error
		out.Body.Items, out.Body.Next, err = request.Paginate(*in, m.PlatformConfig().AllZones(),
			func(p *platform.Zone) string { return fmt.Sprintf("%010d", p.Number) },
			func(p *platform.Zone) api.Zone { return viewZone(m, p) })
		return &out, err
	})
	request.Register(to, huma.Operation{
		OperationID: "show-zone", Method: http.MethodGet, Path: "/v1/zones/{zone}", Tags: tags,
		Summary: "Show a platform zone: its name servers for the registrar, and your own records",
	}, request.AccessRead, func(ctx context.Context, in *ZonePath) (*zoneReply, error) {
		return zoneOf(request.FromContext(ctx).State, in.Zone)
	})
	request.Register(to, huma.Operation{
		OperationID: "put-zone", Method: http.MethodPut, Path: "/v1/zones/{zone}", Tags: tags,
		Summary: "Add a platform zone, or change its contact",
	}, request.AccessAdmin|request.SupportsPreconditions, h.putZone)
	request.Register(to, huma.Operation{
		OperationID: "drop-zone", Method: http.MethodDelete, Path: "/v1/zones/{zone}", Tags: tags,
		Summary: "Remove a platform zone that nothing uses",
	}, request.AccessAdmin|request.SupportsPreconditions, func(ctx context.Context, in *struct {
		ZonePath
		request.WaitParam
		request.ReasonParam
	}) (*struct{}, error) {
		if _, done, err := h.PreviousResult(ctx, in.WaitParam); done {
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

func (h *platformZones) putZone(ctx context.Context, in *struct {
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
	rname, err := contact(body.Contact, apex)
	if err != nil {
		return nil, err
	}
	own := !forCustomers(request.FromContext(ctx).State, apex)
	if body.ForCustomers != nil {
		own = !*body.ForCustomers
	}
	result, err := h.Write(ctx, in.WaitParam, in.ReasonParam.Reason, platform.PutZone{Apex: apex, Contact: rname, Internal: own})
	if err != nil {
		return nil, err
	}
	out, err := zoneOf(h.Replica.State(), in.Zone)
	if err == nil {
		out.ETag = request.FormatETag(result.ETag)
	}
	return out, err
}

// forCustomers says whether new customers get names in a zone, if nobody says so. They keep these names permanently, and need two zones. So
// what is added later is most likely something else, such as the zone of an old system.
func forCustomers(m state.State, apex zone.Name) bool {
	count := 0
	for p := range m.PlatformConfig().AllZones() {
		if p.Apex == apex {
			return !p.Internal
		}
		if !p.Internal {
			count++
		}
	}
	return count < 2 && !strings.HasSuffix(apex.Host(), ".arpa")
}

// findZone finds a platform zone by the text of a path.
func findZone(m state.State, text string) (*platform.Zone, error) {
	apex, err := request.ParseHost("zone", text)
	if err != nil {
		return nil, err
	}
	p, ok := m.PlatformConfig().ZoneByApex(apex)
	if !ok {
		return nil, request.NotFound("zone", "there is no platform zone %q", request.Truncate(text))
	}
	return p, nil
}

func zoneOf(m state.State, text string) (*zoneReply, error) {
	p, err := findZone(m, text)
	if err != nil {
		return nil, err
	}
	return &zoneReply{request.FormatETag(p.ETag()), viewZone(m, p)}, nil
}

func viewZone(m state.State, p *platform.Zone) api.Zone {
	out := api.Zone{
		Zone: p.Apex.Host(), Contact: mailbox(p.Contact), ForCustomers: !p.Internal, Serial: p.Serial,
		NS: []api.ParentNS{}, Records: viewRecords(p.Records, p.Apex),
	}
	add := func(label string, addresses []netip.Addr) {
		out.NS = append(out.NS, api.ParentNS{Name: label + "." + p.Apex.String(), Addresses: request.Strings(addresses)})
	}
	for s := range m.PlatformConfig().PublicServers() {
		add(s.Label, s.Addresses)
	}
	for s := range m.PlatformConfig().Secondaries() {
		if m.PlatformConfig().IsInNSRRset(s, p.Apex) {
			add(s.Name, s.Addresses)
		}
	}
	return out
}

// contact reads the mail address in charge of a zone, or the RNAME form of it
// (RFC 1035 section 8).
func contact(text string, apex zone.Name) (zone.Name, error) {
	if text == "" {
		text = "hostmaster." + apex.String()
	}
	bad := request.Invalid("contact", "%q is not a mail address like hostmaster@%s", request.Truncate(text), apex.Host())
	if local, domain, ok := strings.Cut(text, "@"); ok {
		if local == "" || strings.ContainsFunc(local, func(r rune) bool { return r <= ' ' || r > '~' }) || strings.Contains(domain, "@") {
			return "", bad
		}
		at, err := request.ParseHost("contact", domain)
		if err != nil {
			return "", err
		}
		n, err := at.Child(local)
		if err != nil {
			return "", bad
		}
		return n, nil
	}
	n, err := zone.ParseOwner(strings.TrimSuffix(text, ".")+".", zone.Root)
	if err != nil || n.NumLabels() < 2 {
		return "", bad
	}
	return n, nil
}

// mailbox is the contact as a mail address.
func mailbox(n zone.Name) string { return n.FirstLabel() + "@" + n.Parent().Host() }
