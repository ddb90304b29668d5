package platform

import (
	"cmp"
	"context"
	"crypto/rand"
	"encoding/base64"
	"fmt"
	"net/netip"
	"slices"

	"authd/api"
	"authd/internal/apiserver/request"
	"authd/internal/leader/nameservers"
	"authd/state"
	"authd/state/apply"
	"authd/state/platform"
	"authd/zone"
)

// NameServerPath holds the path parameter that names a name server.
type NameServerPath struct {
	Name string `path:"name" maxLength:"63" example:"ns1"`
}

func (a *API) registerNameServers(routes *request.Routes) {
	const path = " /v1/nameservers/{name}"
	routes.Register(request.Op("list-nameservers", "GET /v1/nameservers", "List name servers",
		"The nodes serve `ns1` to `ns99`. All others are secondaries, which run other software.",
	), a.listNameServers)
	routes.Register(request.Op("get-nameserver", "GET"+path, "Get a name server"), a.getNameServer)
	routes.Register(request.Upsert("set-nameserver", "PATCH"+path, "Add or change a name server",
		"New addresses of `ns1` to `ns99` are rejected unless this cluster answers there.",
		"Those of a secondary are published once it serves all zones there.",
	), request.Edit(a.Writer, a.setNameServer))
	routes.Register(request.Op("delete-nameserver", "DELETE"+path, "Delete a name server",
		"`ns1` to `ns99` must be unused. A secondary leaves the NS records at once, and is deleted when those",
		"have expired from caches. Keep it running until then.",
	), a.deleteNameServer)
	routes.Register(request.Op("get-secondary-config", "GET"+path+"/config",
		"Get a secondary's configuration, including its TSIG key",
	), a.getSecondaryConfig)
}

func (a *API) listNameServers(ctx context.Context, _ *struct{}) (*listReply[api.NameServer], error) {
	st := request.FromContext(ctx).State
	var servers []api.NameServer
	for s := range st.PlatformConfig().NameServers() {
		servers = append(servers, viewNameServer(st, s.Label, s.Addresses))
	}
	states, _ := a.Leader.ListSecondaryStates(ctx)
	for s := range st.PlatformConfig().Secondaries() {
		servers = append(servers, viewSecondary(st, s, states))
	}
	return newListReply(servers), nil
}

func (a *API) getNameServer(ctx context.Context, in *NameServerPath) (*reply[api.NameServer], error) {
	st := a.Writer.LocalNode.State()
	if s, ok := st.PlatformConfig().NameServer(in.Name); ok {
		return newReply(s.ETag(), viewNameServer(st, s.Label, s.Addresses)), nil
	}
	if s, ok := st.PlatformConfig().Secondary(in.Name); ok {
		states, _ := a.Leader.ListSecondaryStates(ctx)
		return newReply(s.ETag(), viewSecondary(st, s, states)), nil
	}
	return nil, request.NotFound("name", "name server %q not found", request.TruncateInput(in.Name))
}

type setNameServerInput struct {
	NameServerPath
	WriteParams
	Force bool `query:"force" doc:"For ns1 to ns99: accept addresses at which this cluster does not answer yet."`
	Body  api.NameServerSettings
}

func (a *API) setNameServer(ctx context.Context, in *setNameServerInput) (*reply[api.NameServer], error) {
	s := in.Body
	configuresSecondary := s.ServesDelegatedZones != nil || s.SignsZones != nil || s.NotifyAddresses != nil
	var c state.Command
	var err error
	switch isOwn := platform.IsNameServerLabel(in.Name); {
	case isOwn && (configuresSecondary || s.Down != nil):
		err = request.InvalidField("name", "%s is served by the cluster's nodes, so only its addresses can be set; "+
			"a secondary has another name, such as backup1. To mark a node down, use authd node set", in.Name)
	case isOwn:
		c, err = a.nameServerCommand(ctx, in)
	case s.Down == nil:
		c, err = a.secondaryCommand(ctx, in.Name, s)
	case configuresSecondary || s.Addresses != nil:
		err = request.InvalidField("down", "down cannot be combined with other fields: send it in a separate request")
	default:
		c, err = a.markDownCommand(ctx, in.Name, *s.Down)
	}
	if err != nil {
		return nil, err
	}
	etag, err := a.write(ctx, in.WriteParams, c)
	if err != nil {
		return nil, err
	}
	out, err := a.getNameServer(ctx, &in.NameServerPath)
	if err != nil {
		return nil, err
	}
	return newReply(etag, out.Body), nil
}

