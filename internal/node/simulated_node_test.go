package node

import (
	"context"
	"crypto/rand"
	"errors"
	"io"
	"log/slog"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"authd/api"
	"authd/cluster"
	"authd/internal/apiserver"
	"authd/internal/cmdenv"
	"authd/internal/i18n"
	"authd/internal/leader"
	"authd/internal/leader/webhook"
	"authd/keys"
	"authd/keys/keystest"
	"authd/zone/dnsdata"
)

// A simulatedNode is the only node of a cluster in a synctest bubble. It has no sockets, does not
// check customers' DNS, and runs the leader's jobs only on request.
type simulatedNode struct {
	t       *testing.T
	node    *cluster.Node
	leader  *leader.Leader
	handler *apiserver.Handler
	client  *api.Client  // acts as root on the node
	skipped atomic.Int64 // the time.Duration by which the node's clock is ahead of the bubble's
}

// restoreOnNewNode takes the steps of "authd init --restore". It omits the last, which moves the
// name servers to the new machine's address.
func restoreOnNewNode(t *testing.T, backupFile, recoveryFile string) *simulatedNode {
	// Git does not keep a file's mode, and authd rejects a key file that others can read.
	text, err := os.ReadFile(recoveryFile)
	must(t, err)
	recoveryFile = filepath.Join(t.TempDir(), "recovery.key")
	must(t, CreateSecretFile(recoveryFile, text))

	flags := InitFlags{Address: "127.0.0.1", RecoveryFile: recoveryFile, Restore: backupFile}
	return startSimulatedNode(t, t.TempDir(), flags, keystest.NewSource())
}

// startSimulatedNode installs a new cluster in dir, and waits until its node leads.
func startSimulatedNode(t *testing.T, dir string, flags InitFlags, source keys.PairSource) *simulatedNode {
	installSimulatedNode(t, dir, flags)
	n := openSimulatedNode(t, dir, source, leader.Config{})
	time.Sleep(time.Minute)
	return n
}

// installSimulatedNode writes the files of a new cluster to dir.
func installSimulatedNode(t *testing.T, dir string, flags InitFlags) *Installer {
	in := &Installer{
		Config:    filepath.Join(dir, "authd.toml"),
		DataDir:   filepath.Join(dir, "data"),
		DNSListen: []netip.AddrPort{netip.MustParseAddrPort("127.0.0.1:53")},
		APIPort:   apiPort,
	}
	must(t, in.Open())
	must(t, in.Init(&cmdenv.Env{Ctx: t.Context(), Stdout: t.Output(), Stderr: t.Output()}, flags))
	return in
}

// openSimulatedNode starts the node whose files are in dir. The caller may set those fields of jobs
// through which the leader reaches other machines.
func openSimulatedNode(t *testing.T, dir string, source keys.PairSource, jobs leader.Config) *simulatedNode {
	in := Installer{Config: filepath.Join(dir, "authd.toml")}
	must(t, in.Open())
	keks, err := keys.OpenKEKFile(in.config.Keys.KEKFile)
	must(t, err)

	n := &simulatedNode{t: t}
	logger := slog.New(slog.NewTextHandler(t.Output(), &slog.HandlerOptions{Level: slog.LevelError}))
	n.node, err = cluster.Open(cluster.Config{
		ID:               in.ID(),
		DataDir:          in.DataDir,
		DiskReserveBytes: 1,
		Bind:             in.PeerAddress(),
		Network:          make(emptyNetwork),
		CAFile:           in.config.Peer.EncryptedCAFile,
		KEKs:             keks,
		ReadKEKFile:      func() ([]byte, error) { return nil, errors.ErrUnsupported },
		KeySource:        source,
		Logger:           logger,
		Now:              func() time.Time { return time.Now().Add(time.Duration(n.skipped.Load())) },
		TrustWallClock:   true,
		Random:           rand.Reader,
		QuerySOA: func(_ context.Context, _ string, apex dnsdata.Name) (uint32, error) {
			return n.querySerial(apex.String()), nil
		},
	})
	must(t, err)
	t.Cleanup(func() { must(t, n.node.Close(context.Background())) })
	n.node.ServingNodes.SetDNSAddresses(in.config.DNS.Listen[0].AddrPort, in.config.DNS.Listen[0].AddrPort)
	n.node.ServingNodes.SetListening(true)
	jobs.Node = nodeWithoutJobs{n.node}
	jobs.Serving = n.node.ServingNodes
	jobs.Keyring = n.node.Keyring
	jobs.KEKs = keks
	jobs.Logger = logger
	jobs.Now = n.node.Now
	jobs.Random = rand.Reader
	n.leader = leader.New(jobs)
	must(t, n.node.Start())

	catalog, err := i18n.Load("")
	must(t, err)
	n.handler = apiserver.New(apiserver.Config{
		LocalNode:    n.node,
		Members:      n.node.Members,
		Propagation:  n.node.ServingNodes,
		Certificates: n.node.Certificates,
		Snapshots:    n.node.Backups,
		Keyring:      n.node.Keyring,
		DigestSigner: keys.NewSigningService(1),
		Leader:       n.leader,
		Webhooks:     apiserver.NewWebhooks(webhook.New(nil, n.node.Now), n.node.Keyring.DerivedKey, n.node.Now),
		Catalog:      catalog,
		Logger:       logger,
		NodeID:       in.ID(),
		Now:          n.node.Now,
	})
	n.client, err = api.NewClient(api.ClientConfig{
		NodeAddresses: []string{simulatedAPIURL},
		Transport:     n.handler.RootTransport(simulatedClientAddr),
	})
	must(t, err)
	return n
}

const (
	simulatedAPIURL     = "http://127.0.0.1"
	simulatedClientAddr = "192.0.2.25:50000"
)

// A nodeWithoutJobs does not start the leader's jobs when it leads.
type nodeWithoutJobs struct{ *cluster.Node }

func (nodeWithoutJobs) SetLeaderJobs(cluster.LeaderJobs) {}

// runLeaderJobs gives the leader's jobs enough simulated time to do all that is due.
func (n *simulatedNode) runLeaderJobs() {
	ctx, cancel := context.WithTimeout(n.t.Context(), 30*time.Second)
	defer cancel()
	n.leader.Lead(ctx)
	synctest.Wait()
}

// saveBackup returns a sealed snapshot of the node's state.
func (n *simulatedNode) saveBackup() []byte {
	r, err := n.client.GetBackup(n.t.Context())
	must(n.t, err)
	defer r.Close()
	snapshot, err := io.ReadAll(r)
	must(n.t, err)
	return snapshot
}

// skip advances the node's clock, without the cost of running its timers for that long.
func (n *simulatedNode) skip(d time.Duration) { n.skipped.Add(int64(d)) }

// An emptyNetwork has no peers, and is its own listener. A real socket would stop the simulated
// clock.
type emptyNetwork chan struct{}

func (emptyNetwork) Dial(context.Context, string) (net.Conn, error)         { return nil, net.ErrClosed }
func (n emptyNetwork) Listen(context.Context, string) (net.Listener, error) { return n, nil }
func (emptyNetwork) Addr() net.Addr                                         { return &net.TCPAddr{} }

func (n emptyNetwork) Accept() (net.Conn, error) {
	<-n
	return nil, net.ErrClosed
}

func (n emptyNetwork) Close() error {
	select {
	case <-n:
	default:
		close(n)
	}
	return nil
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
