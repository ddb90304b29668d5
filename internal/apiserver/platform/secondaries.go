package platform

import (
	"cmp"
	"context"
	"crypto/rand"
	"encoding/base64"
	"fmt"
	"net/http"
	"slices"
	"time"

	"authd/api"
	"authd/cluster/state"
	"authd/cluster/state/nodes"
	"authd/cluster/state/platform"
	"authd/internal/apiserver/request"
	"authd/internal/leader"
	"authd/zone"
)

// A parentZoneChecker compares a platform zone with its delegation in the parent zone.
type parentZoneChecker func(ctx context.Context, apex zone.Name) leader.ParentCheck

// checkCanDisableDNSSEC returns an error if the platform zones are signed and a parent zone has a
// DS record, or resolvers may still cache one. Validating resolvers would reject all unsigned
// answers.
func (check parentZoneChecker) checkCanDisableDNSSEC(ctx context.Context, field string) error {
	st := request.FromContext(ctx).State
	if _, isSigned := st.PlatformConfig().DNSSECSigningSecondary(); !isSigned {
		return nil
	}
	for p := range st.PlatformConfig().AllZones() {
		c := check(ctx, p.Apex)
		if c.Status == leader.ParentStatusUnknown {
			return request.Errorf(http.StatusConflict, api.CodeConflict, field, "cannot determine whether the parent zone has a DS record for %s, which must be deleted first; retry later. %s", p.Apex.Host(), c.Detail)
		}
		for _, s := range c.Servers {
			if len(s.DS) > 0 {
				return request.Errorf(http.StatusConflict, api.CodeConflict, field, "the parent zone has a DS record for %s, so resolvers would reject unsigned answers; delete it at the registrar, wait two days, and retry", p.Apex.Host())
			}
		}
		if !c.DSCachedUntil.IsZero() {
			return request.Errorf(http.StatusConflict, api.CodeConflict, field, "resolvers may still have the DS record of %s cached, and would reject unsigned answers; retry after %s", p.Apex.Host(), c.DSCachedUntil.UTC().Format(time.RFC3339))
		}
	}
	return nil
}

// showSecondary returns the current configuration and zone transfer status of the named secondary.
func (h *nameServerHandler) showSecondary(ctx context.Context, name string) (*serverReply, error) {
	st := h.Replica.State()
	s, ok := st.PlatformConfig().Secondary(name)
	if !ok {
		return nil, request.NotFound("nameserver", "secondary %q not found", request.TruncateInput(name))
	}
	states, _ := h.secondaryStates(ctx)
	return &serverReply{request.FormatETag(s.ETag()), api.PlatformNameServer{Secondary: viewSecondary(st, s, states)}}, nil
}

func (h *nameServerHandler) putSecondary(ctx context.Context, in *patchServerInput) (*serverReply, error) {
	addrs, err := request.ParseAddresses("addresses", in.Body.Addresses)
	if err != nil {
		return nil, err
	}
	command := platform.PutSecondary{Name: in.Name}
	old, exists := request.FromContext(ctx).State.PlatformConfig().Secondary(in.Name)
	if exists {
		command = old.AsPutCommand()
		request.FromContext(ctx).Precondition.Exists = true // a retry must not reverse a deletion
	}
	if in.Body.Addresses != nil {
		command.Addresses = addrs
	}
	if in.Body.ServesDelegatedZones != nil {
		command.ServesDelegatedZones = *in.Body.ServesDelegatedZones
	}
	if in.Body.NotifyAddresses != nil {
		if command.NotifyTargets, err = request.ParseAddresses("notify_addresses", *in.Body.NotifyAddresses); err != nil {
			return nil, err
		}
	}
	if in.Body.SignsZones != nil {
		command.SignsZones = *in.Body.SignsZones
	}
	if exists && old.SignsZones && !command.SignsZones {
		if err := h.parentZoneChecker.checkCanDisableDNSSEC(ctx, "signs_zones"); err != nil {
			return nil, err
		}
	}
	if !exists {
		secret, err := h.newTSIGKey(in.Name)
		if err != nil {
			return nil, err
		}
		command.Secret = &secret
	}
	result, err := h.Write(ctx, in.WaitParam, in.ReasonParam.Reason, command)
	if err != nil {
		return nil, err
	}
	out, err := h.showSecondary(ctx, in.Name)
	if err == nil {
		out.ETag = request.FormatETag(result.ETag)
	}
	return out, err
}

// tsigKeySize is the size of a TSIG key in bytes. It equals the hash size, because a longer key
// adds nothing (RFC 8945, section 6).
const tsigKeySize = 32

