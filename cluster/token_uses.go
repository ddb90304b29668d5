package cluster

import (
	"maps"
	"sync"
	"time"
)

const (
	// TokenUseRetention is how long a node remembers the use of a token. It covers a nightly job.
	TokenUseRetention = 26 * time.Hour
	// maxTokenUses limits the tokens that a node remembers.
	maxTokenUses = 1000
)

// tokenUses holds the last use of each token at this node. Like a [SignerContact], that only informs
// operators. The zero value is ready to use.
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
