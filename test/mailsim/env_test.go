package mailsim

import (
	"bytes"
	"context"
	"crypto"
	"crypto/rand"
	"crypto/sha256"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"io"
	"log/slog"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/emersion/go-msgauth/dkim"

	"authd/api"
	"authd/cluster"
	"authd/internal/apiserver"
	"authd/internal/apiserver/servertest"
	"authd/internal/leader"
	"authd/internal/leader/checks"
	"authd/internal/leader/webhook"
	"authd/keys"
	"authd/state"
	"authd/state/accounts"
	"authd/state/nodes"
	"authd/zone"
	"authd/zone/dnsdata"
)

// This file has the node and the mail server of the simulation in sending_test.go.

// A simNode is a cluster of one node without Raft.
type simNode struct {
	*servertest.LocalNode
	lacksQuorum *atomic.Bool
	frozen      atomic.Pointer[zone.Index] // what a second server has while it is cut off, or nil

	mu        sync.Mutex // guards the fields below, and the Replica's clock and keyring
	changed   chan struct{}
	index     *zone.Index // nil if the state has changed since it was built
	responder *zone.Responder
	pairs     map[string]*keys.Pair // opened keys by payload, to save CPU time
}

// buildIndex brings n.index and n.responder up to date. The caller holds n.mu.
func (n *simNode) buildIndex() {
	if n.index == nil {
		n.index = n.State().BuildDNSIndex()
		n.responder = zone.NewResponder(n.index, "")
	}
}

func (n *simNode) Propose(ctx context.Context, actor cluster.Actor,
	commands ...state.Command) ([]state.Result, uint64, error) {
	if n.lacksQuorum.Load() {
		return nil, 0, cluster.ErrNoLeader
	}
	n.mu.Lock()
	defer n.mu.Unlock()
	defer close(n.changed)
	n.changed = make(chan struct{})
	n.index = nil
	n.ClusterTime = time.Now().Unix()
	return n.LocalNode.Propose(ctx, actor, commands...)
}

func (n *simNode) StateChanged() <-chan struct{} {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.changed
}

