package main

import (
	"bytes"
	"context"
	"crypto"
	"crypto/ed25519"
	"crypto/x509"
	"encoding/base64"
	"encoding/json"
	"encoding/pem"
	"fmt"
	"net/http"
	"strings"
	"sync"
	"time"

	"github.com/emersion/go-msgauth/dkim"

	"authd/api"
)

// An apiDomain is a domain as the API returns it.
type apiDomain struct {
	ID      string          `json:"id"`
	State   api.DomainState `json:"state"`
	Keys    []api.Key       `json:"keys"`
	Records []apiRecord     `json:"records"`
}

// selectorInStage returns the selector of the domain's first key in the given stage, or "".
func selectorInStage(v *apiDomain, stage api.KeyStage) string {
	for _, k := range v.Keys {
		if k.Stage == stage {
			return k.Selector
		}
	}
	return ""
}

// An apiRecord is a DNS record that the API asks the customer to add.
type apiRecord struct {
	Name  string `json:"name"`
	Type  string `json:"type"`
	Value string `json:"value"`
}

// ownerFQDN returns the record's fully qualified name.
func (r apiRecord) ownerFQDN() string { return fqdn(r.Name) }

// A signedMail is a DKIM-signed message that must verify until a deadline.
type signedMail struct {
	selector, fingerprint string
	text                  []byte
	keyFetchedAt          time.Time // when the signing key was requested
	mustVerifyUntil       time.Time // the message must verify until then
	finalCheckDone        bool
}

// A watchedDomain is a domain whose mail is signed and verified at every key transition.
type watchedDomain struct {
	name, id     string
	customer     *customerZone
	cnameTargets map[string]string // targets of the customer's CNAME records, by owner

	mu                        sync.Mutex            // serializes checks and guards the following fields
	latestMailByKey           map[string]signedMail // by fingerprint
	scheduledChecks           map[string]bool       // queued checks that precede a key step or a mail's expiry
	keyRecordNames            map[string]bool       // DNS names of the slots that have had keys
	unconfirmedKeyRecordNames []string              // DNS names of standby keys that a cache lacks
	lastDeliveredSelector     string                // first selector in the latest response to a signer
}

// keyRecordName returns the name at which a receiver finds the selector's TXT record, after
// following the customer's CNAME if there is one.
func (wd *watchedDomain) keyRecordName(selector string) string {
	name := selector + "._domainkey." + wd.name + "."
	if target, ok := wd.cnameTargets[name]; ok {
		return target
	}
	return name
}

func fqdn(name string) string { return strings.TrimSuffix(name, ".") + "." }

// checkDomainAtTransition checks a domain at a transition of the given kind. Mail signed earlier
// must still verify, and so must mail signed now. If before is set, the transition has not happened
// yet.
func (l *lifecycleTest) checkDomainAtTransition(ctx context.Context, wd *watchedDomain, kind string, before bool) {
	wd.mu.Lock()
	defer wd.mu.Unlock()
	if kind == transitionMailExpiry {
		l.checkExpiringMail(wd)
		return
	}
	keys, err := l.fetchKeys(ctx, wd.id)
	if err != nil {
		l.countSkippedCheck("a domain could not be read")
	}
	l.fillCaches(wd, keys)
	l.checkExpiringMail(wd)
	for _, m := range wd.latestMailByKey {
		l.verifyViaNodesAndCaches(wd, m, kind, true)
	}
	for _, m := range l.signWithActiveKeys(ctx, wd, kind) {
		l.verifyViaNodesAndCaches(wd, m, kind, before)
		wd.latestMailByKey[m.fingerprint] = m
	}
	l.scheduleChecks(wd, keys)
}

// fillCaches makes the caches store answers that may be stale later. The caller must hold wd.mu.
func (l *lifecycleTest) fillCaches(wd *watchedDomain, keys []api.KeyDetails) {
	standbys := map[string]string{}
	for _, k := range keys {
		name := wd.keyRecordName(k.Selector)
		wd.keyRecordNames[name] = true
		if k.Stage == api.KeyStandby {
			standbys[name] = k.PublicKey
		}
	}
	wd.unconfirmedKeyRecordNames = nil
	for name := range wd.keyRecordNames {
		isConfirmed := true
		for _, c := range l.resolverCaches {
			text, _ := c.lookup(name)
			isConfirmed = isConfirmed && text == standbys[name]
		}
		if standbys[name] != "" && !isConfirmed {
			wd.unconfirmedKeyRecordNames = append(wd.unconfirmedKeyRecordNames, name)
		}
	}
}

