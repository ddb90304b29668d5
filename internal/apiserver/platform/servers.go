package platform

import (
	"context"
	"fmt"
	"iter"
	"net/netip"
	"slices"
	"strings"

	"github.com/danielgtaylor/huma/v2"

	"authd/api"
	"authd/cluster/state"
	"authd/cluster/state/platform"
	"authd/internal/apiserver/request"
	"authd/internal/leader"
)

type (
	// ServerPath holds the path parameter that names a name server.
	ServerPath struct {
		Name string `path:"nameserver" maxLength:"63" example:"ns1"`
	}
	serverReply struct {
		ETag string `header:"ETag" doc:"Version of the addresses, and of whether a secondary is marked down or being removed. Send it in If-Match."`
		Body api.PlatformNameServer
	}
	patchServerInput struct {
		ServerPath
		request.WaitParam
		request.ReasonParam
		Force bool `query:"force" doc:"For name servers ns1 to ns99: accept addresses at which this cluster does not answer DNS queries yet."`
		Body  api.PlatformNameServerChange
	}
	deleteServerInput struct {
		ServerPath
		request.WaitParam
		request.ReasonParam
	}
)

// A nameServerHandler serves the name servers in the NS records of the platform zones. The labels
// ns1 to ns99 refer to the nodes. Any other name is a secondary, which runs other software and
// copies the zones.
type nameServerHandler struct {
	*request.Writer
	secrets           Secrets
	secondaryStates   func(context.Context) ([]leader.SecondaryState, bool)
	parentZoneChecker parentZoneChecker
	probe             nameServerProbe
}

// Register adds the name server operations to routes.
func (h *nameServerHandler) Register(routes *request.Routes) {
	op := func(method, path, id, summary, description string) huma.Operation {
		return huma.Operation{OperationID: id, Method: method, Path: "/v1/nameservers" + path, Tags: []string{"Platform"}, Summary: summary, Description: description}
	}
	request.Register(routes, op("GET", "", "list-nameservers", "List the name servers of the platform zones",
		"`ns1` to `ns99` are served by the cluster's nodes. All other name servers are secondaries, which run other software and serve copies of the zones."), h.listServers)
	request.Register(routes, op("GET", "/{nameserver}", "get-nameserver", "Get a name server, including a secondary's zone transfer status", ""),
		func(ctx context.Context, in *ServerPath) (*serverReply, error) {
			if platform.IsNameServerLabel(in.Name) {
				return newServerReply(request.FromContext(ctx).State, in.Name)
			}
			return h.showSecondary(ctx, in.Name)
		})
	updateOp := op("PATCH", "/{nameserver}", "update-nameserver", "Add or update a name server, or mark a secondary down",
		"For `ns1` to `ns99`, new addresses are queried first, and are rejected if this cluster does not answer there. A new secondary "+
			"is assigned a TSIG key and a host name in each platform zone, and is added to the NS records once it serves all zones. If a "+
			"secondary is already in the NS records, its new addresses stay in `pending_addresses` until it serves all zones at them. "+
			"A new key is not activated until every secondary serves it, except those that are marked down. Omitted fields keep their values.")
	updateOp.Metadata = request.UpsertMetadata()
	request.Register(routes, updateOp, request.Edit(h.Writer, h.updateServer))
	request.Register(routes, op("GET", "/{nameserver}/config", "get-secondary-config", "Get a secondary's zone transfer configuration, including its TSIG key", ""), h.secondaryConfig)
	request.Register(routes, op("DELETE", "/{nameserver}", "delete-nameserver", "Delete a name server",
		"`ns1` to `ns99` can be removed only if no domain was assigned that name server. A secondary is removed from the NS records "+
			"immediately, and is deleted once those records have expired from resolvers' caches. Keep it running until then."), func(ctx context.Context, in *deleteServerInput) (*struct{}, error) {
		if platform.IsNameServerLabel(in.Name) {
			return h.deleteNameServer(ctx, in)
		}
		return h.deleteSecondary(ctx, in)
	})
}

// A serverListEntry is a name server with its sort key. Its view is built only if it is on the
// requested page.
type serverListEntry struct {
	sortKey string
	view    func() api.PlatformNameServer
}

func (h *nameServerHandler) listServers(ctx context.Context, in *struct {
	request.PageParams
	Kind string `query:"kind" enum:"nodes,secondaries" doc:"Return only the name servers that the nodes serve (nodes), or only secondaries (secondaries)."`
}) (*struct{ Body api.PlatformNameServerList }, error) {
	st := request.FromContext(ctx).State
	var states []leader.SecondaryState
	if in.Kind != "nodes" {
		states, _ = h.secondaryStates(ctx)
	}
	var out struct{ Body api.PlatformNameServerList }
	var err error
	out.Body.Items, out.Body.NextCursor, err = request.Paginate(in.PageParams, nameServersAndSecondaries(st, in.Kind, states), func(e *serverListEntry) string { return e.sortKey }, func(e *serverListEntry) api.PlatformNameServer { return e.view() })
	return &out, err
}

