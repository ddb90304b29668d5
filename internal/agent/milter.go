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

	"github.com/d--j/go-milter"
	"golang.org/x/net/netutil"

	"authd/api"
	"authd/internal/keyclient"
)

// milterConfig is the section [milter].
type milterConfig struct {
	Listen   []string `toml:"listen"`
	Networks []string `toml:"networks"`
	Logins   []string `toml:"logins"`
}

func (c *milterConfig) validate() error {
	for _, l := range c.Listen {
		if err := validateListenAddress(l, "127.0.0.1:8891", "it signs mail for everybody who reaches it"); err != nil {
			return fmt.Errorf("listen: %w", err)
		}
	}
	if len(c.Listen) == 0 && len(c.Networks)+len(c.Logins) > 0 {
		return errors.New("listen: missing: want an address for the mail server, such as 127.0.0.1:8891")
	}
	_, err := c.parseNetworks()
	return err
}

// networks reads networks and single addresses.
func (c *milterConfig) parseNetworks() (prefixes []netip.Prefix, err error) {
	for _, text := range c.Networks {
		network, err := netip.ParsePrefix(text)
		if ip, addrErr := netip.ParseAddr(text); addrErr == nil {
			network, err = netip.PrefixFrom(ip, ip.BitLen()), nil
		}
		if err != nil {
			return nil, fmt.Errorf("networks: %q is not a network such as 192.0.2.0/24", text)
		}
		if network.Bits() == 0 {
			return nil, fmt.Errorf("networks: %s is the whole Internet, and strangers' mail would be signed: want only the networks of your applications", text)
		}
		prefixes = append(prefixes, network)
	}
	return prefixes, nil
}

// mailFilter signs mail for a mail server that speaks the milter protocol, as Postfix and Sendmail do.
type mailFilter struct {
	store         *keyStore
	networks      []netip.Prefix
	trustedLogins []string // of the platform's own: they may write any From:
	logger        *slog.Logger
	approvals     approvalCache

	signed, unavailable atomic.Uint64 // messages, and those delayed for want of a node
}

// maxMailServers is how many connections there may be. Postfix has one for each SMTP client, and at most 100 clients unless it is
// configured for more. Others wait until one ends.
const maxMilterConns = 1000

// unneeded are parts of the protocol that only cost time.
const skippedProtocolSteps = milter.OptNoHelo | milter.OptNoRcptTo | milter.OptNoData | milter.OptNoUnknown |
	milter.OptNoConnReply | milter.OptNoHeaderReply | milter.OptNoEOHReply | milter.OptNoBodyReply

func (f *mailFilter) newServer() *milter.Server {
	return milter.NewServer(milter.WithAction(milter.OptAddHeader), milter.WithProtocol(skippedProtocolSteps), milter.WithNegotiationCallback(negotiate),
		milter.WithMilter(func() milter.Milter { return &milterSession{filter: f} }))
}

// negotiate takes what the mail server offers. The library alone would refuse old mail servers, which lack some options.
func negotiate(version, maxVersion uint32, offeredActions, wantedActions milter.OptAction, offeredProtocol, wantedProtocol milter.OptProtocol, size milter.DataSize) (uint32, milter.OptAction, milter.OptProtocol, milter.DataSize, error) {
	if offeredActions&wantedActions != wantedActions {
		return 0, 0, 0, 0, errors.New("the mail server lets no milter add header fields")
	}
	return min(version, maxVersion), wantedActions, offeredProtocol & wantedProtocol, size, nil
}

func (f *mailFilter) wrapListener(l net.Listener) net.Listener {
	return &packetListener{Listener: netutil.LimitListener(l, maxMilterConns), busyTimeout: milterBusyTimeout, idleTimeout: milterIdleTimeout, logger: f.logger}
}

// checkToken fails if the nodes want to hear which tenant sends a message. The milter protocol has no place for that.
func (f *mailFilter) checkToken(ctx context.Context) error {
	_, err := f.store.nodes.SigningKeys(ctx, "", "authd.invalid") // nobody has this name (RFC 2606)
	if p, ok := errors.AsType[*api.Problem](err); ok && p.Code == api.CodeNoSender {
		return fmt.Errorf("milter: %w", keyclient.ErrTokenRequiresTenant)
	}
	return nil // if no node answers now, each message asks again
}

