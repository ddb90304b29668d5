package agent

import (
	"regexp"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/d--j/go-milter"

	"authd/api"
)

// isInMyNetworks reports whether Postfix seems to have the client in mynetworks. Postfix counts the
// connections of all other clients, including the present one (smtpd_client_event_limit_exceptions).
// It counts none if its limit is off, so this is never a reason to sign.
func isInMyNetworks(m milter.Macros) bool { return m.Get(milter.MacroClientConnections) == "0" }

// isIncoming reports whether the last recipient is one of the mail server's own, or unknown. The
// transport of a virtual alias is "error", because Postfix expands it later.
func isIncoming(m milter.Macros) bool {
	switch m.Get(milter.MacroRcptMailer) {
	case "local", "virtual", "lmtp", "dovecot", "relay", "error", "":
		return true
	}
	return false
}

// rejectUnsigned decides about a message that the agent may not sign, because its client is not
// trusted, or because its Received fields show the outside origin s.origin. It returns a deferral if the
// message looks like a customer's outgoing mail, and nil if it may pass unsigned.
//
// The message may be incoming mail, which must not wait for a node. So only keys in memory count.
func (s *milterSession) rejectUnsigned(m milter.Macros) *smtpRejection {
	// The command sendmail has already succeeded, and Postfix would retry without end.
	if s.isSendmailCommand || isIncoming(m) {
		return nil
	}
	from, rejection := s.header.authorDomain()
	if rejection != nil {
		return nil
	}
	set := s.filter.store.peek(keyQuery{FromDomain: from})
	if set == nil || s.header.hasSignatureOf(set) {
		return nil
	}
	cause, origin := api.UnsignedClientDeferred, s.clientAddress
	reason := "Postfix relays for a client that is not in the agent's trusted_networks"
	if s.origin != "" {
		// Only MAIL FROM tells the platform's own mail from what a filter or an MX host passes on.
		if host, _ := envelopeDomain(s.mailFrom); host == "" || host != set.bounceHost {
			return nil
		}
		// The reply must not name the client, or the operator might trust an MX host.
		cause, origin = api.UnsignedForwardedDeferred, s.origin
		reason = "its Received fields show an origin outside the agent's trusted_networks"
	}
	const advice = ". See docs/how-to/mail-servers.md#if-mail-would-leave-unsigned"
	if s.filter.unsigned.add(cause, origin) {
		s.logger().Warn("mail is deferred: "+reason+advice, "from", from, "origin", origin)
	}
	return &smtpRejection{"4.7.0 authd cannot sign this message, because " + reason + ": " + origin + advice}
}

// countForwarded counts a customer's message that passes unsigned, because it came from s.origin.
func (s *milterSession) countForwarded() {
	from, _ := s.header.authorDomain()
	if set := s.filter.store.peek(keyQuery{FromDomain: from}); set != nil && s.header.hasSignatureOf(set) {
		return // signed mail has come back
	}
	if s.filter.unsigned.add(api.UnsignedForwardedPassed, s.origin) {
		s.logger().Warn("mail is not signed: by its Received fields, it seems to come from outside. "+
			"See docs/how-to/runbook.md#forwarded_mail", "from", from, "origin", s.origin)
	}
}

// signatureDomainPattern matches the d= tag of a DKIM signature (RFC 6376, section 3.2).
var signatureDomainPattern = regexp.MustCompile(`(?:^|;)\s*d\s*=\s*([^;\s]+)`)

// hasSignatureOf reports whether the message claims a signature of set's customer. Anyone can write
// that field, so it may only let a message pass unsigned.
func (h *mailHeader) hasSignatureOf(set *keySet) bool {
	return slices.ContainsFunc(h.signatureValues, func(value string) bool {
		tag := signatureDomainPattern.FindStringSubmatch(value)
		return tag != nil && (strings.EqualFold(tag[1], set.signingDomain) || strings.EqualFold(tag[1], set.FromDomain))
	})
}

// An unsignedCounter counts the customers' messages that the agent did not sign, by cause. The zero
// value is ready to use.
type unsignedCounter struct {
	mu      sync.Mutex // guards byCause
	byCause map[api.UnsignedCause]unsignedCount
}

type unsignedCount struct {
	count      uint64
	lastAt     time.Time
	lastOrigin string
}

// add counts a message, and reports whether it is the first of its cause in this minute. Strangers
// can send any number of them, so only those are logged.
func (c *unsignedCounter) add(cause api.UnsignedCause, origin string) (isFirst bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.byCause == nil {
		c.byCause = map[api.UnsignedCause]unsignedCount{}
	}
	old, now := c.byCause[cause], time.Now()
	c.byCause[cause] = unsignedCount{count: old.count + 1, lastAt: now, lastOrigin: origin}
	return old.lastAt.Unix()/60 != now.Unix()/60
}

// total returns the number of messages with the given cause.
func (c *unsignedCounter) total(cause api.UnsignedCause) uint64 {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.byCause[cause].count
}

// listRecent returns the causes of which operators are still told, in a fixed order.
func (c *unsignedCounter) listRecent() (list []api.UnsignedMail) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for cause, n := range c.byCause {
		age := int64(time.Since(n.lastAt) / time.Second)
		u := api.UnsignedMail{Cause: cause, Count: n.count, AgeSeconds: age, LastOrigin: n.lastOrigin}
		if u.IsRecent() {
			list = append(list, u)
		}
	}
	slices.SortFunc(list, func(a, b api.UnsignedMail) int { return strings.Compare(string(a.Cause), string(b.Cause)) })
	return list
}
