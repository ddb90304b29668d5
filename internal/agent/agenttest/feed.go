package agenttest

import (
	"encoding/base64"
	"strconv"
	"strings"

	"authd/api"
	"authd/keys/keystest"
)

// FeedPage returns a page of the change feed. If after is empty, the page is a complete initial
// listing.
func FeedPage(after string, next int, items ...api.FromDomainKeys) api.SigningChanges {
	return api.SigningChanges{
		Items: items, NextCursor: strconv.Itoa(next), Lease: Lease,
		StartsFullList: after == "", FullListComplete: true,
	}
}

// FeedItem returns an item of the feed with one key, as [Cluster.SetKey] makes it.
func FeedItem(from, selector string) api.FromDomainKeys {
	c := NewCluster()
	c.SetKey(from, selector)
	return api.FromDomainKeys{
		From:          from,
		SigningDomain: from,
		SigningTenant: "acme",
		Selectors:     []api.SigningSelector{{Selector: selector, Domain: from, Algorithm: "rsa", Fingerprint: "f0"}},
		Keys:          new(c.SigningDocsByDomain[from]),
	}
}

// RSAFeedItem returns an item of the feed that has a real RSA key.
func RSAFeedItem(from string) api.FromDomainKeys {
	pair := keystest.Pair(1)
	item := FeedItem(from, "one")
	k := &item.Keys.Selectors[0]
	k.PrivateKey, item.Keys.PrivateKey = "", ""
	k.CompactKey = api.SecretString(base64.StdEncoding.EncodeToString(pair.CompactPrivateKey()))
	_, k.PublicKey, _ = strings.Cut(pair.Payload(), "p=")
	k.Fingerprint = strings.Repeat("f0", 32)
	item.Keys.ReturnPathDomain = "bounce." + from
	return item
}
