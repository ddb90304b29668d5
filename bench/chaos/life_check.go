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
)

// keyView is a key as the API shows it.
type apiKey struct {
	ID          uint32     `json:"id"`
	Selector    string     `json:"selector"`
	Stage       string     `json:"stage"`
	Public      string     `json:"public"`
	ReadyAt     *time.Time `json:"ready_at"`
	DueAt       *time.Time `json:"due_at"`
	Next        string     `json:"next"`
	CreatedAt   time.Time  `json:"created_at"`
	ActivatedAt *time.Time `json:"activated_at"`
}

// domainView is a domain as the API shows it.
type apiDomain struct {
	ID      string      `json:"id"`
	State   string      `json:"state"`
	Keys    []apiKey    `json:"keys"`
	Records []apiRecord `json:"records"`
}

// recordView is a record that the customer has to add.
type apiRecord struct {
	Name  string `json:"name"`
	Type  string `json:"type"`
	Value string `json:"value"`
}

// owner returns the record's fully qualified name.
func (r apiRecord) owner() string { return fqdn(r.Name) }

// mail is a signed message with the right to verify for a time.
type signedMail struct {
	selector, public string // the p= of the key
	text             []byte
	keyFetchedAt     time.Time // when its key was asked for
	validUntil       time.Time // how long it has to verify
	finalCheckDone   bool      // its last check was made
	unverifiable     bool      // as the node said that gave the key
}

// subject is a domain that is watched.
type watchedDomain struct {
	name, id        string
	usesSlots       bool
	customer        *customerZone
	allowRevocation bool            // its keys may be revoked by request
	initialKeys     map[uint32]bool // keys that signed from the first second: no standby before them

	mu                 sync.Mutex            // one visit at a time; guards what follows
	cnameTargets       map[string]string     // where the customer's CNAMEs point
	mailByKey          map[string]signedMail // by the key's p=: the latest
	checkedActivations map[string]bool       // activations that were checked
	scheduledChecks    map[string]bool       // visits before a step that were planned
	keyNames           []string              // of its keys
	unconfirmedNames   []string              // names of standbys that are not confirmed
	maybeRevoked       map[string]bool       // p= of keys that a request of ours may have revoked
	lastSelector       string                // the first selector that signers got last
}

// dnsName is where a receiver finds a selector's record: the customer's name,
// after the customer's CNAME.
func (wd *watchedDomain) keyRecordName(selector string) string {
	name := selector + "._domainkey." + wd.name + "."
	if target, ok := wd.cnameTargets[name]; ok {
		return target
	}
	return name
}

// see takes what the API says of the domain's names.
func (wd *watchedDomain) updateKeyNames(v *apiDomain) {
	if wd.usesSlots && len(wd.cnameTargets) == 0 {
		wd.cnameTargets = map[string]string{}
		for _, r := range v.Records {
			if r.Type == "CNAME" {
				wd.cnameTargets[r.owner()] = fqdn(r.Value)
			}
		}
	}
	wd.keyNames, wd.unconfirmedNames = wd.keyNames[:0], nil
	for _, k := range v.Keys {
		name := wd.keyRecordName(k.Selector)
		wd.keyNames = append(wd.keyNames, name)
		if k.Stage == "standby" && k.ReadyAt == nil {
			wd.unconfirmedNames = append(wd.unconfirmedNames, name)
		}
	}
}

func fqdn(name string) string { return strings.TrimSuffix(name, ".") + "." }

// pOf is the p= of a TXT payload.
func publicKeyTag(payload string) string {
	_, p, _ := strings.Cut(payload, "p=")
	return p
}

