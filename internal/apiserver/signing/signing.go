// Package signing answers mail servers and mail vendors: with which keys they sign, and which records a vendor wants.
//
//   - dkim.go has the keys that sign for a From: domain, and vault.go the form in which clients of HashiCorp Vault read them. open_keys.go keeps
//     them decrypted.
//   - rewrite.go makes the name as which a tenant can send until its customer has added the records.
//   - alignment.go tells mail servers whether a tenant may use a message's sender domains.
//   - signatures.go signs for mail servers without keys.
//   - feed.go and feed_read.go tell which keys sign, whenever that changes.
//   - signers.go has what mail servers use, and vendors.go what the connectors of mail vendors report. accounts.go says what is wrong with the
//     platform's accounts at vendors.
//   - vendor_records.go publishes the records of vendors that sign with their own keys.
//
// Each private key leaves the node only after the node has written down who gets it. When a key signs is decided in package keys.
package signing

import (
	"context"
	"time"

	"authd/api"
	"authd/cluster/auditlog"
	"authd/cluster/keyusage"
	"authd/cluster/state"
	"authd/internal/apiserver/request"
	"authd/internal/dnscheck"
	"authd/internal/leader"
	"authd/keys"
)

// API answers these requests. Its fields are what it needs.
type API struct {
	Writer      *request.Writer
	ScanLimiter *request.ScanLimiter
	Replica     Replica
	KeyUsage    KeyUsage
	CustomerDNS dnscheck.Prober // asks customers' DNS; nil: this node cannot ask
	Now         func() time.Time
	Shutdown    <-chan struct{} // closed when the server stops

	// OpenKey decrypts a key. Release writes down who gets one, and Sign signs a digest in a process of its own.
	OpenKey       func(*state.Domain, keys.Key) (*keys.Pair, error)
	RecordKeyRead func(auditlog.KeyRead) error
	Sign          func(ctx context.Context, tokenID string, private, digest []byte) ([]byte, error)

	// EndedUses are the keys that mail servers use although they ended. See leader.Leader.
	RevokedKeyUses func(context.Context) ([]leader.RevokedKeyUse, bool)
	// CurrentAt is when this node last knew all changes, and Behind says why it may not know the newest domains. Empty: it knows them.
	LastCaughtUp func(context.Context) time.Time
	StaleReason  func() string
	// Keyed gives a new domain an ID and keys.
	GenerateInitialKeys func(context.Context, state.AddDomain, []keys.Algorithm) (state.AddDomain, error)
}

// Replica is what signing needs of a *cluster.Node; see there for the contracts.
type Replica interface {
	State() state.State
	WaitApplied(ctx context.Context, index uint64) error
}

// Usage is what signing needs of a *keyusage.Record; see there for the contracts.
type KeyUsage interface {
	RecordDelivery(id state.ID, key uint32, to keyusage.Signer)
	RecordKeyDropped(id state.ID, key uint32, by keyusage.Signer)
	RecordSignature(id state.ID, key uint32, by keyusage.Signer)
	SignatureCounts(ctx context.Context, token string, createdAt int64) (list []keyusage.SignatureCount, unreachable []string)
	RecordSignerRequest(s keyusage.Signer, syncedAt int64)
	Signers(ctx context.Context) (list []keyusage.SignerStatus, unreachable []string)
}

// Register adds the operations.
func (a *API) Register(routes *request.Routes) {
	keyServer := &keyHandler{
		replica: a.Replica, recordRead: a.RecordKeyRead, decrypt: a.OpenKey, usage: a.KeyUsage, staleReason: a.StaleReason, cache: newKeyCache(),
		fallbacks: &fallbackCreator{Writer: a.Writer, assignKeys: a.GenerateInitialKeys, now: a.Now}, now: a.Now, logger: a.Writer.Logger,
	}
	keyServer.Register(routes)
	(&signatureHandler{keyHandler: keyServer, signDigest: a.Sign, lastCaughtUp: a.LastCaughtUp}).Register(routes)
	(&feedHandler{a.ScanLimiter, a.Replica, a.KeyUsage, a.Now, a.Shutdown}).Register(routes)
	(&alignmentHandler{staleReason: a.StaleReason}).Register(routes)
	a.newSignerHandler().Register(routes)
	(&vendorRecordHandler{Writer: a.Writer, customerDNS: a.CustomerDNS, now: a.Now}).Register(routes)
}

func (a *API) newSignerHandler() *signerHandler {
	return &signerHandler{a.Writer, a.KeyUsage, a.RevokedKeyUses, a.Now}
}

// Sightings asks all nodes about mail servers.
func (a *API) SignerActivity(ctx context.Context) SignerActivity {
	return a.newSignerHandler().collectActivity(ctx)
}

// Signers lists the mail servers that get the keys of a domain.
func (a *API) SignersForDomain(ctx context.Context, activity SignerActivity, st state.State, d *state.Domain) api.SignerList {
	return a.newSignerHandler().filterSigners(ctx, activity, func(s keyusage.Signer) bool { return signerServesDomain(st, s, d) })
}
