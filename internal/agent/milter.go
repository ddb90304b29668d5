package agent

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"net/netip"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/d--j/go-milter"
	"golang.org/x/net/netutil"

	"authd/api"
	"authd/internal/tomlfile"
	"authd/zone/dnsdata"
)

// milterConfig is the [milter] section of the configuration file.
type milterConfig struct {
	Listen            []string          `toml:"listen"`
	TrustedNetworks   []string          `toml:"trusted_networks"`
	TrustedLogins     []string          `toml:"trusted_logins"`
	SignForwardedMail bool              `toml:"sign_forwarded_mail"`
	SignatureLifetime tomlfile.Duration `toml:"signature_lifetime"`
}

// minSignatureLifetime leaves time for ordinary delays, such as a receiver's greylisting.
const minSignatureLifetime = time.Hour

func (c *milterConfig) validate() error {
	for _, l := range c.Listen {
		err := validateLocalListenAddress(l, "127.0.0.1:8891", "the milter signs mail for any client that reaches it")
		if err != nil {
			return fmt.Errorf("listen: %w", err)
		}
	}
	if len(c.Listen) == 0 && len(c.TrustedNetworks)+len(c.TrustedLogins) > 0 {
		return errors.New("listen: missing: set an address for the mail server, such as 127.0.0.1:8891")
	}
	if len(c.Listen) == 0 && c.SignatureLifetime != 0 {
		return errors.New("signature_lifetime: has no effect, because the milter is disabled: " +
			"set listen, or set the lifetime in the program that signs")
	}
	if d := time.Duration(c.SignatureLifetime); d != 0 && d < minSignatureLifetime {
		return fmt.Errorf("signature_lifetime: %s is less than 1h, so even briefly delayed mail would fail DKIM: "+
			`use a value such as "7d"`, d)
	}
	_, err := c.parseNetworks()
	return err
}

// parseNetworks parses c.TrustedNetworks, whose entries are CIDR prefixes or single addresses.
func (c *milterConfig) parseNetworks() (prefixes []netip.Prefix, err error) {
	for _, text := range c.TrustedNetworks {
		network, err := netip.ParsePrefix(text)
		if ip, addrErr := netip.ParseAddr(text); addrErr == nil {
			network = netip.PrefixFrom(ip, ip.BitLen())
			err = nil
		}
		if err != nil {
			return nil, fmt.Errorf("trusted_networks: %q is neither an address, such as 192.0.2.30, nor a network", text)
		}
		if network.Bits() == 0 {
			return nil, fmt.Errorf("trusted_networks: %s is the whole Internet, so anyone's mail would be signed: "+
				"list only the addresses of your applications", text)
		}
		prefixes = append(prefixes, network)
	}
	return prefixes, nil
}

// A mailFilter signs mail for a mail server that speaks the milter protocol, such as Postfix. It
// signs each message or refuses it, so the mail server must show it only outgoing mail.
type mailFilter struct {
	store              *keyStore
	trustedNetworks    []netip.Prefix
	trustedLogins      []string // the platform's own logins, which may use any From: address
	logger             *slog.Logger
	alignmentApprovals alignmentApprovalCache
	signatureLifetime  time.Duration // zero if signatures do not expire
	signForwardedMail  bool          // sign even mail whose Received fields show an outside origin
	writeReport        func(io.Writer, *http.Request) error

	// These count messages.
	numSigned              atomic.Uint64
	numUnverifiable        atomic.Uint64 // signed with a key that receivers cannot find
	numDeferredUnavailable atomic.Uint64 // deferred because no node answered
	unsigned               unsignedCounter
}

// maxMilterConns limits concurrent milter connections. Further connections wait. Postfix opens one
// per SMTP client, and by default has at most 100 clients.
const maxMilterConns = 1000

// skippedMilterSteps are the milter events and replies that the agent does not need. [Check]
// recognizes a running agent by them, so a change makes it reject one of an earlier release.
const skippedMilterSteps = milter.OptNoHelo | milter.OptNoRcptTo | milter.OptNoData | milter.OptNoUnknown |
	milter.OptNoConnReply | milter.OptNoHeaderReply | milter.OptNoEOHReply | milter.OptNoBodyReply

