package agenttest

import (
	"strconv"

	"authd/api"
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
