// Package signing implements the API that serves DKIM keys to mail servers.
//
// Start with [API], which registers these handlers:
//
//   - keyHandler serves the signing keys of a From: domain, in the format of HashiCorp Vault. It
//     keeps decrypted keys in a keyCache.
//   - alignmentHandler tells mail servers whether a tenant may use a message's sender domains.
//   - signatureHandler signs digests for mail servers that hold no keys.
//   - keyFeedHandler announces changes to signing keys.
//   - signerHandler receives reports from mail servers.
//
// A private key leaves the node only after the node has recorded its recipient. This package does
// not decide when a key signs; package keys does.
package signing

import (
	"context"
	"log/slog"
	"time"

	"authd/api"
	"authd/cluster/auditlog"
	"authd/cluster/keyusage"
	"authd/cluster/state"
	"authd/internal/apiserver/request"
	"authd/internal/leader"
	"authd/keys"
)

// API serves the signing operations. Its fields are its dependencies.
type API struct {
	Logger      *slog.Logger
	ScanLimiter *request.ScanLimiter
	Replica     Replica
	KeyUsage    KeyUsage
	Now         func() time.Time
	Shutdown    <-chan struct{} // closed when the server stops

	// OpenKey decrypts a private key, RecordKeyRead records who receives one, and Sign signs a
	// digest in a separate process.
	OpenKey       func(*state.Domain, keys.Key) (*keys.Pair, error)
	RecordKeyRead func(auditlog.KeyRead) error
	Sign          func(ctx context.Context, tokenID string, private, digest []byte) ([]byte, error)

	// RevokedKeyUses returns the signers that still use revoked keys. See [leader.Leader].
	RevokedKeyUses func(context.Context) ([]leader.RevokedKeyUse, bool)
	// LastCaughtUp returns when this node last had all changes.
	LastCaughtUp func(context.Context) time.Time
	// CheckUpToDate returns an error if this node may lack the newest domains.
	CheckUpToDate func() error
}

// Replica is the subset of *cluster.Node that this package uses. That type documents the methods.
type Replica interface {
	State() state.State
	WaitApplied(ctx context.Context, index uint64) error
}

// KeyUsage is the subset of [keyusage.Tracker] that this package uses. That type documents the
// methods.
type KeyUsage interface {
	RecordDelivery(id state.ID, key uint32, to keyusage.Signer)
	RecordSignerDroppedKey(id state.ID, key uint32, by keyusage.Signer)
	RecordSignature(id state.ID, key uint32, by keyusage.Signer)
	SignatureCounts(ctx context.Context, token string, createdAt int64) (list []keyusage.SignatureCount, unreachable []string)
	RecordSignerRequest(s keyusage.Signer, syncedAt int64)
	Signers(ctx context.Context) (list []keyusage.SignerStatus, unreachable []string)
}

// Register adds the signing operations to routes.
func (a *API) Register(routes *request.Routes) {
	keyServer := &keyHandler{
		replica: a.Replica, recordKeyRead: a.RecordKeyRead, decrypt: a.OpenKey, usage: a.KeyUsage, checkUpToDate: a.CheckUpToDate, cache: newKeyCache(),
		now: a.Now, logger: a.Logger,
	}
	keyServer.Register(routes)
	(&signatureHandler{keyHandler: keyServer, signDigest: a.Sign, lastCaughtUp: a.LastCaughtUp}).Register(routes)
	(&keyFeedHandler{a.ScanLimiter, a.Replica, a.KeyUsage, a.Now, a.Shutdown}).Register(routes)
	(&alignmentHandler{checkUpToDate: a.CheckUpToDate}).Register(routes)
	a.newSignerHandler().Register(routes)
}

func (a *API) newSignerHandler() *signerHandler {
	return &signerHandler{a.KeyUsage, a.RevokedKeyUses, a.Now}
}

// SignerActivity collects the activity of mail servers from all nodes.
func (a *API) SignerActivity(ctx context.Context) SignerActivity {
	return a.newSignerHandler().collectActivity(ctx)
}

// SignersForDomain returns the mail servers in activity that get the keys of d.
func (a *API) SignersForDomain(ctx context.Context, activity SignerActivity, st state.State, d *state.Domain) api.SignerList {
	return a.newSignerHandler().filterSigners(ctx, activity, func(s keyusage.Signer) bool { return signerServesDomain(st, s, d) })
}
