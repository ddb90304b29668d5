package signer

import (
	"context"
	"fmt"
	"net/mail"
	"regexp"
	"strings"
	"sync"
	"time"
	"unicode/utf8"

	"golang.org/x/net/idna"

	"authd/api"
	"authd/internal/agent/failover"
	"authd/internal/agent/keystore"
	"authd/zone/dnsdata"
)

const (
	// maxLoginLength is the length of the longest login that nodes accept. Tenant IDs are much
	// shorter.
	maxLoginLength = 255
	// maxAlignmentApprovals bounds the memory for approvals, which take less than 1 KB each.
	maxAlignmentApprovals = 100_000
)

// A tenantSender identifies the sender of a message whose SMTP client has logged in as a tenant.
type tenantSender struct {
	tenant         string
	fromDomain     string // the domain in From:
	envelopeDomain string // the domain in MAIL FROM, or "" for the null sender
}

// keysForTenantMessage returns the keys for a message from a tenant's login, or the reason to
// reject it.
func (s *milterSession) keysForTenantMessage() ([]keystore.ParsedKey, *smtpRejection) {
	localPart, from, rejection := s.header.tenantAuthor()
	if rejection != nil {
		return nil, rejection
	}
	mailFrom, ok := envelopeDomain(s.mailFrom)
	if !ok {
		return nil, &smtpRejection{"5.1.7 MAIL FROM must be empty, " +
			"or a plain address such as bounces@customer.example. Write an international domain in its xn-- form."}
	}
	m := tenantSender{tenant: s.login, fromDomain: from, envelopeDomain: mailFrom}
	if len(s.login) > maxLoginLength {
		m.tenant = ""
	}
	// The nodes get the local part as it was written, and the domain in ASCII.
	envelopeAddress := s.mailFrom[:strings.LastIndexByte(s.mailFrom, '@')+1] + mailFrom
	reply, err := s.server.checkAlignment(m, localPart+"@"+from, envelopeAddress)
	foreignDomain := from
	switch reply.Result {
	case api.AlignmentOwnDomain:
		return s.keysFor(keystore.Query{Tenant: m.tenant, FromDomain: from})
	case api.AlignmentFallbackAddress:
		return s.keysFor(keystore.Query{FromDomain: from})
	case api.AlignmentTenantSuspended:
		s.logger().Warn("mail is rejected: the tenant is suspended or deleted", "login", m.tenant)
		return nil, &smtpRejection{"5.7.1 The account " + m.tenant + " is suspended or deleted, " +
			"and may not send mail. Ask your provider about it."}
	case api.AlignmentForeignFallback:
		s.logger().Warn("mail is rejected: MAIL FROM may be another tenant's fallback address",
			"login", m.tenant, "mail_from", envelopeAddress)
		return nil, &smtpRejection{fmt.Sprintf("5.7.1 MAIL FROM %+.320q may belong to another account. "+
			"Use the address in From: instead.", envelopeAddress)}
	case api.AlignmentForeignMailFrom:
		foreignDomain = mailFrom
		fallthrough
	case api.AlignmentForeignFrom, api.AlignmentUnknownDomain:
		// A domain that authd does not know may still list this server in its SPF record.
		reason := "the login is not a tenant that owns the domain"
		if reply.UnknownTenant {
			reason = "the login is no tenant's ID. Its letter case must match, and it must have no realm. " +
				"See docs/how-to/mail-servers.md#logins-and-forged-senders"
		}
		s.logger().Warn("mail is rejected: "+reason, "login", m.tenant, "domain", foreignDomain)
		return nil, &smtpRejection{"5.7.1 Your login may not send as " + foreignDomain + ". " +
			"Use a domain that your account has verified."}
	}
	s.server.numDeferredUnavailable.Add(1)
	s.logger().Warn("mail is deferred: cannot check whether the login may use the domain",
		"login", m.tenant, "from", from, "error", err)
	return nil, &smtpRejection{"4.7.0 The sender cannot be checked now. Try again later."}
}