// Replies of SMTP (RFC 5321 section 4.2.3).
const (
	smtpTempFail = 451
	smtpPermFail = 550
)

// refusal is what the mail server tells the client about a message.
type smtpRejection struct {
	code uint16
	text string
}

func (r *smtpRejection) response() *milter.Response {
	out, err := milter.RejectWithCodeAndReason(r.code, r.text)
	if err != nil {
		return milter.RespTempFail // the text is too long
	}
	return out
}

// anyFrom says whether a login may write any From: address. Others are a tenant's ID, and may write those of the tenant's domains.
func (f *mailFilter) isTrustedLogin(login string) bool {
	return login == "" || slices.Contains(f.trustedLogins, login) || slices.Contains(f.trustedLogins, "*")
}

// keysFor says with which keys to sign a tenant's mail from a domain; without a tenant, everybody's. Without keys and without a refusal, authd
// does not know the domain, or the tenant does not have it. The mail server's own messages come from such domains.
func (f *mailFilter) keysFor(q keyQuery) ([]dkimKey, *smtpRejection) {
	from := q.From
	set, _, err := f.store.get(context.Background(), q)
	if err == nil && !set.hasKeys && set.imported {
		f.logger.Warn("mail is deferred: the domain's key was imported, and the agent's token is limited. Rotate the key, or use a token that is not limited to a tenant or to pools", "from", from)
		return nil, &smtpRejection{smtpTempFail, "4.7.0 This server may not use the imported DKIM key of " + from + ". Try again later."}
	}
	if err == nil && !set.hasKeys {
		return nil, &smtpRejection{smtpTempFail, "4.7.0 " + from + " cannot send yet, because its DNS records are new or missing. Try again later."}
	}
	if err == nil {
		var keys []dkimKey
		if keys, err = set.dkimKeys(); err == nil {
			if set.signsRemotely {
				keys, err = f.attachRemoteSigners(q, keys)
			}
		}
		if err == nil {
			return keys, nil
		}
		f.logger.Error("mail is delayed, because the agent cannot read its keys", "from", from, "error", err)
	}
	if p, ok := errors.AsType[*api.Problem](err); ok && p.Status == http.StatusNotFound && (p.Code == api.CodeNoSigner || q.Tenant != "") {
		if strings.HasPrefix(p.Detail, api.SuspendedDetailPrefix) {
			return nil, &smtpRejection{smtpPermFail, "5.7.1 " + from + " may not send mail now, because its account is suspended."}
		}
		return nil, nil
	}
	f.unavailable.Add(1)
	return nil, &smtpRejection{smtpTempFail, "4.7.0 The DKIM key of " + from + " is not available now. Try again later."}
}

// atNodes has nodes sign with keys that this machine does not have. If one does not answer, the next is asked.
func (f *mailFilter) attachRemoteSigners(q keyQuery, keys []dkimKey) (remote []dkimKey, err error) {
	sign := func(ctx context.Context, m api.SignRequest) (api.SignResponse, error) {
		m.Tenant = q.Tenant
		return keyclient.CallWithFailover(ctx, f.store.nodes, keyclient.RequestTimeout, func(ctx context.Context, c *api.Client) (api.SignResponse, error) { return c.SignDigest(ctx, m) })
	}
	for _, k := range keys {
		if k.private, err = k.remote.RemoteSigner(q.From, sign); err != nil {
			return nil, err
		}
		remote = append(remote, k)
	}
	return remote, nil
}

