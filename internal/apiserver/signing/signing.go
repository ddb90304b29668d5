// Package signing implements the API that serves DKIM keys to mail servers.
//
// Start with [API], which registers these handlers:
//
//   - keyHandler serves the signing keys of a From: domain, in the format of HashiCorp Vault. It
//     keeps decrypted keys in a keyCache.
//   - alignmentHandler tells mail servers whether a tenant may use a message's sender domains.
//   - signatureHandler signs digests for mail servers that hold no keys.
//   - keyFeedHandler announces changes to signing keys, and receives acknowledgments.
//
// Each reply carries a lease, which ends before its keys can be revoked on schedule. A signer that
// cannot enforce it has a tracked token, and revocations wait for its acknowledgments.
//
// A private key leaves the node only after the node has recorded its recipient. This package does
// not decide when a key signs; package keys does.
package signing

import (
	"context"
	"time"

	"authd/cluster"
	"authd/cluster/auditlog"
	"authd/cluster/state"
	"authd/internal/apiserver/request"
	"authd/keys"
)

// API serves the signing operations. Its fields are its dependencies.
type API struct {
	Writer      *request.Writer
	ScanLimiter *request.ScanLimiter
	Replica     Replica
	Now         func() time.Time
	Shutdown    <-chan struct{} // closed when the server stops

	// OpenKey decrypts a private key, RecordKeyRead records who receives one, and Sign signs a
	// digest in a separate process.
	OpenKey       func(*state.Domain, keys.Key) (*keys.Pair, error)
	RecordKeyRead func(auditlog.KeyRead) error
	Sign          func(ctx context.Context, tokenID string, private, digest []byte) ([]byte, error)
}

// Replica is the subset of *cluster.Node that this package uses. That type documents the methods.
type Replica interface {
	State() state.State
	WaitApplied(ctx context.Context, index uint64) error
	CatchUp(ctx context.Context) error
	LastCaughtUp(ctx context.Context) time.Time
	Condition() cluster.Condition
	Stats() cluster.Stats
	RecordSigner(c cluster.SignerContact)
}

// Register adds the signing operations to routes.
func (a *API) Register(routes *request.Routes) {
	keyServer := &keyHandler{API: a, cache: newKeyCache()}
	keyServer.Register(routes)
	(&signatureHandler{keyHandler: keyServer}).Register(routes)
	(&keyFeedHandler{a}).Register(routes)
	(&alignmentHandler{a.Replica}).Register(routes)
}
