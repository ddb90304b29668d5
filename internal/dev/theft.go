package dev

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"authd/api"
)

// This file simulates an attacker who breaks into the mail server and copies a private key.
// Receivers accept the attacker's mail until the key is revoked.

// A keyTheft is the state of a simulated theft of a private key.
type keyTheft struct {
	fromDomain            string
	key                   api.SigningKey
	exposureWindowPrinted bool // the user has been told how long forged mail will verify
	forgedMailRejected    bool // forged mail no longer verifies
}

// stolenKeyText is the format string for the reply to a successful theft.
const stolenKeyText = `This is the private key %s of %s:

%s

An attacker now signs forged mail with it, and receivers accept that mail as the customer's. Replace the key:
  %s`

// noKeyToStealText is the reply to a theft when the private keys stay on the nodes.
const noKeyToStealText = `The mail server has no private key on disk or in memory.
The attacker has only its access token.
Revoke the token, and the nodes stop signing for it:
  authd token list; authd token revoke ID`

// simulateKeyTheft steals the key of theftVictim, and returns the text to show to the user.
func (lc *localCluster) simulateKeyTheft(ctx context.Context) (string, error) {
	if lc.mailServer == nil || lc.hasExamples {
		return "", errors.New("this cluster sends no mail, so there is no key to steal")
	}
	return lc.mailServer.stealKey(ctx, theftVictim.fromDomain())
}

// stealKey copies the active key of a From domain, so that the mail server starts to send forged
// mail with it. It returns the text to show to the user.
func (s *mailServer) stealKey(ctx context.Context, from string) (text string, err error) {
	s.mu.Lock()
	victim := s.senders[from]
	s.mu.Unlock()
	if victim == nil {
		return "", fmt.Errorf("no mail is sent from %s, so there is no key to steal", from)
	}
	key, err := s.signingKey(ctx, victim)
	if err != nil {
		return "", err
	}
	if key.PrivateKey == "" {
		s.display.printEvent("%s: an attacker copied the mail server's disk and memory, but found no key", from)
		return noKeyToStealText, nil
	}
	s.mu.Lock()
	s.stolenKey = &keyTheft{fromDomain: from, key: key}
	s.mu.Unlock()
	s.display.printEvent("%s: an attacker stole key %s and is signing forged mail with it", from, key.Selector)
	return fmt.Sprintf(stolenKeyText, key.Selector, from, strings.TrimSpace(string(key.PrivateKey)),
		emergencyRotateCommand(key.Domain)), nil
}

// sendForgedMessage signs a message with the stolen key, and counts whether the receiver accepts
// it.
func (s *mailServer) sendForgedMessage(ctx context.Context, t *keyTheft) {
	message, err := s.buildSignedMessage(t.fromDomain, t.key)
	if err == nil {
		err = s.receiver.verify(ctx, message)
	}
	switch {
	case ctx.Err() != nil || s.receiver.lastQueryUnanswered: // the outcome is unknown
		return
	case err == nil:
		s.display.addCounts(mailCounts{forgedAccepted: 1})
		if !t.exposureWindowPrinted {
			t.exposureWindowPrinted = s.reportExposureWindow(ctx, t)
		}
		return
	}
	s.display.addCounts(mailCounts{forgedRejected: 1})
	if !t.forgedMailRejected {
		s.display.printEvent("%s: receivers now reject the forged mail. Real ones may cache the key for an hour",
			t.fromDomain)
	}
	t.forgedMailRejected = true
}

// reportExposureWindow prints why and for how long a stolen key still verifies after it was
// retired. It reports whether it printed anything. While the key is still active, it prints
// nothing.
func (s *mailServer) reportExposureWindow(ctx context.Context, t *keyTheft) bool {
	d, err := s.adminClient.GetDomainDetails(ctx, t.key.Domain)
	i := slices.IndexFunc(d.Keys, func(k api.KeyDetails) bool {
		return k.Selector == t.key.Selector && k.Stage == api.KeyRetired && k.Until != nil
	})
	if err != nil || i < 0 {
		return false
	}
	text := "receivers accept forged mail until the stolen key is revoked at "
	text += d.Keys[i].Until.Local().Format(time.TimeOnly)
	if !d.Keys[i].Leaked {
		text += ", because a normal rotation leaves the old key in DNS. To revoke it sooner, run:  "
		text += emergencyRotateCommand(t.key.Domain)
	}
	s.display.printEvent("%s: %s", t.fromDomain, text)
	return true
}
