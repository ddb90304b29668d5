package signing

import (
	"context"
	"net/http"
	"slices"
	"sync"
	"time"

	"github.com/danielgtaylor/huma/v2"

	"authd/api"
	"authd/cluster/keyusage"
	"authd/cluster/state"
	"authd/internal/apiserver/request"
	"authd/internal/leader"
	"authd/keys"
	"authd/zone"
)

// A signerHandler lists signers and receives their reports of the keys that they use.
type signerHandler struct {
	usage          KeyUsage
	revokedKeyUses func(context.Context) ([]leader.RevokedKeyUse, bool)
	now            func() time.Time
}

func (h *signerHandler) Register(routes *request.Routes) {
	request.Register(routes, huma.Operation{
		OperationID: "report-key-usage", Method: http.MethodPost, Path: "/v1/signers/{name}/key-usage", Tags: []string{"Signing"},
		Summary: "Report the keys that a signer is using",
		Description: "A mail server that reads its keys from files keeps signing with an old key until it reloads them. After a signer's first request with the header " +
			api.SignerHeader + ", authd relies on these reports instead of on the keys that the signer fetched. An old key is revoked once no signer uses it " +
			"or, in an emergency, after the pool's `emergency_revoke_timeout` at the latest. Any node accepts a report, even without a quorum.",
	}, request.AccessSigner, h.reportKeyUsage)
	request.Register(routes, huma.Operation{
		OperationID: "list-signers", Method: http.MethodGet, Path: "/v1/signers", Tags: []string{"Signing"},
		Summary:     "List signers and how up to date each one is",
		Description: "Combines the data of all nodes. A mail server remains listed for a week after its last request.",
	}, request.AccessRead, h.listSigners)
}

// SignerTimeoutSeconds is how long a mail server that follows the feed may go without a request
// before it counts as unresponsive. A working one polls every twenty seconds.
const SignerTimeoutSeconds int64 = 600

// signerListRetention is how long a mail server stays in the list after its last request.
const signerListRetention = 7 * 24 * time.Hour

func (h *signerHandler) listSigners(ctx context.Context, _ *struct{}) (*struct{ Body api.SignerList }, error) {
	return &struct{ Body api.SignerList }{h.filterSigners(ctx, h.collectActivity(ctx), func(keyusage.Signer) bool { return true })}, nil
}

// SignerActivity is the recent activity of all mail servers, collected from all nodes.
type SignerActivity struct {
	signers             []keyusage.SignerStatus
	unreachableNodes    []string // nodes that did not answer
	revokedKeyUses      []leader.RevokedKeyUse
	revokedKeyUsesKnown bool // the leader answered, so revokedKeyUses is valid
}

func (h *signerHandler) collectActivity(ctx context.Context) (out SignerActivity) {
	ctx, cancel := context.WithTimeout(ctx, request.PeerQueryTimeout)
	defer cancel()
	var wg sync.WaitGroup
	wg.Go(func() { out.signers, out.unreachableNodes = h.usage.Signers(ctx) })
	wg.Go(func() { out.revokedKeyUses, out.revokedKeyUsesKnown = h.revokedKeyUses(ctx) })
	wg.Wait()
	return out
}

