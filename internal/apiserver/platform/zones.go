package platform

import (
	"cmp"
	"context"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"time"

	"authd/api"
	"authd/internal/apiserver/request"
	"authd/internal/leader/nameservers"
	"authd/state"
	"authd/state/apply"
	"authd/state/platform"
	"authd/zone"
	"authd/zone/dnsdata"
)

// ZonePath holds the path parameter that names a zone.
type ZonePath struct {
	Zone string `path:"zone" maxLength:"1024" example:"p-dns.test"`
}

func (a *API) registerZones(routes *request.Routes) {
	routes.Register(request.Op("list-zones", "GET /v1/zones", "List platform zones"), listZones)
	routes.Register(request.Op("get-zone", "GET /v1/zones/{zone}", "Get a platform zone"), getZone)
	routes.Register(request.Upsert("set-zone", "PATCH /v1/zones/{zone}", "Add or change a platform zone"),
		request.Edit(a.Writer, a.setZone))
	routes.Register(request.Op("delete-zone", "DELETE /v1/zones/{zone}", "Delete an unused zone"),
		a.deleteZone)
	routes.Register(request.Op("check-zone-delegation", "GET /v1/zones/{zone}/delegation",
		"Compare a platform zone with the delegation in its parent zone",
		"Queries the parent's name servers for up to 20 seconds. The leader also does so every minute.",
	), a.checkDelegation)
}

func listZones(ctx context.Context, _ *struct{}) (*listReply[api.Zone], error) {
	st := request.FromContext(ctx).State
	var zones []api.Zone
	for p := range st.PlatformConfig().AllZones() {
		zones = append(zones, viewZone(st, p))
	}
	return newListReply(zones), nil
}

func getZone(ctx context.Context, in *ZonePath) (*reply[api.Zone], error) {
	st := request.FromContext(ctx).State
	p, err := findZone(st, in.Zone)
	if err != nil {
		return nil, err
	}
	return newReply(p.ETag(), viewZone(st, p)), nil
}

func (a *API) setZone(ctx context.Context, in *struct {
	ZonePath
	WriteParams
	Body api.ZoneSettings
}) (*reply[api.Zone], error) {
	req := request.FromContext(ctx)
	apex, err := request.ParseHost("zone", in.Zone)
	if err != nil {
		return nil, err
	}
	// Customers need two zones, and keep their names forever. A third likely has another purpose.
	isUsed := len(req.State.PlatformConfig().ZonesForCustomers()) < 2 && !strings.HasSuffix(apex.Host(), ".arpa")
	contact := ""
	if old, ok := req.State.PlatformConfig().ZoneByApex(apex); ok {
		isUsed = !old.Internal
		contact = old.Contact()
		req.Precondition.Exists = true // a retry must not reverse a deletion
	}
	apply.SetIfPresent(&isUsed, in.Body.UsedForNewDomains)
	apply.SetIfPresent(&contact, in.Body.Contact)
	rname, err := parseZoneContact(contact, apex)
	if err != nil {
		return nil, err
	}
	etag, err := a.write(ctx, in.WriteParams, platform.PutZone{Apex: apex, Contact: rname, Internal: !isUsed})
	if err != nil {
		return nil, err
	}
	st := a.Writer.LocalNode.State()
	p, err := findZone(st, in.Zone)
	if err != nil {
		return nil, err
	}
	return newReply(etag, viewZone(st, p)), nil
}

