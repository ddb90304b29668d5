package main

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"strings"
	"time"

	"github.com/emersion/go-message/mail"
	"github.com/emersion/go-smtp"

	"authd/api"
)

const (
	day            = 24 * time.Hour
	maxQueueTime   = 5 * day
	maxQueued      = 1000 // messages of one customer
	maxConnections = 16   // to the mail server
)

// An email is a message in the queue. Its From address is chosen only when it is sent.
type email struct {
	ID, Tenant        string
	To, Subject, Body string
	QueuedAt          time.Time
}

// A refusal is an error that a retry does not fix. Users may see it.
type refusal string

func (r refusal) Error() string { return string(r) }

// checkAllowed returns a refusal if c must not write to the given address.
func checkAllowed(tx *txn, c customer, to string) error {
	if c.Standing != active {
		return refusal("this account is suspended")
	}
	if kind, ok := suppressed.get(tx, suppressionKey(c.ID, to)); ok {
		return refusal(fmt.Sprintf("%s is suppressed after a %s", to, kind))
	}
	return nil
}

// enqueue stores a message, which is sent once tx is committed.
func (h *helpdesk) enqueue(tx *txn, tenant, to, subject, body string) error {
	c, _ := customers.get(tx, tenant)
	if err := checkAllowed(tx, c, to); err != nil {
		return err
	}
	if c.Queued >= maxQueued && tenant != h.ownTenant {
		return refusal("too many messages are waiting")
	}
	c.Queued++
	customers.put(tx, tenant, c)
	m := email{ID: newID(), Tenant: tenant, To: to, Subject: subject, Body: body, QueuedAt: time.Now()}
	queue.put(tx, m.ID, m)
	receipts.put(tx, m.ID, receipt{Tenant: tenant, To: to, Expires: time.Now().Add(receiptLifetime)})
	h.startDelivery(tx, m)
	return nil
}

// startDelivery gives m a job of its own, so that no message waits for another. A crash just after
// the mail server has accepted m sends it twice, with the same Message-ID.
func (h *helpdesk) startDelivery(tx *txn, m email) {
	h.startJob(tx, "message "+m.ID, func() error {
		err := h.send(m)
		_, isRefused := errors.AsType[refusal](err)
		if err != nil && !isRefused && time.Since(m.QueuedAt) < maxQueueTime {
			return err
		}
		// Retrying after a database error would send the message again and again.
		logError("dequeue "+m.ID, h.db.update(func(tx *txn) error {
			c, _ := customers.get(tx, m.Tenant)
			c.Queued--
			if err == nil {
				c.Sent++
			} else {
				c.Failed++
				slog.Warn("message "+m.ID+" failed", "err", err)
			}
			customers.put(tx, c.ID, c)
			queue.delete(tx, m.ID)
			return nil
		}))
		return nil
	})
}

// send makes one attempt to send m as authd advises.
func (h *helpdesk) send(m email) error {
	var c customer
	err := h.db.view(func(tx *txn) error {
		c, _ = customers.get(tx, m.Tenant)
		return checkAllowed(tx, c, m.To)
	})
	if err != nil {
		return err
	}
	sender, err := h.senders.get(h.ctx, c, false)
	if err != nil {
		return err
	}

	var header mail.Header
	from := &mail.Address{Name: c.Name, Address: c.Address}
	switch sender.Action {
	case api.ActionSend:
	case api.ActionFallback:
		// This is safe only because the customer has confirmed the address.
		header.SetAddressList("Reply-To", []*mail.Address{from})
		from = &mail.Address{Name: c.Name + " via " + platformName, Address: *sender.FallbackAddress}
	case api.ActionReject:
		return refusal(sender.Problem.Text())
	default:
		return errors.New(sender.Problem.Text())
	}
	bounceDomain := h.bounceDomain
	if sender.ReturnPathDomain != nil {
		bounceDomain = *sender.ReturnPathDomain
	}
	// The token stays out of Message-ID, which replies pass on to other people.
	token := h.db.token("report", m.ID)
	header.Set(tokenHeader, token)
	header.SetMessageID(m.ID + "@" + h.bounceDomain)
	header.SetAddressList("From", []*mail.Address{from})
	text, err := compose(header, m)
	if err != nil {
		return err
	}
	h.connections <- struct{}{}
	defer func() { <-h.connections }()
	if err := h.ctx.Err(); err != nil {
		return err
	}
	return h.relay(token+"@"+bounceDomain, m.To, text)
}

// compose encodes m in short lines of ASCII, which mail servers do not change after signing.
func compose(header mail.Header, m email) ([]byte, error) {
	header.SetAddressList("To", []*mail.Address{{Address: m.To}})
	header.SetSubject(m.Subject)
	header.SetDate(m.QueuedAt)
	header.SetContentType("text/plain", map[string]string{"charset": "utf-8"})
	var text bytes.Buffer
	w, err := mail.CreateSingleInlineWriter(&text, header)
	if err != nil {
		return nil, err
	}
	_, err = io.WriteString(w, m.Body+"\n")
	err = errors.Join(err, w.Close())
	return text.Bytes(), err
}

// submit passes a message to the SMTP server at addr.
func submit(addr, from, to string, text []byte) error {
	client, err := smtp.Dial(addr)
	if err != nil {
		return err
	}
	defer client.Close()
	err = client.SendMail(from, []string{to}, bytes.NewReader(text))
	if reply, ok := errors.AsType[*smtp.SMTPError](err); ok && !reply.Temporary() {
		return refusal(reply.Error())
	}
	if err == nil {
		_ = client.Quit() // the server has already accepted the message
	}
	return err
}

func domainOf(address string) string { return address[strings.LastIndex(address, "@")+1:] }