// newTSIGKey generates a TSIG key and returns it encrypted.
func (h *nameServerHandler) newTSIGKey(name string) (nodes.Secret, error) {
	key := make([]byte, tsigKeySize)
	defer clear(key)
	rand.Read(key) // never fails
	return h.secrets.SealSecret(platform.SecondarySecretName(name), key)
}

func (h *nameServerHandler) secondaryConfig(_ context.Context, in *ServerPath) (*struct{ Body api.SecondaryConfig }, error) {
	st := h.Replica.State()
	s, ok := st.PlatformConfig().Secondary(in.Name)
	if !ok {
		return nil, request.NotFound("nameserver", "secondary %q not found", request.TruncateInput(in.Name))
	}
	secret, err := h.secrets.OpenSecret(platform.SecondarySecretName(s.Name))
	if err != nil {
		return nil, fmt.Errorf("decrypt TSIG key of secondary %q: %w", s.Name, err)
	}
	defer clear(secret)
	out := api.SecondaryConfig{
		Name: s.Name, TSIGKeyName: s.TSIGKeyName(), TSIGAlgorithm: "hmac-sha256", TSIGSecret: api.SecretString(base64.StdEncoding.EncodeToString(secret)),
		Primaries: []string{}, Zones: []string{}, SignsZones: s.SignsZones,
	}
	if err := h.addDNSSECConfig(st, s, &out); err != nil {
		return nil, err
	}
	for server := range st.PlatformConfig().NameServers() {
		out.Primaries = append(out.Primaries, request.Strings(server.Addresses)...)
	}
	for p := range st.PlatformConfig().AllZones() {
		out.Zones = append(out.Zones, p.Apex.Host())
	}
	if s.ServesDelegatedZones {
		out.CatalogZone = zone.CatalogName.Host()
	}
	return &struct{ Body api.SecondaryConfig }{out}, nil
}

// addDNSSECConfig adds the DNSSEC settings of s to out. For the signing secondary these are the
// secondaries that copy from it. For the others they are the signing secondary's addresses and key.
func (h *nameServerHandler) addDNSSECConfig(st state.State, s *platform.Secondary, out *api.SecondaryConfig) error {
	signer, ok := st.PlatformConfig().DNSSECSigningSecondary()
	switch {
	case !ok:
		return nil
	case signer.Name == s.Name:
		for other := range st.PlatformConfig().Secondaries() {
			if other.Name != s.Name {
				for _, a := range slices.Concat(other.NotifyAddresses(), other.PendingAddresses) {
					if text := a.String(); !slices.Contains(out.DownstreamSecondaries, text) {
						out.DownstreamSecondaries = append(out.DownstreamSecondaries, text)
					}
				}
			}
		}
		return nil
	}
	secret, err := h.secrets.OpenSecret(platform.SecondarySecretName(signer.Name))
	if err != nil {
		return fmt.Errorf("decrypt TSIG key of secondary %q: %w", signer.Name, err)
	}
	defer clear(secret)
	out.SigningSecondary = &api.SigningSecondary{TSIGKeyName: signer.TSIGKeyName(), TSIGSecret: api.SecretString(base64.StdEncoding.EncodeToString(secret)), Addresses: request.Strings(signer.DesiredAddresses())}
	return nil
}

func (h *nameServerHandler) markSecondaryDownOrUp(ctx context.Context, in *patchServerInput) (*serverReply, error) {
	if platform.IsNameServerLabel(in.Name) {
		return nil, request.InvalidField("nameserver", "%s is served by the cluster's nodes, and only a secondary can be marked down; to mark down a node, use PATCH /v1/cluster/nodes/{id}", in.Name)
	}
	down := *in.Body.MarkedDown
	if s, ok := h.Replica.State().PlatformConfig().Secondary(in.Name); ok && !down && s.MarkedDown && s.ListedInNSAt != 0 {
		if err := h.checkSecondaryCaughtUp(ctx, s); err != nil {
			return nil, err
		}
	}
	if down {
		if err := h.probe.checkNotLastReachable(ctx, h.Replica.State(), in.Name); err != nil {
			return nil, err
		}
	}
	if _, err := h.Write(ctx, in.WaitParam, in.ReasonParam.Reason, platform.RecordSecondaryStatus{Name: in.Name, MarkedDown: &down}); err != nil {
		return nil, err
	}
	return h.showSecondary(ctx, in.Name)
}

