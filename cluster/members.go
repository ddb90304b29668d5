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

func server(m Member) raft.Server {
	s := raft.Server{ID: raft.ServerID(m.ID), Address: raft.ServerAddress(m.Address), Suffrage: raft.Nonvoter}
	if m.Voter {
		s.Suffrage = raft.Voter
	}
	return s
}

// leadership is what parts of a node must know of Raft's leader.
type leadership interface {
	raft() *raft.Raft // nil before the node is started
	Leader() string
	leads() bool
	await(ctx context.Context, f raft.Future) error
}

// replica is how parts of a node read and change the replicated data.
type replica interface {
	State() state.State
	Propose(ctx context.Context, who Actor, commands ...state.Command) ([]state.Result, uint64, error)
}

// Members are the members of the cluster, as this node knows them. Any node can change them: the
// leader does it. Safe for concurrent use.
type Members struct {
	self       string
	founders   []Member           // of the configuration file
	stored     raft.Configuration // what the disk knew at the start
	leadership leadership
	data       replica
	link       *peer.Transport
	own        func(peer string) statusReply // how this node is
	met        *met
	silent     silence
	vouched    vouched
	life       context.Context // ends when the node closes
	now        func() time.Time
	logger     *slog.Logger
}

// all lists the members of the cluster as this node knows them: from Raft's latest configuration;
// before Raft runs, from the disk; on a new founder, from its configuration file.
func (ms *Members) all() []Member {
	servers := ms.stored.Servers
	if ms.leadership.raft() != nil {
		if f := ms.leadership.raft().GetConfiguration(); f.Error() == nil {
			servers = f.Configuration().Servers
		}
	}
	if len(servers) == 0 {
		return ms.founders
	}
	members := make([]Member, len(servers))
	for i, s := range servers {
		members[i] = Member{ID: string(s.ID), Address: string(s.Address), Voter: s.Suffrage == raft.Voter}
	}
	return members
}

func contains(members []Member, id string) bool {
	return slices.ContainsFunc(members, func(m Member) bool { return m.ID == id })
}

// at is the ID of the member with an address; empty: there is none.
func (ms *Members) at(address string) string {
	for _, m := range ms.all() {
		if m.Address == address {
			return m.ID
		}
	}
	return ""
}

func (ms *Members) votes(id string) bool {
	return slices.ContainsFunc(ms.all(), func(m Member) bool { return m.ID == id && m.Voter })
}

// others are the members but this node.
func (ms *Members) others() []Member {
	var others []Member
	for _, m := range ms.all() {
		if m.ID != ms.self {
			others = append(others, m)
		}
	}
	return others
}

// call asks a member by its ID.
func (ms *Members) call(ctx context.Context, id string, kind peer.Kind, ask, reply any) error {
	for _, m := range ms.all() {
		if m.ID == id {
			return ms.link.Call(ctx, m.ID, m.Address, kind, ask, reply)
		}
	}
	return fmt.Errorf("%w: node %q is not a member", peer.ErrNotSent, id)
}

// ask asks other members how they are, all at once, for at most askTime.
// Those that did not answer are missing from the reply.
func (ms *Members) ask(ctx context.Context, members []Member) map[string]statusReply {
	return ms.askWith(ctx, members, statusAsk{})
}

// askWith is ask, and the question has news for them.
func (ms *Members) askWith(ctx context.Context, members []Member, ask statusAsk) map[string]statusReply {
	ctx, cancel := context.WithTimeout(ctx, askTime)
	defer cancel()
	var mu sync.Mutex
	var wg sync.WaitGroup
	replies := make(map[string]statusReply)
	for _, m := range members {
		wg.Go(func() {
			r := statusReply{asked: ms.now()}
			if err := ms.link.Call(ctx, m.ID, m.Address, callStatus, ask, &r); err != nil {
				ms.logger.Debug("asking node", "peer", m.ID, "error", err)
				return
			}
			r.answered = ms.now()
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
	members := ms.all()
	replies := ms.ask(ctx, ms.others())
	replies[ms.self] = ms.own(ms.self)
	leader := ms.leadership.Leader()
	all := make([]MemberStatus, len(members))
	for i, m := range members {
		r, ok := replies[m.ID]
		all[i] = MemberStatus{
			Member: m, Leader: m.ID == leader, Joining: joins(ms.data.State(), m),
			Healthy: ok && !r.Fenced, Serving: r.Serving, AppliedIndex: r.AppliedIndex, KEKVersions: r.KEKVersions, Issues: r.Issues, Release: r.Release,
		}
		if r.LastBackupAt > 0 {
			all[i].LastBackupAt, all[i].BackupKEKVersion = time.Unix(r.LastBackupAt, 0), r.BackupKEKVersion
		}
	}
	return all
}
