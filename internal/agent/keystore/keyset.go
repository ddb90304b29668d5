package keystore

import (
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"golang.org/x/net/idna"

	"authd/api"
	"authd/internal/agent/failover"
	"authd/keys"
)

// A Query identifies a sender by its tenant and the domain in From:. If Tenant is empty, the
// agent's token determines the tenant.
type Query struct {
	Tenant     string `json:"Tenant"`
	FromDomain string `json:"FromDomain"`
}

// NormalizeDomain returns a domain name as the nodes store it: in lower-case ASCII, without a
// trailing dot.
func NormalizeDomain(text string) string {
	text = strings.TrimSuffix(text, ".")
	// IDNA folds case itself, and not always as strings.ToLower does.
	if name, err := idna.Lookup.ToASCII(text); err == nil {
		return name
	}
	return strings.ToLower(text)
}

// A KeySet is a node's answer to a [Query]: the keys that currently sign the sender's mail. It
// is immutable. Later releases read it from the file, so the JSON names never change.
type KeySet struct {
	Query Query               `json:"Query"`
	Doc   api.SigningDocument `json:"SigningJSON"`
	// ConfirmedAt is when the data of the node that delivered the set was last known to be current.
	ConfirmedAt time.Time     `json:"ConfirmedAt"`
	MaxAge      time.Duration `json:"MaxAge"` // of the lease, which starts at each confirmation
	LogIndex    uint64        `json:"LogIndex"`
	// Owner is the tenant of the signing domain if the feed has delivered these keys, and otherwise "".
	Owner string `json:"Owner,omitempty"`

	// These are set by [KeySet.prepare].
	signingJSON func() ([]byte, error) // Doc as the mail server gets it
	dkimKeys    func() ([]ParsedKey, error)
}

func newKeySet(q Query, doc api.SigningDocument, lease api.Lease, requestedAt time.Time) *KeySet {
	doc.Lease = api.Lease{} // the agent enforces it on behalf of the mail server
	return &KeySet{
		Query:       q,
		Doc:         doc,
		ConfirmedAt: leaseStart(lease, requestedAt),
		MaxAge:      time.Duration(lease.MaxAgeSeconds) * time.Second,
		LogIndex:    lease.LogIndex,
	}
}

// prepare sets k up so that [KeySet.SigningJSON] and [KeySet.ParsedKeys] compute their results on
// first use, and then keep them. It returns k.
func (k *KeySet) prepare() *KeySet {
	k.signingJSON = sync.OnceValues(func() ([]byte, error) { return encodeWithFullKeys(k.Doc) })
	k.dkimKeys = sync.OnceValues(func() ([]ParsedKey, error) { return parseDKIMKeys(k.Doc) })
	return k
}

// SigningJSON returns Doc as a node would deliver it to a mail server.
func (k *KeySet) SigningJSON() ([]byte, error) { return k.signingJSON() }

// ParsedKeys returns the keys of Doc, ready to sign. The caller must not modify them.
func (k *KeySet) ParsedKeys() ([]ParsedKey, error) { return k.dkimKeys() }

// HasKeys reports whether any key signs the sender's mail. Otherwise Doc says why none does.
func (k *KeySet) HasKeys() bool { return len(k.Doc.Selectors) > 0 }

// SignsRemotely reports whether the private keys stay on the nodes, which compute the signatures.
func (k *KeySet) SignsRemotely() bool {
	return k.HasKeys() && k.Doc.Selectors[0].PrivateKey == "" && k.Doc.Selectors[0].CompactKey == ""
}

// hasSameKeys reports whether both sets have the same keys, with the same selectors and domains. It
// ignores how the private keys are encoded.
func (k *KeySet) hasSameKeys(other *KeySet) bool {
	return slices.EqualFunc(k.Doc.Selectors, other.Doc.Selectors, func(a, b api.SigningKey) bool {
		return a.Selector == b.Selector && a.Domain == b.Domain && a.Fingerprint == b.Fingerprint
	})
}

// encodeWithFullKeys returns doc as JSON, in the form in which a node answers a request for keys.
// The change feed delivers private keys in a compact form that mail servers cannot read, so
// encodeWithFullKeys expands those.
func encodeWithFullKeys(doc api.SigningDocument) ([]byte, error) {
	doc.Selectors = slices.Clone(doc.Selectors)
	for i := range doc.Selectors {
		k := &doc.Selectors[i]
		if k.CompactKey == "" {
			continue
		}
		pair, err := expandKey(*k)
		if err != nil {
			return nil, fmt.Errorf("parsing key %s of %s: %w", k.Selector, k.Domain, err)
		}
		k.CompactKey, k.PrivateKey = "", api.SecretString(pair.PKCS8())
		if i == 0 {
			doc.PrivateKey = k.PrivateKey
		}
		if pair.Algorithm() == keys.Ed25519 {
			k.PrivateKey = api.SecretString(pair.SeedBase64())
		}
	}
	return json.Marshal(doc)
}

// leaseStart returns when the data in a reply was last known to be current.
func leaseStart(l api.Lease, receivedAt time.Time) time.Time {
	return receivedAt.Add(-time.Duration(l.AgeSeconds) * time.Second)
}

// isStaleAndOlder reports whether the reply with the lease l comes from a stale node whose data is
// older than confirmedAt. It reports false for a node that is not stale, because the age in that
// node's lease is too imprecise to tell which data is newer.
func isStaleAndOlder(l api.Lease, receivedAt, confirmedAt time.Time) bool {
	return failover.IsStale(l) && leaseStart(l, receivedAt).Before(confirmedAt)
}
