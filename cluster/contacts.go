package cluster

import (
	"maps"
	"slices"
	"sync"
	"time"

	"authd/api"
)

// A SignerContact records when one mail server last contacted the cluster, and what it reported. It
// only informs operators: no key rotation waits for it, and it is kept only in memory. The nodes
// exchange the contacts of the platform's own mail servers during the leader's periodic check of
// its peers. Otherwise, when a node dies, its mail servers would seem silent until they have found
// another node. Times are in Unix seconds, and 0 means never.
type SignerContact struct {
	TokenID string `cbor:"1,keyasint"`
	// Address is empty for a token that is limited to a tenant, whose servers all count as one.
	Address string `cbor:"2,keyasint,omitempty"`
	// LastRequestAt is the time of its last poll or, if it has never polled, of its last request.
	LastRequestAt int64 `cbor:"3,keyasint"`
	// Polls is set if the server waits for changes, so that its silence is a fault.
	Polls bool `cbor:"4,keyasint,omitempty"`
	// SyncedAt is the time up to which it has received all changes.
	SyncedAt int64 `cbor:"5,keyasint,omitempty"`
	// Unsigned is what its agent reported in the last poll. The ages count from LastRequestAt.
	Unsigned []api.UnsignedMail `cbor:"6,keyasint,omitempty"`
	// IsRefused is set once it has polled although its token was revoked.
	IsRefused bool `cbor:"7,keyasint,omitempty"`
}

// Merge returns c updated with another observation of the same mail server.
func (c SignerContact) Merge(other SignerContact) SignerContact {
	// Only a poll shows that an agent runs. Other requests may come from an operator's check.
	isLater := other.LastRequestAt > c.LastRequestAt
	if c.Polls != other.Polls {
		isLater = other.Polls
	}
	if isLater {
		c.LastRequestAt = other.LastRequestAt
		c.Unsigned = other.Unsigned
	}
	c.Polls = c.Polls || other.Polls
	c.IsRefused = c.IsRefused || other.IsRefused
	c.SyncedAt = max(c.SyncedAt, other.SyncedAt)
	return c
}

const (
	// maxSignerContacts limits the mail servers that a node remembers. Tenants, and the holders of
	// revoked tokens, get at most half.
	maxSignerContacts = 1000
	// signerContactRetention is how long it remembers a silent one, in seconds.
	signerContactRetention = 7 * 24 * 3600
)

// signerContacts holds what a node knows about recent requests from mail servers. The zero value is
// ready to use.
type signerContacts struct {
	mu       sync.Mutex                  // guards contacts
	contacts map[[2]string]SignerContact // by token ID and address
}

// RecordSigner notes a request from a mail server, which [Members.Status] then reports.
func (n *Node) RecordSigner(c SignerContact) { n.signers.record(c) }

// pollingSigners returns this node's records of the mail servers that poll for changed keys. It
// omits those whose token is limited to one tenant.
func (n *Node) pollingSigners() []SignerContact {
	isOther := func(c SignerContact) bool { return !c.Polls || c.Address == "" }
	return slices.DeleteFunc(n.signers.list(n.Now().Unix()), isOther)
}

func (s *signerContacts) record(contacts ...SignerContact) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.contacts == nil {
		s.contacts = make(map[[2]string]SignerContact)
	}
	for _, c := range contacts {
		limit := maxSignerContacts
		if c.Address == "" || c.IsRefused {
			limit /= 2
		}
		key := [2]string{c.TokenID, c.Address}
		if old, known := s.contacts[key]; known || len(s.contacts) < limit {
			s.contacts[key] = c.Merge(old)
		}
	}
}

// list forgets the contacts that are too old, and returns the others.
func (s *signerContacts) list(now int64) []SignerContact {
	s.mu.Lock()
	defer s.mu.Unlock()
	maps.DeleteFunc(s.contacts, func(_ [2]string, c SignerContact) bool {
		return now-c.LastRequestAt > signerContactRetention
	})
	return slices.Collect(maps.Values(s.contacts))
}

const (
	// TokenUseRetention is how long a node remembers the use of a token. It covers a nightly job.
	TokenUseRetention = 26 * time.Hour
	// maxTokenUses limits the tokens that a node remembers.
	maxTokenUses = 1000
)

// tokenUses holds the last use of each token at this node. The times are only shown to operators,
// and are kept only in memory. The zero value is ready to use.
type tokenUses struct {
	mu     sync.Mutex       // guards usedAt
	usedAt map[string]int64 // in Unix seconds, by token ID
}

// RecordTokenUse notes a request with the token id at the Unix time at, which [Members.Status] then
// reports.
func (n *Node) RecordTokenUse(id string, at int64) {
	u := &n.tokenUses
	u.mu.Lock()
	defer u.mu.Unlock()
	if u.usedAt == nil {
		u.usedAt = make(map[string]int64)
	}
	if _, known := u.usedAt[id]; known || len(u.usedAt) < maxTokenUses {
		u.usedAt[id] = at
	}
}

// list forgets the uses that are too old, and returns the others.
func (u *tokenUses) list(now time.Time) map[string]int64 {
	u.mu.Lock()
	defer u.mu.Unlock()
	maps.DeleteFunc(u.usedAt, func(_ string, at int64) bool { return now.Sub(time.Unix(at, 0)) > TokenUseRetention })
	return maps.Clone(u.usedAt)
}
