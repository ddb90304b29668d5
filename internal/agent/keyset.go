package agent

import (
	"cmp"
	"encoding/base64"
	"encoding/json"
	"fmt"
	"slices"
	"sync"
	"time"

	"authd/api"
	"authd/keys"
)

// A keyQuery identifies a sender by its tenant and the domain in From:. If Tenant is empty, the
// agent's token determines the tenant.
type keyQuery struct {
	Tenant     string `json:"Tenant"`
	FromDomain string `json:"FromDomain"`
}

// A keySet is a node's answer to a [keyQuery]: the keys that currently sign the sender's mail. It
// is immutable. Later releases read it from the [replica], so the JSON names never change.
type keySet struct {
	Query keyQuery            `json:"Query"`
	Doc   api.SigningDocument `json:"SigningJSON"`
	// ConfirmedAt is when the data of the node that delivered the set was last known to be current.
	ConfirmedAt time.Time     `json:"ConfirmedAt"`
	MaxAge      time.Duration `json:"MaxAge"` // of the lease, which starts at each confirmation
	LogIndex    uint64        `json:"LogIndex"`
	// Owner is the tenant of the signing domain if the feed has delivered these keys, and otherwise "".
	Owner string `json:"Owner,omitempty"`

	// These are set by [keySet.prepare].
	signingJSON func() ([]byte, error) // Doc as the mail server gets it
	dkimKeys    func() ([]dkimKey, error)
}

func newKeySet(q keyQuery, doc api.SigningDocument, lease api.Lease, requestedAt time.Time) *keySet {
	doc.Lease = api.Lease{} // the agent enforces it on behalf of the mail server
	return &keySet{
		Query:       q,
		Doc:         doc,
		ConfirmedAt: leaseStart(lease, requestedAt),
		MaxAge:      time.Duration(lease.MaxAgeSeconds) * time.Second,
		LogIndex:    lease.LogIndex,
	}
}

// prepare lets k expand and parse its keys on first use, and returns it.
func (k *keySet) prepare() *keySet {
	k.signingJSON = sync.OnceValues(func() ([]byte, error) { return encodeWithFullKeys(k.Doc) })
	k.dkimKeys = sync.OnceValues(func() ([]dkimKey, error) { return parseDKIMKeys(k.Doc) })
	return k
}

func (k *keySet) hasKeys() bool { return len(k.Doc.Selectors) > 0 }

// signsRemotely reports whether the private keys stay on the nodes, which compute the signatures.
func (k *keySet) signsRemotely() bool {
	return k.hasKeys() && k.Doc.Selectors[0].PrivateKey == "" && k.Doc.Selectors[0].CompactKey == ""
}

// hasSameKeys reports whether both sets sign alike, whatever the format of their private keys.
func (k *keySet) hasSameKeys(other *keySet) bool {
	return slices.EqualFunc(k.Doc.Selectors, other.Doc.Selectors, func(a, b api.SigningKey) bool {
		return a.Selector == b.Selector && a.Domain == b.Domain && a.Fingerprint == b.Fingerprint
	})
}

// encodeWithFullKeys encodes doc as a node's reply to a key request would, without compact keys.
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

// expandKey returns the pair whose compact key is in k.
func expandKey(k api.SigningKey) (*keys.Pair, error) {
	compact, err := base64.StdEncoding.DecodeString(string(cmp.Or(k.CompactKey, k.PrivateKey)))
	if err != nil {
		return nil, err
	}
	defer clear(compact)
	return keys.PairFromCompactKey("v=DKIM1; k="+k.Algorithm+"; p="+k.PublicKey, compact)
}

// hasPEM reports whether k comes from a request for an RSA key. The feed has compact keys instead,
// and so has a reply for Ed25519, because rspamd reads only seeds.
func hasPEM(k api.SigningKey) bool { return k.PrivateKey != "" && k.Algorithm != keys.Ed25519.String() }

// privateKeyPEM returns the private key of k in PEM-encoded PKCS #8.
func privateKeyPEM(k api.SigningKey) (api.SecretString, error) {
	if hasPEM(k) {
		return k.PrivateKey, nil
	}
	pair, err := expandKey(k)
	if err != nil {
		return "", fmt.Errorf("parsing key %s of %s: %w", k.Selector, k.Domain, err)
	}
	return api.SecretString(pair.PKCS8()), nil
}
