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
	Writer    *request.Writer
	Walks     *request.Walks
	Replica   Replica
	Usage     Usage
	Customers dnscheck.Prober // asks customers' DNS; nil: this node cannot ask
	Now       func() time.Time
	Ended     <-chan struct{} // closed when the server stops

	// OpenKey decrypts a key. Release writes down who gets one, and Sign signs a digest in a process of its own.
	OpenKey func(*state.Domain, keys.Key) (*keys.Pair, error)
	Release func(auditlog.KeyRead) error
	Sign    func(ctx context.Context, who string, private, digest []byte) ([]byte, error)

	// EndedUses are the keys that mail servers use although they ended. See leader.Leader.
	EndedUses func(context.Context) ([]leader.EndedUse, bool)
	// CurrentAt is when this node last knew all changes, and Behind says why it may not know the newest domains. Empty: it knows them.
	CurrentAt func(context.Context) time.Time
	Behind    func() string
	// Keyed gives a new domain an ID and keys.
	Keyed func(context.Context, state.AddDomain, []keys.Algorithm) (state.AddDomain, error)
}

// Replica is what signing needs of a *cluster.Node; see there for the contracts.
type Replica interface {
	Machine() state.Machine
	WaitApplied(ctx context.Context, index uint64) error
}

// Usage is what signing needs of a *keyusage.Record; see there for the contracts.
type Usage interface {
	HandedOut(id state.ID, key uint32, to keyusage.Signer)
	Dropped(id state.ID, key uint32, by keyusage.Signer)
	Signed(id state.ID, key uint32, by keyusage.Signer)
	SignedBy(ctx context.Context, token string, made int64) (list []keyusage.SignedFor, silent []string)
	NoteSigner(s keyusage.Signer, current int64)
	Signers(ctx context.Context) (list []keyusage.SignerState, silent []string)
}

// Register adds the operations.
func (h *API) Register(to *request.Routes) {
	documents := &documents{
		replica: h.Replica, give: h.Release, openKey: h.OpenKey, uses: h.Usage, behind: h.Behind, open: newOpenKeys(),
		rewrites: &rewrites{Writer: h.Writer, keyed: h.Keyed, now: h.Now}, now: h.Now, logger: h.Writer.Logger,
	}
	documents.Register(to)
	(&signatures{documents: documents, made: h.Sign, current: h.CurrentAt}).Register(to)
	(&signingFeed{h.Walks, h.Replica, h.Usage, h.Now, h.Ended}).Register(to)
	(&alignment{behind: h.Behind}).Register(to)
	h.signers().Register(to)
	(&vendorRecords{Writer: h.Writer, customers: h.Customers, now: h.Now}).Register(to)
}

func (h *API) signers() *signers { return &signers{h.Writer, h.Usage, h.EndedUses, h.Now} }

// Sightings asks all nodes about mail servers.
func (h *API) Sightings(ctx context.Context) Sightings { return h.signers().sightings(ctx) }

// Signers lists the mail servers that get the keys of a domain.
func (h *API) Signers(ctx context.Context, all Sightings, m state.Machine, d *state.Domain) api.SignerList {
	return h.signers().among(ctx, all, func(s keyusage.Signer) bool { return mayGet(m, s, d) })
}