func (a *API) nameServerCommand(ctx context.Context, in *setNameServerInput) (state.Command, error) {
	c := platform.PutNameServer{Label: in.Name}
	if err := parseList("addresses", &c.Addresses, in.Body.Addresses, parseAddress); err != nil || in.Force {
		return c, err
	}
	return c, a.checkNewAddresses(ctx, request.FromContext(ctx).State.PlatformConfig(), c)
}

// tsigKeySize is the size of a TSIG key in bytes. It equals the hash size, because a longer key
// adds nothing (RFC 8945, section 6).
const tsigKeySize = 32

func (a *API) secondaryCommand(ctx context.Context, name string, in api.NameServerSettings) (state.Command, error) {
	req := request.FromContext(ctx)
	c := platform.PutSecondary{Name: name}
	old, exists := req.State.PlatformConfig().Secondary(name)
	if exists {
		c = old.AsPutCommand()
		req.Precondition.Exists = true // a retry must not reverse a deletion
	}
	apply.SetIfPresent(&c.ServesDelegatedZones, in.ServesDelegatedZones)
	apply.SetIfPresent(&c.SignsZones, in.SignsZones)
	err := cmp.Or(
		parseList("addresses", &c.Addresses, in.Addresses, parseAddress),
		parseList("notify_addresses", &c.NotifyTargets, in.NotifyAddresses, parseAddress),
	)
	switch {
	case err != nil:
		return nil, err
	case !exists:
		key := make([]byte, tsigKeySize)
		defer clear(key)
		rand.Read(key) // never fails
		secret, err := a.Secrets.SealSecret(platform.SecondarySecretName(name), key)
		c.Secret = &secret
		return c, err
	case old.SignsZones && !c.SignsZones:
		return c, a.checkCanDisableDNSSEC(ctx, "signs_zones")
	}
	return c, nil
}

func (a *API) markDownCommand(ctx context.Context, name string, down bool) (state.Command, error) {
	st := request.FromContext(ctx).State
	c := platform.RecordSecondaryStatus{Name: name, MarkedDown: &down}
	if down {
		return c, a.checkNotLastReachable(ctx, st, name)
	}
	if s, ok := st.PlatformConfig().Secondary(name); ok && s.MarkedDown && s.ListedInNSAt != 0 {
		return c, a.checkSecondaryCaughtUp(ctx, s)
	}
	return c, nil
}

func (a *API) deleteNameServer(ctx context.Context, in *struct {
	NameServerPath
	WriteParams
}) (*struct{}, error) {
	if _, done, err := a.Writer.PreviousIdempotentResult(ctx, in.WaitParam); done {
		return nil, err
	}
	st := request.FromContext(ctx).State
	if s, ok := st.PlatformConfig().Secondary(in.Name); ok && s.SignsZones {
		if err := a.checkCanDisableDNSSEC(ctx, "name"); err != nil {
			return nil, err
		}
	}
	if err := a.checkNotLastReachable(ctx, st, in.Name); err != nil {
		return nil, err
	}
	var c state.Command = platform.RemoveSecondary{Name: in.Name}
	if platform.IsNameServerLabel(in.Name) {
		c = platform.RemoveNameServer{Label: in.Name}
	}
	_, err := a.write(ctx, in.WriteParams, c)
	return nil, err
}

