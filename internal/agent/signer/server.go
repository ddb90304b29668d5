package signer

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/d--j/go-milter"
	"golang.org/x/net/netutil"

	"authd/api"
	"authd/internal/agent/failover"
	"authd/internal/agent/keystore"
)

// A Server signs mail for a mail server that speaks the milter protocol, such as Postfix. It
// signs each message or refuses it, so the mail server must show it only outgoing mail.
type Server struct {
	milter             *milter.Server
	nodes              *failover.Client
	store              *keystore.Store
	trustedNetworks    []netip.Prefix
	trustedLogins      []string // the platform's own logins, which may use any From: address
	logger             *slog.Logger
	alignmentApprovals alignmentApprovalCache
	signatureLifetime  time.Duration // zero if signatures do not expire
	signForwardedMail  bool          // sign even mail whose Received fields show an outside origin

	largeHeaders chan struct{} // has an element for each large header in memory

	// These count messages.
	numSigned              atomic.Uint64
	numUnverifiable        atomic.Uint64 // signed with a key that receivers cannot find
	numDeferredUnavailable atomic.Uint64 // deferred because no node answered
	unsigned               unsignedCounter
}

// New returns a server that signs with the keys in store. It asks nodes whether a tenant that has
// logged in may use a message's addresses.
func New(c Settings, store *keystore.Store, nodes *failover.Client, logger *slog.Logger) (*Server, error) {
	networks, err := c.parseNetworks()
	if err != nil {
		return nil, err
	}
	srv := &Server{
		nodes:             nodes,
		store:             store,
		trustedNetworks:   networks,
		trustedLogins:     c.TrustedLogins,
		logger:            logger,
		signatureLifetime: time.Duration(c.SignatureLifetime),
		largeHeaders:      make(chan struct{}, maxLargeHeaders),
		signForwardedMail: c.SignForwardedMail,
	}
	srv.milter = srv.newMilterServer()
	return srv, nil
}

// Serve accepts the mail server's connections on l, until l fails or the server is shut down.
func (srv *Server) Serve(l net.Listener) error { return srv.milter.Serve(srv.wrapListener(l)) }

// Shutdown closes the listeners, and waits for the open connections until ctx is done.
func (srv *Server) Shutdown(ctx context.Context) error { return srv.milter.Shutdown(ctx) }

// Stats counts the messages since the start of a [Server].
type Stats struct {
	Signed       uint64
	Unverifiable uint64 // signed with a key that receivers cannot find

	// These count deferrals, by their reason.
	Unavailable     uint64 // no node answered
	UntrustedClient uint64
	Forwarded       uint64
	UnknownDomain   uint64
}

// Stats returns the current counts.
func (srv *Server) Stats() Stats {
	return Stats{
		Signed:          srv.numSigned.Load(),
		Unverifiable:    srv.numUnverifiable.Load(),
		Unavailable:     srv.numDeferredUnavailable.Load(),
		UntrustedClient: srv.unsigned.total(api.UnsignedClientDeferred),
		Forwarded:       srv.unsigned.total(api.UnsignedForwardedDeferred),
		UnknownDomain:   srv.unsigned.total(api.UnsignedDomainDeferred),
	}
}

// ListUnsigned describes the recent mail that the server was not allowed to sign.
func (srv *Server) ListUnsigned() []api.UnsignedMail { return srv.unsigned.listRecent() }

// maxMilterConns limits concurrent milter connections. Further connections wait. Postfix opens one
// per SMTP client, and by default has at most 100 clients.
const maxMilterConns = 1000

// skippedMilterSteps are the milter events and replies that the agent does not need.
const skippedMilterSteps = milter.OptNoHelo | milter.OptNoRcptTo | milter.OptNoData | milter.OptNoUnknown |
	milter.OptNoConnReply | milter.OptNoHeaderReply | milter.OptNoEOHReply | milter.OptNoBodyReply

func (srv *Server) newMilterServer() *milter.Server {
	return milter.NewServer(
		milter.WithAction(milter.OptAddHeader|milter.OptChangeHeader),
		milter.WithProtocol(skippedMilterSteps),
		// These replace the mail server's lists, which might hide a login.
		milter.WithMacroRequest(milter.StageConnect, []milter.MacroName{milter.MacroDaemonAddr, milter.MacroIfAddr}),
		milter.WithMacroRequest(milter.StageMail, []milter.MacroName{milter.MacroAuthAuthen}),
		milter.WithMacroRequest(milter.StageEOH, []milter.MacroName{milter.MacroQueueId}),
		milter.WithNegotiationCallback(negotiateMilterOptions),
		milter.WithMilter(func() milter.Milter { return &milterSession{server: srv} }),
	)
}

// negotiateMilterOptions accepts whichever protocol options the mail server offers. The library's
// default would reject old mail servers that lack some of them.
func negotiateMilterOptions(
	version, maxVersion uint32, offeredActions, wantedActions milter.OptAction,
	offeredProtocol, wantedProtocol milter.OptProtocol, size milter.DataSize,
) (uint32, milter.OptAction, milter.OptProtocol, milter.DataSize, error) {
	if offeredActions&milter.OptSetMacros == 0 { // an old mail server sends its own choice
		wantedActions &^= milter.OptSetMacros
	}
	if offeredActions&wantedActions != wantedActions {
		return 0, 0, 0, 0, errors.New("the mail server does not allow milters to add and change header fields")
	}
	return min(version, maxVersion), wantedActions, offeredProtocol & wantedProtocol, size, nil
}

func (srv *Server) wrapListener(l net.Listener) net.Listener {
	return &validatingMilterListener{
		Listener:          netutil.LimitListener(l, maxMilterConns),
		midMessageTimeout: milterMidMessageTimeout,
		idleTimeout:       milterIdleTimeout,
		logger:            srv.logger,
	}
}

// CheckTokenNeedsNoTenant returns an error if the agent's token requires each request to name a
// tenant. The milter protocol cannot carry that information.
func (srv *Server) CheckTokenNeedsNoTenant(ctx context.Context) error {
	const reservedName = "authd.invalid" // RFC 2606
	_, err := srv.nodes.SigningKeys(ctx, "", reservedName, func(api.Lease) bool { return false })
	if api.HasCode(err, api.CodeSendingTenantRequired) {
		return fmt.Errorf("milter: %w", ErrTokenRequiresTenant)
	}
	return nil // if no node answers now, the problem shows up with each message
}

// An smtpRejection is the reply with which the mail server defers or rejects a message. The text
// begins with an enhanced status code (RFC 3463), whose class is 4 to defer, or 5 to reject.
type smtpRejection struct{ text string }

func (r *smtpRejection) response() *milter.Response {
	code := uint16(451) // RFC 5321, section 4.2.3
	if strings.HasPrefix(r.text, "5.") {
		code = 550
	}
	out, err := milter.RejectWithCodeAndReason(code, r.text)
	if err != nil {
		return milter.RespTempFail // the text is too long
	}
	return out
}

// isTrustedLogin reports whether login may use any From: address. Every other login is a tenant ID,
// and may use only that tenant's domains.
func (srv *Server) isTrustedLogin(login string) bool {
	return login == "" || slices.Contains(srv.trustedLogins, login) || slices.Contains(srv.trustedLogins, "*")
}

// ErrTokenRequiresTenant means that the token needs a tenant with each request. It cannot be used
// where a key is selected by the From: domain alone, as it is by the milter.
var ErrTokenRequiresTenant = errors.New("the token does not identify the sending tenant, " +
	"and the milter protocol cannot either: " +
	"create one with authd token add --role signer --enforces-from, or with --tenant for a single tenant")
