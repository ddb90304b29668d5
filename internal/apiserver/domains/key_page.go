package domains

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"time"

	"github.com/danielgtaylor/huma/v2"

	"authd/api"
	"authd/cluster/keyusage"
	"authd/internal/apiserver/request"
	"authd/keys"
)

func (h *rings) registerKeyPage(to *request.Routes) {
	request.Add(to, huma.Operation{
		OperationID: "show-key", Method: http.MethodGet, Path: "/v1/domains/{domain}/keys/{selector}", Tags: []string{"Keys"},
		Summary:     "Show one key: stage, queries for it, who fetched it, and whether it is safe to revoke",
		Description: "Asks every serving node, for at most two seconds. The reply names nodes that do not answer: their counts are unknown, not zero.",
	}, request.Reader|request.Tenant, h.showKey)
}

func (h *rings) showKey(ctx context.Context, in *struct {
	request.DomainPath
	Selector string `path:"selector" maxLength:"63" example:"2601-3kfkxn"`
}) (*struct{ Body api.KeyPage }, error) {
	req := request.From(ctx)
	d, err := req.Domain(in.Domain)
	if err != nil {
		return nil, err
	}
	ring := d.Ring()
	k, ok := d.KeyAt(ring, in.Selector)
	if !ok {
		return nil, request.NotFound("selector", "%s has no key with the selector %q", d.Name.Host(), request.Bounded(in.Selector))
	}
	out := api.KeyPage{Domain: d.Name.Host(), ID: d.ID.String()}
	for _, view := range viewKeys(req.Machine, d, ring) {
		if view.ID == k.ID {
			out.Key = view
		}
	}
	one := []api.Key{out.Key}
	h.waitingNodes(ctx, d, one)
	out.Key = one[0]
	ctx, cancel := context.WithTimeout(ctx, request.NodesTime)
	defer cancel()
	use, ok := h.uses.KeyUse(ctx, d.ID, k.ID)[k.ID]
	if !ok {
		return nil, request.NotFound("selector", "the key %q of %s is gone", request.Bounded(in.Selector), d.Name.Host())
	}
	use.Missing = req.Who.Nodes(use.Missing)
	out.Use = viewUse(req.Who, &use)
	h.waitingSigners(req.Who, req.Machine, d, &use, &out.Key)
	policy, now := req.Machine.Policy(d), request.TimeOf(req.Machine, h.now())
	usage := use.Usage(policy.Hold(now), now)
	if req.Machine.HidesQueries(d) {
		usage.AskedAt = now
	}
	out.SafeToRevoke, out.Why = safeToRevoke(ring, k, policy, now, &usage, &use)
	return &struct{ Body api.KeyPage }{out}, nil
}

func viewUse(who request.Identity, u *keyusage.KeyUse) api.KeyUse {
	out := api.KeyUse{
		SilentNodes: append([]string{}, u.Missing...), CountedSince: request.MomentOrNil(u.Since), LastAsked: request.MomentOrNil(u.LastAsked),
		LastHandedOut: request.MomentOrNil(u.HandedOut), SignersUnsure: u.Unsure || len(u.Missing) > 0,
		Asked: []api.DayCount{}, Signers: []api.KeySigner{},
	}
	for i, n := range u.Days {
		if u.Day > int64(i) {
			day := time.Unix((u.Day-int64(i))*86400, 0).UTC().Format(time.DateOnly)
			out.Asked = append(out.Asked, api.DayCount{Day: day, Queries: n})
		}
	}
	for _, s := range u.Signers {
		if s.At != 0 {
			out.Signers = append(out.Signers, api.KeySigner{Signer: who.ViewSigner(s.Signer), At: request.MomentOrNil(s.At), LaterAt: request.MomentOrNil(s.Later)})
		}
	}
	return out
}

// safeToRevoke says whether a key can be revoked without breaking mail, as far as is known.
func safeToRevoke(r keys.Ring, k keys.Key, p keys.Policy, now int64, e *keys.Usage, u *keyusage.KeyUse) (bool, string) {
	switch k.Stage {
	case keys.Revoked:
		return true, "it is revoked already"
	case keys.Standby:
		return true, "it has signed nothing; the next rotation has to wait for another"
	case keys.Active:
		return false, "it signs: rotate first"
	}
	if !e.Complete {
		return false, "not known: " + strings.Join(u.Missing, ", ") + " did not say what it saw"
	}
	// The question is about mail, not about what an emergency wants.
	r.Keys = slices.Clone(r.Keys)
	for i := range r.Keys {
		r.Keys[i].SwitchBy = 0
	}
	until, err := r.RevocableAt(k.ID, now, p, e)
	var early *keys.NotReady
	switch {
	case errors.As(err, &early) && early.At != 0:
		return false, fmt.Sprintf("mail that it signed may be under way until %s", request.Moment(early.At).Format(time.RFC3339))
	case err != nil:
		return false, err.Error()
	case until > now:
		return false, inUse(p, now, until, e, u)
	}
	return true, "all mail that it signed had time to arrive, and either it had no recent queries or retire_max has passed"
}

func inUse(p keys.Policy, now, until int64, e *keys.Usage, u *keyusage.KeyUse) string {
	at := request.Moment(until).Format(time.RFC3339)
	switch {
	case e.AskedAt == now && u.LastAsked != now:
		return "receivers may ask secondaries for it, and nobody counts that: it counts as in use until the pool's retire_max"
	case e.AskedAt+int64(p.Quiet/time.Second) <= now:
		return fmt.Sprintf("it was, or may have been, given to a signer on %s: mail may be under way until %s", request.Moment(e.HandedOutAt).Format(time.RFC3339), at)
	case u.Since > u.LastAsked:
		return fmt.Sprintf("a node counts queries only since %s: not known to be quiet before %s", request.Moment(u.Since).Format(time.RFC3339), at)
	}
	return fmt.Sprintf("it was asked for on %s: not quiet before %s", request.Moment(u.LastAsked).Format(time.RFC3339), at)
}
