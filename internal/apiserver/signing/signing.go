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
	Sign          func(ctx context.Context, who string, private, digest []byte) ([]byte, error)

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
	SignatureCounts(ctx context.Context, token string, made int64) (list []keyusage.SignatureCount, silent []string)
	RecordSignerRequest(s keyusage.Signer, current int64)
	Signers(ctx context.Context) (list []keyusage.SignerStatus, silent []string)
}

// Register adds the operations.
func (h *API) Register(to *request.Routes) {
	documents := &documents{
		replica: h.Replica, give: h.RecordKeyRead, openKey: h.OpenKey, uses: h.KeyUsage, behind: h.StaleReason, open: newOpenKeys(),
		rewrites: &rewrites{Writer: h.Writer, keyed: h.GenerateInitialKeys, now: h.Now}, now: h.Now, logger: h.Writer.Logger,
	}
	documents.Register(to)
	(&signatures{documents: documents, made: h.Sign, current: h.LastCaughtUp}).Register(to)
	(&signingFeed{h.ScanLimiter, h.Replica, h.KeyUsage, h.Now, h.Shutdown}).Register(to)
	(&alignment{behind: h.StaleReason}).Register(to)
	h.signers().Register(to)
	(&vendorRecords{Writer: h.Writer, customers: h.CustomerDNS, now: h.Now}).Register(to)
}

func (h *API) signers() *signers { return &signers{h.Writer, h.KeyUsage, h.RevokedKeyUses, h.Now} }

// Sightings asks all nodes about mail servers.
func (h *API) SignerActivity(ctx context.Context) SignerActivity { return h.signers().sightings(ctx) }

// Signers lists the mail servers that get the keys of a domain.
func (h *API) SignersForDomain(ctx context.Context, all SignerActivity, m state.State, d *state.Domain) api.SignerList {
	return h.signers().among(ctx, all, func(s keyusage.Signer) bool { return mayGet(m, s, d) })
}