// envelopeDomain returns the domain of a MAIL FROM address, or "" for the null sender. It rejects
// any address in which the mail server or a receiver might find a different domain: one with a
// source route or a comment, or one without a full domain, which the mail server would complete.
func envelopeDomain(address string) (domain string, ok bool) {
	if address == "" {
		return "", true
	}
	address = strings.TrimSuffix(address, ".")
	if domain, ok = addressDomain(address); !ok {
		return "", false
	}
	parsed, err := mail.ParseAddress("<" + address + ">")
	if err != nil || !strings.HasSuffix(parsed.Address, "@"+domain) {
		return "", false
	}
	// IDNA2003 and IDNA2008 map these characters to different names (UTS #46, section 1.3.2).
	if strings.ContainsAny(domain, "ßẞς\u200c\u200d") {
		return "", false
	}
	name, err := dnsdata.ParseMailDomain(domain)
	if err != nil {
		return "", false
	}
	return name.Host(), true
}

// checkAlignment asks the nodes whether the tenant may use the addresses from and mailFrom, whose
// domains are in m. It asks for every message, because a domain that was unknown a moment ago may
// belong to a customer now.
//
// If no node answers, it relies on an earlier answer that the tenant uses its own domain, for up to
// [keystore.Store.MaxAge]. That cannot admit a forgery, because such mail gets only the tenant's
// own signature. Mail from a fallback address would get the platform's signature, so it is deferred
// while no node answers. So is all mail of a tenant that was last known to be suspended.
func (srv *Server) checkAlignment(m tenantSender, from, mailFrom string) (api.AlignmentResponse, error) {
	nodes, now := srv.nodes, srv.store.Now()
	approved := srv.alignmentApprovals.isApprovedSince(m, now.Add(-srv.store.MaxAge()))
	if approved && nodes.AllNodesUnreachable() {
		return api.AlignmentResponse{Result: api.AlignmentOwnDomain}, nil
	}
	reply, err := nodes.CheckAlignment(context.Background(), m.tenant, from, mailFrom)
	switch {
	case err == nil && reply.Result == api.AlignmentOwnDomain:
		srv.alignmentApprovals.add(m, now)
		srv.alignmentApprovals.add(tenantSender{tenant: m.tenant}, now)
	case err == nil && reply.Result == api.AlignmentTenantSuspended:
		srv.alignmentApprovals.remove(tenantSender{tenant: m.tenant})
	case err == nil || failover.IsRejected(err):
		srv.alignmentApprovals.remove(m)
	case approved:
		return api.AlignmentResponse{Result: api.AlignmentOwnDomain}, nil
	}
	if err != nil {
		return api.AlignmentResponse{}, err
	}
	return reply, nil
}

// An alignmentApprovalCache records when a node last confirmed that a tenant sends from its own
// domain, so that the agent can go on signing while no node answers.
//
// Each approved tenant has one more entry, without domains, and its approvals count only while that
// entry exists. When the tenant is suspended, the agent removes that entry, and so withdraws all
// the approvals at once. The zero value is empty and ready to use.
type alignmentApprovalCache struct {
	mu         sync.Mutex // guards approvedAt
	approvedAt map[tenantSender]time.Time
}

// isApprovedSince reports whether m was approved after since.
func (c *alignmentApprovalCache) isApprovedSince(m tenantSender, since time.Time) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.approvedAt[m].After(since) && c.approvedAt[tenantSender{tenant: m.tenant}].After(since)
}

// add records an approval. If there are too many, it drops an arbitrary one.
func (c *alignmentApprovalCache) add(m tenantSender, now time.Time) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.approvedAt == nil {
		c.approvedAt = map[tenantSender]time.Time{}
	}
	if _, ok := c.approvedAt[m]; !ok && len(c.approvedAt) >= maxAlignmentApprovals {
		for old := range c.approvedAt {
			delete(c.approvedAt, old)
			break
		}
	}
	// The strings may be parts of a large header, which must not stay in memory.
	m = tenantSender{strings.Clone(m.tenant), strings.Clone(m.fromDomain), strings.Clone(m.envelopeDomain)}
	c.approvedAt[m] = now
}

func (c *alignmentApprovalCache) remove(m tenantSender) {
	c.mu.Lock()
	defer c.mu.Unlock()
	delete(c.approvedAt, m)
}

// maxTenantFromFieldBytes limits a tenant's From: field. Mail servers break lines of more than 998
// bytes after the milter has seen them, and a break inside the address would shorten its domain.
const maxTenantFromFieldBytes = 900

