// Package signing implements the API that serves DKIM keys to mail servers.
//
// Start with [API], which registers these handlers:
//
//   - keyHandler serves the signing keys of a From: domain, in the format of HashiCorp Vault. It
//     keeps decrypted keys in a keyCache.
//   - checkAlignment tells mail servers whether a tenant may use a message's sender domains.
//   - signatureHandler signs digests for mail servers that hold no keys.
//   - keyFeedHandler announces changes to signing keys, and can carry the keys.
//
// Each reply carries a lease, which ends before its keys can be revoked on schedule.
//
// A private key leaves the node only after the node has recorded its recipient. This package does
// not decide when a key signs; package keys does.
package signing

import (
	"context"
	"time"

	"authd/api"
	"authd/cluster"
	"authd/internal/apiserver/request"
	"authd/keys"
	"authd/state"
)

// API serves the signing operations. Its fields are its dependencies.
type API struct {
	Writer      *request.Writer
	ScanLimiter *request.ScanLimiter
	LocalNode   LocalNode
	Now         func() time.Time
	Shutdown    <-chan struct{} // closed when the server stops

	// OpenKey and OpenCompactKey decrypt a private key, and Sign signs a digest.
	OpenKey        func(*state.Domain, keys.Key) (*keys.Pair, error)
	OpenCompactKey func(*state.Domain, keys.Key) ([]byte, error)
	Sign           func(ctx context.Context, tokenID string, pair *keys.Pair, digest []byte) ([]byte, error)
}

// LocalNode is the subset of *cluster.Node that this package uses. That type documents the methods.
type LocalNode interface {
	State() state.State
	WaitApplied(ctx context.Context, index uint64) error
	CatchUp(ctx context.Context) error
	LastCaughtUp() time.Time
	APIEndpoints() []cluster.APIEndpoint
	DataCondition() cluster.Condition
	Stats() cluster.Stats
	RecordSigner(c cluster.SignerContact)
}

// Register adds the signing operations to routes.
func (a *API) Register(routes *request.Routes) {
	keyServer := &keyHandler{API: a, cache: newKeyCache()}
	keyServer.Register(routes)
	(&signatureHandler{keyHandler: keyServer}).Register(routes)
	(&keyFeedHandler{keyServer}).Register(routes)
	registerAlignment(routes)
}

// maxUnrefinedAge is an age of this node's data, in seconds. Up to this age, a lease simply reports
// the time since the node last caught up. Beyond it, the node takes the trouble to work out whether
// its last log entry is more recent.
const maxUnrefinedAge = 10

// newLease gives the request the latest state, and returns the lease on its data. It fails if the
// token is no longer valid. It also fails if this node's data is older than a lease allows, because
// its keys may then be revoked before mail signed with them has arrived. That protects even the
// mail servers that ignore leases, as long as they do not cache keys.
func (a *API) newLease(ctx context.Context) (api.Lease, *request.Error) {
	req := request.FromContext(ctx)
	req.Condition = a.LocalNode.DataCondition()
	caughtUpAt := a.LocalNode.LastCaughtUp() // before the state, which is then at least as new
	st := a.LocalNode.State()
	if err := req.Reauthenticate(st, a.Now()); err != nil {
		return api.Lease{}, err
	}
	if req.Condition.Stale && req.Condition.Disowned {
		// The cluster goes on without this node, which will never hear of a revocation.
		return api.Lease{}, staleNodeError()
	}
	age := int64(time.Since(caughtUpAt) / time.Second)
	if age > maxUnrefinedAge {
		// The last log entry may be more recent, as after a restart without a quorum. Cluster time
		// omits a long downtime, which only the wall clock shows.
		now := a.Now().Add(max(0, a.LocalNode.Stats().ClockOffset))
		age = min(age, max(0, now.Unix()-st.Time()))
	}
	lease := api.Lease{AgeSeconds: age, MaxAgeSeconds: int64(st.KeyTiming().Lease), LogIndex: st.Index()}
	if lease.AgeSeconds >= lease.MaxAgeSeconds {
		return lease, staleNodeError()
	}
	return lease, nil
}

func staleNodeError() *request.Error {
	return request.NoLeader(5*time.Second,
		"this node cannot reach a leader, and its data may be too old; retry on another node")
}
