package cluster

import (
	"context"
	"fmt"
	"log/slog"
	"slices"
	"sync"
	"time"

	"github.com/hashicorp/raft"

	"authd/cluster/peer"
	"authd/cluster/state"
)

func toRaftServer(m Member) raft.Server {
	s := raft.Server{ID: raft.ServerID(m.ID), Address: raft.ServerAddress(m.Address), Suffrage: raft.Nonvoter}
	if m.Voter {
		s.Suffrage = raft.Voter
	}
	return s
}

// leadership is what parts of a node must know of Raft's leader.
type raftAccess interface {
	raft() *raft.Raft // nil before the node is started
	Leader() string
	isLeader() bool
	waitFuture(ctx context.Context, f raft.Future) error
}

// replica is how parts of a node read and change the replicated data.
type replica interface {
	State() state.State
	Propose(ctx context.Context, actor Actor, commands ...state.Command) ([]state.Result, uint64, error)
}

// Members are the members of the cluster, as this node knows them. Any node can change them: the
// leader does it. Safe for concurrent use.
type Members struct {
	self             string
	bootstrapMembers []Member           // of the configuration file
	bootConfig       raft.Configuration // what the disk knew at the start
	node             raftAccess
	replica          replica
	peers            *peer.Transport
	localStatus      func(peerID string) statusResponse // how this node is
	knownPeers       *knownPeers
	heartbeats       heartbeatTracker
	vouched          vouchedMembers
	nodeCtx          context.Context // ends when the node closes
	now              func() time.Time
	logger           *slog.Logger
}

// all lists the members of the cluster as this node knows them: from Raft's latest configuration;
// before Raft runs, from the disk; on a new founder, from its configuration file.
func (ms *Members) list() []Member {
	servers := ms.bootConfig.Servers
	if ms.node.raft() != nil {
		if f := ms.node.raft().GetConfiguration(); f.Error() == nil {
			servers = f.Configuration().Servers
		}
	}
	if len(servers) == 0 {
		return ms.bootstrapMembers
	}
	members := make([]Member, len(servers))
	for i, s := range servers {
		members[i] = Member{ID: string(s.ID), Address: string(s.Address), Voter: s.Suffrage == raft.Voter}
	}
	return members
}

func containsMember(members []Member, id string) bool {
	return slices.ContainsFunc(members, func(m Member) bool { return m.ID == id })
}

// at is the ID of the member with an address; empty: there is none.
func (ms *Members) idByAddress(address string) string {
	for _, m := range ms.list() {
		if m.Address == address {
			return m.ID
		}
	}
	return ""
}

func (ms *Members) isVoter(id string) bool {
	return slices.ContainsFunc(ms.list(), func(m Member) bool { return m.ID == id && m.Voter })
}

// others are the members but this node.
func (ms *Members) listOthers() []Member {
	var others []Member
	for _, m := range ms.list() {
		if m.ID != ms.self {
			others = append(others, m)
		}
	}
	return others
}

// call asks a member by its ID.
func (ms *Members) call(ctx context.Context, id string, kind peer.Kind, req, reply any) error {
	for _, m := range ms.list() {
		if m.ID == id {
			return ms.peers.Call(ctx, m.ID, m.Address, kind, req, reply)
		}
	}
	return fmt.Errorf("%w: node %q is not a member", peer.ErrNotSent, id)
}

// ask asks other members how they are, all at once, for at most askTime.
// Those that did not answer are missing from the reply.
func (ms *Members) pollStatus(ctx context.Context, members []Member) map[string]statusResponse {
	return ms.pollStatusWith(ctx, members, statusRequest{})
}

// askWith is ask, and the question has news for them.
func (ms *Members) pollStatusWith(ctx context.Context, members []Member, req statusRequest) map[string]statusResponse {
	ctx, cancel := context.WithTimeout(ctx, statusTimeout)
	defer cancel()
	var mu sync.Mutex
	var wg sync.WaitGroup
	replies := make(map[string]statusResponse)
	for _, m := range members {
		wg.Go(func() {
			r := statusResponse{sentAt: ms.now()}
			if err := ms.peers.Call(ctx, m.ID, m.Address, rpcStatus, req, &r); err != nil {
				ms.logger.Debug("asking node", "peer", m.ID, "error", err)
				return
			}
			r.receivedAt = ms.now()
			mu.Lock()
			defer mu.Unlock()
			replies[m.ID] = r
		})
	}
	wg.Wait()
	return replies
}

// Status is one node as seen from here.
type MemberStatus struct {
	Member
	Leader       bool
	Healthy      bool   // answered within a second
	Joining      bool   // has used its join token and not yet caught up; where it is not Healthy, not started yet
	Serving      bool   // its DNS listeners are open
	AppliedIndex uint64 // index of its machine; 0 where not known
	// KEKs are the versions of the key-encryption key that it holds; nil where it
	// did not answer.
	KEKVersions  []uint16
	Issues       []Issue   // what it knows to be wrong
	Release      string    // of its program; empty: it did not answer
	LastBackupAt time.Time // when somebody last saved a backup through it; zero: not known
	// BackupKEK is the oldest version of the key-encryption key that this backup needs.
	BackupKEKVersion uint16
}

// Status asks all nodes, for at most a second, how they are.
func (ms *Members) Status(ctx context.Context) []MemberStatus {
	members := ms.list()
	replies := ms.pollStatus(ctx, ms.listOthers())
	replies[ms.self] = ms.localStatus(ms.self)
	leader := ms.node.Leader()
	statuses := make([]MemberStatus, len(members))
	for i, m := range members {
		r, ok := replies[m.ID]
		statuses[i] = MemberStatus{
			Member: m, Leader: m.ID == leader, Joining: isJoiningMember(ms.replica.State(), m),
			Healthy: ok && !r.Fenced, Serving: r.Serving, AppliedIndex: r.AppliedIndex, KEKVersions: r.KEKVersions, Issues: r.Issues, Release: r.Release,
		}
		if r.LastBackupAt > 0 {
			statuses[i].LastBackupAt, statuses[i].BackupKEKVersion = time.Unix(r.LastBackupAt, 0), r.BackupKEKVersion
		}
	}
	return statuses
}
