package keyusage

import (
	"maps"
	"net/netip"
	"slices"
	"testing"

	"authd/cluster/state/accounts"
)

// An emergency waits for a mail server under its old token until the same server comes with a new one.
func TestMailServerWithANewTokenReplacesItself(t *testing.T) {
	n := newNode(t, 1_800_000_000)
	for _, token := range []string{"valid-1", "valid-2"} {
		n.apply(accounts.AddAccessToken{Token: accounts.AccessToken{ID: token, Hash: [32]byte{token[6]}, Scope: accounts.ScopeSigner}})
	}
	m := n.machine
	at := func(s Signer, at, later int64) SignerFetch {
		return SignerFetch{Signer: s, FetchedAt: at, SwitchedAt: later, FirstRequestAt: max(at, later)}
	}
	since := func(first int64, s SignerFetch) SignerFetch { s.FirstRequestAt = first; return s }
	until := func(last int64, s SignerFetch) SignerFetch { s.LastRequestAt = last; return s }
	named := func(token, name string) Signer { return Signer{Token: token, Name: name} }
	addressed := func(token string) Signer { return SignerFromAddr(token, netip.MustParseAddr("192.0.2.1")) }
	for what, c := range map[string]struct {
		seen []SignerFetch
		want string
	}{
		"a name with a new token":                          {[]SignerFetch{at(named("valid-1", "mx2"), 5, 0), at(named("valid-2", "mx2"), 0, 9)}, "valid-2"},
		"another name":                                     {[]SignerFetch{at(named("valid-1", "mx1"), 5, 0), at(named("valid-2", "mx2"), 0, 9)}, "valid-1 valid-2"},
		"the new token was not used since":                 {[]SignerFetch{at(named("valid-1", "mx2"), 9, 0), at(named("valid-2", "mx2"), 5, 0)}, "valid-1"},
		"a namesake that asked for something else":         {[]SignerFetch{at(named("valid-1", "mx2"), 9, 0), until(12, at(named("valid-2", "mx2"), 0, 5))}, "valid-1"},
		"a revoked token that was used beside the new one": {[]SignerFetch{until(8, at(addressed("revoked"), 5, 0)), since(7, at(addressed("valid-2"), 0, 9))}, "revoked valid-2"},
		"two valid tokens at one address":                  {[]SignerFetch{at(addressed("valid-1"), 5, 0), at(addressed("valid-2"), 0, 9)}, "valid-1 valid-2"},
		"a revoked token at an address":                    {[]SignerFetch{at(addressed("revoked"), 5, 0), at(addressed("valid-2"), 0, 9)}, "valid-2"},
		"another server at a revoked token's address":      {[]SignerFetch{at(addressed("revoked"), 5, 0), since(2, at(addressed("valid-2"), 0, 9))}, "revoked valid-2"},
		"a revoked token and no new one":                   {[]SignerFetch{at(addressed("revoked"), 5, 0)}, "revoked"},
		"further addresses of another token":               {[]SignerFetch{at(Signer{Token: "revoked", Overflow: true}, 5, 0), at(Signer{Token: "valid-1", Overflow: true}, 9, 0)}, "revoked valid-1"},
	} {
		if got := seenOf(withoutReplaced(m, slices.Clone(c.seen))); got != c.want {
			t.Errorf("%s: %s count, want %s", what, got, c.want)
		}
		by, lives := map[Signer][]handed{}, map[Signer]SignerActivity{}
		for _, s := range c.seen {
			by[s.Signer], lives[s.Signer] = []handed{{At: max(s.FetchedAt, s.SwitchedAt)}}, SignerActivity{FirstSeenAt: s.FirstRequestAt, LastSeenAt: s.LastRequestAt}
		}
		if dropReplaced(m, by, lives); tokensOf(slices.SortedFunc(maps.Keys(by), Signer.Compare)) != c.want {
			t.Errorf("%s: in a rotation of many domains, %v count", what, by)
		}
	}
}
