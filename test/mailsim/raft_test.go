package mailsim

import (
	"bytes"
	"context"
	"crypto/rand"
	"errors"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"

	"authd/cluster"
	"authd/internal/apiserver"
	"authd/internal/apiserver/servertest"
	"authd/internal/leader"
	"authd/internal/leader/checks"
	"authd/internal/leader/webhook"
	"authd/keys"
	"authd/keys/keystest"
	"authd/state"
	"authd/zone"
	"authd/zone/dnsdata"
)

// startRaftNode runs a real cluster of one node, with its log on disk. Its timers make a simulated
// hour far more expensive than with [simEnv.startFakeNode].
func (e *simEnv) startRaftNode(t *testing.T) {
	keks := keystest.NewKEKs([32]byte{1})
	node := e.createNode(t, keks)
	dnsAddress := netip.MustParseAddrPort("192.0.2.53:53")
	node.ServingNodes.SetDNSAddresses(dnsAddress, dnsAddress)
	node.ServingNodes.SetListening(true)
	e.authd = func(query []byte) []byte {
		return bytes.Clone(zone.NewResponder(node.ZoneIndex(), "").Reply(nil, query, true))
	}

	loopback := []netip.Prefix{netip.MustParsePrefix("127.0.0.0/8")}
	webhooks := apiserver.NewWebhooks(webhook.New(loopback, node.Now), node.Keyring.DerivedKey, node.Now)
	e.leader = leader.New(leader.Config{
		Node:     node,
		Serving:  node.ServingNodes,
		Keyring:  node.Keyring,
		KEKs:     keks,
		Checks:   checks.Config{Prober: e.zones},
		Webhooks: webhook.Config{Deliver: webhooks.Deliver},
		Logger:   e.logger,
		Now:      node.Now,
		Random:   rand.Reader,
	})
	must(t, node.Start())
	node.WatchStaleness()
	synctest.Sleep(time.Minute) // until the node leads

	e.Env = servertest.New(t, func(c *apiserver.Config) {
		c.LocalNode = node
		c.Members = node.Members
		c.Keyring = node.Keyring
		c.Leader = e.leader
		c.Webhooks = webhooks
		c.CustomerDNS = e.zones
		c.Logger = e.logger
		c.Now = node.Now
	})
}

// createNode creates a cluster as "authd init" does, and opens its only node.
func (e *simEnv) createNode(t *testing.T, keks keys.KEKStore) *cluster.Node {
	const address = "192.0.2.53:7300"
	config := cluster.Config{
		ID:               "node-1",
		DataDir:          t.TempDir(),
		DiskReserveBytes: 1,
		Bind:             address,
		Advertise:        address,
		Network:          newEmptyNetwork(),
		CAFile:           filepath.Join(t.TempDir(), cluster.CAFileName),
		KEKs:             keks,
		ReadKEKFile:      func() ([]byte, error) { return nil, errors.ErrUnsupported },
		KeySource:        keystest.NewSource(),
		Logger:           e.logger,
		Now:              time.Now,
		Random:           rand.Reader,
		QuerySOA: func(ctx context.Context, server string, apex dnsdata.Name) (uint32, error) {
			return e.authd.querySOA(ctx, server, apex)
		},
	}
	settings := state.Settings{ClusterID: "test", Brand: "k"}
	ca, err := cluster.NewCA(keks, settings.ClusterID)
	must(t, err)
	must(t, os.WriteFile(config.CAFile, cluster.EncodeCA(ca), 0o600))
	must(t, cluster.Create(config, settings, ca, func() error { return nil }))
	node, err := cluster.Open(config)
	must(t, err)
	t.Cleanup(func() { must(t, node.Close(context.Background())) })
	return node
}

// An emptyNetwork has no peers, and is its own listener. A real socket would stop the simulated clock.
type emptyNetwork struct {
	closed <-chan struct{}
	close  func()
}

func newEmptyNetwork() emptyNetwork {
	ctx, cancel := context.WithCancel(context.Background())
	return emptyNetwork{ctx.Done(), cancel}
}

func (n emptyNetwork) Listen(context.Context, string) (net.Listener, error) { return n, nil }
func (emptyNetwork) Dial(context.Context, string) (net.Conn, error)         { return nil, net.ErrClosed }
func (emptyNetwork) Addr() net.Addr                                         { return &net.TCPAddr{} }

func (n emptyNetwork) Accept() (net.Conn, error) {
	<-n.closed
	return nil, net.ErrClosed
}

func (n emptyNetwork) Close() error {
	n.close()
	return nil
}
