package keyusage

import (
	"maps"
	"net/netip"
	"slices"
	"testing"

	"authd/cluster/state/accounts"
)

// An emergency rotation waits for a signer under its old token only until the same signer appears
// with a new one.
func TestSignerWithNewTokenReplacesOldEntry(t *testing.T) {
	n := newTestTracker(t, 1_800_000_000)
	for _, token := range []string{"valid-1", "valid-2"} {
		n.apply(accounts.AddAccessToken{Token: accounts.AccessToken{ID: token, Hash: [32]byte{token[6]}, Scope: accounts.ScopeSigner}})
	}
	st := n.st
	fetch := func(s Signer, fetch, later int64) SignerFetch {
		return SignerFetch{Signer: s, FetchedAt: fetch, NewerKeyFetchedAt: later, FirstRequestAt: max(fetch, later)}
	}
	firstSeen := func(first int64, s SignerFetch) SignerFetch { s.FirstRequestAt = first; return s }
	lastSeen := func(last int64, s SignerFetch) SignerFetch { s.LastRequestAt = last; return s }
	named := func(token, name string) Signer { return Signer{TokenID: token, Name: name} }
	unnamed := func(token string) Signer { return SignerFromAddr(token, netip.MustParseAddr("192.0.2.1")) }
	for name, tt := range map[string]struct {
		fetches []SignerFetch
		want    string
	}{
		"a name with a new token":                     {[]SignerFetch{fetch(named("valid-1", "mx2"), 5, 0), fetch(named("valid-2", "mx2"), 0, 9)}, "valid-2"},
		"another name":                                {[]SignerFetch{fetch(named("valid-1", "mx1"), 5, 0), fetch(named("valid-2", "mx2"), 0, 9)}, "valid-1 valid-2"},
		"the new token was not used since":            {[]SignerFetch{fetch(named("valid-1", "mx2"), 9, 0), fetch(named("valid-2", "mx2"), 5, 0)}, "valid-1"},
		"same name with only an unrelated request":    {[]SignerFetch{fetch(named("valid-1", "mx2"), 9, 0), lastSeen(12, fetch(named("valid-2", "mx2"), 0, 5))}, "valid-1"},
		"revoked token used alongside the new one":    {[]SignerFetch{lastSeen(8, fetch(unnamed("revoked"), 5, 0)), firstSeen(7, fetch(unnamed("valid-2"), 0, 9))}, "revoked valid-2"},
		"two valid tokens at one address":             {[]SignerFetch{fetch(unnamed("valid-1"), 5, 0), fetch(unnamed("valid-2"), 0, 9)}, "valid-1 valid-2"},
		"a revoked token at an address":               {[]SignerFetch{fetch(unnamed("revoked"), 5, 0), fetch(unnamed("valid-2"), 0, 9)}, "valid-2"},
		"another server at a revoked token's address": {[]SignerFetch{fetch(unnamed("revoked"), 5, 0), firstSeen(2, fetch(unnamed("valid-2"), 0, 9))}, "revoked valid-2"},
		"a revoked token and no new one":              {[]SignerFetch{fetch(unnamed("revoked"), 5, 0)}, "revoked"},
		"overflow entry of another token":             {[]SignerFetch{fetch(Signer{TokenID: "revoked", IsOverflowEntry: true}, 5, 0), fetch(Signer{TokenID: "valid-1", IsOverflowEntry: true}, 9, 0)}, "revoked valid-1"},
	} {
		if got := joinFetchTokenIDs(dropFetchesOfOldTokens(st, slices.Clone(tt.fetches))); got != tt.want {
			t.Errorf("%s: dropFetchesOfOldTokens() kept %s, want %s", name, got, tt.want)
		}
		bySigner := map[Signer][]delivery{}
		activities := map[Signer]SignerActivity{}
		for _, s := range tt.fetches {
			bySigner[s.Signer] = []delivery{{At: max(s.FetchedAt, s.NewerKeyFetchedAt)}}
			activities[s.Signer] = SignerActivity{FirstSeenAt: s.FirstRequestAt, LastSeenAt: s.LastRequestAt}
		}
		dropDeliveriesOfOldTokens(st, bySigner, activities)
		if joinSignerTokenIDs(slices.SortedFunc(maps.Keys(bySigner), Signer.Compare)) != tt.want {
			t.Errorf("%s: dropDeliveriesOfOldTokens() kept %v, want %s", name, bySigner, tt.want)
		}
	}
}
