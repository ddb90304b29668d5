package dev

import (
	"bytes"
	"context"
	"crypto"
	"crypto/rand"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/emersion/go-msgauth/dkim"

	"authd/api"
	"authd/internal/node"
	"authd/zone"
)

const (
	// devMailServer is what the mail server calls itself that authd dev plays.
	mailServerName = "demo-mail-server"
	// mailPause is the time between two messages.
	sendInterval = 200 * time.Millisecond
	// devAlgorithm is what it signs with. All receivers know it.
	signingAlgorithm = "rsa"
	// maxSenders is for how many customers mail is sent.
	maxSenders = 100
)

// mailServer is a platform's: it sends mail for all customers, one after the other, and signs it with the keys that authd gives a
// mail server. A receiver verifies each message at once.
type mailServer struct {
	client       *api.Client // with the token of a mail server
	admin        *api.Client
	receiver     *receiver
	screen       *statusDisplay
	sawKeyChange atomic.Bool // a customer's mail is signed with a new key

	mu        sync.Mutex // guards what follows
	senders   map[string]*sender
	stolenKey *keyTheft
}

// sender is a customer, by the domain in their From: address.
type sender struct {
	from           string
	activeSelector string          // the selector that signs, as authd said last
	key            *api.SigningKey // nil: it has to be fetched

	lastSelector string // the selector of the last message that was verified
	failing      bool   // the last message was not
}

// playMailServer starts the mail server. If receivers cannot find the customers' records, it only learns which keys sign. Without it,
// authd would say of every customer that nobody signs their mail.
func (d *localCluster) startMailServer(ctx context.Context, admin *api.Client) error {
	client, err := d.newMailServerClient(ctx, admin)
	if err != nil {
		return err
	}
	r := &receiver{dns: zone.NewClient(zone.NewIndex()), providerAddrs: []string{d.exampleDNSAddr()}}
	for i := range d.nodes {
		r.nodeAddrs = append(r.nodeAddrs, d.dnsAddr(i+1))
	}
	d.mail = &mailServer{client: client, admin: admin, receiver: r, screen: d.screen, senders: map[string]*sender{}}
	go d.mail.followKeyChanges(d.Ctx) // both end with authd dev
	if !d.examples {
		go d.mail.sendLoop(d.Ctx)
		go d.rotateKeyAfterDelay(admin)
	}
	return nil
}

func (d *localCluster) newMailServerClient(ctx context.Context, admin *api.Client) (*api.Client, error) {
	path, request := d.path("mail-server.token"), api.NewToken{Scope: "signer", EnforcesFrom: true, Note: "the mail server that authd dev plays"}
	if d.useRemoteSigning {
		path, request.KeyLocation = d.path("mail-server-without-keys.token"), "nodes"
	}
	text, err := os.ReadFile(path)
	if errors.Is(err, fs.ErrNotExist) {
		created, addErr := admin.AddToken(ctx, request)
		if addErr != nil {
			return nil, addErr
		}
		text, err = []byte(created.Token), node.CreateSecretFile(path, []byte(created.Token))
	}
	if err != nil {
		return nil, err
	}
	c, err := d.clientConfig(0, startupTimeout)
	if err != nil {
		return nil, err
	}
	c.Token, c.SignerName = strings.TrimSpace(string(text)), mailServerName
	return api.NewClient(c)
}

// follow learns which keys sign, and each change.
func (s *mailServer) followKeyChanges(ctx context.Context) {
	for page, err := range s.client.FollowSigningChanges(ctx, "") {
		if err != nil { // the visitor stopped the nodes, or revoked the token
			time.Sleep(pollInterval)
			continue
		}
		s.mu.Lock()
		for _, item := range page.Items {
			if item.RegisteredDomain == "" { // otherwise it is a name below one that is in the list too
				s.updateSender(item)
			}
		}
		s.mu.Unlock()
	}
}

// learn takes in which keys sign for one customer. The caller has the lock.
func (s *mailServer) updateSender(item api.FromDomainKeys) {
	existing, i := s.senders[item.From], slices.IndexFunc(item.Selectors, func(k api.SigningSelector) bool { return k.Algorithm == signingAlgorithm })
	switch {
	case i < 0:
		delete(s.senders, item.From)
	case existing != nil:
		existing.activeSelector, existing.key = item.Selectors[i].Selector, nil
	case len(s.senders) < maxSenders:
		s.senders[item.From] = &sender{from: item.From, activeSelector: item.Selectors[i].Selector}
	}
}

// run sends until ctx ends.
func (s *mailServer) sendLoop(ctx context.Context) {
	tick := time.NewTicker(sendInterval)
	defer tick.Stop()
	for n := 0; ; n++ {
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
		}
		s.mu.Lock()
		names := slices.Sorted(maps.Keys(s.senders))
		var next *sender
		if len(names) > 0 {
			next = s.senders[names[n%len(names)]]
		}
		stolenKey := s.stolenKey
		s.mu.Unlock()
		if next != nil {
			s.sendMessage(ctx, next)
		}
		if stolenKey != nil {
			s.sendForgedMessage(ctx, stolenKey)
		}
	}
}

