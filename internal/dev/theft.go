package dev

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"authd/api"
	"authd/keys"
)

// Somebody breaks into the mail server of authd dev, and copies a key. Receivers believe the mail that the thief signs, until the
// platform replaces the key.

// theft is a key that somebody copied.
type keyTheft struct {
	from           string
	key            api.SigningKey
	windowReported bool // the visitor has read until when receivers believe the thief
	rejected       bool // no receiver believes the thief any more
}

// stolenKey is what the visitor reads after a theft.
const stolenKeyText = `This is the private key %s of %s:

%s

A thief signs mail with it now, and receivers believe that it is the customer's. Replace the key:
  %s`

// keptKey is what the visitor reads if the keys stay on the nodes.
const noKeyToStealText = `The mail server has no private key: not on its disk, and not in its memory. The thief has its access token.
Once you revoke that, nodes sign nothing more for it:
  authd token list; authd token revoke ID`

// steal is for the visitor.
func (d *localCluster) simulateKeyTheft(ctx context.Context) (string, error) {
	if d.mail == nil || d.examples {
		return "", errors.New("no mail is sent, so there is no key to steal")
	}
	return d.mail.stealKey(ctx, theftVictim.fromDomain())
}

// steal copies the key that signs for a customer now.
func (s *mailServer) stealKey(ctx context.Context, from string) (text string, err error) {
	s.mu.Lock()
	victim := s.senders[from]
	s.mu.Unlock()
	if victim == nil {
		return "", fmt.Errorf("no mail is sent From: %s, so there is no key to steal", from)
	}
	key, err := s.signingKey(ctx, victim)
	if err != nil {
		return "", err
	}
	if key.Key == "" {
		s.screen.printEvent("%s: a thief has the mail server's disk and memory, and finds no key", from)
		return noKeyToStealText, nil
	}
	s.mu.Lock()
	s.stolenKey = &keyTheft{from: from, key: key}
	s.mu.Unlock()
	s.screen.printEvent("%s: a thief has the key %s, and signs mail with it", from, key.Selector)
	return fmt.Sprintf(stolenKeyText, key.Selector, from, strings.TrimSpace(string(key.Key)), emergencyRotateCommand(key.Domain)), nil
}

// forge sends a message of the thief's.
func (s *mailServer) sendForgedMessage(ctx context.Context, t *keyTheft) {
	message, err := s.buildSignedMessage(t.from, t.key)
	if err == nil {
		err = s.receiver.verify(ctx, message)
	}
	switch {
	case ctx.Err() != nil || s.receiver.unreachable: // nobody knows
		return
	case err == nil:
		s.screen.addCounts(mailCounts{forgedAccepted: 1})
		if !t.windowReported {
			t.windowReported = s.reportExposureWindow(ctx, t)
		}
		return
	}
	s.screen.addCounts(mailCounts{forgedRejected: 1})
	if !t.rejected {
		s.screen.printEvent("%s: receivers refuse the thief's mail from now on. Some may have the stolen key in their caches, until %s at the latest",
			t.from, time.Now().Add(keys.TTLLong*time.Second).Format(time.TimeOnly))
	}
	t.rejected = true
}

// tellUntil says why receivers still believe the thief after the key was replaced, and until when.
func (s *mailServer) reportExposureWindow(ctx context.Context, t *keyTheft) bool {
	d, err := s.admin.Domain(ctx, t.key.Domain)
	i := slices.IndexFunc(d.Keys, func(k api.Key) bool { return k.Selector == t.key.Selector && k.Stage == "retired" && k.DueAt != nil })
	if err != nil || i < 0 {
		return false
	}
	if due := d.Keys[i].DueAt.Local(); time.Until(due) < time.Hour {
		s.screen.printEvent("%s: receivers believe the thief until authd revokes the stolen key: when all mail servers have the new one, and at %s at the latest",
			t.from, due.Format(time.TimeOnly))
	} else {
		s.screen.printEvent("%s: receivers believe the thief until %s, because an ordinary rotation leaves the old key in DNS. Revoke it:  %s",
			t.from, due.Format(time.DateOnly), revokeKeyCommand(t.key.Domain, t.key.Selector))
	}
	return true
}
