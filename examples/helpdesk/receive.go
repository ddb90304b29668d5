package main

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/emersion/go-message"
	"github.com/emersion/go-smtp"
)

const (
	tokenHeader  = "Helpdesk-Token"
	maxReadSize  = 1 << 20  // of incoming mail; the rest is discarded
	maxKeptSize  = 16 << 10 // of a message for the operator
	maxMIMEDepth = 5
	maxInboxSize = 200 // messages on the operator's page
)

// roleMailboxes exist besides the return paths. RFC 5321, section 4.5.1, requires the first, and
// RFC 2142 the second. The third is for feedback loops.
var roleMailboxes = []string{"postmaster", "abuse", "complaints"}

// newMX returns the SMTP server that the pool's MX record names.
func (h *helpdesk) newMX() *smtp.Server {
	s := smtp.NewServer(smtp.BackendFunc(func(*smtp.Conn) (smtp.Session, error) { return &mxSession{h: h}, nil }))
	s.Domain = h.bounceDomain
	s.MaxRecipients = 1
	s.MaxLineLength = maxReadSize // a returned message may have lost its line breaks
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
	if _, ok := s.h.db.verifyToken("report", mailbox); !ok && !slices.Contains(roleMailboxes, mailbox) {
		return &smtp.SMTPError{Code: 550, EnhancedCode: smtp.EnhancedCode{5, 1, 1}, Message: "No such mailbox"}
	}
	s.mailbox = mailbox
	return nil
}

func (s *mxSession) Data(r io.Reader) error {
	raw, err := io.ReadAll(io.LimitReader(r, maxReadSize))
	if err != nil {
		return err
	}
	if err := s.h.receive(s.mailbox, string(raw)); err != nil {
		logError("receive mail", err)
		return &smtp.SMTPError{Code: 451, Message: "Try again later"}
	}
	return nil
}

// receive handles a report about one of our messages, and passes all other mail to the operator.
func (h *helpdesk) receive(mailbox, raw string) error {
	verdict, text := parseMail(raw)
	token := mailbox
	if slices.Contains(roleMailboxes, mailbox) {
		token = findField(tokenField, text)
	}
	id, ok := h.db.verifyToken("report", token)
	if !ok || verdict == "" {
		return h.keepForOperator(mailbox, text)
	}
	slog.Info("report", "message", id, "verdict", verdict)
	if kind := classify(verdict); kind != "" {
		return h.countReport(kind, id)
	}
	return nil
}

// keepForOperator logs a message, and puts it on the operator's page. It sends no mail, because
// that would sign strangers' text, and could start a loop.
func (h *helpdesk) keepForOperator(mailbox, text string) error {
	text = text[:min(len(text), maxKeptSize)]
	slog.Info("mail for the operator", "to", mailbox, "text", text)
	return h.db.update(func(tx *txn) error {
		if keys := inbox.keys(tx); len(keys) >= maxInboxSize {
			inbox.delete(tx, keys[0])
		}
		inbox.put(tx, fmt.Sprintf("%s to %s (%s)", time.Now().UTC().Format(time.DateTime), mailbox, newID()), text)
		return nil
	})
}

// parseMail returns the verdict of a report, or "", and the decoded text of any mail. A verdict is
// the action and status of a bounce (RFC 3464), such as "failed 5.1.1", or the type of a complaint
// (RFC 5965). Real reports are often cut short or malformed, so it uses whatever it can read.
func parseMail(raw string) (verdict, text string) {
	entity, _ := message.Read(strings.NewReader(raw))
	if entity == nil {
		return "", raw
	}
	var bodies []string
	var isDamaged bool
	// Walk does not enter the returned message, in which a customer could have put any verdict.
	err := entity.Walk(func(path []int, part *message.Entity, _ error) error {
		if len(path) > maxMIMEDepth {
			return errors.New("parts are nested too deeply")
		}
		mediaType, _, _ := part.Header.ContentType()
		if strings.HasPrefix(mediaType, "multipart/") {
			return nil
		}
		data, err := io.ReadAll(part.Body)
		isDamaged = isDamaged || err != nil
		bodies = append(bodies, string(data))
		verdict = cmp.Or(verdict, findVerdict(mediaType, string(data)))
		return nil
	})
	if err != nil || isDamaged || len(bodies) == 0 {
		bodies = append(bodies, raw) // the operator or the search for a token may need the rest
	}
	subject, _ := entity.Header.Text("Subject")
	// A complaint repeats the customer's subject, whose encoded words could hide a line with a false token.
	header := fmt.Sprintf("From: %s\nSubject: %q\n\n", entity.Header.Get("From"), subject)
	return verdict, header + strings.Join(bodies, "\n")
}

func findVerdict(mediaType, body string) string {
	switch mediaType {
	case "message/delivery-status", "message/global-delivery-status":
		if action, status := findField(actionField, body), findField(statusField, body); action != "" && status != "" {
			return action + " " + status
		}
	case "message/feedback-report":
		return findField(feedbackTypeField, body)
	}
	return ""
}

var (
	actionField       = fieldPattern("Action")
	statusField       = fieldPattern("Status")
	feedbackTypeField = fieldPattern("Feedback-Type")
	tokenField        = fieldPattern(tokenHeader)
)

func fieldPattern(name string) *regexp.Regexp {
	return regexp.MustCompile(`(?im)^` + name + ` *:\s*([\w.-]{1,64})`)
}

// findField returns the first word of the first such field in text, in lower case, or "".
func findField(field *regexp.Regexp, text string) string {
	if match := field.FindStringSubmatch(text); match != nil {
		return strings.ToLower(match[1])
	}
	return ""
}