// visit checks a domain because of a transition: mail from before it has to
// verify, and mail that is signed now. before: the transition is yet to come.
func (l *lifecycleTest) checkDomain(ctx context.Context, wd *watchedDomain, kind string, before bool) {
	wd.mu.Lock()
	defer wd.mu.Unlock()
	if kind == transitionMailExpiry {
		l.checkExpiringMail(wd)
		return
	}
	v, err := l.fetchDomain(ctx, wd.id)
	if err == nil {
		wd.updateKeyNames(v)
		for _, k := range v.Keys {
			l.checkActivation(wd, &k, kind)
		}
	} else {
		l.countSkippedCheck("a domain could not be read")
	}
	for _, name := range wd.keyNames {
		for _, c := range l.caches {
			_, _ = c.refresh(name) // so that it has what it can hold against us later
		}
	}
	l.checkExpiringMail(wd)
	for _, m := range wd.mailByKey {
		l.verifyEverywhere(wd, m, kind, true)
	}
	for _, m := range l.signWithActiveKeys(ctx, wd, kind) {
		l.verifyEverywhere(wd, m, kind, before)
		if old, ok := wd.mailByKey[m.public]; !ok || old.unverifiable || !m.unverifiable {
			wd.mailByKey[m.public] = m
		}
	}
	l.scheduleChecks(wd, v)
}

// lastChecks verifies mail whose rights end, and lets go of what has none; s.mu is
// held.
func (l *lifecycleTest) checkExpiringMail(wd *watchedDomain) {
	for p, m := range wd.mailByKey {
		switch remaining := l.clock.realTimeUntil(m.validUntil); {
		case remaining <= 0:
			if !m.finalCheckDone {
				l.countSkippedCheck("mails whose rights ended before the last check came")
			}
			delete(wd.mailByKey, p)
		case remaining < 2*finalCheckLead && !m.finalCheckDone:
			l.verifyEverywhere(wd, m, transitionMailExpiry, true)
			m.finalCheckDone = true
			wd.mailByKey[p] = m
		}
	}
}

// lastCheck is how long before the end of a mail's rights it is verified a last
// time, in our seconds, and preVisit how long before a step is due the domain is
// visited.
const (
	finalCheckLead    = 150 * time.Millisecond
	preStepCheckLead  = 120 * time.Millisecond
	idleCheckInterval = 10 * time.Second
)

// plan plans the next visits; s.mu is held.
func (l *lifecycleTest) scheduleChecks(wd *watchedDomain, v *apiDomain) {
	now := time.Now()
	l.queue.add(now.Add(idleCheckInterval), wd, transitionNone, false)
	for p, m := range wd.mailByKey {
		id := fmt.Sprint("end", p, m.validUntil.UnixNano())
		if d := l.clock.realTimeUntil(m.validUntil) - finalCheckLead; d < idleCheckInterval && !wd.scheduledChecks[id] {
			wd.scheduledChecks[id] = true
			l.queue.add(now.Add(d), wd, transitionMailExpiry, true)
		}
	}
	if v == nil {
		return
	}
	for _, k := range v.Keys {
		if k.DueAt == nil || k.Next == "" || k.Next == "confirm" {
			continue
		}
		id := fmt.Sprint(k.ID, k.Next, k.DueAt.Unix())
		if d := l.clock.realTimeUntil(*k.DueAt) - preStepCheckLead; d > 0 && d < idleCheckInterval && !wd.scheduledChecks[id] {
			wd.scheduledChecks[id] = true
			l.queue.add(now.Add(d), wd, transitionForStep(k.Next, wd.usesSlots), true)
		}
	}
}

