package platform

import (
	"cmp"
	"context"
	"crypto/rand"
	"encoding/base64"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"time"

	"authd/api"
	"authd/cluster/state"
	"authd/cluster/state/nodes"
	"authd/cluster/state/platform"
	"authd/internal/apiserver/request"
	"authd/internal/leader"
	"authd/zone"
)

// checkParent compares a platform zone with its parent.
type checkParent func(ctx context.Context, apex zone.Name) leader.ParentCheck

// unsigned refuses to end the signatures of the platform zones while a parent zone has a DS record: resolvers that validate
// would refuse all answers.
func (check checkParent) unsigned(ctx context.Context, field string) error {
	m := request.FromContext(ctx).State
	if _, signs := m.PlatformConfig().SigningSecondary(); !signs {
		return nil
	}
	for p := range m.PlatformConfig().AllZones() {
		c := check(ctx, p.Apex)
		if c.Status == "unknown" {
			return request.Errorf(http.StatusConflict, api.CodeConflict, field, "authd cannot tell whether the parent of %s has a DS record, which must go first: try again. %s", p.Apex.Host(), c.Detail)
		}
		for _, s := range c.Servers {
			if len(s.DS) > 0 {
				return request.Errorf(http.StatusConflict, api.CodeConflict, field, "the parent of %s has a DS record, so resolvers would refuse answers without signatures: remove it at the registrar, wait for two days, and try again", p.Apex.Host())
			}
		}
		if !c.DSCachedUntil.IsZero() {
			return request.Errorf(http.StatusConflict, api.CodeConflict, field, "resolvers may remember the DS record of %s, and would refuse answers without signatures: try again after %s", p.Apex.Host(), c.DSCachedUntil.UTC().Format(time.RFC3339))
		}
	}
	return nil
}

// secondary shows one as it is now.
func (h *servers) secondary(ctx context.Context, name string) (*serverReply, error) {
	m := h.Replica.State()
	if request.FromContext(ctx).StateOnly {
		m = request.FromContext(ctx).State
	}
	s, ok := m.PlatformConfig().Secondary(name)
	if !ok {
		return nil, request.NotFound("server", "there is no secondary %q", request.Truncate(name))
	}
	var copies []leader.SecondaryState
	if !request.FromContext(ctx).StateOnly {
		copies, _ = h.copies(ctx)
	}
	return &serverReply{request.FormatETag(s.ETag()), api.Server{Secondary: viewSecondary(m, s, copies)}}, nil
}

func (h *servers) putSecondary(ctx context.Context, in *newServer) (*serverReply, error) {
	all, err := request.ParseAddresses("addresses", in.Body.Addresses)
	if err != nil {
		return nil, err
	}
	command := platform.PutSecondary{Name: in.Name}
	before, there := request.FromContext(ctx).State.PlatformConfig().Secondary(in.Name)
	if there {
		command = before.PutCommand()
		command.Base = new(before.PutCommand())
	}
	command.Addresses = all
	if in.Body.ServesDelegated != nil {
		command.ServesDelegated = *in.Body.ServesDelegated
	}
	if in.Body.Notify != nil {
		if command.Notify, err = request.ParseAddresses("notify", *in.Body.Notify); err != nil {
			return nil, err
		}
	}
	if in.Body.SignsZones != nil {
		command.SignsZones = *in.Body.SignsZones
	}
	if there && before.SignsZones && !command.SignsZones {
		if err := h.parent.unsigned(ctx, "signs"); err != nil {
			return nil, err
		}
	}
	if !there {
		secret, err := h.newSecondaryKey(in.Name)
		if err != nil {
			return nil, err
		}
		command.Secret = &secret
	}
	result, err := h.Write(ctx, in.WaitParam, in.ReasonParam.Reason, command)
	if err != nil {
		return nil, err
	}
	out, err := h.secondary(ctx, in.Name)
	if err == nil {
		out.ETag = request.FormatETag(result.ETag)
	}
	return out, err
}

// secondaryKeySize is that of the hash: a longer key adds nothing (RFC 8945 section 6).
const secondaryKeySize = 32

// newSecondaryKey draws a TSIG key and encrypts it.
func (h *servers) newSecondaryKey(name string) (nodes.Secret, error) {
	plain := make([]byte, secondaryKeySize)
	defer clear(plain)
	rand.Read(plain) // never fails
	return h.material.SealSecret(platform.SecondarySecretName(name), plain)
}