// checkSecondaryCaughtUp returns an error unless s has all changes. A secondary that is behind must
// not be marked up, because it may lack the keys that sign now.
func (h *nameServerHandler) checkSecondaryCaughtUp(ctx context.Context, s *platform.Secondary) error {
	states, _ := h.secondaryStates(ctx)
	known := false
	for _, c := range states {
		if c.Name != s.Name || c.IsRejectingZone(h.Replica.State().Time()) {
			continue
		}
		known = true
		if c.BehindSince == 0 && c.Problem != "" {
			return request.Errorf(http.StatusConflict, api.CodeConflict, "nameserver", "%s cannot be marked up yet. %s: %s", s.Name, c.Zone.Host(), c.Problem)
		}
		if c.BehindSince != 0 {
			return request.Errorf(http.StatusConflict, api.CodeConflict, "nameserver", "%s has an outdated copy of %s; start it, and mark it up once authd nameserver list shows that it is up to date", s.Name, c.Zone.Host())
		}
	}
	if !known {
		return request.Errorf(http.StatusConflict, api.CodeConflict, "nameserver", "cannot check whether %s is up to date, because the cluster has no leader; retry shortly", s.Name)
	}
	return nil
}

func (h *nameServerHandler) deleteSecondary(ctx context.Context, in *deleteServerInput) (*struct{}, error) {
	if _, done, err := h.PreviousIdempotentResult(ctx, in.WaitParam); done {
		return nil, err
	}
	if s, ok := request.FromContext(ctx).State.PlatformConfig().Secondary(in.Name); ok && s.SignsZones {
		if err := h.parentZoneChecker.checkCanDisableDNSSEC(ctx, "nameserver"); err != nil {
			return nil, err
		}
	}
	if err := h.probe.checkNotLastReachable(ctx, request.FromContext(ctx).State, in.Name); err != nil {
		return nil, err
	}
	_, err := h.Write(ctx, in.WaitParam, in.ReasonParam.Reason, platform.RemoveSecondary{Name: in.Name})
	return nil, err
}

func viewSecondary(st state.State, s *platform.Secondary, states []leader.SecondaryState) api.Secondary {
	out := api.Secondary{
		Name: s.Name, Addresses: request.Strings(s.Addresses), Hostnames: []string{}, State: api.SecondaryPending, Zones: []api.SecondaryZone{},
		ServesDelegatedZones: s.ServesDelegatedZones, SignsZones: s.SignsZones, NotifyAddresses: request.Strings(s.NotifyOverrides), PendingAddresses: request.Strings(s.PendingAddresses), AddedAt: request.UnixTime(s.AddedAt), AddedToNSAt: request.UnixTimeOrNil(s.ListedInNSAt), RemovedFromNSAt: request.UnixTimeOrNil(s.DeletingSince),
	}
	switch {
	case s.MarkedDown:
		out.State = api.SecondaryMarkedDown
	case s.DeletingSince != 0:
		out.State = api.SecondaryDeleting
	case s.ListedInNSAt != 0:
		out.State = api.SecondaryServing
	}
	for p := range st.PlatformConfig().AllZones() {
		out.Hostnames = append(out.Hostnames, s.Name+"."+p.Apex.String())
	}
	for _, c := range states {
		if c.Name == s.Name && (!c.IsDelegatedZone || c.IsRejectingZone(st.Time())) {
			out.UnreachableAddresses = cmp.Or(out.UnreachableAddresses, c.IgnoredAddresses)
			out.Zones = append(out.Zones, api.SecondaryZone{
				Zone: c.Zone.Host(), AwaitsFirstTransfer: s.IsZonePending(c.Zone), Serial: c.Serial, PrimarySerial: c.PrimarySerial, BehindSince: request.UnixTimeOrNil(c.BehindSince),
				LastResponseAt: request.UnixTimeOrNil(c.AnsweredAt), Problem: c.Problem, PendingAddressProblem: c.NewAddressesProblem, StillDelegatedBy: c.StillReferredBy,
			})
		}
	}
	return out
}

// secondaryLagGraceSeconds is how long a secondary may be behind before that is reported.
const secondaryLagGraceSeconds = 60

// LaggingSecondaries names the secondaries that receivers query, and that fell behind before the
// Unix time until. A name appears once for each zone.
func LaggingSecondaries(st state.State, states []leader.SecondaryState, now, until int64) (names []string) {
	for _, c := range states {
		s, ok := st.PlatformConfig().Secondary(c.Name)
		isQueried := ok && s.MayBeQueried() && !s.IsZonePending(c.Zone)
		isLagging := c.BehindSince != 0 && c.BehindSince < min(until, now-secondaryLagGraceSeconds)
		if isQueried && isLagging {
			names = append(names, "secondary "+c.Name)
		}
	}
	return names
}
