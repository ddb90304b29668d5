package dev

import (
	"bytes"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/emersion/go-msgauth/dkim"

	"authd/api"
	"authd/internal/agent/keystore"
	"authd/zone"
)

const (
	// mailSendInterval is the time between two simulated messages.
	mailSendInterval = 200 * time.Millisecond
	// signingAlgorithm is the DKIM algorithm that the simulated mail server uses. All receivers
	// support it.
	signingAlgorithm = "rsa"
	// maxSendingCustomers limits the number of customers for which mail is sent.
	maxSendingCustomers = 100
)

// A mailServer simulates the platform's mail server. It sends mail for each customer in turn, and
// signs it with keys fetched from authd. A simulated receiver verifies each message immediately.
type mailServer struct {
	signerClient *api.Client // uses a signer token
	adminClient  *api.Client
	receiver     *mailReceiver
	display      *statusDisplay
	sawKeyChange atomic.Bool // set once a customer's mail is signed with a new key

	mu        sync.Mutex // guards the fields below
	senders   map[string]*sendingCustomer
	stolenKey *keyTheft
}

// A sendingCustomer is a customer for which the mail server sends, identified by its From domain.
type sendingCustomer struct {
	fromDomain  string
	fingerprint string          // of the active key, according to the feed
	cachedKey   *api.SigningKey // cached key, or nil if it must be fetched

	lastVerifiedSelector   string // selector of the last verified message
	lastVerificationFailed bool   // the last message failed verification
}

// startMailServer starts the simulated mail server. With --examples it follows key changes but
// sends no mail.
func (lc *localCluster) startMailServer(ctx context.Context) error {
	client, err := lc.newMailServerClient(ctx)
	if err != nil {
		return err
	}
	r := &mailReceiver{
		dns:           zone.NewClient(),
		providerAddrs: []string{lc.exampleDNSAddr()},
		nodeAddrs:     lc.allNodes(lc.dnsAddr),
	}
	lc.mailServer = &mailServer{
		signerClient: client,
		adminClient:  lc.admin,
		receiver:     r,
		display:      lc.display,
		senders:      map[string]*sendingCustomer{},
	}
	go lc.mailServer.followKeyChanges(lc.Ctx) // runs until the command exits
	if !lc.hasExamples {
		go lc.mailServer.sendLoop(lc.Ctx)
		go lc.rotateKeyAfterDelay()
	}
	return nil
}

func (lc *localCluster) newMailServerClient(ctx context.Context) (*api.Client, error) {
	path := lc.path("mail-server.token")
	request := api.AddTokenRequest{Role: "signer", EnforcesFrom: true, Note: "simulated mail server of authd dev"}
	if lc.useRemoteSigning {
		path = lc.path("mail-server-without-keys.token")
		request.KeyLocation = "nodes"
	}
	token, err := ensureToken(ctx, lc.admin, path, request)
	if err != nil {
		return nil, err
	}
	return lc.newClient(token, startupTimeout, lc.allNodes(lc.apiURL)...)
}

// followKeyChanges keeps the list of senders up to date from the API's feed of signing keys, until
// ctx is canceled.
func (s *mailServer) followKeyChanges(ctx context.Context) {
	for page, err := range s.signerClient.FollowSigningChanges(ctx, "") {
		if err != nil { // the user stopped the nodes or revoked the token
			time.Sleep(pollInterval)
			continue
		}
		s.mu.Lock()
		for _, item := range page.Items {
			// A customer with send.acme.example sends from acme.example, if the domain lists that.
			isParent := func(other api.FromDomainKeys) bool { return other.From == item.RegisteredDomain }
			if s.senders[item.From] != nil || !slices.ContainsFunc(page.Items, isParent) {
				s.updateSender(item)
			}
		}
		s.mu.Unlock()
	}
}

// updateSender adds, updates or removes the sender for one From domain. The caller must hold s.mu.
func (s *mailServer) updateSender(item api.FromDomainKeys) {
	existing := s.senders[item.From]
	i := slices.IndexFunc(item.Selectors, func(k api.SigningSelector) bool { return k.Algorithm == signingAlgorithm })
	switch {
	case i < 0, item.From == fallbackOwner.fromDomain(), item.From == fallbackOwner.domain:
		delete(s.senders, item.From)
	case existing != nil:
		existing.fingerprint = item.Selectors[i].Fingerprint
		existing.cachedKey = nil
	case len(s.senders) < maxSendingCustomers:
		s.senders[item.From] = &sendingCustomer{fromDomain: item.From, fingerprint: item.Selectors[i].Fingerprint}
	}
}