func (h *servers) secondaryConfig(_ context.Context, in *ServerPath) (*struct{ Body api.SecondaryConfig }, error) {
	m := h.Replica.State()
	s, ok := m.PlatformConfig().Secondary(in.Name)
	if !ok {
		return nil, request.NotFound("server", "there is no secondary %q", request.Truncate(in.Name))
	}
	secret, err := h.material.OpenSecret(platform.SecondarySecretName(s.Name))
	if err != nil {
		return nil, fmt.Errorf("reading the key of secondary %q: %w", s.Name, err)
	}
	defer clear(secret)
	out := api.SecondaryConfig{
		Name: s.Name, Key: s.TSIGKeyName(), Algorithm: "hmac-sha256", Secret: api.SecretString(base64.StdEncoding.EncodeToString(secret)),
		Primaries: []string{}, Zones: []string{}, SignsZones: s.SignsZones,
	}
	if err := h.signing(m, s, &out); err != nil {
		return nil, err
	}
	for server := range m.PlatformConfig().NameServers() {
		out.Primaries = append(out.Primaries, request.Strings(server.Addresses)...)
	}
	for p := range m.PlatformConfig().AllZones() {
		out.Zones = append(out.Zones, p.Apex.Host())
	}
	if s.ServesDelegated {
		out.Catalog = zone.CatalogName.Host()
	}
	return &struct{ Body api.SecondaryConfig }{out}, nil
}

// signing adds who signs the zones, or to whom the secondary gives what it signed.
func (h *servers) signing(m state.State, s *platform.Secondary, out *api.SecondaryConfig) error {
	signer, ok := m.PlatformConfig().SigningSecondary()
	switch {
	case !ok:
		return nil
	case signer.Name == s.Name:
		for other := range m.PlatformConfig().Secondaries() {
			if other.Name != s.Name {
				for _, a := range slices.Concat(other.NotifyAddresses(), other.NextAddresses) {
					if text := a.String(); !slices.Contains(out.Followers, text) {
						out.Followers = append(out.Followers, text)
					}
				}
			}
		}
		return nil
	}
	secret, err := h.material.OpenSecret(platform.SecondarySecretName(signer.Name))
	if err != nil {
		return fmt.Errorf("reading the key of secondary %q: %w", signer.Name, err)
	}
	defer clear(secret)
	out.Signer = &api.SigningSecondary{Key: signer.TSIGKeyName(), Secret: api.SecretString(base64.StdEncoding.EncodeToString(secret)), Addresses: request.Strings(signer.ConfiguredAddresses())}
	return nil
}

func (h *servers) switchSecondary(ctx context.Context, in *serverChange) (*serverReply, error) {
	if platform.IsServerLabel(in.Name) {
		return nil, request.Invalid("server", "%s is a name of the nodes, and only a secondary can be off: for a node, there is PATCH /v1/cluster/nodes/{id}", in.Name)
	}
	off := in.Body.Down
	if s, ok := h.Replica.State().PlatformConfig().Secondary(in.Name); ok && !off && s.MarkedDown && s.ListedAt != 0 {
		if err := h.hasAll(ctx, s); err != nil {
			return nil, err
		}
	}
	if off {
		if err := h.ask.lastThatAnswers(ctx, h.Replica.State(), in.Name); err != nil {
			return nil, err
		}
	}
	request.FromContext(ctx).Undo = request.NewUndo(http.MethodPatch, "/v1/servers/"+in.Name, api.ServerChange{Down: !off})
	if _, err := h.Write(ctx, in.WaitParam, in.ReasonParam.Reason, platform.RecordSecondaryStatus{Name: in.Name, MarkedDown: &off}); err != nil {
		return nil, err
	}
	return h.secondary(ctx, in.Name)
}

// hasAll refuses to put a secondary back that lacks changes: it may not have the keys that sign now.
func (h *servers) hasAll(ctx context.Context, s *platform.Secondary) error {
	copies, _ := h.copies(ctx)
	known := false
	for _, c := range copies {
		if c.Name != s.Name || c.IsRejectingZone(h.Replica.State().Time()) {
			continue
		}
		if known = true; c.BehindSince == 0 && c.Problem != "" {
			return request.Errorf(http.StatusConflict, api.CodeConflict, "server", "%s can't be put back yet. %s: %s", s.Name, c.Zone.Host(), c.Problem)
		}
		if c.BehindSince != 0 {
			return request.Errorf(http.StatusConflict, api.CodeConflict, "server", "%s lacks changes in %s: start it, and put it back when authd server list says that it lacks none", s.Name, c.Zone.Host())
		}
	}
	if !known {
		return request.Errorf(http.StatusConflict, api.CodeConflict, "server", "there is no leader to say whether %s has all changes: try again soon", s.Name)
	}
	return nil
}

