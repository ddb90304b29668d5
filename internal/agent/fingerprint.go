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

// fetchListedKeys fetches keys until they are those that item lists, because a lagging node may
// return older ones. It gives up after a few attempts.
func (f *fileWriter) fetchListedKeys(ctx context.Context, item api.FromDomainKeys) (s api.SigningDocument, err error) {
	want := feedFingerprint(item)
	const maxAttempts, retryDelay = 5, 100 * time.Millisecond
	for range maxAttempts {
		if s, err = f.fetchKeys(ctx, item.From); err != nil || keysFingerprint(s) == want {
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
