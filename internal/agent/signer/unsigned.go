package signer

import (
	"net/netip"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/d--j/go-milter"

	"authd/api"
)

// rejectOutsider defers a message without a login if its client is not trusted, or if its Received
// fields show that it came from outside. It needs no node.
func (s *milterSession) rejectOutsider(m milter.Macros) *smtpRejection {
	mayForward := s.trustedClient && s.server.signForwardedMail
	if s.login != "" || mayForward {
		return nil
	}
	const ifIncoming = ". If it is incoming mail, Postfix must not call the agent for it"
	isTrusted := func(ip netip.Addr) bool { return s.server.isTrustedAddress(ip, m) }
	// The client may be an MX host, which the operator must never trust, so this reply omits it.
	if origin := outsideOrigin(s.header.receivedValues, isTrusted); origin != "" {
		return s.deferUnsigned(api.UnsignedForwardedDeferred, origin,
			"its Received fields show an origin outside the agent's trusted_networks: "+origin+ifIncoming)
	}
	if !s.trustedClient {
		return s.deferUnsigned(api.UnsignedClientDeferred, s.clientAddress,
			"its client has not logged in, and is not in the agent's trusted_networks: "+s.clientAddress+ifIncoming)
	}
	return nil
}

// deferUnsigned counts and logs a message that the agent may not sign, and returns the reply.
func (s *milterSession) deferUnsigned(cause api.UnsignedCause, origin, reason string) *smtpRejection {
	reason += ". See docs/how-to/mail-servers.md#what-the-milter-does-with-a-message"
	if s.server.unsigned.add(cause, origin) {
		s.logger().Warn("mail is deferred: "+reason, "origin", origin)
	}
	return &smtpRejection{"4.7.0 authd cannot sign this message, because " + reason}
}

// An unsignedCounter counts the messages that the agent may not sign, by cause. The zero value is
// ready to use.
type unsignedCounter struct {
	mu      sync.Mutex // guards byCause
	byCause map[api.UnsignedCause]unsignedCount
}

type unsignedCount struct {
	count      uint64
	lastAt     time.Time
	lastOrigin string
}

// add counts a message, and reports whether it is the first with this cause in the current minute.
// The caller logs only that first message, because strangers could otherwise flood the log.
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

// listRecent returns the count for each cause that occurred recently enough to be reported to
// operators (see [api.UnsignedMail.IsRecent]), sorted by cause.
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