func (h *servers) dropSecondary(ctx context.Context, in *oldServer) (*struct{}, error) {
	if _, done, err := h.PreviousResult(ctx, in.WaitParam); done {
		return nil, err
	}
	if s, ok := request.FromContext(ctx).State.PlatformConfig().Secondary(in.Name); ok && s.SignsZones {
		if err := h.parent.unsigned(ctx, "server"); err != nil {
			return nil, err
		}
	}
	if err := h.ask.lastThatAnswers(ctx, request.FromContext(ctx).State, in.Name); err != nil {
		return nil, err
	}
	_, err := h.Write(ctx, in.WaitParam, in.ReasonParam.Reason, platform.RemoveSecondary{Name: in.Name})
	return nil, err
}

func viewSecondary(m state.State, s *platform.Secondary, copies []leader.SecondaryState) api.Secondary {
	out := api.Secondary{
		Name: s.Name, Addresses: request.Strings(s.Addresses), Names: []string{}, State: "new", Zones: []api.SecondaryZone{},
		ServesDelegated: s.ServesDelegated, SignsZones: s.SignsZones, Notify: request.Strings(s.Notify), NextAddresses: request.Strings(s.NextAddresses), AddedAt: request.UnixTime(s.AddedAt), ListedAt: request.UnixTimeOrNil(s.ListedAt), DelistedAt: request.UnixTimeOrNil(s.DeletingSince),
	}
	switch {
	case s.MarkedDown:
		out.State = "off"
	case s.DeletingSince != 0:
		out.State = "leaving"
	case s.ListedAt != 0:
		out.State = "serving"
	}
	for p := range m.PlatformConfig().AllZones() {
		out.Names = append(out.Names, s.Name+"."+p.Apex.String())
	}
	for _, c := range copies {
		if c.Name == s.Name && (!c.IsDelegatedZone || c.IsRejectingZone(m.Time())) {
			out.UnreachableAddresses = cmp.Or(out.UnreachableAddresses, c.IgnoredAddresses)
			out.Zones = append(out.Zones, api.SecondaryZone{
				Zone: c.Zone.Host(), Pending: s.IsZonePending(c.Zone), Serial: c.Serial, PrimarySerial: c.PrimarySerial, BehindSince: request.UnixTimeOrNil(c.BehindSince),
				AnsweredAt: request.UnixTimeOrNil(c.AnsweredAt), Problem: c.Problem, NextProblem: c.MoveProblem, ReferredBy: c.ReferredBy,
			})
		}
	}
	return out
}

// LackingSecondaries are the secondaries that may not have a change of a key's name yet. at is when the
// name changed.
func SecondariesMissingChange(m state.State, copies []leader.SecondaryState, name zone.Name, at int64) (names []string) {
	in := zone.CatalogName // the name of a delegated domain is in none of the others
	for p := range m.PlatformConfig().AllZones() {
		if name.In(p.Apex) {
			in = p.Apex
		}
	}
	for _, c := range copies {
		s, ok := m.PlatformConfig().Secondary(c.Name)
		serial, _ := m.PlatformConfig().SerialOf(c.Zone)
		if ok && s.MayBeQueried() && !s.IsZonePending(c.Zone) && (c.Zone == in || c.IsDelegatedZone && name.In(c.Zone)) && !c.HasChange(at, serial) && !slices.Contains(names, c.Name) {
			names = append(names, c.Name)
		}
	}
	return names
}

// briefly is how long, in seconds, a secondary may lack a change without anybody being told.
const briefly = 60

// BehindSecondaries says what it means for an emergency that secondaries lack changes; empty: none does. until is when
// the emergency changed the last key; 0: it goes on. of is the only domain that it is about; empty: it is about many.
func LaggingSecondariesWarning(m state.State, copies []leader.SecondaryState, of zone.Name, now, until int64) string {
	var names []string
	for _, c := range copies {
		s, ok := m.PlatformConfig().Secondary(c.Name)
		lacks := c.BehindSince != 0 && now-c.BehindSince > briefly && (until == 0 || c.BehindSince <= until)
		if ok && s.MayBeQueried() && !s.IsZonePending(c.Zone) && lacks && (!c.IsDelegatedZone || c.Zone == of) && !slices.Contains(names, c.Name) {
			names = append(names, c.Name)
		}
	}
	if len(names) == 0 {
		return ""
	}
	return ". Changes do not reach the secondaries " + strings.Join(names, ", ") + ": until they do, receivers that ask there verify old keys, and no new ones"
}
