package agent

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"authd/api"
)

// keysGiven tells the keys of a document: the DNS name of each, and its sum. The names alone do not say enough, because a stolen
// key may be replaced at its own selector.
func keysGiven(s api.Signing) string {
	all := make([]api.SigningSelector, len(s.Selectors))
	for i, k := range s.Selectors {
		all[i] = api.SigningSelector{Selector: k.Selector, Domain: k.Domain, Sum: api.KeySum(k.PublicKey)}
	}
	return keysNamed(api.SignedFrom{Selectors: all})
}

// keysNamed is keysGiven for what the feed says.
func keysNamed(s api.SignedFrom) string {
	all := make([]string, len(s.Selectors))
	for i, k := range s.Selectors {
		all[i] = k.Selector + "._domainkey." + k.Domain + "=" + k.Sum
	}
	slices.Sort(all)
	return strings.Join(all, " ")
}

// fetchAs gets the keys that the feed names. A node that is behind has others.
func fetchAs(ctx context.Context, fetch func(ctx context.Context, from string) (api.Signing, error), from, named string) (s api.Signing, err error) {
	const tries, pause = 5, 100 * time.Millisecond
	for range tries {
		if s, err = fetch(ctx, from); err != nil || keysGiven(s) == named {
			return s, err
		}
		select {
		case <-time.After(pause):
		case <-ctx.Done():
			return s, ctx.Err()
		}
	}
	return s, fmt.Errorf("the nodes give the keys %s, and name %s", keysGiven(s), named)
}