// mailSession is one client of the mail server. It may send several messages.
type milterSession struct {
	milter.NoOpMilter
	filter        *mailFilter
	trustedClient bool // mail of this client is signed, also without a login

	// These are about one message.
	login              string      // of the client; empty: none
	mailFrom           string      // the envelope sender, without angle brackets
	header             *mailHeader // nil: it passes untouched
	rejection          *smtpRejection
	signer             *messageSigner // nil: there are none
	trailingSpaceBytes int            // bytes of white space at the end of the body so far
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

// isOurs says whether a client runs on this machine, or in one of the networks.
func (f *mailFilter) isTrustedClient(host, address string, m milter.Macros) bool {
	ip, err := netip.ParseAddr(address)
	if err != nil {
		// Sendmail has no address for a program that gives it mail without a network. Postfix says 127.0.0.1 for such a program, and
		// "unknown" for a client that is gone.
		return host == "localhost"
	}
	ip = ip.Unmap()
	for _, name := range [...]milter.MacroName{milter.MacroDaemonAddr, milter.MacroIfAddr} { // of the mail server, for this client
		if serverIP, err := netip.ParseAddr(m.Get(name)); err == nil && serverIP.Unmap() == ip {
			return true
		}
	}
	return ip.IsLoopback() || slices.ContainsFunc(f.networks, func(n netip.Prefix) bool { return n.Contains(ip) })
}

func (s *milterSession) MailFrom(address, _ string, m milter.Modifier) (*milter.Response, error) {
	s.resetMessage()
	s.mailFrom = address
	if s.login = m.Get(milter.MacroAuthAuthen); !s.trustedClient && s.login == "" {
		return milter.RespAccept, nil
	}
	s.header = &mailHeader{count: map[string]int{}}
	return milter.RespContinue, nil
}

func (s *milterSession) Header(name, value string, _ milter.Modifier) (*milter.Response, error) {
	if s.header != nil {
		s.header.add(name, value)
	}
	return milter.RespContinue, nil
}

// Headers decides what happens to a message: its header is complete. Only old mail servers hear of it before the body has passed, which
// saves all others a turn.
func (s *milterSession) Headers(milter.Modifier) (*milter.Response, error) {
	if s.header == nil {
		return milter.RespAccept, nil
	}
	keys, rejection := s.selectKeys()
	if rejection == nil && len(keys) > 0 {
		s.signer, rejection = s.header.newMessageSigner(keys)
	}
	s.rejection = rejection
	switch {
	case rejection != nil:
		return rejection.response(), nil
	case len(keys) == 0:
		s.header = nil
		return milter.RespAccept, nil
	}
	return milter.RespContinue, nil
}

// keys returns the keys for the current message, or the reason to refuse it.
func (s *milterSession) selectKeys() ([]dkimKey, *smtpRejection) {
	if !s.filter.isTrustedLogin(s.login) {
		return s.filter.tenantKeys(s.login, s.header, s.mailFrom)
	}
	from, rejection := s.header.authorDomain()
	if rejection != nil {
		return nil, rejection
	}
	return s.filter.keysFor(keyQuery{From: from})
}

// maxBlank bounds the blank lines in a row, which the signatures keep: they count only if text follows.
const maxTrailingSpaceBytes = 1 << 20

func (s *milterSession) BodyChunk(chunk []byte, _ milter.Modifier) (*milter.Response, error) {
	if s.signer == nil {
		return milter.RespContinue, nil
	}
	trailing := countTrailingSpace(chunk)
	if trailing < len(chunk) {
		s.trailingSpaceBytes = 0
	}
	if s.trailingSpaceBytes += trailing; s.trailingSpaceBytes <= maxTrailingSpaceBytes {
		s.signer.write(chunk)
	}
	return milter.RespContinue, nil
}

func (s *milterSession) EndOfMessage(m milter.Modifier) (*milter.Response, error) {
	defer s.resetMessage()
	switch {
	case s.header == nil:
		return milter.RespAccept, nil
	case s.rejection != nil:
		return s.rejection.response(), nil
	case s.signer == nil:
		s.filter.logger.Error("mail is delayed, because the mail server did not say where its header ends")
		return milter.RespTempFail, nil
	case s.trailingSpaceBytes > maxTrailingSpaceBytes:
		return (&smtpRejection{smtpPermFail, "5.6.0 The message has too many blank lines."}).response(), nil
	}
	values, err := s.signer.finish()
	if err != nil {
		s.filter.logger.Error("mail is delayed, because the agent cannot sign it", "error", err)
		return milter.RespTempFail, nil
	}
	for _, value := range values {
		if err := m.InsertHeader(0, "DKIM-Signature", value); err != nil {
			return nil, err
		}
	}
	s.filter.signed.Add(1)
	return milter.RespAccept, nil
}

func (s *milterSession) Abort(milter.Modifier) error {
	s.resetMessage()
	return nil
}

func (s *milterSession) Cleanup(milter.Modifier) { s.resetMessage() }

// drop ends the work on a message.
func (s *milterSession) resetMessage() {
	if s.signer != nil {
		s.signer.abort()
	}
	s.header, s.rejection, s.signer, s.trailingSpaceBytes = nil, nil, nil, 0
}