// checkExpiringMail verifies mail that is about to expire one last time, and drops mail that has
// expired or whose key was revoked after a leak. The caller must hold wd.mu.
func (l *lifecycleTest) checkExpiringMail(wd *watchedDomain) {
	for p, m := range wd.latestMailByKey {
		l.mu.Lock()
		h := l.history(wd.id)
		k := h.key(m.fingerprint)
		isVoid := !k.revokedAt.IsZero() && h.mayHaveLeaked(k)
		if !k.retiredAt.IsZero() && k.retiredAt.Before(m.keyFetchedAt) {
			// The node's data was old, which shortens the lease. Its reply gives the age in real time.
			m.mustVerifyUntil = k.retiredAt.Add(signerLease + transitPeriod)
			wd.latestMailByKey[p] = m
		}
		l.mu.Unlock()
		switch remaining := l.clock.realTimeUntil(m.mustVerifyUntil); {
		case isVoid:
			delete(wd.latestMailByKey, p)
		case remaining <= 0:
			if !m.finalCheckDone {
				l.countSkippedCheck("mails whose rights ended before the last check came")
			}
			delete(wd.latestMailByKey, p)
		case remaining < 2*preMailExpiryCheckLead && !m.finalCheckDone:
			l.verifyViaNodesAndCaches(wd, m, transitionMailExpiry, true)
			m.finalCheckDone = true
			wd.latestMailByKey[p] = m
		}
	}
}

// These intervals are in real time. A mail is verified for the last time preMailExpiryCheckLead
// before it expires, and a domain is checked preKeyStepCheckLead before a key step is due.
const (
	preMailExpiryCheckLead = 150 * time.Millisecond
	preKeyStepCheckLead    = 120 * time.Millisecond
	idleCheckInterval      = 10 * time.Second
)

// scheduleChecks queues the domain's next idle check, and the checks before upcoming key steps and
// mail expiries. The caller must hold wd.mu.
func (l *lifecycleTest) scheduleChecks(wd *watchedDomain, keys []api.KeyDetails) {
	now := time.Now()
	l.upcomingChecks.add(now.Add(idleCheckInterval), wd, transitionNone, false)
	for p, m := range wd.latestMailByKey {
		id := fmt.Sprint("end", p, m.mustVerifyUntil.UnixNano())
		d := l.clock.realTimeUntil(m.mustVerifyUntil) - preMailExpiryCheckLead
		if d < idleCheckInterval && !wd.scheduledChecks[id] {
			wd.scheduledChecks[id] = true
			l.upcomingChecks.add(now.Add(d), wd, transitionMailExpiry, true)
		}
	}
	for _, k := range keys {
		if k.Until == nil || k.Stage == api.KeyStandby || k.Leaked {
			continue
		}
		kind := transitionScheduledSwitch
		if k.Stage == api.KeyRetired {
			kind = transitionScheduledRevoke
		}
		id := fmt.Sprint(k.Selector, k.Stage, k.Since.Unix())
		d := l.clock.realTimeUntil(*k.Until) - preKeyStepCheckLead
		if d > 0 && d < idleCheckInterval && !wd.scheduledChecks[id] {
			wd.scheduledChecks[id] = true
			l.upcomingChecks.add(now.Add(d), wd, kind, true)
		}
	}
}

// signWithActiveKeys fetches the domain's signing keys from a random node, and signs one message
// with each.
func (l *lifecycleTest) signWithActiveKeys(ctx context.Context, wd *watchedDomain, kind string) (signed []signedMail) {
	n := l.randomNode()
	ctx, cancel := context.WithTimeout(ctx, 2*time.Second)
	defer cancel()
	keyFetchedAt := l.clock.now()
	r, err := l.cluster.request(ctx, n, http.MethodGet, "/v1/dkim/"+wd.name, nil, nil)
	if err != nil || r.status != http.StatusOK {
		l.countSkippedCheck("a signer got no answer")
		return nil
	}
	var doc struct {
		Data struct {
			Selectors []struct {
				Selector    string `json:"selector"`
				Key         string `json:"key"`
				Fingerprint string `json:"fingerprint"`
			} `json:"selectors"`
			Unverifiable bool `json:"unverifiable"`
		} `json:"data"`
	}
	err = json.Unmarshal(r.body, &doc)
	if err == nil && len(doc.Data.Selectors) == 0 && l.domainStateMayBeLost(wd.customer) {
		return nil
	}
	if err != nil || len(doc.Data.Selectors) == 0 {
		l.mu.Lock()
		defer l.mu.Unlock()
		l.failures = append(l.failures, mailFailure{
			domainID: wd.id, start: keyFetchedAt, end: l.clock.now(), kind: kind,
			description: fmt.Sprintf("%s returned no signing key: %s", n.id(), r.body),
		})
		return nil
	}
	var selectors []string
	for _, k := range doc.Data.Selectors {
		selectors = append(selectors, k.Selector)
		m := signedMail{selector: k.Selector, fingerprint: k.Fingerprint, keyFetchedAt: keyFetchedAt}
		m.mustVerifyUntil = keyFetchedAt.Add(signerLease + transitPeriod)
		if m.text, err = signMessage(wd.name, k.Selector, k.Key); err != nil {
			l.mu.Lock()
			l.reportProblemLocked("%s: sign with %s from %s: %v", wd.name, k.Selector, n.id(), err)
			l.stats(kind).failedVerifications++
			l.mu.Unlock()
			continue
		}
		signed = append(signed, m)
	}
	l.checkKeyPublished(wd, n, selectors, doc.Data.Unverifiable, kind)
	return signed
}

