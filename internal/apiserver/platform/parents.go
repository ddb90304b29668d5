package platform

import (
	"context"
	"fmt"
	"net/http"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/danielgtaylor/huma/v2"

	"authd/api"
	"authd/internal/apiserver/request"
	"authd/internal/leader"
	"authd/zone"
)

// parentZoneCheckTimeout limits a check of a parent zone.
const parentZoneCheckTimeout = 20 * time.Second

func (h *zoneHandler) registerParentZoneRoutes(routes *request.Routes) {
	request.Register(routes, huma.Operation{
		OperationID: "check-zone-delegation", Method: http.MethodGet, Path: "/v1/zones/{zone}/delegation", Tags: []string{"Platform"},
		Summary: "Compare a platform zone with the delegation in its parent zone",
		Description: "Queries the parent zone's name servers during the request, which takes up to 20 seconds if they are unresponsive. The leader " +
			"also runs this check every few minutes, and reports differences in `GET /v1/issues`.",
	}, func(ctx context.Context, in *ZonePath) (*struct{ Body api.ParentDelegationCheck }, error) {
		st := request.FromContext(ctx).State
		p, err := findZone(st, in.Zone)
		if err != nil {
			return nil, err
		}
		ctx, cancel := context.WithTimeout(ctx, parentZoneCheckTimeout)
		defer cancel()
		check := h.leader.CheckParent(ctx, p.Apex)
		out := viewParentCheck(check)
		out.Expected = expectedDelegation(viewZone(st, p))
		if len(check.DS) > 0 {
			out.Expected.Records = append(out.Expected.Records, api.RRset{Name: p.Apex.String(), Type: "DS", TTL: zone.TTLNS, Values: check.DS})
		}
		if p.UnresolvableSince != 0 && out.Status == "match" {
			out.Notes = append(out.Notes, fmt.Sprintf("the zone did not resolve at %s. Keys whose records point into it can sign again once it has resolved for an hour", request.UnixTime(p.UnresolvableSince).Format(time.RFC3339)))
		}
		return &struct{ Body api.ParentDelegationCheck }{out}, nil
	})
}

// expectedDelegation returns the NS and glue records that the parent of z should have.
func expectedDelegation(z api.Zone) api.ParentDelegation {
	out := api.ParentDelegation{Zone: z.Zone, NS: z.NS, Records: []api.RRset{}}
	ns := api.RRset{Name: z.Zone + ".", Type: zone.TypeNS.String(), TTL: zone.TTLNS}
	var glue []api.RRset
	for _, s := range z.NS {
		ns.Values = append(ns.Values, s.Name)
		for _, addr := range s.Addresses {
			rrType := zone.TypeA
			if strings.Contains(addr, ":") {
				rrType = zone.TypeAAAA
			}
			i := slices.IndexFunc(glue, func(set api.RRset) bool { return set.Name == s.Name && set.Type == rrType.String() })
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

func viewParentCheck(c leader.ParentCheck) api.ParentDelegationCheck {
	out := api.ParentDelegationCheck{
		Zone: c.Zone.Host(), Status: string(c.Status), Detail: c.Detail,
		ParentServers: []api.ParentServerAnswer{}, Differences: []api.DelegationMismatch{}, Notes: append([]string{}, c.Notes...),
	}
	if c.Parent != "" {
		out.ParentZone = strings.TrimSuffix(c.Parent.String(), ".")
		if c.Parent == zone.Root {
			out.ParentZone = "."
		}
	}
	for _, s := range c.Servers {
		server := api.ParentServerAnswer{Server: s.Server, NS: []api.NameServerWithGlue{}, HasDS: len(s.DS) > 0, DSRecords: s.DS, Error: s.QueryProblem}
		for _, name := range s.NS {
			var glue []netip.Addr
			for _, g := range s.Glue {
				if g.Name == name {
					glue = append(glue, g.Address)
				}
			}
			server.NS = append(server.NS, api.NameServerWithGlue{Name: name.String(), Addresses: request.Strings(glue)})
		}
		out.ParentServers = append(out.ParentServers, server)
	}
	for _, s := range c.UnreachableServers {
		out.UnreachableNameServers = append(out.UnreachableNameServers, api.NameServerWithGlue{Name: s.Name.String(), Addresses: []string{s.Address.String()}})
	}
	for _, d := range c.Differences {
		out.Differences = append(out.Differences, api.DelegationMismatch{Kind: string(d.Kind), Name: d.Name.String(), Message: d.Message, Remedy: d.Remedy})
	}
	slices.Sort(out.Notes)
	return out
}
