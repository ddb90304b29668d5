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

// signers are the mail servers.
type signers struct {
	*request.Writer
	uses      Usage
	endedUses func(context.Context) ([]leader.EndedUse, bool)
	now       func() time.Time
}

func (h *signers) Register(to *request.Routes) {
	request.Add(to, huma.Operation{
		OperationID: "report-keys-in-use", Method: http.MethodPost, Path: "/v1/signers/{name}/in-use", Tags: []string{"Signing"},
		Summary: "A mail server says which keys it signs with",
		Description: "A mail server that gets its keys from files signs with an old key until it reloads them. From its first request with the header " +
			api.SignerHeader + ", authd goes by what it says here, not by which keys it fetched: an old key is revoked when no server uses it any more, and " +
			"after the pool's emergency_wait at the latest in an emergency. Any node takes the report, also without a quorum. What a mail vendor " +
			"says of its domains is replicated, so that needs a quorum if it is new.",
	}, request.Signer|request.OwnTenant|request.Connector, h.keysInUse)
	request.Add(to, huma.Operation{
		OperationID: "list-signers", Method: http.MethodGet, Path: "/v1/signers", Tags: []string{"Signing"},
		Summary:     "List the mail servers, and how far behind each of them is",
		Description: "From all nodes. A mail server is in the list for a week after its last request. Those with a tenant's own token are left out.",
	}, request.Reader, h.listSigners)
	request.Add(to, huma.Operation{
		OperationID: "forget-vendor", Method: http.MethodDelete, Path: "/v1/signers/{name}", Tags: []string{"Signing"},
		Summary: "Forget a mail vendor whose account is gone",
		Description: "What a mail vendor last said counts until it says something else: an old key that it has is not revoked by a planned rotation. After this, " +
			"its keys count no more. If its connector still runs, the vendor is there again with its next report. authd forgets mail servers automatically.",
	}, request.Admin, h.forgetVendor)
}

// ServerSilence is for how many seconds nobody hears of a mail server that follows changes of keys and works: it asks every
// twenty seconds.
const ServerSilence int64 = 600

// signersListed is for how long a mail server is listed after its last request.
const signersListed = 7 * 24 * time.Hour

func (h *signers) listSigners(ctx context.Context, _ *struct{}) (*struct{ Body api.SignerList }, error) {
	return &struct{ Body api.SignerList }{h.among(ctx, h.sightings(ctx), func(s keyusage.Signer) bool { return s.Tenant == "" })}, nil
}

// Sightings are what the nodes have seen of all mail servers.
type Sightings struct {
	servers []keyusage.SignerState
	silent  []string // nodes that did not say
	ended   []leader.EndedUse
	known   bool // the leader has said what ended
}

func (h *signers) sightings(ctx context.Context) (out Sightings) {
	ctx, cancel := context.WithTimeout(ctx, request.NodesTime)
	defer cancel()
	var both sync.WaitGroup
	both.Go(func() { out.servers, out.silent = h.uses.Signers(ctx) })
	both.Go(func() { out.ended, out.known = h.endedUses(ctx) })
	both.Wait()
	return out
}

// among lists the mail servers that somebody asks about.
func (h *signers) among(ctx context.Context, all Sightings, of func(keyusage.Signer) bool) api.SignerList {
	m := request.From(ctx).Machine
	out := api.SignerList{Items: []api.SignerState{}, Vendors: listVendors(m, h.now().Unix()), SilentNodes: request.Merged(all.silent, nil), OldKeysKnown: all.known}
	for _, s := range all.servers {
		if !of(s.Signer) {
			continue
		}
		view := api.SignerState{Signer: request.From(ctx).Who.ViewSigner(s.Signer), SeenAt: request.Moment(s.SeenAt), CurrentAt: request.MomentOrNil(s.CurrentAt)}
		if token, ok := m.Accounts().Token(s.Signer.Token); ok {
			view.TokenNote = token.Note
			view.TokenValid = token.ExpiresAt == 0 || token.ExpiresAt > h.now().Unix()
		} else if s.Signer.Token == request.LocalID { // the agent on a node
			view.TokenValid = true
		}
		if i := slices.IndexFunc(all.ended, func(u leader.EndedUse) bool { return u.Signer == s.Signer }); i >= 0 {
			view.OldKeys, view.OldSince = all.ended[i].Keys, request.MomentOrNil(all.ended[i].Since)
		}
		if view.OldKeys > 0 || h.now().Sub(view.SeenAt) < signersListed {
			out.Items = append(out.Items, view)
		}
	}
	return out
}