// signMessage returns a test message with a DKIM signature. The key is an RSA key in PEM or an
// Ed25519 seed in base64.
func signMessage(domain, selector, key string) ([]byte, error) {
	var private crypto.Signer
	if block, _ := pem.Decode([]byte(key)); block != nil {
		parsed, err := x509.ParsePKCS8PrivateKey(block.Bytes)
		if err != nil {
			return nil, err
		}
		private = parsed.(crypto.Signer)
	} else {
		seed, err := base64.StdEncoding.DecodeString(key)
		if err != nil {
			return nil, fmt.Errorf("key is neither PEM nor an Ed25519 seed: %w", err)
		}
		if len(seed) != ed25519.SeedSize {
			return nil, fmt.Errorf("seed of Ed25519 key has %d bytes, want %d", len(seed), ed25519.SeedSize)
		}
		private = ed25519.NewKeyFromSeed(seed)
	}
	text := fmt.Sprintf("From: Shop <news@%[1]s>\r\nTo: someone@example.test\r\nSubject: Your order\r\n"+
		"Date: Thu, 1 Jan 2026 00:00:00 +0000\r\nMessage-ID: <1@%[1]s>\r\n\r\nThank you.\r\n", domain)
	var out bytes.Buffer
	err := dkim.Sign(&out, strings.NewReader(text), &dkim.SignOptions{
		Domain: domain, Selector: selector, Signer: private, Hash: crypto.SHA256,
		HeaderCanonicalization: dkim.CanonicalizationRelaxed, BodyCanonicalization: dkim.CanonicalizationRelaxed,
	})
	return out.Bytes(), err
}

// verifyViaNodesAndCaches verifies m with the key record from every node and from every cache. It
// skips those that do not answer.
func (l *lifecycleTest) verifyViaNodesAndCaches(wd *watchedDomain, m signedMail, kind string, before bool) {
	name := wd.keyRecordName(m.selector)
	errorsByRecord := map[string]error{} // most answers are the same
	for i, c := range l.resolverCaches {
		start := l.clock.now()
		var records []string
		if direct, err := queryTXT(c.upstreamNode, name); err == nil {
			c.store(name, direct, start)
			records = append(records, direct.text)
		}
		if cached, ok := c.answerAt(name, start); ok {
			records = append(records, cached)
		}
		end := l.clock.now()
		if !end.Before(m.mustVerifyUntil) {
			return
		}
		for _, record := range records {
			err, ok := errorsByRecord[record]
			if !ok {
				err = verifyDKIM(m.text, record)
				errorsByRecord[record] = err
			}
			if err == nil {
				l.countVerifiedMail(wd, m, i, kind, before)
				continue
			}
			f := mailFailure{
				domainID:    wd.id,
				fingerprint: m.fingerprint,
				nodeIndex:   i,
				start:       start,
				end:         end,
				kind:        kind,
			}
			f.description = fmt.Sprintf("mail signed at %s with %s: %v; the cache of node-%d has %s",
				m.keyFetchedAt.UTC(), m.selector, err, c.upstreamNode, c.describe(name))
			l.mu.Lock()
			l.failures = append(l.failures, f)
			l.mu.Unlock()
		}
	}
}

func (l *lifecycleTest) countVerifiedMail(wd *watchedDomain, m signedMail, nodeIndex int, kind string, before bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if k := l.history(wd.id).key(m.fingerprint); k.firstVerifiedAt[nodeIndex].IsZero() {
		k.firstVerifiedAt[nodeIndex] = l.clock.now()
	}
	if before {
		l.stats(kind).checksOfEarlierMail++
	} else {
		l.stats(kind).checksOfLaterMail++
	}
}

// verifyDKIM verifies the single DKIM signature of message against a key record.
func verifyDKIM(message []byte, record string) error {
	results, err := dkim.VerifyWithOptions(bytes.NewReader(message), &dkim.VerifyOptions{
		LookupTXT: func(string) ([]string, error) {
			if record == "" {
				return nil, errNoRecord
			}
			return []string{record}, nil
		},
	})
	switch {
	case err != nil:
		return err
	case len(results) != 1:
		return fmt.Errorf("got %d signatures, want 1", len(results))
	}
	return results[0].Err
}

// errNoRecord is the lookup error for a missing key record.
var errNoRecord = fmt.Errorf("no such record")
