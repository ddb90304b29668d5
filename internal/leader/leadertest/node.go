// Package leadertest has the fakes that the tests of the leader's jobs share: a [Node] without Raft,
// a [Cluster] with customers, and the name servers around them. It starts no job, so the tests of
// each job's own package can import it.
package leadertest

import (
	"context"
	"errors"
	"io"
	"log/slog"
	"net/netip"
	"slices"
	"sync"
	"testing"
	"time"

	"authd/cluster"
	"authd/cluster/keyring"
	"authd/internal/leader/job"
	"authd/keys"
	"authd/state"
	"authd/state/nodes"
	"authd/state/platform"
	"authd/zone/dnsdata"
)

// A Node applies commands directly to a state, without Raft. It is also its cluster's only serving
// node, and a keyring that generates and encrypts nothing.
type Node struct {
	PeerAddress string // peer address of node-1

	t                    testing.TB
	mu                   sync.Mutex // guards the fields below
	st                   state.State
	numProposed          int  // commands proposed so far
	noQuorum             bool // makes proposals fail
	changeSignalInterval time.Duration
}

// NewNode returns a Node whose state has the platform zone p-dns.test, with the name servers ns1 and
// ns2.
func NewNode(t testing.TB, storageVersion uint16) *Node {
	t.Helper()
	n := &Node{t: t, st: state.Empty()}
	n.Apply(
		state.SetStorageVersion{StorageVersion: state.StorageVersion{Number: storageVersion}},
		state.SetSettings{Settings: state.Settings{ClusterID: "test"}},
		platform.PutZone{Apex: parseName(t, "p-dns.test."), Contact: parseName(t, "hostmaster.p-dns.test.")},
		platform.PutNameServer{Label: "ns1", Addresses: []netip.Addr{netip.MustParseAddr("192.0.2.53")}},
		platform.PutNameServer{Label: "ns2", Addresses: []netip.Addr{netip.MustParseAddr("192.0.2.54")}},
	)
	return n
}

// TermConfig returns the settings of a term that logs nothing, and uses the test's clock.
func TermConfig() job.Config {
	return job.Config{Logger: slog.New(slog.DiscardHandler), Now: time.Now, MaxRoundInterval: 10 * time.Second}
}

// NewTerm returns a term of node, and a function that ends it and waits for its goroutines.
func NewTerm(node job.Node, cfg job.Config) (term *job.Term, end func()) {
	ctx, cancel := context.WithCancel(context.Background())
	term = job.NewTerm(ctx, node, cfg)
	return term, func() {
		cancel()
		term.Wait()
	}
}

// EditState lets edit change or replace the state without a command.
func (n *Node) EditState(edit func(*state.State)) {
	n.mu.Lock()
	defer n.mu.Unlock()
	edit(&n.st)
}

// SetChangeSignalInterval sets how often [Node.StateChanged] signals a change.
func (n *Node) SetChangeSignalInterval(d time.Duration) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.changeSignalInterval = d
}

// SetQuorum decides whether proposals succeed.
func (n *Node) SetQuorum(hasQuorum bool) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.noQuorum = !hasQuorum
}

func (n *Node) State() state.State {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.st
}

// Apply applies commands to the state, and fails the test if one is rejected.
func (n *Node) Apply(commands ...state.Command) {
	n.t.Helper()
	n.mu.Lock()
	defer n.mu.Unlock()
	entries := make([]state.Entry, len(commands))
	for i, c := range commands {
		entries[i] = state.Entry{At: max(n.st.Time(), time.Now().Unix()), Actor: "test", Command: c}
	}
	st, results, _ := n.st.Apply(n.st.Index()+1, entries)
	for i, r := range results {
		if r.Rejection != nil {
			n.t.Fatalf("%T: %v", commands[i], r.Rejection)
		}
	}
	n.st = st
}

// StateChanged returns a channel that is closed after changeSignalInterval, as if the state had
// changed. If changeSignalInterval is zero, the channel never becomes ready.
func (n *Node) StateChanged() <-chan struct{} {
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.changeSignalInterval == 0 {
		return nil
	}
	ch := make(chan struct{})
	time.AfterFunc(n.changeSignalInterval, func() { close(ch) })
	return ch
}

func (n *Node) Propose(ctx context.Context, _ cluster.Actor,
	commands ...state.Command) ([]state.Result, uint64, error) {
	if err := ctx.Err(); err != nil {
		return nil, 0, err
	}
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.noQuorum {
		return nil, 0, errors.New("no quorum")
	}
	n.numProposed += len(commands)
	entries := make([]state.Entry, len(commands))
	for i, c := range commands {
		entries[i] = state.Entry{At: time.Now().Unix(), Actor: job.ActorDNSChecks, Command: c}
	}
	st, results, _ := n.st.Apply(n.st.Index()+1, entries)
	n.st = st
	return results, st.Index(), nil
}

// ProposedCommandCount returns the number of commands proposed so far.
func (n *Node) ProposedCommandCount() int {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.numProposed
}

func (n *Node) WaitApplied(context.Context, uint64) error { return nil }

func (n *Node) CallHelperNode(context.Context, any, any) bool { return false }

func (n *Node) CallLeader(context.Context, any, any) bool { return false }

func (n *Node) SetLeaderJobs(cluster.LeaderJobs) {}

func (n *Node) List() []cluster.Member {
	return []cluster.Member{{ID: "node-1", Address: n.PeerAddress}}
}

func (n *Node) ConfirmApplied(context.Context, cluster.Member, uint64) (string, error) {
	return "192.0.2.1:53", nil
}

func (n *Node) CheckServed(context.Context, cluster.Member, state.State) error { return nil }

func (n *Node) CheckSerial(context.Context, string, dnsdata.Name, uint32) error { return nil }

func (n *Node) NewRootSecret(io.Reader) (c nodes.PutSecret, err error) {
	return c, errors.New("Node does not create secrets")
}

func (n *Node) GenerateKeys(context.Context, state.ID, []keys.Algorithm, bool) ([]keys.Key, error) {
	return nil, errors.New("Node does not generate keys")
}

func (n *Node) SealSecret(name string, plain []byte) (nodes.Secret, error) {
	return nodes.Secret{Name: name, Sealed: append(make([]byte, keys.SealedOverhead), plain...)}, nil
}

func (n *Node) OpenSecret(name string) ([]byte, error) {
	s, ok := n.State().Nodes().Secret(name)
	if !ok {
		return nil, keyring.ErrNoSecret
	}
	return slices.Clone(s.Sealed[keys.SealedOverhead:]), nil
}
