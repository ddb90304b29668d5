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
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/emersion/go-msgauth/dkim"

	"authd/api"
)

// An apiDKIMKey is a DKIM key as the API returns it.
type apiDKIMKey struct {
	ID          uint32       `json:"id"`
	Selector    string       `json:"selector"`
	Stage       api.KeyStage `json:"stage"`
	PublicKey   string       `json:"public_key"`
	ReadyAt     *time.Time   `json:"can_activate_at"`
	NextStepAt  *time.Time   `json:"next_step_due_at"`
	NextStep    api.KeyStep  `json:"next_step"`
	CreatedAt   time.Time    `json:"created_at"`
	ActivatedAt *time.Time   `json:"activated_at"`
}

// An apiDomain is a domain as the API returns it.
type apiDomain struct {
	ID      string          `json:"id"`
	State   api.DomainState `json:"state"`
	Keys    []apiDKIMKey    `json:"keys"`
	Records []apiRecord     `json:"records"`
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
	selector, publicKey   string // publicKey is the key's p= tag
	text                  []byte
	keyFetchedAt          time.Time // when the signing key was requested
	mustVerifyUntil       time.Time // the message must verify until then
	finalCheckDone        bool
	keyMarkedUnverifiable bool // the node marked the key as unverifiable
}

// A watchedDomain is a domain whose mail is signed and verified at every key transition.
type watchedDomain struct {
	name, id              string
	usesSlots             bool
	customer              *customerZone
	allowRevocation       bool            // the test may request the revocation of its keys
	initiallyActiveKeyIDs map[uint32]bool // IDs of keys that were active from the start, and never standby

	mu                        sync.Mutex            // serializes checks and guards the following fields
	cnameTargets              map[string]string     // targets of the customer's CNAME records, by owner
	latestMailByPublicKey     map[string]signedMail // the latest mail signed with each key, by p= tag
	checkedActivations        map[string]bool
	scheduledChecks           map[string]bool // queued checks that precede a key step or a mail's expiry
	keyRecordNames            []string        // DNS names of its keys
	unconfirmedKeyRecordNames []string        // DNS names of unconfirmed standby keys
	possiblyRevokedKeys       map[string]bool // p= tags of keys that the test's requests may have revoked
	lastDeliveredSelector     string          // first selector in the latest response to a signer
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

// updateKeyRecordNames updates the DNS names of the domain's keys from an API response.
func (wd *watchedDomain) updateKeyRecordNames(v *apiDomain) {
	if wd.usesSlots && len(wd.cnameTargets) == 0 {
		wd.cnameTargets = map[string]string{}
		for _, r := range v.Records {
			if r.Type == "CNAME" {
				wd.cnameTargets[r.ownerFQDN()] = fqdn(r.Value)
			}
		}
	}
	wd.keyRecordNames = wd.keyRecordNames[:0]
	wd.unconfirmedKeyRecordNames = nil
	for _, k := range v.Keys {
		name := wd.keyRecordName(k.Selector)
		wd.keyRecordNames = append(wd.keyRecordNames, name)
		if k.Stage == api.KeyStandby && k.ReadyAt == nil {
			wd.unconfirmedKeyRecordNames = append(wd.unconfirmedKeyRecordNames, name)
		}
	}
}

func fqdn(name string) string { return strings.TrimSuffix(name, ".") + "." }

// publicKeyTag returns the value of the p= tag in a DKIM key record.
func publicKeyTag(payload string) string {
	_, p, _ := strings.Cut(payload, "p=")
	return p
}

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
	v, err := l.fetchDomain(ctx, wd.id)
	if err == nil {
		wd.updateKeyRecordNames(v)
		for _, k := range v.Keys {
			l.checkActivationNotEarly(wd, &k, kind)
		}
	} else {
		l.countSkippedCheck("a domain could not be read")
	}
	for _, name := range wd.keyRecordNames {
		for _, c := range l.resolverCaches {
			_, _ = c.refresh(name) // cache an answer that may be stale later
		}
	}
	l.checkExpiringMail(wd)
	for _, m := range wd.latestMailByPublicKey {
		l.verifyViaNodesAndCaches(wd, m, kind, true)
	}
	for _, m := range l.signWithActiveKeys(ctx, wd, kind) {
		l.verifyViaNodesAndCaches(wd, m, kind, before)
		if old, ok := wd.latestMailByPublicKey[m.publicKey]; !ok || old.keyMarkedUnverifiable || !m.keyMarkedUnverifiable {
			wd.latestMailByPublicKey[m.publicKey] = m
		}
	}
	l.scheduleChecks(wd, v)
}

