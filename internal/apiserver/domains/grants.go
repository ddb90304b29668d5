package domains

import (
	"context"
	"net/http"
	"slices"
	"strings"
	"time"

	"github.com/danielgtaylor/huma/v2"

	"authd/api"
	"authd/cluster/state"
	"authd/cluster/state/accounts"
	"authd/internal/apiserver/request"
	"authd/keys"
	"authd/zone"
)

// maxListedTokensPerKey limits each list of tokens for one key.
const maxListedTokensPerKey = 100

// A grantHandler lists everything that can let someone send as a domain.
type grantHandler struct{ now func() time.Time }

func (h *grantHandler) Register(routes *request.Routes) {
	request.Register(routes, huma.Operation{
		OperationID: "list-send-as-grants", Method: http.MethodGet, Path: "/v1/domains/{domain}/send-as-grants", Tags: []string{"Keys"},
		Summary: "List a domain's grants",
		Description: "A grant is anything that can allow a sender to pass DMARC as the domain. The list covers the records that authd serves for " +
			"the domain, and copies of its keys in the customer's DNS. Other domains under the same organizational domain have their own " +
			"lists. The audit log shows who added each grant.",
	}, request.AccessRead|request.AccessApp, h.listGrants)
}

func (h *grantHandler) listGrants(ctx context.Context, in *request.DomainPath) (*struct{ Body api.SendAsGrantList }, error) {
	req := request.FromContext(ctx)
	d, err := req.FindDomain(in.Domain)
	if err != nil {
		return nil, err
	}
	out := api.SendAsGrantList{Items: []api.SendAsGrant{}}
	ring := d.Ring()
	for _, g := range d.Grants(ring) {
		if g.ExtraRecord != nil {
			out.Items = append(out.Items, viewRecordGrant(api.GrantKindRecord, g.ExtraRecord.Owner, *g.ExtraRecord))
			continue
		}
		item := viewKeyGrant(d, ring, g.DKIMKey)
		if req.Caller.IsStaff() {
			addTokensWithKeyAccess(&item, req.State, d, g.DKIMKey, h.now().Unix())
		}
		out.Items = append(out.Items, item)
	}
	out.Items = append(out.Items, poolGrants(req.State, d)...)
	return &struct{ Body api.SendAsGrantList }{out}, nil
}

func viewRecordGrant(kind string, name zone.Name, s zone.RRset) api.SendAsGrant {
	return api.SendAsGrant{Kind: kind, RecordName: name.Host(), RecordType: s.Type.String(), RecordValues: s.Values()}
}

func viewKeyGrant(d *state.Domain, ring keys.Ring, k *keys.Key) api.SendAsGrant {
	g := api.SendAsGrant{
		Kind: api.GrantKindKey, RecordName: keyRecordName(d, k), RecordType: zone.TypeTXT.String(), RecordValues: []string{},
		Selector: d.Selector(*k), KeyStage: api.KeyStage(k.Stage.String()), Imported: k.Imported, CustomerHasTXTCopy: ring.HasCustomerTXTCopy(*k),
	}
	if k.Payload != "" {
		g.RecordValues = append(g.RecordValues, k.Payload)
	}
	return g
}

// keyRecordName returns the name at which receivers look up k.
func keyRecordName(d *state.Domain, k *keys.Key) string {
	return d.Selector(*k) + "._domainkey." + d.Name.Host()
}

// addTokensWithKeyAccess adds to g the tokens that can use k now, and those that may have read it
// earlier.
func addTokensWithKeyAccess(g *api.SendAsGrant, st state.State, d *state.Domain, k *keys.Key, now int64) {
	add := func(t *accounts.AccessToken, isValid bool) {
		list := &g.HolderTokenIDs
		if !isValid || !st.CanUseKey(t, d, k) {
			mayHaveFetched := k.ActivatedAt != 0 && (isValid || t.ExpiresAt >= k.ActivatedAt)
			if !mayHaveFetched || !st.CouldEverUseKey(t, d, k) {
				return
			}
			list = &g.FormerHolderTokenIDs
		}
		if len(*list) == maxListedTokensPerKey {
			g.OmittedTokenCount++
			return
		}
		*list = append(*list, t.ID)
	}
	for t := range st.Accounts().Tokens() {
		add(t, t.ExpiresAt == 0 || now < t.ExpiresAt)
	}
	for _, t := range st.Accounts().RevokedTokens() {
		add(&t, false)
	}
}

// poolGrants returns the SPF records and aliases that d inherits from its pool. It reads them from
// the records that authd serves, so a new kind of pool record cannot be missed.
func poolGrants(st state.State, d *state.Domain) []api.SendAsGrant {
	// In CNAME mode, receivers look up the customer's name, and authd serves its target.
	names := make(map[zone.Name]zone.Name)
	for _, r := range d.CustomerRecords() {
		if r.Purpose == state.PurposeBounce || r.Purpose == state.PurposeTracking {
			names[r.Target] = r.Owner
		}
	}
	var list []api.SendAsGrant
	for _, s := range st.ServedRRsets(d) {
		name, ok := names[s.Owner]
		if d.Mode == zone.ModeDelegated {
			name, ok = s.Owner, s.Owner.In(d.Name)
		}
		if !ok || s.Type != zone.TypeTXT && s.Type != zone.TypeCNAME {
			continue
		}
		i := slices.IndexFunc(d.Records, func(extra zone.RRset) bool { return extra.Owner == s.Owner && extra.Type == s.Type })
		g := viewRecordGrant(api.GrantKindSPF, name, s)
		g.RecordValues = slices.DeleteFunc(g.RecordValues, func(value string) bool {
			isExtra := i >= 0 && slices.Contains(d.Records[i].Values(), value)
			return isExtra || s.Type == zone.TypeTXT && !strings.HasPrefix(value, `"v=spf1`)
		})
		if len(g.RecordValues) > 0 && s.Owner.FirstLabel() != "_dmarc" {
			list = append(list, g)
		}
	}
	return list
}

// viewRemovedRecord converts a removed record to its API form, with an absolute name.
func viewRemovedRecord(s zone.RRset) api.RRset {
	return api.RRset{Name: s.Owner.String(), Type: s.Type.String(), TTL: s.TTL, Values: s.Values()}
}