// send sends one message for a customer. Without a signature, a mail server tries again later.
func (s *mailServer) sendMessage(ctx context.Context, snd *sender) {
	key, err := s.signingKey(ctx, snd)
	if err != nil {
		return
	}
	message, err := s.buildSignedMessage(snd.from, key)
	if err != nil {
		return
	}
	err = s.receiver.verify(ctx, message)
	if ctx.Err() != nil {
		return
	}
	if err != nil {
		s.screen.addCounts(mailCounts{sent: 1})
	} else {
		s.screen.addCounts(mailCounts{sent: 1, verified: 1})
	}
	s.reportStatusChange(snd, key.Selector, err)
}

// showNews says what is new with a customer's mail.
func (s *mailServer) reportStatusChange(snd *sender, selector string, err error) {
	switch {
	case err != nil && !snd.failing:
		s.screen.printEvent("%s: receivers cannot verify the mail: %v. Who must do what:  authd check hello@%[1]s", snd.from, err)
	case err == nil && snd.lastSelector == "":
		s.screen.printEvent("%s: mail is signed with the key %s, and verified", snd.from, selector)
	case err == nil && snd.lastSelector != selector:
		s.sawKeyChange.Store(true)
		s.screen.printEvent("%s: mail is signed with a new key, %s, and verified. The customer did nothing", snd.from, selector)
	case err == nil && snd.failing:
		s.screen.printEvent("%s: mail is verified again", snd.from)
	}
	if snd.failing = err != nil; err == nil {
		snd.lastSelector = selector
	}
}

// keyOf gives the private key that signs for a customer.
func (s *mailServer) signingKey(ctx context.Context, snd *sender) (api.SigningKey, error) {
	s.mu.Lock()
	key := snd.key
	s.mu.Unlock()
	if key != nil {
		return *key, nil
	}
	signing, err := s.client.SigningKeys(ctx, snd.from)
	if err != nil {
		return api.SigningKey{}, err
	}
	i := slices.IndexFunc(signing.Selectors, func(k api.SigningKey) bool { return k.Algorithm == signingAlgorithm })
	if i < 0 {
		return api.SigningKey{}, errors.New("no key signs: " + signing.Reason)
	}
	fetched := signing.Selectors[i]
	if fetched.Key != "" { // authd ends a stolen key as soon as no mail server has it any more
		_, err = s.client.ReportKeyUsage(ctx, api.KeyUsageReport{Items: []api.DomainKeyUsage{{Domain: fetched.Domain, Selectors: []string{fetched.Selector}}}})
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if err == nil && fetched.Selector == snd.activeSelector { // otherwise the node that was asked is behind
		snd.key = &fetched
	}
	return fetched, nil
}

// signedMessage is a message from a domain, with a DKIM signature.
func (s *mailServer) buildSignedMessage(from string, key api.SigningKey) ([]byte, error) {
	private, err := key.RemoteSigner(from, s.client.SignDigest)
	if key.Key != "" {
		private, err = parsePrivateKey(key)
	}
	if err != nil {
		return nil, err
	}
	text := fmt.Sprintf("From: hello@%s\r\nTo: somebody@receiver.example\r\nSubject: News\r\nDate: %s\r\nMessage-ID: <%s@%s>\r\n\r\nGood news!\r\n",
		from, time.Now().Format(time.RFC1123Z), rand.Text(), from)
	var signed bytes.Buffer
	err = dkim.Sign(&signed, strings.NewReader(text), &dkim.SignOptions{
		Domain: key.Domain, Selector: key.Selector, Signer: private,
		HeaderCanonicalization: dkim.CanonicalizationRelaxed, BodyCanonicalization: dkim.CanonicalizationRelaxed,
	})
	return signed.Bytes(), err
}

func parsePrivateKey(key api.SigningKey) (crypto.Signer, error) {
	block, _ := pem.Decode([]byte(key.Key))
	if block == nil {
		return nil, fmt.Errorf("the key %s is not PEM", key.Selector)
	}
	private, err := x509.ParsePKCS8PrivateKey(block.Bytes)
	if err != nil {
		return nil, fmt.Errorf("reading the key %s: %w", key.Selector, err)
	}
	return private.(crypto.Signer), nil // all keys of x509 are
}

// client speaks to node i as the admin; 0: to any. With a negative patience it makes each call once.
func (d *localCluster) newAdminClient(i int, retryTimeout time.Duration) (*api.Client, error) {
	c, err := d.clientConfig(i, retryTimeout)
	if err != nil {
		return nil, err
	}
	return api.NewClient(c)
}

func (d *localCluster) clientConfig(i int, retryTimeout time.Duration) (api.Config, error) {
	c := api.Config{Token: d.adminToken, RetryTimeout: retryTimeout, UserAgent: "authd-dev"}
	for node := 1; node <= d.nodes; node++ {
		if i == 0 || i == node {
			c.Nodes = append(c.Nodes, d.apiURL(node))
		}
	}
	if d.useTLS {
		var err error
		if c.CA, err = os.ReadFile(d.caFile()); err != nil {
			return c, err
		}
	}
	return c, nil
}
