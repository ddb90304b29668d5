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

func (h *keyHandler) registerShowKey(routes *request.Routes) {
	request.Register(routes, huma.Operation{
		OperationID: "get-key", Method: http.MethodGet, Path: "/v1/domains/{domain}/keys/{selector}", Tags: []string{"Keys"},
		Summary: "Get a DKIM key and its usage",
		Description: "Returns the key's stage, the signers that fetched it, and whether it is safe to revoke. Waits up to " +
			"two seconds for every serving node. Nodes that do not respond are listed; the key's usage at those nodes is unknown.",
	}, request.AccessRead|request.AccessApp, h.showKey)
}

func (h *keyHandler) showKey(ctx context.Context, in *struct {
	request.DomainPath
	Selector string `path:"selector" maxLength:"63" example:"2601-3kfkxn"`
}) (*struct{ Body api.KeyDetail }, error) {
	req := request.FromContext(ctx)
	d, err := req.FindDomain(in.Domain)
	if err != nil {
		return nil, err
	}
	ring := d.Ring()
	k, ok := d.KeyBySelector(ring, in.Selector)
	if !ok {
		return nil, request.NotFound("selector", "%s has no key with selector %q", d.Name.Host(), request.TruncateInput(in.Selector))
	}
	out := api.KeyDetail{Domain: d.Name.Host(), DomainID: d.ID.String()}
	for _, view := range viewKeys(req.State, d, ring) {
		if view.ID == k.ID {
			out.Key = view
		}
	}
	views := []api.Key{out.Key}
	h.addNodeBlockers(ctx, d, views)
	out.Key = views[0]
	ctx, cancel := context.WithTimeout(ctx, request.PeerQueryTimeout)
	defer cancel()
	report, ok := h.usage.DomainKeyReports(ctx, d.ID, k.ID)[k.ID]
	if !ok {
		return nil, request.NotFound("selector", "key %q of %s has been deleted", request.TruncateInput(in.Selector), d.Name.Host())
	}
	out.Usage = viewKeyUsage(&report)
	h.addSignerBlockers(req.State, d, &report, &out.Key)
	policy := req.State.RotationPolicy(d)
	now := request.ClusterTime(req.State, h.now())
	usage := report.Usage(policy.EffectiveSignerCacheTTL(now), now)
	usage.UnmeasuredSeconds = req.State.UnmeasuredSince(k.RetiredAt)
	out.SafeToRevoke, out.SafeToRevokeReason = safeToRevoke(ring, k, policy, now, &usage, &report)
	return &struct{ Body api.KeyDetail }{out}, nil
}

func viewKeyUsage(report *keyusage.KeyReport) api.KeyUsage {
	out := api.KeyUsage{
		UnreachableNodes: append([]string{}, report.UnreachableNodes...),
		LastFetchedAt:    request.UnixTimeOrNil(report.LastDeliveryAt), SignersIncomplete: report.SignersIncomplete || len(report.UnreachableNodes) > 0,
		Signers: []api.KeySigner{},
	}
	for _, s := range report.Signers {
		if s.FetchedAt != 0 {
			out.Signers = append(out.Signers, api.KeySigner{Signer: request.ViewSigner(s.Signer), LastFetchedAt: request.UnixTimeOrNil(s.FetchedAt), NewerKeyFetchedAt: request.UnixTimeOrNil(s.NewerKeyFetchedAt)})
		}
	}
	return out
}

// safeToRevoke reports whether k can be revoked without breaking mail, as far as the nodes know,
// and explains why.
func safeToRevoke(ring keys.Ring, k keys.Key, p keys.Policy, now int64, usage *keys.RetiredKeyUsage, report *keyusage.KeyReport) (bool, string) {
	switch k.Stage {
	case keys.Revoked:
		return true, "the key is already revoked"
	case keys.Standby:
		return true, "the key has not signed any mail, but the next rotation must then wait for a new standby key"
	case keys.Active:
		return false, "the key is active: rotate first"
	}
	if !usage.AllNodesReported {
		return false, "it is unknown whether signers still use the key, because " + strings.Join(report.UnreachableNodes, ", ") + " did not report key fetches"
	}
	// Ignore the deadlines of emergency rotations. Only the effect on mail matters here.
	ring.Keys = slices.Clone(ring.Keys)
	for i := range ring.Keys {
		ring.Keys[i].RevokeDeadline = 0
	}
	until, err := ring.RevocableAt(k.ID, now, p, usage)
	var notReady *keys.NotReadyError
	switch {
	case errors.As(err, &notReady) && notReady.ReadyAt != 0:
		return false, fmt.Sprintf("mail signed with the key may be in transit until %s", request.UnixTime(notReady.ReadyAt).Format(time.RFC3339))
	case err != nil:
		return false, err.Error()
	case until > now && usage.LastDeliveryAt <= k.RetiredAt:
		return false, fmt.Sprintf("the clock has jumped, so mail signed with the key may be in transit until %s", request.UnixTime(until).Format(time.RFC3339))
	case until > now:
		return false, fmt.Sprintf("a signer may have fetched the key as late as %s, so mail signed with it may be in transit until %s",
			request.UnixTime(usage.LastDeliveryAt).Format(time.RFC3339), request.UnixTime(until).Format(time.RFC3339))
	}
	return true, "all mail signed with the key has had time to arrive"
}