// activation holds an activation against what the key's standby waited for, and
// against what the caches replied at that very moment.
func (l *lifecycleTest) checkActivation(wd *watchedDomain, k *apiKey, kind string) {
	if k.Stage != "active" || k.ActivatedAt == nil {
		return
	}
	id := fmt.Sprint(k.ID, k.ActivatedAt.Unix())
	if wd.checkedActivations[id] {
		return
	}
	wd.checkedActivations[id] = true
	if wd.usesSlots && wd.allowRevocation && k.CreatedAt.Equal(*k.ActivatedAt) {
		return // receivers find no other slot, so the key took the place of a stolen one: it is unverifiable for a while
	}
	// When the customer's records change, so does the time from when on a key is ready. With CNAMEs, each DNS check may change it, also one right
	// after the activation. Then the audit alone says whether it was early: see activates.
	early := !wd.usesSlots && !wd.initialKeys[k.ID] && !l.customers.wasEverBroken(wd.customer) && (k.ReadyAt == nil || k.ActivatedAt.Before(*k.ReadyAt))
	if early {
		l.reportProblem("%s: %s is active since %s, its standby ready at %v", wd.name, k.Selector, k.ActivatedAt, k.ReadyAt)
	}
	for i, c := range l.caches {
		text, ok := c.answerAt(wd.keyRecordName(k.Selector), *k.ActivatedAt)
		if ok && text != k.Public {
			early = true
			l.reportProblem("%s: %s is active since %s, when the cache of node-%d still had another record: %s", wd.name, k.Selector, k.ActivatedAt, i+1, c.describe(wd.keyRecordName(k.Selector)))
		}
	}
	l.updateStats(kind, func(c *transitionStats) {
		c.activations++
		if early {
			c.early++
		}
	})
}

// sign signs with whatever a node says is active.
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
	if err == nil && len(doc.Data.Selectors) == 0 && l.mayBeLost(wd.customer) {
		return nil
	}
	if err != nil || len(doc.Data.Selectors) == 0 {
		l.reportProblem("%s gives no key to sign for %s with: %s", n.id(), wd.name, r.body)
		l.updateStats(kind, func(c *transitionStats) { c.failed++ })
		return nil
	}
	var selectors []string
	for _, k := range doc.Data.Selectors {
		selectors = append(selectors, k.Selector)
		m := signedMail{selector: k.Selector, public: k.Public, keyFetchedAt: keyFetchedAt, validUntil: keyFetchedAt.Add(signerHoldDuration + minRetireDuration), unverifiable: doc.Data.Unverifiable}
		if m.text, err = signMessage(wd.name, k.Selector, k.Key); err != nil {
			l.reportProblem("%s: signing with %s from %s: %v", wd.name, k.Selector, n.id(), err)
			l.updateStats(kind, func(c *transitionStats) { c.failed++ })
			continue
		}
		signed = append(signed, m)
	}
	l.checkKeyPublished(wd, n, selectors, doc.Data.Unverifiable, kind)
	return signed
}

// signed1 signs a message as a mail server does.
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
		if err != nil || len(seed) != ed25519.SeedSize {
			return nil, fmt.Errorf("a key that is neither PEM nor a seed (%w)", err)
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

// verify verifies a mail as a receiver does, through every node and through every
// cache. What nobody answers is no check.
func (l *lifecycleTest) verifyEverywhere(wd *watchedDomain, m signedMail, kind string, before bool) {
	name := wd.keyRecordName(m.selector)
	for i, c := range l.caches {
		if !l.clock.now().Before(m.validUntil) {
			return
		}
		direct, err := queryTXT(c.node, name)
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
	if err != nil && !l.clock.now().Before(m.validUntil) {
		return // its rights ended while the question was under way
	}
	expected := err != nil && (wd.maybeRevoked[m.public] || m.unverifiable)
	l.updateStats(kind, func(c *transitionStats) {
		switch {
		case expected:
			c.expectedFailures++
		case before:
			c.checksBefore++
		default:
			c.checksAfter++
		}
		if err != nil && !expected {
			c.failed++
		}
	})
	if err == nil || expected {
		return
	}
	cacheIndex := slices.IndexFunc(l.caches[:], func(c *worstCaseCache) bool { return strings.HasSuffix(source, fmt.Sprint(c.node)) })
	l.reportProblem("%s (%s): mail of %s signed with %s fails at %s on %s: %v; it answers %.60q; that cache: %s", wd.name, wd.id, m.keyFetchedAt.UTC().Format("02T15:04:05"), m.selector,
		source, l.clock.now().UTC().Format("02T15:04:05"), err, record, l.caches[cacheIndex].describe(wd.keyRecordName(m.selector)))
}

// verified verifies a message against a key record.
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
		return fmt.Errorf("%d signatures", len(results))
	}
	return results[0].Err
}

// errNoRecord is a name that is not there.
var errNoRecord = fmt.Errorf("no such record")
