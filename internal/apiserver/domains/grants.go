package domains

import (
	"slices"
	"strings"
	"time"

	"authd/api"
	"authd/cluster/state"
	"authd/cluster/state/accounts"
	"authd/keys"
	"authd/zone"
)

// maxListedTokensPerKey limits each list of tokens for one key.
const maxListedTokensPerKey = 100

// viewGrants lists everything that can let someone send as d.
func viewGrants(st state.State, d *state.Domain, now time.Time) []api.SendAsGrant {
	list := []api.SendAsGrant{}
	for _, g := range d.Grants() {
		if g.ExtraRecord != nil {
			list = append(list, viewRecordGrant(api.GrantKindRecord, g.ExtraRecord.Owner, *g.ExtraRecord))
			continue
		}
		item := viewKeyGrant(d, *g.DKIMKey)
		addTokensWithKeyAccess(&item, st, d, *g.DKIMKey, now.Unix())
		list = append(list, item)
	}
	return append(list, poolGrants(st, d)...)
}

func viewKeyGrant(d *state.Domain, s keys.Slot) api.SendAsGrant {
	g := api.SendAsGrant{
		Kind:         api.GrantKindKey,
		RecordName:   keyRecordName(d, s.Selector),
		RecordType:   zone.TypeTXT.String(),
		RecordValues: []string{},
		Selector:     s.Selector,
		Imported:     s.Key.Imported,
	}
	if s.Stage != keys.Empty {
		g.KeyStage = api.KeyStage(s.Stage.String())
		g.RecordValues = append(g.RecordValues, s.Key.Payload)
	}
	for i := range d.Rings {
		for slot, other := range d.Rings[i].Slots {
			if other.Selector == s.Selector {
				g.CustomerHasTXTCopy = d.HasKeyCopy(&d.Rings[i], slot)
			}
		}
	}
	return g
}

func viewRecordGrant(kind string, name zone.Name, s zone.RRset) api.SendAsGrant {
	return api.SendAsGrant{Kind: kind, RecordName: name.Host(), RecordType: s.Type.String(), RecordValues: s.Values()}
}

// addTokensWithKeyAccess adds to g the tokens that can use k now, and those that may have read it
// earlier.
func addTokensWithKeyAccess(g *api.SendAsGrant, st state.State, d *state.Domain, k keys.Slot, now int64) {
	add := func(t *accounts.AccessToken, isValid bool) {
		list := &g.HolderTokenIDs
		if !isValid || !st.CanUseKey(t, d, k.Key) {
			mayHaveFetched := k.FirstSigned != 0 && (isValid || t.ExpiresAt >= st.UnixTime(k.FirstSigned))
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