func (a *API) getSecondaryConfig(ctx context.Context, in *NameServerPath) (*struct{ Body api.SecondaryConfig }, error) {
	cfg := request.FromContext(ctx).State.PlatformConfig()
	s, ok := cfg.Secondary(in.Name)
	if !ok {
		return nil, request.NotFound("name", "secondary %q not found", request.TruncateInput(in.Name))
	}
	secret, err := a.openTSIGKey(s)
	if err != nil {
		return nil, err
	}
	out := api.SecondaryConfig{
		Name:          s.Name,
		TSIGKeyName:   s.TSIGKeyName(),
		TSIGAlgorithm: "hmac-sha256",
		TSIGSecret:    secret,
		Primaries:     []string{},
		Zones:         []string{},
		SignsZones:    s.SignsZones,
	}
	for server := range cfg.NameServers() {
		out.Primaries = append(out.Primaries, request.Strings(server.Addresses)...)
	}
	for p := range cfg.AllZones() {
		out.Zones = append(out.Zones, p.Apex.Host())
	}
	if s.ServesDelegatedZones {
		out.CatalogZone = zone.CatalogName.Host()
	}
	// With DNSSEC, all other secondaries copy the platform zones from the one that signs them.
	for other := range cfg.Secondaries() {
		switch {
		case other.Name == s.Name:
		case s.SignsZones:
			for _, address := range request.Strings(slices.Concat(other.NotifyAddresses(), other.PendingAddresses)) {
				if !slices.Contains(out.DownstreamSecondaries, address) {
					out.DownstreamSecondaries = append(out.DownstreamSecondaries, address)
				}
			}
		case other.SignsZones:
			secret, err := a.openTSIGKey(other)
			if err != nil {
				return nil, err
			}
			out.SigningSecondary = &api.SigningSecondary{
				TSIGKeyName: other.TSIGKeyName(),
				TSIGSecret:  secret,
				Addresses:   request.Strings(other.DesiredAddresses()),
			}
		}
	}
	return request.Reply(out), nil
}

func (a *API) openTSIGKey(s *platform.Secondary) (api.SecretString, error) {
	key, err := a.Secrets.OpenSecret(platform.SecondarySecretName(s.Name))
	if err != nil {
		return "", fmt.Errorf("decrypt TSIG key of secondary %q: %w", s.Name, err)
	}
	defer clear(key)
	return api.SecretString(base64.StdEncoding.EncodeToString(key)), nil
}

func viewNameServer(st state.State, name string, addresses []netip.Addr) api.NameServer {
	out := api.NameServer{
		Name:      name,
		Addresses: request.Strings(addresses),
		Hostnames: []string{},
		State:     api.SecondaryServing,
		Zones:     []api.SecondaryZone{},
	}
	for p := range st.PlatformConfig().AllZones() {
		out.Hostnames = append(out.Hostnames, name+"."+p.Apex.String())
	}
	return out
}

func viewSecondary(st state.State, s *platform.Secondary, states []nameservers.SecondaryState) api.NameServer {
	out := viewNameServer(st, s.Name, s.Addresses)
	out.IsSecondary = true
	out.Down = s.MarkedDown
	out.ServesDelegatedZones = s.ServesDelegatedZones
	out.SignsZones = s.SignsZones
	out.NotifyAddresses = request.Strings(s.NotifyOverrides)
	out.PendingAddresses = request.Strings(s.PendingAddresses)
	out.RemovedFromNSAt = request.UnixTimeOrNil(s.DeletingSince)
	switch {
	case s.MarkedDown:
		out.State = api.SecondaryMarkedDown
	case s.DeletingSince != 0:
		out.State = api.SecondaryDeleting
	case s.ListedInNSAt == 0:
		out.State = api.SecondaryPending
	}
	for _, c := range states {
		if c.Name == s.Name && (!c.IsDelegatedZone || c.IsRejectingZone(st.Time())) {
			out.UnreachableAddresses = cmp.Or(out.UnreachableAddresses, c.IgnoredAddresses)
			out.Zones = append(out.Zones, api.SecondaryZone{
				Zone:                  c.Zone.Host(),
				AwaitsFirstTransfer:   s.IsZonePending(c.Zone),
				Serial:                c.Serial,
				PrimarySerial:         c.PrimarySerial,
				BehindSince:           request.UnixTimeOrNil(c.BehindSince),
				LastResponseAt:        request.UnixTimeOrNil(c.AnsweredAt),
				Problem:               c.Problem,
				PendingAddressProblem: c.NewAddressesProblem,
				StillDelegatedBy:      c.StillReferredBy,
			})
		}
	}
	return out
}

// secondaryLagGraceSeconds is how long a secondary may be behind before that is reported.
const secondaryLagGraceSeconds = 60

// LaggingSecondaries names the secondaries that receivers query, and that fell behind before the
// Unix time until. A name appears once for each zone.
func LaggingSecondaries(st state.State, states []nameservers.SecondaryState, now, until int64) (names []string) {
	for _, c := range states {
		s, ok := st.PlatformConfig().Secondary(c.Name)
		isQueried := ok && s.MayBeQueried() && !s.IsZonePending(c.Zone)
		isLagging := c.BehindSince != 0 && c.BehindSince < min(until, now-secondaryLagGraceSeconds)
		if isQueried && isLagging {
			names = append(names, c.Name)
		}
	}
	return names
}