// filterSigners returns the API view of the signers in activity for which include returns true.
func (h *signerHandler) filterSigners(ctx context.Context, activity SignerActivity, include func(keyusage.Signer) bool) api.SignerList {
	st := request.FromContext(ctx).State
	out := api.SignerList{Items: []api.SignerStatus{}, UnreachableNodes: request.SortedUnion(activity.unreachableNodes, nil), InvalidKeysKnown: activity.revokedKeyUsesKnown}
	for _, s := range activity.signers {
		if !include(s.Signer) {
			continue
		}
		view := api.SignerStatus{Signer: request.ViewSigner(s.Signer), LastRequestAt: request.UnixTime(s.LastSeenAt), SyncedAt: request.UnixTimeOrNil(s.KeyChangesSyncedAt)}
		if token, ok := st.Accounts().Token(s.Signer.TokenID); ok {
			view.TokenNote = token.Note
			view.TokenValid = token.ExpiresAt == 0 || token.ExpiresAt > h.now().Unix()
		} else if s.Signer.TokenID == request.LocalActorID {
			// The agent runs on a node and uses its local socket.
			view.TokenValid = true
		}
		if i := slices.IndexFunc(activity.revokedKeyUses, func(u leader.RevokedKeyUse) bool { return u.Signer == s.Signer }); i >= 0 {
			view.InvalidKeyCount = activity.revokedKeyUses[i].NumKeys
			view.InvalidKeysSince = request.UnixTimeOrNil(activity.revokedKeyUses[i].Since)
		}
		if view.InvalidKeyCount > 0 || h.now().Sub(view.LastRequestAt) < signerListRetention {
			out.Items = append(out.Items, view)
		}
	}
	return out
}

func (h *signerHandler) reportKeyUsage(ctx context.Context, in *struct {
	Name string `path:"name" maxLength:"64" example:"mx-1" doc:"The signer's self-assigned name. It may contain letters, digits, dots, hyphens and underscores."`
	Body api.KeyUsageReport
}) (*struct{ Body api.KeyUsageResponse }, error) {
	if p := request.CheckSignerName("name", in.Name); p != nil {
		return nil, p
	}
	req := request.FromContext(ctx)
	if req.Caller.SignsRemotely() {
		return nil, request.Forbidden("", "this token uses remote signing, so it cannot report key usage; the nodes count its signatures themselves")
	}
	signer := keyusage.Signer{TokenID: req.Caller.ID, Name: in.Name, Tenant: req.Caller.Signer.Tenant}
	access := newFeedPageBuilder(req.State, req.Caller, 0)
	out := api.KeyUsageResponse{UnknownDomains: []string{}}
	for i := range in.Body.Items {
		item := &in.Body.Items[i]
		n, err := zone.ParseHost(item.Domain)
		if err != nil {
			return nil, request.InvalidField("items", "invalid domain name %q; this item and all later ones were not recorded", request.TruncateInput(item.Domain))
		}
		known := false
		for _, d := range req.State.DomainsNamed(n) {
			if access.sender.Allows(d) || access.usableCosigningDomains[tenantFromDomain{n, d.Tenant}] {
				known = true
				h.recordKeyUsage(d, item.Selectors, signer)
			}
		}
		if !known {
			out.UnknownDomains = append(out.UnknownDomains, item.Domain)
		}
	}
	return &struct{ Body api.KeyUsageResponse }{out}, nil
}

// recordKeyUsage records, for each key of d that a mail server may hold, whether signer uses it.
// That includes revoked keys, with which a mail server may still sign.
func (h *signerHandler) recordKeyUsage(d *state.Domain, selectors []string, signer keyusage.Signer) {
	for _, k := range d.Ring().Keys {
		switch {
		case k.Stage == keys.Standby:
		case slices.Contains(selectors, d.Selector(k)):
			h.usage.RecordDelivery(d.ID, k.ID, signer)
		default:
			h.usage.RecordSignerDroppedKey(d.ID, k.ID, signer)
		}
	}
}

// signerServesDomain reports whether s is a mail server whose token gets the keys of d. A revoked
// token still counts within its limits, so that the mail server is shown as needing a new one.
func signerServesDomain(st state.State, s keyusage.Signer, d *state.Domain) bool {
	token, ok := st.Accounts().Token(s.TokenID)
	if !ok {
		token, ok = st.Accounts().RevokedToken(s.TokenID)
	}
	if !ok {
		return s.Tenant == "" || s.Tenant == d.Tenant
	}
	caller := request.Identity{Scope: token.Scope, Token: token}
	return state.TokenDomainFilter(token).Allows(d) && canUseAllSigningKeys(st, caller, d)
}