// nameServersAndSecondaries yields the nodes' name servers in numeric order (ns2 before ns10),
// followed by the secondaries.
func nameServersAndSecondaries(st state.State, kind string, states []leader.SecondaryState) iter.Seq[*serverListEntry] {
	return func(yield func(*serverListEntry) bool) {
		for s := range st.PlatformConfig().NameServers() {
			if kind != "secondaries" && !yield(&serverListEntry{fmt.Sprintf("0 %03d%s", len(s.Label), s.Label), func() api.PlatformNameServer { return viewServer(st, s) }}) {
				return
			}
		}
		for s := range st.PlatformConfig().Secondaries() {
			if kind != "nodes" && !yield(&serverListEntry{"1 " + s.Name, func() api.PlatformNameServer { return api.PlatformNameServer{Secondary: viewSecondary(st, s, states)} }}) {
				return
			}
		}
	}
}

func (h *nameServerHandler) updateServer(ctx context.Context, in *patchServerInput) (*serverReply, error) {
	spec := in.Body.SecondarySpec
	_, isSecondary := request.FromContext(ctx).State.PlatformConfig().Secondary(in.Name)
	changesSpec := spec.Addresses != nil || spec.ServesDelegatedZones != nil || spec.SignsZones != nil || spec.NotifyAddresses != nil
	switch {
	case in.Body.MarkedDown != nil && changesSpec:
		return nil, request.InvalidField("marked_down", "marked_down cannot be combined with other fields: send it in a separate request")
	case in.Body.MarkedDown != nil:
		return h.markSecondaryDownOrUp(ctx, in)
	case spec.Addresses == nil && !isSecondary:
		return nil, request.InvalidField("addresses", "name server %q needs at least one address", request.TruncateInput(in.Name))
	case platform.IsNameServerLabel(in.Name):
		return h.putNameServer(ctx, in)
	}
	return h.putSecondary(ctx, in)
}

func (h *nameServerHandler) putNameServer(ctx context.Context, in *patchServerInput) (*serverReply, error) {
	if in.Body.ServesDelegatedZones != nil || in.Body.SignsZones != nil || in.Body.NotifyAddresses != nil {
		return nil, request.InvalidField("nameserver", "%s is served by the cluster's nodes, so only its addresses can be set; for a secondary, choose another name, such as backup1", in.Name)
	}
	addrs, err := request.ParseAddresses("addresses", in.Body.Addresses)
	if err != nil {
		return nil, err
	}
	if !in.Force {
		if err := h.checkNewAddresses(ctx, in.Name, addrs); err != nil {
			return nil, err
		}
	}
	result, err := h.Write(ctx, in.WaitParam, in.ReasonParam.Reason, platform.PutNameServer{Label: in.Name, Addresses: addrs})
	if err != nil {
		return nil, err
	}
	out, err := newServerReply(h.Replica.State(), in.Name)
	if err == nil {
		out.ETag = request.FormatETag(result.ETag)
	}
	return out, err
}

func (h *nameServerHandler) deleteNameServer(ctx context.Context, in *deleteServerInput) (*struct{}, error) {
	if err := h.probe.checkNotLastReachable(ctx, request.FromContext(ctx).State, in.Name); err != nil {
		return nil, err
	}
	_, err := h.Write(ctx, in.WaitParam, in.ReasonParam.Reason, platform.RemoveNameServer{Label: in.Name})
	return nil, err
}

// checkNewAddresses returns an error if authd does not answer at an address that is new for the
// name server label. A typo would otherwise be passed on to the registrar.
func (h *nameServerHandler) checkNewAddresses(ctx context.Context, label string, addrs []netip.Addr) error {
	added := slices.Clone(addrs)
	for s := range request.FromContext(ctx).State.PlatformConfig().NameServers() {
		if s.Label == label {
			added = slices.DeleteFunc(added, func(a netip.Addr) bool { return slices.Contains(s.Addresses, a) })
		}
	}
	if request.FromContext(ctx).State.PlatformConfig().NodesHidden() {
		// Hidden nodes may have private addresses, which only secondaries need to reach.
		added = slices.DeleteFunc(added, netip.Addr.IsPrivate)
	}
	if len(added) == 0 {
		return nil
	}
	if problems := h.probe(ctx, added); len(problems) > 0 {
		return request.InvalidField("addresses", "%s; correct the address, or start the server there. To skip this check, set force=true (authd nameserver add … --force, or authd nameserver set … --force)", strings.Join(problems, "; "))
	}
	return nil
}

func newServerReply(st state.State, label string) (*serverReply, error) {
	s, ok := st.PlatformConfig().NameServer(label)
	if !ok {
		return nil, request.NotFound("nameserver", "name server %q not found", request.TruncateInput(label))
	}
	return &serverReply{request.FormatETag(s.ETag()), viewServer(st, s)}, nil
}

func viewServer(st state.State, s *platform.NameServer) api.PlatformNameServer {
	out := api.PlatformNameServer{ServedByNodes: true, Secondary: api.Secondary{Name: s.Label, Addresses: request.Strings(s.Addresses), Hostnames: []string{}, State: api.SecondaryServing, Zones: []api.SecondaryZone{}}}
	for p := range st.PlatformConfig().AllZones() {
		out.Hostnames = append(out.Hostnames, s.Label+"."+p.Apex.String())
	}
	return out
}