func (h *signers) keysInUse(ctx context.Context, in *struct {
	Name string `path:"name" maxLength:"64" example:"mx-1" doc:"What the mail server calls itself: letters, digits, dots, hyphens and underscores."`
	Body api.KeysInUse
}) (*struct{ Body api.KeysInUseNoted }, error) {
	if p := request.CheckSignerName("name", in.Name); p != nil {
		return nil, p
	}
	req := request.From(ctx)
	if req.Who.WithoutKeys() {
		return nil, request.Forbidden("", "this token reads no keys, so nobody signs with them: nodes count what they sign")
	}
	kind := ""
	if in.Body.Account != nil {
		kind = in.Body.Account.Kind
	}
	notVendor := speaksForVendor(req, in.Name, kind)
	if notVendor != nil && (in.Body.Queue != nil || in.Body.Account != nil || slices.ContainsFunc(in.Body.Items, func(d api.DomainInUse) bool { return d.Vendor != nil })) {
		return nil, notVendor
	}
	by := keyusage.Signer{Token: req.Who.ID, Name: in.Name, Tenant: req.Who.Tenant}
	may := newFeed(req.Machine, req.Who, 0)
	report := newVendorReport(req, in.Name, &in.Body)
	if notVendor == nil {
		report.Token = req.Who.ID
	}
	out := api.KeysInUseNoted{Unknown: []string{}}
	for i := range in.Body.Items {
		item := &in.Body.Items[i]
		n, err := zone.ParseHost(item.Domain)
		if err != nil {
			return nil, request.Invalid("items", "%q is not the name of a domain: nothing was noted from there on", request.Bounded(item.Domain))
		}
		known := false
		for _, d := range req.Machine.DomainsNamed(n) {
			atVendor := notVendor == nil && report.before(d).State != state.VendorGone // the domain may be in another pool since
			if may.sender.Allows(d) || may.platform[fromOf{n, d.Tenant}] || atVendor {
				known = true
				h.noteInUse(d, item.Selectors, by)
				if notVendor == nil {
					report.add(d, item)
				}
			}
		}
		if !known {
			out.Unknown = append(out.Unknown, item.Domain)
		}
	}
	if err := h.noteVendor(ctx, report); err != nil {
		return nil, err
	}
	return &struct{ Body api.KeysInUseNoted }{out}, nil
}

// noteInUse notes for each key that mail servers may have whether one signs with it. It may still sign with a revoked one.
func (h *signers) noteInUse(d *state.Domain, selectors []string, by keyusage.Signer) {
	for _, k := range d.Ring().Keys {
		switch {
		case k.PublicOnly || k.Stage == keys.Standby:
		case slices.Contains(selectors, d.Selector(k)):
			h.uses.HandedOut(d.ID, k.ID, by)
		default:
			h.uses.Dropped(d.ID, k.ID, by)
		}
	}
}

// mayGet says whether a mail server's token gets keys of a domain. A token that is not there any more counts: its mail server
// needs another one.
func mayGet(m state.Machine, s keyusage.Signer, d *state.Domain) bool {
	if _, vendor := m.Vendor(s.Name); vendor {
		return false // it is an agent, which gives the keys to somebody else
	}
	access, ok := m.Accounts().Token(s.Token)
	if !ok {
		return s.Tenant == "" || s.Tenant == d.Tenant
	}
	who := request.Identity{Scope: access.Scope, Token: access}
	return state.TokenSender(access).Allows(d) && canSign(m, who, d)
}