func (n *simNode) WaitApplied(ctx context.Context, index uint64) error {
	for changed := n.StateChanged(); n.State().Index() < index; changed = n.StateChanged() {
		select {
		case <-changed:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
	return nil
}

func (n *simNode) replyToDNS(query []byte) []byte {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.buildIndex()
	return bytes.Clone(n.responder.Reply(nil, query, true))
}

func (n *simNode) replyAsSecondServer(query []byte) []byte {
	if index := n.frozen.Load(); index != nil {
		return zone.NewResponder(index, "").Reply(nil, query, true)
	}
	return n.replyToDNS(query)
}

func (n *simNode) GenerateKeys(
	ctx context.Context, id state.ID, algorithms []keys.Algorithm, urgent bool,
) ([]keys.Key, error) {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.LocalNode.GenerateKeys(ctx, id, algorithms, urgent)
}

func (n *simNode) OpenKey(d *state.Domain, k keys.Key) (_ *keys.Pair, err error) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.pairs[k.Payload] == nil {
		n.pairs[k.Payload], err = n.LocalNode.OpenKey(d, k)
	}
	return n.pairs[k.Payload], err
}

// NewID spreads IDs evenly, because they determine when a domain's DNS is checked.
func (n *simNode) NewID() (state.ID, error) {
	id, err := n.LocalNode.NewID()
	sum := sha256.Sum256(id[:])
	return state.ID(sum[:]), err
}

func (*simNode) NewRootSecret(io.Reader) (nodes.PutSecret, error) {
	return nodes.PutSecret{}, errors.ErrUnsupported
}

func (*simNode) ConfirmApplied(context.Context, cluster.Member, uint64) (string, error) {
	return "192.0.2.53:53", nil
}

func (n *simNode) CheckServed(context.Context, cluster.Member, state.State) error {
	if n.frozen.Load() != nil {
		return errors.New("the second server is cut off")
	}
	return nil
}

func (*simNode) CheckSerial(context.Context, string, dnsdata.Name, uint32) error { return nil }

func (*simNode) CallLeader(context.Context, any, any) bool     { return false }
func (*simNode) CallHelperNode(context.Context, any, any) bool { return false }
func (*simNode) SetLeaderJobs(cluster.LeaderJobs)              {}
func (*simNode) List() []cluster.Member                        { return []cluster.Member{{ID: "node-1"}} }

// A simEnv runs the real API server and leader jobs in a synctest bubble.
type simEnv struct {
	*servertest.Env
	logger      *slog.Logger
	node        *simNode // nil with Raft
	authd       nameServer
	lacksQuorum atomic.Bool // affects only a simNode
	leader      *leader.Leader
	stopLeader  func()
	stopFeed    func() // of the mail server
	zones       *simDNS
	receivers   []*simReceiver
	send        func(domain string, message []byte) ([]byte, error) // signs at the mail server
}

// A nodeStarter is [simEnv.startFakeNode] or [simEnv.startRaftNode].
type nodeStarter func(*simEnv, *testing.T)

func newSimEnv(t *testing.T, startNode nodeStarter) *simEnv {
	time.Sleep(time.Until(time.Unix(servertest.StartTime, 0)))
	t.Cleanup(func() { time.Sleep(time.Hour) }) // lets the API server's background work end
	e := &simEnv{logger: slog.New(slog.DiscardHandler), zones: &simDNS{records: map[simQuestion][]string{}}}
	startNode(e, t)
	e.SetDNSVerification(true)
	cold := &simReceiver{name: "cold", authd: e.authd, zones: e.zones}
	caching := &simReceiver{name: "caching", authd: e.authd, zones: e.zones, cache: map[simQuestion]simCacheEntry{}}
	e.receivers = []*simReceiver{cold, caching}
	e.startMailServer()
	return e
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func (e *simEnv) must(err error) {
	e.Helper()
	must(e.T, err)
}

// start runs task until the test ends or the caller calls stop.
func (e *simEnv) start(task func(context.Context)) (stop func()) {
	ctx, cancel := context.WithCancel(e.Context())
	var wg sync.WaitGroup
	wg.Go(func() { task(ctx) })
	stop = func() {
		cancel()
		wg.Wait()
	}
	e.Cleanup(stop)
	return stop
}

func (e *simEnv) newSimNode() *simNode {
	return &simNode{
		LocalNode:   e.LocalNode,
		lacksQuorum: &e.lacksQuorum,
		changed:     make(chan struct{}),
		pairs:       map[string]*keys.Pair{},
	}
}

// startFakeNode runs the API server and the leader's jobs on a [simNode].
func (e *simEnv) startFakeNode(t *testing.T) {
	e.Env = servertest.New(t)
	node := e.newSimNode()
	e.node = node
	e.authd = node.replyToDNS
	e.leader = leader.New(leader.Config{
		Node: node, Serving: node, Keyring: node, KEKs: e.KEKs,
		Checks: checks.Config{Prober: e.zones},
		Logger: e.logger, Now: time.Now, Random: rand.Reader,
		Webhooks: webhook.Config{Deliver: e.Config.Webhooks.Deliver},
	})
	e.Configure(func(c *apiserver.Config) {
		c.LocalNode = node
		c.Keyring = node
		c.Leader = e.leader
		c.CustomerDNS = e.zones
		c.Logger = e.logger
		c.Now = time.Now
	})
	e.stopLeader = e.start(e.leader.Lead)
}

// startMailServer starts the platform's own mail server. Like the agent, it keeps a key for an hour,
// or until the feed reports a change.
func (e *simEnv) startMailServer() {
	type cacheEntry struct {
		signed []byte
		expiry time.Time
	}
	var cache sync.Map // by unsigned message
	client, err := api.NewClient(api.ClientConfig{
		NodeAddresses: []string{"http://127.0.0.1:8301"},
		Token:         e.AddToken(accounts.AccessToken{Role: accounts.RoleSigner, SignerEnforcesFromDomains: true}),
		Transport:     e.Handler.InProcessTransport(simMailAddress + ":1"),
		RetryTimeout:  -1,
	})
	e.must(err)
	e.stopFeed = e.start(func(ctx context.Context) {
		for page := range client.FollowSigningChanges(ctx, "") {
			if len(page.Items) > 0 || page.StartsFullList {
				cache.Clear()
			}
		}
	})
	signedByKey := map[[2]string][]byte{} // saves CPU time
	e.send = func(domain string, message []byte) ([]byte, error) {
		if entry, ok := cache.Load(string(message)); ok && time.Now().Before(entry.(cacheEntry).expiry) {
			return entry.(cacheEntry).signed, nil
		}
		doc, err := client.GetSigningKeys(e.Context(), "", domain)
		if err != nil || len(doc.Selectors) == 0 {
			return nil, errors.Join(errors.New("the mail server has no key"), err)
		}
		k := doc.Selectors[0]
		id := [2]string{k.Fingerprint, string(message)}
		if signedByKey[id] == nil {
			block, _ := pem.Decode([]byte(k.PrivateKey))
			key, err := x509.ParsePKCS8PrivateKey(block.Bytes)
			e.must(err)
			signedByKey[id] = e.sign(message, k.Domain, k.Selector, key.(crypto.Signer))
		}
		cache.Store(string(message), cacheEntry{signedByKey[id], time.Now().Add(time.Hour)})
		return signedByKey[id], nil
	}
}

func (e *simEnv) sign(message []byte, domain, selector string, key crypto.Signer) []byte {
	var out bytes.Buffer
	e.must(dkim.Sign(&out, bytes.NewReader(message),
		&dkim.SignOptions{Domain: domain, Selector: selector, Signer: key}))
	return out.Bytes()
}

func messageFrom(address string) []byte {
	return []byte("From: " + address + "\r\nSubject: Hello\r\n\r\nHello\r\n")
}