// The grammar of a tenant's From: field is a subset of the mailbox of RFC 5322, section 3.4. It
// leaves out the forms on which parsers disagree: lists, groups, routes, quoted local parts, domain
// literals, nested comments, and comments or white space in or after the address.
const (
	// displayNameCharExpr is atext, a dot, white space, or a non-ASCII character in any encoding.
	displayNameCharExpr   = `[^\x00-\x08\x0a-\x1f\x7f()<>\[\]:;@\\,"]`
	quotedDisplayNameExpr = `"(?:[^\x00-\x08\x0a-\x1f\x7f"\\]|\\[ -~])*"`
	// localPartAtomExpr lacks % and !, which some mail servers rewrite as routes.
	localPartAtomExpr = "[\\pL\\pM\\pN#$&'*+/=?^_`{|}~-]+"
	domainLabelExpr   = `[\pL\pM\pN_-]+`
)

var (
	displayNamePattern = regexp.MustCompile(`^(?:` + displayNameCharExpr + `|` + quotedDisplayNameExpr + `|\(` +
		displayNameCharExpr + `*\))*$`)
	addressPattern = regexp.MustCompile(`^` + localPartAtomExpr + `(?:\.` + localPartAtomExpr + `)*@` +
		domainLabelExpr + `(?:\.` + domainLabelExpr + `)*$`)
	encodedWordPattern = regexp.MustCompile(`=\?[\w*-]+\?[BbQq]\?[^?"\\<>() \t]*\?=`)
)

// tenantAuthor returns the From: address of a message from a tenant's login. A tenant may craft a
// header in which the milter finds one address and a receiver another, so only unambiguous forms
// pass.
func (h *mailHeader) tenantAuthor() (localPart, domain string, rejection *smtpRejection) {
	from, rejection := h.fromField()
	if rejection != nil {
		return "", "", rejection
	}
	if h.hasStrayLineBreak {
		return "", "", rejectContent("A header field contains a bare CR or LF. End each line with CRLF.")
	}
	localPart, domain, ok := parseMailbox(from)
	if !ok {
		return "", "", &smtpRejection{"5.6.0 From: must be one plain address with an optional name, " +
			"and the name must have no second address. " + quoteNameAdvice}
	}
	return localPart, domain, nil
}

// parseMailbox returns the address in the unfolded value of a From: field, with its domain in
// ASCII. It reports false unless the value has the form "address" or "name <address>".
func parseMailbox(from string) (localPart, domain string, ok bool) {
	if len(from) > maxTenantFromFieldBytes {
		return "", "", false
	}
	address := strings.Trim(from, " \t")
	if name, rest, ok := strings.CutLast(address, "<"); ok {
		if address, ok = strings.CutSuffix(rest, ">"); !ok || !isDisplayName(name) {
			return "", "", false
		}
	}
	// Some parsers decode encoded words in an address, although RFC 2047, section 5, forbids them.
	if !addressPattern.MatchString(address) || strings.Contains(address, "=?") {
		return "", "", false
	}
	if domain, ok = envelopeDomain(address); !ok {
		return "", "", false
	}
	// Receivers differ in how they map compatibility characters, such as full-width letters.
	localPart, written, _ := strings.Cut(address, "@")
	if utf8.RuneCountInString(written) != len(written) {
		if canonical, err := idna.ToUnicode(domain); err != nil || canonical != strings.ToLower(written) {
			return "", "", false
		}
	}
	return localPart, domain, true
}

// isDisplayName reports whether parsers agree that name is a display name and where it ends.
func isDisplayName(name string) bool {
	// A parser that overlooks quotes or escapes must not find an address in the name.
	if strings.Contains(name, "@") && strings.ContainsAny(name, `<>\`) {
		return false
	}
	// Some parsers let a malformed encoded word run over quotes and brackets. The replacement keeps
	// the last byte of each word, which could also begin the next one.
	if strings.Contains(encodedWordPattern.ReplaceAllString(name, "="), "=?") {
		return false
	}
	return displayNamePattern.MatchString(name)
}

// hasStrayLineBreak reports whether a field's value has a CR or LF that is not part of a fold. Some
// receivers begin a new field there, which could be a second From:.
func hasStrayLineBreak(value string) bool {
	for {
		i := strings.IndexAny(value, "\r\n")
		if i < 0 {
			return false
		}
		value = strings.TrimPrefix(value[i:], "\r")
		if !strings.HasPrefix(value, "\n ") && !strings.HasPrefix(value, "\n\t") {
			return true
		}
		value = value[1:]
	}
}
