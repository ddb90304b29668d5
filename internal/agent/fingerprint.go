package agent

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"authd/api"
)

// keysFingerprint identifies the keys in s by their DNS names and fingerprints. Names alone are
// not enough, because selectors are reused.
func keysFingerprint(s api.SigningDocument) string {
	selectors := make([]api.SigningSelector, len(s.Selectors))
	for i, k := range s.Selectors {
		selectors[i] = api.SigningSelector{Selector: k.Selector, Domain: k.Domain, Fingerprint: k.Fingerprint}
	}
	return feedFingerprint(api.FromDomainKeys{Selectors: selectors})
}

// feedFingerprint is like [keysFingerprint] for an item of the change feed.
func feedFingerprint(s api.FromDomainKeys) string {
	parts := make([]string, len(s.Selectors))
	for i, k := range s.Selectors {
		parts[i] = k.Selector + "._domainkey." + k.Domain + "=" + k.Fingerprint
	}
	slices.Sort(parts)
	return strings.Join(parts, " ")
}

// fetchUntilFingerprintMatches calls fetch until it returns keys with the fingerprint want, because
// a lagging node may return older ones. It gives up after a few attempts.
func fetchUntilFingerprintMatches(ctx context.Context, fetch func(ctx context.Context, from string) (api.SigningDocument, error), from, want string) (s api.SigningDocument, err error) {
	const maxAttempts, retryDelay = 5, 100 * time.Millisecond
	for range maxAttempts {
		if s, err = fetch(ctx, from); err != nil || keysFingerprint(s) == want {
			return s, err
		}
		select {
		case <-time.After(retryDelay):
		case <-ctx.Done():
			return s, ctx.Err()
		}
	}
	return s, fmt.Errorf("nodes returned the keys %s, but the change feed lists %s", keysFingerprint(s), want)
}
