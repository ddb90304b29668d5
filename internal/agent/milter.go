package agent

import (
	"context"
	"errors"
	"fmt"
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

// A mailFilter signs mail for a mail server that speaks the milter protocol, such as Postfix.
type mailFilter struct {
	store              *keyStore
	trustedNetworks    []netip.Prefix
	trustedLogins      []string // the platform's own logins, which may use any From: address
	logger             *slog.Logger
	alignmentApprovals alignmentApprovalCache
	signatureLifetime  time.Duration // zero if signatures do not expire
	signForwardedMail  bool          // sign even mail whose Received fields show an outside origin
	forwardedLogMinute atomic.Int64  // the Unix minute in which countForwarded last logged

	// These count messages.
	numSigned              atomic.Uint64
	numUnverifiable        atomic.Uint64 // signed with a key that receivers cannot find
	numDeferredUnavailable atomic.Uint64 // deferred because no node answered
	numUntrustedClient     atomic.Uint64 // passed unsigned, like all incoming mail
	numUnknownDomain       atomic.Uint64 // passed unsigned, because no domain signs for From:
	numForwarded           atomic.Uint64 // passed unsigned, because it came from outside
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

// keysFor returns the keys that sign mail for q, or the reason to reject the message. It returns
// neither if authd does not know the domain or q.Tenant does not own it. That is normal for the
// mail server's own messages.
func (f *mailFilter) keysFor(q keyQuery) ([]dkimKey, *smtpRejection) {
	from := q.FromDomain
	set, _, err := f.store.get(context.Background(), q)
	if err == nil && !set.hasKeys && set.imported {
		f.logger.Warn("mail is deferred: the domain's key was imported, and the agent's token is restricted. "+
			"Rotate the key, or use a token that is not restricted to a tenant", "from", from)
		return nil, &smtpRejection{"4.7.0 This server may not use the imported DKIM key of " + from +
			". Try again later."}
	}
	if err == nil && !set.hasKeys {
		return nil, &smtpRejection{"4.7.0 " + from + " cannot send now: " + set.noKeyReason + ". Try again later."}
	}
	if err == nil {
		keys, err := set.dkimKeys()
		if err == nil && set.signsRemotely {
			keys, err = f.attachRemoteSigners(q, keys)
		}
		if err == nil {
			return keys, nil
		}
		f.logger.Error("mail is deferred: cannot load the signing keys", "from", from, "error", err)
	}
	p, ok := errors.AsType[*api.Problem](err)
	if ok && p.Status == http.StatusNotFound && (p.Code == api.CodeNoSigningDomain || q.Tenant != "") {
		if strings.HasPrefix(p.Detail, api.SuspendedDetailPrefix) {
			return nil, &smtpRejection{"5.7.1 " + from + " may not send mail now, because its account is suspended."}
		}
		return nil, nil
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

// A milterSession handles one SMTP client of the mail server. The client may send several messages.
type milterSession struct {
	milter.NoOpMilter
	filter        *mailFilter
	trustedClient bool // the client's mail is signed even without a login

	// The remaining fields describe the current message.
	login     string      // the SMTP AUTH user, or "" if there is none
	mailFrom  string      // the envelope sender, without angle brackets
	header    *mailHeader // nil if the message passes unchanged
	rejection *smtpRejection
	signer    *messageSigner // nil if the message is not being signed
	body      bodyChecker
}

func (s *milterSession) NewConnection(milter.Modifier) error {
	s.trustedClient = false
	s.resetMessage()
	return nil
}

func (s *milterSession) Connect(host, _ string, _ uint16, address string, m milter.Modifier) (*milter.Response, error) {
	s.trustedClient = s.filter.isTrustedClient(host, address, m)
	return milter.RespContinue, nil
}

// isTrustedClient reports whether an SMTP client runs on this machine or in one of the configured
// networks.
func (f *mailFilter) isTrustedClient(host, address string, m milter.Macros) bool {
	ip, err := netip.ParseAddr(address)
	if err != nil {
		// Sendmail reports no address for a local program that submits mail without a network
		// connection. Postfix reports 127.0.0.1 for such a program, and the host "unknown" for a
		// client that has disconnected.
		return host == "localhost"
	}
	return f.isTrustedAddress(ip.Unmap(), m)
}

// isTrustedAddress reports whether ip belongs to this machine or to one of the configured networks.
func (f *mailFilter) isTrustedAddress(ip netip.Addr, m milter.Macros) bool {
	for _, name := range [...]milter.MacroName{milter.MacroDaemonAddr, milter.MacroIfAddr} {
		// These macros hold the mail server's own address on the client's connection.
		if serverIP, err := netip.ParseAddr(m.Get(name)); err == nil && serverIP.Unmap() == ip {
			return true
		}
	}
	hasClient := func(n netip.Prefix) bool { return n.Contains(ip) }
	return ip.IsLoopback() || slices.ContainsFunc(f.trustedNetworks, hasClient)
}

func (s *milterSession) MailFrom(address, _ string, m milter.Modifier) (*milter.Response, error) {
	s.resetMessage()
	s.mailFrom = address
	s.login = m.Get(milter.MacroAuthAuthen)
	if !s.trustedClient && s.login == "" {
		s.filter.numUntrustedClient.Add(1)
		return milter.RespAccept, nil
	}
	s.header = &mailHeader{fieldCountByName: map[string]int{}}
	return milter.RespContinue, nil
}

func (s *milterSession) Header(name, value string, _ milter.Modifier) (*milter.Response, error) {
	if s.header != nil {
		s.header.add(name, value)
	}
	return milter.RespContinue, nil
}

// Headers is called at the end of the header, and decides whether to sign, pass or reject the
// message. Only old mail servers read the decision before they send the body. For the others, that
// saves a round trip.
func (s *milterSession) Headers(m milter.Modifier) (*milter.Response, error) {
	if s.header == nil {
		return milter.RespAccept, nil
	}
	keys, rejection := s.selectKeys()
	if rejection == nil && len(keys) > 0 {
		// A suspended tenant can write Received fields too. So those fields only withhold a
		// signature, and never lift a rejection.
		if s.login == "" && !s.filter.signForwardedMail {
			if origin := s.filter.outsideOrigin(s.header.receivedValues, m); origin != "" {
				s.filter.countForwarded(s.header, origin)
				s.header = nil
				return milter.RespAccept, nil
			}
		}
		if s.signer, rejection = s.header.newMessageSigner(keys, s.filter.signatureLifetime); rejection != nil {
			s.logUnsignable(rejection)
		}
	}
	s.rejection = rejection
	switch {
	case rejection != nil:
		return rejection.response(), nil
	case len(keys) == 0:
		s.filter.numUnknownDomain.Add(1)
		s.header = nil
		return milter.RespAccept, nil
	}
	return milter.RespContinue, nil
}

// selectKeys returns the keys for the current message, or the reason to reject it.
func (s *milterSession) selectKeys() ([]dkimKey, *smtpRejection) {
	if !s.filter.isTrustedLogin(s.login) {
		return s.filter.keysForTenantMessage(s.login, s.header, s.mailFrom)
	}
	from, rejection := s.header.authorDomain()
	if rejection != nil {
		return nil, rejection
	}
	return s.filter.keysFor(keyQuery{FromDomain: from})
}

func (s *milterSession) BodyChunk(chunk []byte, _ milter.Modifier) (*milter.Response, error) {
	if s.signer != nil && s.rejection == nil {
		if s.rejection = s.body.check(chunk); s.rejection != nil {
			s.logUnsignable(s.rejection)
		} else {
			s.signer.write(chunk)
		}
	}
	return milter.RespContinue, nil
}

func (s *milterSession) logUnsignable(r *smtpRejection) {
	s.filter.logger.Warn("mail is rejected: it cannot be signed", "mail_from", s.mailFrom, "reason", r.text)
}

func (s *milterSession) EndOfMessage(m milter.Modifier) (*milter.Response, error) {
	defer s.resetMessage()
	switch {
	case s.header == nil:
		return milter.RespAccept, nil
	case s.rejection != nil:
		return s.rejection.response(), nil
	case s.signer == nil:
		s.filter.logger.Error("mail is deferred: the mail server did not signal the end of the header")
		return milter.RespTempFail, nil
	}
	values, err := s.signer.finish()
	if err != nil {
		s.filter.logger.Error("mail is deferred: signing failed", "error", err)
		return milter.RespTempFail, nil
	}
	for _, field := range s.header.folded {
		if err := m.ChangeHeader(field.index, field.name, field.value); err != nil {
			return nil, err
		}
	}
	for _, value := range values {
		if err := m.InsertHeader(0, "DKIM-Signature", value); err != nil {
			return nil, err
		}
	}
	s.filter.numSigned.Add(1)
	if s.signer.keys[0].isUnverifiable {
		s.filter.numUnverifiable.Add(1)
	}
	return milter.RespAccept, nil
}

func (s *milterSession) Abort(milter.Modifier) error {
	s.resetMessage()
	return nil
}

func (s *milterSession) Cleanup(milter.Modifier) { s.resetMessage() }

// resetMessage discards the state of the current message and aborts its signatures.
func (s *milterSession) resetMessage() {
	if s.signer != nil {
		s.signer.abort()
	}
	s.header = nil
	s.rejection = nil
	s.signer = nil
	s.body = bodyChecker{}
}