func (a *API) deleteZone(ctx context.Context, in *struct {
	ZonePath
	WriteParams
}) (*struct{}, error) {
	apex, err := request.ParseHost("zone", in.Zone)
	if err == nil {
		_, err = a.write(ctx, in.WriteParams, platform.RemoveZone{Apex: apex})
	}
	return nil, err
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

func viewZone(st state.State, p *platform.Zone) api.Zone {
	out := api.Zone{
		Zone: p.Apex.Host(), Contact: p.Contact(), UsedForNewDomains: !p.Internal, Serial: p.Serial,
		NS: []api.NameServerWithGlue{},
	}
	add := func(label string, addresses []netip.Addr) {
		out.NS = append(out.NS, api.NameServerWithGlue{
			Name:      label + "." + p.Apex.String(),
			Addresses: request.Strings(addresses),
		})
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

// parseZoneContact parses a mail address, in which a dot may replace the @, and returns it as an
// RNAME (RFC 1035, section 8). The default is hostmaster at apex.
func parseZoneContact(text string, apex dnsdata.Name) (dnsdata.Name, error) {
	text = cmp.Or(text, "hostmaster@"+apex.Host())
	local, domain, ok := strings.Cut(text, "@")
	if !ok {
		local, domain, _ = strings.Cut(text, ".")
	}
	n, err := dnsdata.ParseHostInput(domain)
	if err == nil {
		n, err = n.Child(local)
	}
	isInvalid := func(r rune) bool { return r <= ' ' || r > '~' || r == '\\' }
	if err != nil || local == "" || strings.ContainsFunc(local, isInvalid) || strings.Contains(domain, "@") {
		return "", request.InvalidField("contact",
			"invalid contact %q: must be an email address, such as hostmaster@%s",
			request.TruncateInput(text), apex.Host())
	}
	return n, nil
}

// parentZoneCheckTimeout limits a check of a parent zone.
const parentZoneCheckTimeout = 20 * time.Second

func (a *API) checkDelegation(ctx context.Context, in *ZonePath) (*struct{ Body api.ParentDelegationCheck }, error) {
	st := request.FromContext(ctx).State
	p, err := findZone(st, in.Zone)
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(ctx, parentZoneCheckTimeout)
	defer cancel()
	check := a.Leader.CheckParent(ctx, p.Apex)
	out := viewParentCheck(check)
	out.Expected = expectedDelegation(viewZone(st, p))
	if len(check.DS) > 0 {
		out.Expected.Records = append(out.Expected.Records, api.RRset{
			Name:   p.Apex.String(),
			Type:   "DS",
			TTL:    zone.TTLNS,
			Values: check.DS,
		})
	}
	if p.UnresolvableSince != 0 && out.Status == "match" {
		out.Notes = append(out.Notes, fmt.Sprintf("the zone did not resolve at %s. "+
			"Keys whose records point into it can sign again within an hour",
			request.UnixTime(p.UnresolvableSince).Format(time.RFC3339)))
	}
	return request.Reply(out), nil
}

// expectedDelegation returns the NS and glue records that the parent of z should have.
func expectedDelegation(z api.Zone) api.ParentDelegation {
	out := api.ParentDelegation{Zone: z.Zone, NS: z.NS, Records: []api.RRset{}}
	ns := api.RRset{Name: z.Zone + ".", Type: dnsdata.TypeNS.String(), TTL: zone.TTLNS}
	var glue []api.RRset
	for _, s := range z.NS {
		ns.Values = append(ns.Values, s.Name)
		for _, addr := range s.Addresses {
			rrType := dnsdata.TypeA
			if strings.Contains(addr, ":") {
				rrType = dnsdata.TypeAAAA
			}
			i := slices.IndexFunc(glue, func(set api.RRset) bool {
				return set.Name == s.Name && set.Type == rrType.String()
			})
			if i < 0 {
				i = len(glue)
				glue = append(glue, api.RRset{Name: s.Name, Type: rrType.String(), TTL: zone.TTLNameServer})
			}
			glue[i].Values = append(glue[i].Values, addr)
		}
	}
	if len(ns.Values) > 0 {
		out.Records = append(append(out.Records, ns), glue...)
	}
	return out
}

func viewParentCheck(c nameservers.ParentCheck) api.ParentDelegationCheck {
	out := api.ParentDelegationCheck{
		Zone: c.Zone.Host(), ParentZone: c.Parent.Host(), Status: string(c.Status), Detail: c.Detail,
		ParentServers: []api.ParentServerAnswer{},
		Differences:   []api.DelegationMismatch{},
		Notes:         append([]string{}, c.Notes...),
	}
	for _, s := range c.Servers {
		server := api.ParentServerAnswer{
			Server:    s.Server,
			NS:        []api.NameServerWithGlue{},
			HasDS:     len(s.DS) > 0,
			DSRecords: s.DS,
			Error:     s.QueryProblem,
		}
		for _, name := range s.NS {
			glue := nameservers.GlueAddresses(s, name)
			server.NS = append(server.NS, api.NameServerWithGlue{Name: name.String(), Addresses: request.Strings(glue)})
		}
		out.ParentServers = append(out.ParentServers, server)
	}
	for _, s := range c.UnreachableServers {
		out.UnreachableNameServers = append(out.UnreachableNameServers, api.NameServerWithGlue{
			Name:      s.Name.String(),
			Addresses: []string{s.Address.String()},
		})
	}
	for _, d := range c.Differences {
		out.Differences = append(out.Differences, api.DelegationMismatch{
			Kind:    string(d.Kind),
			Name:    d.Name.String(),
			Message: d.Message,
			Remedy:  d.Remedy,
		})
	}
	slices.Sort(out.Notes)
	return out
}
