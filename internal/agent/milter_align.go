package agent

import (
	"context"
	"net/mail"
	"strings"
	"sync"
	"time"

	"authd/api"
	"authd/internal/keyclient"
	"authd/zone"
)

const (
	// maxLogin is the longest login that nodes accept. Tenant IDs are much shorter.
	maxLogin = 255
	// maxApprovals bounds the memory for approvals, which take less than 1 KB each.
	maxApprovals = 100_000
)

// A tenantMail identifies the sender of a message from a login that is not the platform's own.
type tenantMail struct {
	tenant   string
	from     string // the domain in From:
	mailFrom string // the domain in MAIL FROM, or "" for the null sender
}

// tenantKeys returns the keys for a message from a login that is not the platform's own, or the
// reason to refuse it. It returns neither if no tenant has a domain that aligns with the message.
func (f *mailFilter) tenantKeys(login string, header *mailHeader, reversePath string) ([]dkimKey, *refusal) {
	from, refused := header.tenantAuthor()
	if refused != nil {
		return nil, refused
	}
	mailFrom, ok := envelopeDomain(reversePath)
	if !ok {
		return nil, &refusal{smtpNever, "5.1.7 MAIL FROM must be empty, or a plain address such as bounces@customer.example. Write an international domain in its xn-- form."}
	}
	m := tenantMail{tenant: login, from: from, mailFrom: mailFrom}
	if len(login) > maxLogin {
		m.tenant = ""
	}
	result, err := f.checkAlignment(m)
	foreign := from
	switch result {
	case api.AlignmentUnknown:
		return nil, nil
	case api.AlignmentOwn:
		keys, refused := f.keysFor(query{Tenant: m.tenant, From: from})
		if refused == nil && len(keys) == 0 {
			f.logger.Warn("mail is rejected: the agent's token gets no key for the tenant's domain", "login", m.tenant, "from", from)
			refused = &refusal{smtpNever, "5.7.1 This mail server cannot sign for " + from + "."}
		}
		return keys, refused
	case api.AlignmentForeignMailFrom:
		foreign = mailFrom
		fallthrough
	case api.AlignmentForeignFrom:
		f.logger.Warn("mail is rejected: the login is not an active tenant that owns the domain. If it is a login of your own, add it to logins in [milter]",
			"login", m.tenant, "domain", foreign)
		return nil, &refusal{smtpNever, "5.7.1 Your login may not send as " + foreign + "."}
	}
	f.refused.Add(1)
	f.logger.Warn("mail is delayed: no node says whether the login may use the domain", "login", m.tenant, "from", from, "error", err)
	return nil, &refusal{smtpLater, "4.7.0 The sender cannot be checked now. Try again later."}
}

// envelopeDomain returns the domain of a MAIL FROM address, or "" for the null sender. It rejects
// any address in which the mail server or a receiver might find a different domain: one with a
// source route or a comment, or one without a full domain, which the mail server would complete.
func envelopeDomain(address string) (domain string, ok bool) {
	if address == "" {
		return "", true
	}
	address = strings.TrimSuffix(address, ".")
	domain = address[strings.LastIndexByte(address, '@')+1:]
	parsed, err := mail.ParseAddress("<" + address + ">")
	if err != nil || !strings.HasSuffix(parsed.Address, "@"+domain) {
		return "", false
	}
	// IDNA2003 and IDNA2008 map these characters to different names (UTS #46, section 1.3.2).
	if strings.ContainsAny(domain, "ßẞς\u200c\u200d") {
		return "", false
	}
	name, err := zone.ParseMailDomain(domain)
	if err != nil {
		return "", false
	}
	return name.Host(), true
}

// checkAlignment asks the nodes about m. It asks for every message, because a domain that was
// unknown a moment ago may be a customer's now.
//
// If no node can answer, an earlier approval counts for as long as the agent may hold keys. That
// cannot admit a forgery, because approved mail leaves only with the tenant's own signature.
func (f *mailFilter) checkAlignment(m tenantMail) (api.AlignmentResult, error) {
	nodes, now := f.documents.nodes, f.documents.now()
	approved := f.approvals.has(m, now.Add(-f.documents.hold))
	if approved && nodes.Unreachable() {
		return api.AlignmentOwn, nil
	}
	reply, err := keyclient.CallWithFailover(context.Background(), nodes, keyclient.RequestTimeout, func(ctx context.Context, c *api.Client) (api.Alignment, error) {
		return c.CheckAlignment(ctx, m.tenant, m.from, m.mailFrom)
	})
	switch {
	case err == nil && reply.Result == api.AlignmentOwn:
		f.approvals.add(m, now)
	case err == nil || keyclient.IsRejected(err):
		f.approvals.remove(m)
	case approved:
		return api.AlignmentOwn, nil
	}
	if err != nil {
		return "", err
	}
	return reply.Result, nil
}

// approvals records when a node last confirmed that a sender uses its own domain. The zero value is
// empty and ready to use.
type approvals struct {
	mu sync.Mutex // guards at
	at map[tenantMail]time.Time
}

// has reports whether m was approved after since.
func (a *approvals) has(m tenantMail, since time.Time) bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	at, ok := a.at[m]
	return ok && at.After(since)
}

// add records an approval. If there are too many, it drops an arbitrary one.
func (a *approvals) add(m tenantMail, now time.Time) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.at == nil {
		a.at = map[tenantMail]time.Time{}
	}
	if _, ok := a.at[m]; !ok && len(a.at) >= maxApprovals {
		for old := range a.at {
			delete(a.at, old)
			break
		}
	}
	// The strings may be parts of a large header, which must not stay in memory.
	a.at[tenantMail{strings.Clone(m.tenant), strings.Clone(m.from), strings.Clone(m.mailFrom)}] = now
}

func (a *approvals) remove(m tenantMail) {
	a.mu.Lock()
	defer a.mu.Unlock()
	delete(a.at, m)
}