// sendLoop sends one message per mailSendInterval, plus a forged one if a key was stolen, until ctx
// is canceled.
func (s *mailServer) sendLoop(ctx context.Context) {
	tick := time.Tick(mailSendInterval)
	for n := 0; ; n++ {
		select {
		case <-ctx.Done():
			return
		case <-tick:
		}
		s.mu.Lock()
		names := slices.Sorted(maps.Keys(s.senders))
		var next *sendingCustomer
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

// sendMessage signs and verifies one message for a customer. A message that cannot be signed is not
// counted, because a real mail server would defer it.
func (s *mailServer) sendMessage(ctx context.Context, snd *sendingCustomer) {
	key, err := s.signingKey(ctx, snd)
	if err != nil {
		return
	}
	message, err := s.buildSignedMessage(snd.fromDomain, key)
	if err != nil {
		return
	}
	err = s.receiver.verify(ctx, message)
	if ctx.Err() != nil {
		return
	}
	counts := mailCounts{sent: 1}
	if err == nil {
		counts.verified = 1
	}
	s.display.addCounts(counts)
	s.printVerificationChange(snd, key.Selector, err)
}

// printVerificationChange prints an event if a customer's mail has begun to fail, has begun to
// verify, or uses a new key.
func (s *mailServer) printVerificationChange(snd *sendingCustomer, selector string, err error) {
	switch {
	case err != nil && !snd.lastVerificationFailed:
		s.display.printEvent("%s: receivers cannot verify the mail: %v. "+
			"To diagnose it, run:  authd mail check hello@%[1]s", snd.fromDomain, err)
	case err == nil && snd.lastVerifiedSelector == "":
		s.display.printEvent("%s: mail is signed with key %s and verifies", snd.fromDomain, selector)
	case err == nil && snd.lastVerifiedSelector != selector:
		s.sawKeyChange.Store(true)
		s.display.printEvent("%s: mail is signed with the new key %s and verifies. "+
			"The customer did not have to change any DNS record", snd.fromDomain, selector)
	case err == nil && snd.lastVerificationFailed:
		s.display.printEvent("%s: mail verifies again", snd.fromDomain)
	}
	snd.lastVerificationFailed = err != nil
	if err == nil {
		snd.lastVerifiedSelector = selector
	}
}

// signingKey returns the active key of a sender, and fetches it from authd if it is not cached.
func (s *mailServer) signingKey(ctx context.Context, snd *sendingCustomer) (api.SigningKey, error) {
	s.mu.Lock()
	key := snd.cachedKey
	s.mu.Unlock()
	if key != nil {
		return *key, nil
	}
	signing, err := s.signerClient.GetSigningKeys(ctx, "", snd.fromDomain)
	if err != nil {
		return api.SigningKey{}, err
	}
	i := slices.IndexFunc(signing.Selectors, func(k api.SigningKey) bool { return k.Algorithm == signingAlgorithm })
	if i < 0 {
		return api.SigningKey{}, errors.New("no active key: " + signing.NoKeyReason)
	}
	fetched := signing.Selectors[i]
	s.mu.Lock()
	defer s.mu.Unlock()
	if fetched.Fingerprint == snd.fingerprint { // do not cache the answer of a lagging node
		snd.cachedKey = &fetched
	}
	return fetched, nil
}

// buildSignedMessage returns a sample message from the given domain with a DKIM signature made by
// key.
func (s *mailServer) buildSignedMessage(from string, key api.SigningKey) ([]byte, error) {
	private, err := key.RemoteSigner(from, s.signerClient.SignDigest)
	if key.PrivateKey != "" {
		private, err = keystore.ParsePrivateKey(key)
	}
	if err != nil {
		return nil, err
	}
	text := fmt.Sprintf("From: hello@%s\r\nTo: somebody@receiver.example\r\nSubject: News\r\nDate: %s\r\n"+
		"Message-ID: <%s@%s>\r\n\r\nGood news!\r\n",
		from, time.Now().Format(time.RFC1123Z), rand.Text(), from)
	var signed bytes.Buffer
	err = dkim.Sign(&signed, strings.NewReader(text), &dkim.SignOptions{
		Domain:                 key.Domain,
		Selector:               key.Selector,
		Signer:                 private,
		HeaderCanonicalization: dkim.CanonicalizationRelaxed,
		BodyCanonicalization:   dkim.CanonicalizationRelaxed,
	})
	return signed.Bytes(), err
}