// checkExpiringMail verifies mail that is about to expire one last time, and drops mail that has
// expired. The caller must hold wd.mu.
func (l *lifecycleTest) checkExpiringMail(wd *watchedDomain) {
	for p, m := range wd.latestMailByPublicKey {
		switch remaining := l.clock.realTimeUntil(m.mustVerifyUntil); {
		case remaining <= 0:
			if !m.finalCheckDone {
				l.countSkippedCheck("mails whose rights ended before the last check came")
			}
			delete(wd.latestMailByPublicKey, p)
		case remaining < 2*preMailExpiryCheckLead && !m.finalCheckDone:
			l.verifyViaNodesAndCaches(wd, m, transitionMailExpiry, true)
			m.finalCheckDone = true
			wd.latestMailByPublicKey[p] = m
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
func (l *lifecycleTest) scheduleChecks(wd *watchedDomain, v *apiDomain) {
	now := time.Now()
	l.upcomingChecks.add(now.Add(idleCheckInterval), wd, transitionNone, false)
	for p, m := range wd.latestMailByPublicKey {
		id := fmt.Sprint("end", p, m.mustVerifyUntil.UnixNano())
		if d := l.clock.realTimeUntil(m.mustVerifyUntil) - preMailExpiryCheckLead; d < idleCheckInterval && !wd.scheduledChecks[id] {
			wd.scheduledChecks[id] = true
			l.upcomingChecks.add(now.Add(d), wd, transitionMailExpiry, true)
		}
	}
	if v == nil {
		return
	}
	for _, k := range v.Keys {
		if k.NextStepAt == nil || k.NextStep == "" || k.NextStep == api.StepConfirm {
			continue
		}
		id := fmt.Sprint(k.ID, k.NextStep, k.NextStepAt.Unix())
		if d := l.clock.realTimeUntil(*k.NextStepAt) - preKeyStepCheckLead; d > 0 && d < idleCheckInterval && !wd.scheduledChecks[id] {
			wd.scheduledChecks[id] = true
			l.upcomingChecks.add(now.Add(d), wd, transitionForStep(k.NextStep, wd.usesSlots), true)
		}
	}
}

// checkActivationNotEarly checks that an active key was not activated before it was ready, and that
// no cache held a different record at that moment. It checks each activation once.
func (l *lifecycleTest) checkActivationNotEarly(wd *watchedDomain, k *apiDKIMKey, kind string) {
	if k.Stage != api.KeyActive || k.ActivatedAt == nil {
		return
	}
	id := fmt.Sprint(k.ID, k.ActivatedAt.Unix())
	if wd.checkedActivations[id] {
		return
	}
	wd.checkedActivations[id] = true
	if wd.usesSlots && wd.allowRevocation && k.CreatedAt.Equal(*k.ActivatedAt) {
		// With no other slot available, the key replaced a compromised one, so it is unverifiable
		// for a while.
		return
	}
	// A key's ready time changes with the customer's records. In CNAME mode, any DNS check may
	// change it, even right after the activation. In those cases only checkActivationEvent can tell
	// whether the activation was early.
	early := !wd.usesSlots && !wd.initiallyActiveKeyIDs[k.ID] && !l.customerDNS.wasEverBroken(wd.customer) && (k.ReadyAt == nil || k.ActivatedAt.Before(*k.ReadyAt))
	if early {
		l.reportProblem("%s: %s was activated at %s, but was ready only at %v", wd.name, k.Selector, k.ActivatedAt, k.ReadyAt)
	}
	for i, c := range l.resolverCaches {
		text, ok := c.answerAt(wd.keyRecordName(k.Selector), *k.ActivatedAt)
		if ok && text != k.PublicKey {
			early = true
			l.reportProblem("%s: %s was activated at %s, while the cache of node-%d still had another record: %s", wd.name, k.Selector, k.ActivatedAt, i+1, c.describe(wd.keyRecordName(k.Selector)))
		}
	}
	l.updateStats(kind, func(c *transitionStats) {
		c.activationsChecked++
		if early {
			c.earlyActivations++
		}
	})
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
				Selector string `json:"selector"`
				Key      string `json:"key"`
				Public   string `json:"pubkey"`
			} `json:"selectors"`
			Unverifiable bool `json:"unverifiable"`
		} `json:"data"`
	}
	err = json.Unmarshal(r.body, &doc)
	if err == nil && len(doc.Data.Selectors) == 0 && l.domainStateMayBeLost(wd.customer) {
		return nil
	}
	if err != nil || len(doc.Data.Selectors) == 0 {
		l.reportProblem("%s returned no signing key for %s: %s", n.id(), wd.name, r.body)
		l.updateStats(kind, func(c *transitionStats) { c.failedVerifications++ })
		return nil
	}
	var selectors []string
	for _, k := range doc.Data.Selectors {
		selectors = append(selectors, k.Selector)
		m := signedMail{selector: k.Selector, publicKey: k.Public, keyFetchedAt: keyFetchedAt, mustVerifyUntil: keyFetchedAt.Add(signerKeyCacheDuration + minRetireDuration), keyMarkedUnverifiable: doc.Data.Unverifiable}
		if m.text, err = signMessage(wd.name, k.Selector, k.Key); err != nil {
			l.reportProblem("%s: sign with %s from %s: %v", wd.name, k.Selector, n.id(), err)
			l.updateStats(kind, func(c *transitionStats) { c.failedVerifications++ })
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
	for i, c := range l.resolverCaches {
		if !l.clock.now().Before(m.mustVerifyUntil) {
			return
		}
		direct, err := queryTXT(c.upstreamNode, name)
		if err == nil {
			l.verifyAndCount(wd, m, kind, before, fmt.Sprintf("node-%d", i+1), direct.text)
		}
		if text, ok := c.lookup(name); ok {
			l.verifyAndCount(wd, m, kind, before, fmt.Sprintf("the cache of node-%d", i+1), text)
		}
	}
}

func (l *lifecycleTest) verifyAndCount(wd *watchedDomain, m signedMail, kind string, before bool, source, record string) {
	err := verifyDKIM(m.text, record)
	if err != nil && !l.clock.now().Before(m.mustVerifyUntil) {
		return // the mail expired while the query was in flight
	}
	expected := err != nil && (wd.possiblyRevokedKeys[m.publicKey] || m.keyMarkedUnverifiable)
	l.updateStats(kind, func(c *transitionStats) {
		switch {
		case expected:
			c.expectedFailures++
		case before:
			c.checksOfEarlierMail++
		default:
			c.checksOfLaterMail++
		}
		if err != nil && !expected {
			c.failedVerifications++
		}
	})
	if err == nil || expected {
		return
	}
	cacheIndex := slices.IndexFunc(l.resolverCaches[:], func(c *stalestResolverCache) bool { return strings.HasSuffix(source, fmt.Sprint(c.upstreamNode)) })
	l.reportProblem("%s (%s): mail signed at %s with %s failed to verify through %s at %s: %v; record: %.60q; cache: %s", wd.name, wd.id, m.keyFetchedAt.UTC().Format("02T15:04:05"), m.selector,
		source, l.clock.now().UTC().Format("02T15:04:05"), err, record, l.resolverCaches[cacheIndex].describe(wd.keyRecordName(m.selector)))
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
