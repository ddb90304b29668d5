package signer

import (
	"log/slog"
	"net/netip"
	"slices"

	"github.com/d--j/go-milter"

	"authd/internal/agent/keystore"
)

// A milterSession handles one SMTP client of the mail server. The client may send several messages.
type milterSession struct {
	milter.NoOpMilter
	server        *Server
	clientAddress string
	trustedClient bool // the client's mail is signed even without a login

	// The remaining fields describe the current message.
	login     string      // the SMTP AUTH user, or "" if there is none
	mailFrom  string      // the envelope sender, without angle brackets
	queueID   string      // the mail server's name for the message, or ""
	header    *mailHeader // nil between messages
	rejection *smtpRejection
	signer    *messageSigner // nil if the message is not being signed
	body      bodyChecker

	hasLargeHeader bool // the message counts in server.largeHeaders
}

func (s *milterSession) NewConnection(milter.Modifier) error {
	s.resetMessage()
	*s = milterSession{server: s.server}
	return nil
}

func (s *milterSession) Connect(host, _ string, _ uint16, address string, m milter.Modifier) (*milter.Response, error) {
	s.clientAddress = address
	s.trustedClient = s.server.isTrustedClient(host, address, m)
	return milter.RespContinue, nil
}

// isTrustedClient reports whether an SMTP client runs on this machine or in one of the configured
// networks.
func (srv *Server) isTrustedClient(host, address string, m milter.Macros) bool {
	ip, err := netip.ParseAddr(address)
	if err != nil {
		// Sendmail reports no address for a local program that submits mail without a network
		// connection. Postfix reports 127.0.0.1 for such a program, and the host "unknown" for a
		// client that has disconnected.
		return host == "localhost"
	}
	return srv.isTrustedAddress(ip.Unmap(), m)
}

// isTrustedAddress reports whether ip belongs to this machine or to one of the configured networks.
func (srv *Server) isTrustedAddress(ip netip.Addr, m milter.Macros) bool {
	for _, name := range [...]milter.MacroName{milter.MacroDaemonAddr, milter.MacroIfAddr} {
		// These macros hold the mail server's own address on the client's connection.
		if serverIP, err := netip.ParseAddr(m.Get(name)); err == nil && serverIP.Unmap() == ip {
			return true
		}
	}
	hasClient := func(n netip.Prefix) bool { return n.Contains(ip) }
	return ip.IsLoopback() || slices.ContainsFunc(srv.trustedNetworks, hasClient)
}

func (s *milterSession) MailFrom(address, _ string, m milter.Modifier) (*milter.Response, error) {
	s.resetMessage()
	s.mailFrom = address
	s.login = m.Get(milter.MacroAuthAuthen)
	s.header = &mailHeader{fieldCountByName: map[string]int{}}
	return milter.RespContinue, nil
}

func (s *milterSession) Header(name, value string, _ milter.Modifier) (*milter.Response, error) {
	if s.header == nil {
		return milter.RespContinue, nil
	}
	s.header.add(name, value)
	if s.header.size > largeHeaderBytes && !s.hasLargeHeader {
		select {
		case s.server.largeHeaders <- struct{}{}:
			s.hasLargeHeader = true
		default:
			s.header = nil
			s.rejection = &smtpRejection{"4.3.2 Too many messages with a large header are in progress. Try again later."}
		}
	}
	return milter.RespContinue, nil
}

// Headers is called at the end of the header, and decides whether to sign or reject the message.
// Only old mail servers wait for this reply. The others send the body at once, and learn the
// decision afterward, which saves a round trip.
//
// The agent must not decide at an earlier step, because Postfix applies its own restrictions only
// at RCPT TO. The agent would otherwise count the mail of strangers whom Postfix refuses anyway,
// and raise an issue about it.
func (s *milterSession) Headers(m milter.Modifier) (*milter.Response, error) {
	s.queueID = m.Get(milter.MacroQueueId)
	switch {
	case s.rejection != nil:
		s.logger().Warn("mail is deferred", "mail_from", s.mailFrom, "reason", s.rejection.text)
		return s.rejection.response(), nil
	case s.header == nil:
		return milter.RespTempFail, nil
	}
	if s.rejection = s.decide(m); s.rejection != nil {
		return s.rejection.response(), nil
	}
	return milter.RespContinue, nil
}

// decide returns the reason to reject the current message. If the message may be signed, it
// prepares s.signer and returns nil.
func (s *milterSession) decide(m milter.Macros) *smtpRejection {
	// Incoming mail that reaches the milter by mistake must wait, and never bounce, so this is first.
	if rejection := s.rejectOutsider(m); rejection != nil {
		return rejection
	}
	keys, rejection := s.selectKeys()
	if rejection != nil {
		return rejection
	}
	if s.signer, rejection = s.header.newMessageSigner(keys, s.server.signatureLifetime); rejection != nil {
		s.logUnsignable(rejection)
	}
	return rejection
}

// logger returns the logger for the current message.
func (s *milterSession) logger() *slog.Logger { return s.server.logger.With("queue_id", s.queueID) }

// selectKeys returns the keys for the current message, or the reason to reject it.
func (s *milterSession) selectKeys() ([]keystore.ParsedKey, *smtpRejection) {
	if !s.server.isTrustedLogin(s.login) {
		return s.keysForTenantMessage()
	}
	from, rejection := s.header.authorDomain()
	if rejection != nil {
		return nil, rejection
	}
	return s.keysFor(keystore.Query{FromDomain: from})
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
	s.logger().Warn("mail is rejected: it cannot be signed", "mail_from", s.mailFrom, "reason", r.text)
}

func (s *milterSession) EndOfMessage(m milter.Modifier) (*milter.Response, error) {
	defer s.resetMessage()
	switch {
	case s.rejection != nil:
		return s.rejection.response(), nil
	case s.signer == nil:
		s.logger().Error("mail is deferred: the mail server did not signal the end of the header")
		return milter.RespTempFail, nil
	}
	values, err := s.signer.finish()
	if err != nil {
		s.logger().Error("mail is deferred: signing failed", "error", err)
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
	s.server.numSigned.Add(1)
	if s.signer.keys[0].IsUnverifiable {
		s.server.numUnverifiable.Add(1)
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
	if s.hasLargeHeader {
		<-s.server.largeHeaders
	}
	s.hasLargeHeader = false
	s.queueID = ""
	s.header = nil
	s.rejection = nil
	s.signer = nil
	s.body = bodyChecker{}
}
