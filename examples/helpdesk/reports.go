package main

import (
	"bufio"
	"bytes"
	"errors"
	"io"
	"net/textproto"
	"regexp"
	"strings"
	"time"

	"github.com/emersion/go-message"
	"github.com/emersion/go-smtp"

	"authd/api"
)

const (
	tokenHeader      = "Helpdesk-Token"
	complaintMailbox = "complaints" // the local part to register with feedback loops
	receiptLifetime  = 30 * day
	maxReportSize    = 1 << 20

	// A customer is suspended above either rate, but only once minReports recipients are affected.
	maxBouncePercent    = 5
	maxComplaintPercent = 0.3
	minReports          = 5
)

// A receipt records who sent a message to whom. Reports are never trusted to say that.
type receipt struct {
	Tenant, To string
	Expires    time.Time
}

type reportKind string

const (
	bounce    reportKind = "bounce"
	complaint reportKind = "complaint"
)

// suppressionKey includes the tenant, so that one customer cannot block another's mail. It keeps
// a "+tag", because anyone can make up a tagged address that bounces although the plain one works.
func suppressionKey(tenant, address string) string { return tenant + " " + strings.ToLower(address) }

// mailboxOf omits the "+tag" of an address, so that one mailbox cannot pose as many.
func mailboxOf(address string) string {
	return strings.ToLower(address[:strings.IndexAny(address, "+@")] + "@" + domainOf(address))
}

// newMX returns the SMTP server that the pool's MX record names.
func (h *helpdesk) newMX() *smtp.Server {
	s := smtp.NewServer(smtp.BackendFunc(func(*smtp.Conn) (smtp.Session, error) { return &mxSession{h: h}, nil }))
	s.Domain = h.bounceDomain
	s.MaxRecipients = 1
	s.MaxMessageBytes = maxReportSize
	s.ReadTimeout = time.Minute
	s.WriteTimeout = time.Minute
	return s
}

type mxSession struct {
	h       *helpdesk
	mailbox string // the recipient's local part
}

func (s *mxSession) Mail(string, *smtp.MailOptions) error { return nil }
func (s *mxSession) Reset()                               { s.mailbox = "" }
func (s *mxSession) Logout() error                        { return nil }

func (s *mxSession) Rcpt(to string, _ *smtp.RcptOptions) error {
	mailbox, _, _ := strings.Cut(strings.ToLower(to), "@")
	if _, ok := s.h.db.verifyToken("report", mailbox); !ok && mailbox != complaintMailbox {
		return &smtp.SMTPError{Code: 550, EnhancedCode: smtp.EnhancedCode{5, 1, 1}, Message: "No such mailbox"}
	}
	s.mailbox = mailbox
	return nil
}

// Data counts a report. It discards other mail, such as out-of-office replies.
func (s *mxSession) Data(r io.Reader) error {
	text, err := io.ReadAll(r)
	if err != nil {
		return err
	}
	kind, token, err := parseReport(text)
	if s.mailbox != complaintMailbox {
		token = s.mailbox
	}
	id, ok := s.h.db.verifyToken("report", token)
	if err == nil && !ok {
		err = errors.New("no valid token")
	}
	if err != nil {
		logError("report ignored", err)
		return nil
	}
	if err := s.h.countReport(kind, id); err != nil {
		logError("count report", err)
		return &smtp.SMTPError{Code: 451, Message: "Try again later"}
	}
	return nil
}

var permanentStatus = regexp.MustCompile(`^5\.\d{1,3}\.\d{1,3}\b`) // RFC 3463

// parseReport parses a permanent bounce (RFC 3464) or a complaint (RFC 5965). It also returns the
// unverified token of the enclosed message, if there is one.
func parseReport(text []byte) (kind reportKind, token string, err error) {
	entity, err := message.Read(bytes.NewReader(text))
	if err != nil && !message.IsUnknownCharset(err) {
		return "", "", err
	}
	if mediaType, _, _ := entity.Header.ContentType(); mediaType != "multipart/report" {
		return "", "", errors.New("not a report")
	}
	for parts := entity.MultipartReader(); ; {
		part, err := parts.NextPart()
		if err == io.EOF {
			break
		} else if err != nil && !message.IsUnknownCharset(err) {
			return "", "", err
		}
		body := textproto.NewReader(bufio.NewReader(part.Body))
		switch mediaType, _, _ := part.Header.ContentType(); mediaType {
		case "message/delivery-status":
			readFields(body) // the first group is about the message, the second about its recipient
			fields := readFields(body)
			hasFailed := strings.EqualFold(fields.Get("Action"), "failed")
			if hasFailed && fields.Get("Final-Recipient") != "" && permanentStatus.MatchString(fields.Get("Status")) {
				kind = bounce
			}
		case "message/feedback-report":
			switch strings.ToLower(readFields(body).Get("Feedback-Type")) {
			case "abuse", "fraud", "virus":
				kind = complaint
			}
		case "message/rfc822", "text/rfc822-headers":
			token = readFields(body).Get(tokenHeader)
		}
	}
	if kind == "" {
		return "", "", errors.New("neither a permanent failure nor a complaint")
	}
	return kind, token, nil
}

// readFields returns the next group of header fields, or nil if it is malformed.
func readFields(r *textproto.Reader) textproto.MIMEHeader {
	fields, err := r.ReadMIMEHeader()
	if err != nil && err != io.EOF {
		return nil
	}
	return fields
}

// countReport suppresses the recipient of a message, and counts that against its sender. Every
// recipient holds valid tokens, so only the first report about a mailbox counts.
func (h *helpdesk) countReport(kind reportKind, messageID string) error {
	return h.db.update(func(tx *txn) error {
		r, ok := receipts.get(tx, messageID)
		if !ok || time.Now().After(r.Expires) {
			return nil
		}
		suppressed.put(tx, suppressionKey(r.Tenant, r.To), kind)
		if !isFirst(tx, "report "+r.Tenant+" "+mailboxOf(r.To), receiptLifetime) {
			return nil
		}
		c, _ := customers.get(tx, r.Tenant)
		if kind == bounce {
			c.Bounces++
		} else {
			c.Complaints++
		}
		tooManyBounces := c.Bounces >= minReports && c.Percent(c.Bounces) > maxBouncePercent
		tooManyComplaints := c.Complaints >= minReports && c.Percent(c.Complaints) > maxComplaintPercent
		// Sign-ups with false addresses must not suspend the platform itself.
		canSuspend := c.Standing == active && c.ID != h.ownTenant
		if canSuspend && (tooManyBounces || tooManyComplaints) {
			c.Standing = suspending
			h.startSuspension(tx, c.ID)
			h.notify(tx, c, "Your account is suspended", "Too much of your mail bounced, or was reported as spam.")
		}
		customers.put(tx, c.ID, c)
		return nil
	})
}

// startSuspension suspends a tenant in authd too, so that no mail server signs for it.
func (h *helpdesk) startSuspension(tx *txn, tenant string) {
	h.startJob(tx, "suspension of "+tenant, func() error {
		reason := api.WithReason("too many bounces or complaints")
		if _, err := h.authd.UpdateTenant(h.ctx, tenant, api.TenantPatch{Suspended: new(true)}, reason); err != nil {
			return err
		}
		return h.updateCustomer(tenant, func(c *customer) { c.Standing = suspended })
	})
}