func (f *mailFilter) newServer() *milter.Server {
	return milter.NewServer(
		milter.WithAction(milter.OptAddHeader|milter.OptChangeHeader),
		milter.WithProtocol(skippedMilterSteps),
		// These replace the mail server's lists, which might hide a login.
		milter.WithMacroRequest(milter.StageConnect, []milter.MacroName{milter.MacroDaemonAddr, milter.MacroIfAddr}),
		milter.WithMacroRequest(milter.StageMail, []milter.MacroName{milter.MacroAuthAuthen}),
		milter.WithMacroRequest(milter.StageEOH, []milter.MacroName{milter.MacroQueueId}),
		milter.WithNegotiationCallback(negotiateMilterOptions),
		milter.WithMilter(func() milter.Milter { return &milterSession{filter: f} }),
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

func (f *mailFilter) wrapListener(l net.Listener) net.Listener {
	return &validatingMilterListener{
		Listener:          netutil.LimitListener(l, maxMilterConns),
		midMessageTimeout: milterMidMessageTimeout,
		idleTimeout:       milterIdleTimeout,
		logger:            f.logger,
		writeReport:       f.writeReport,
	}
}

// checkTokenNeedsNoTenant returns an error if the agent's token requires each request to name a
// tenant. The milter protocol cannot carry that information.
func (f *mailFilter) checkTokenNeedsNoTenant(ctx context.Context) error {
	_, err := f.store.nodes.SigningKeys(ctx, "", "authd.invalid") // a reserved name (RFC 2606)
	if api.HasCode(err, api.CodeSendingTenantRequired) {
		return fmt.Errorf("milter: %w", errTokenRequiresTenant)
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
func (f *mailFilter) isTrustedLogin(login string) bool {
	return login == "" || slices.Contains(f.trustedLogins, login) || slices.Contains(f.trustedLogins, "*")
}

// keysFor returns either the keys that sign mail for q, or the reason to reject the message.
func (s *milterSession) keysFor(q keyQuery) ([]dkimKey, *smtpRejection) {
	f, from := s.filter, q.FromDomain
	set, _, err := f.store.get(context.Background(), q)
	p, ok := errors.AsType[*api.Problem](err)
	if ok && p.Status == http.StatusNotFound && (p.Code == api.CodeNoSigningDomain || q.Tenant != "") {
		if strings.HasPrefix(p.Detail, api.SuspendedDetailPrefix) {
			return nil, &smtpRejection{"5.7.1 " + from + " may not send mail now, because its account is suspended."}
		}
		if _, err := dnsdata.ParseMailDomain(from); err != nil {
			from = "an invalid domain" // the sender's text must not reach the report to the nodes
		}
		return nil, s.deferUnsigned(api.UnsignedDomainDeferred, from,
			"no verified domain signs for "+from+". Verify that domain, or use the fallback address")
	}
	if err == nil && !set.hasKeys() && set.Doc.UsesImportedKey {
		s.logger().Warn("mail is deferred: the domain's key was imported, and the agent's token is restricted. "+
			"Rotate the key, or use a token that is not restricted to a tenant", "from", from)
		return nil, &smtpRejection{"4.7.0 This server may not use the imported DKIM key of " + from +
			". Try again later."}
	}
	if err == nil && !set.hasKeys() {
		return nil, &smtpRejection{"4.7.0 " + from + " cannot send now: " + set.Doc.NoKeyReason + ". Try again later."}
	}
	if err == nil {
		keys, err := set.dkimKeys()
		if err == nil && set.signsRemotely() {
			keys, err = f.attachRemoteSigners(q, keys)
		}
		if err == nil {
			return keys, nil
		}
		s.logger().Error("mail is deferred: cannot load the signing keys", "from", from, "error", err)
	}
	f.numDeferredUnavailable.Add(1)
	return nil, &smtpRejection{"4.7.0 The DKIM key of " + from + " is not available now. Try again later."}
}

// attachRemoteSigners returns a copy of keys in which each key signs by calling the nodes, with
// failover. It is for private keys that the agent cannot fetch.
func (f *mailFilter) attachRemoteSigners(q keyQuery, keys []dkimKey) (remote []dkimKey, err error) {
	sign := func(ctx context.Context, m api.SignRequest) (api.SignResponse, error) {
		m.Tenant = q.Tenant
		return f.store.nodes.SignDigest(ctx, m)
	}
	for _, k := range keys {
		if k.private, err = k.remoteKey.RemoteSigner(q.FromDomain, sign); err != nil {
			return nil, err
		}
		remote = append(remote, k)
	}
	return remote, nil
}
