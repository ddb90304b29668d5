package cluster

import (
	"context"
	"crypto/x509"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/hashicorp/raft"

	"authd/cluster/peer"
)

func toRaftServer(m Member) raft.Server {
	s := raft.Server{ID: raft.ServerID(m.ID), Address: peer.RaftAddress(m.ID, m.Address), Suffrage: raft.Nonvoter}
	if m.Voter {
		s.Suffrage = raft.Voter
	}
	return s
}

func fromRaftServer(s raft.Server) Member {
	_, address := peer.SplitRaftAddress(s.Address)
	return Member{ID: string(s.ID), Address: address, Voter: s.Suffrage == raft.Voter}
}

// Members provides this node's view of the cluster's membership. Any node can request a change,
// which the leader carries out. Members is safe for concurrent use.
type Members struct {
	node               *Node
	heartbeats         heartbeatTracker
	reportedByPeers    peerReportedMembers
	withoutCertificate sync.Map      // IDs of the members that last presented a placeholder
	changeSem          chan struct{} // allows one configuration change at a time
}

// list returns the members in Raft's latest configuration. Before Raft starts, it uses the
// configuration on disk.
func (ms *Members) list() []Member {
	servers := ms.node.boot.latestConfig.Servers
	if ms.node.raft() != nil {
		if f := ms.node.raft().GetConfiguration(); f.Error() == nil {
			servers = f.Configuration().Servers
		}
	}
	members := make([]Member, len(servers))
	for i, s := range servers {
		members[i] = fromRaftServer(s)
	}
	return members
}

func containsMember(members []Member, id string) bool {
	return slices.ContainsFunc(members, func(m Member) bool { return m.ID == id })
}

func (ms *Members) findByAddress(address string) (Member, bool) {
	for _, m := range ms.list() {
		if m.Address == address {
			return m, true
		}
	}
	return Member{}, false
}

func (ms *Members) isVoter(id string) bool {
	return slices.ContainsFunc(ms.list(), func(m Member) bool { return m.ID == id && m.Voter })
}

// listOthers returns all members except this node.
func (ms *Members) listOthers() []Member {
	var others []Member
	for _, m := range ms.list() {
		if m.ID != ms.node.config.ID {
			others = append(others, m)
		}
	}
	return others
}

// call sends an RPC to the member with the given ID.
func (ms *Members) call(ctx context.Context, id string, kind peer.CallKind, req, reply any) error {
	for _, m := range ms.list() {
		if m.ID == id {
			return ms.node.peerTransport.Call(ctx, m.ID, m.Address, kind, req, reply)
		}
	}
	return fmt.Errorf("%w: node %q is not a member", peer.ErrNotSent, id)
}

// pollStatus requests the status of members concurrently, waiting at most statusRPCTimeout. The
// result is keyed by ID and omits the members that did not respond.
func (ms *Members) pollStatus(ctx context.Context, members []Member) map[string]statusResponse {
	return pollMembers[statusResponse](ctx, ms, members, rpcStatus, statusRequest{})
}

// pollMembers is like [Members.pollStatus] for any short RPC.
func pollMembers[Reply any](ctx context.Context, ms *Members, members []Member, kind peer.CallKind, req any) map[string]Reply {
	ctx, cancel := context.WithTimeout(ctx, statusRPCTimeout)
	defer cancel()
	var mu sync.Mutex
	var wg sync.WaitGroup
	replies := make(map[string]Reply)
	for _, m := range members {
		wg.Go(func() {
			var r Reply
			err := ms.node.peerTransport.Call(ctx, m.ID, m.Address, kind, req, &r)
			if untrusted, ok := errors.AsType[x509.UnknownAuthorityError](err); ok && isPlaceholder(untrusted.Cert, m.ID) {
				ms.withoutCertificate.Store(m.ID, nil)
			} else {
				ms.withoutCertificate.Delete(m.ID)
			}
			if err != nil {
				ms.node.logger.Debug("status request failed", "peer", m.ID, "error", err)
				return
			}
			mu.Lock()
			defer mu.Unlock()
			replies[m.ID] = r
		})
	}
	wg.Wait()
	return replies
}

// A MemberStatus describes a member as observed from this node.
type MemberStatus struct {
	Member
	// If the member did not respond, only NoCertificate can be set.
	Condition
	Leader       bool
	Healthy      bool   // it responded within a second and is not fenced
	Joining      bool   // it has used its join token but has not caught up, or if not Healthy has not started
	ServingDNS   bool   // its DNS listeners are open
	AppliedIndex uint64 // 0 if unknown
	// KEKVersions lists the KEK versions that the member holds. It is nil if the member did not
	// respond.
	KEKVersions  []uint16
	CAKEKVersion uint16    // version that seals the CA on its disk, or 0 if unknown
	Issues       []Issue   // issues that the member reports
	Release      string    // version of its program, or "" if it did not respond
	LastBackupAt time.Time // when a backup was last saved through it, or zero if unknown
	// OldestBackupKEKVersion is the oldest KEK version that the last backup needs.
	OldestBackupKEKVersion uint16
	// Signers lists the mail servers that have contacted the member during its Uptime.
	Signers []SignerContact
	Uptime  time.Duration
}

// Status returns the status of every member. It waits at most a second for their responses.
func (ms *Members) Status(ctx context.Context) []MemberStatus {
	members := ms.list()
	replies := ms.pollStatus(ctx, ms.listOthers())
	replies[ms.node.config.ID] = ms.node.localStatus(ms.node.config.ID)
	leader := ms.node.Leader()
	for id, r := range replies {
		if r.IsLeader && replies[ms.node.config.ID].Fenced {
			leader = id // a fenced node receives no heartbeats
		}
	}
	statuses := make([]MemberStatus, len(members))
	for i, m := range members {
		r, ok := replies[m.ID]
		if !ok {
			_, r.NoCertificate = ms.withoutCertificate.Load(m.ID)
		}
		statuses[i] = MemberStatus{
			Member:       m,
			Condition:    r.Condition,
			Leader:       m.ID == leader,
			Healthy:      ok && !r.Fenced,
			Joining:      isJoiningMember(ms.node.State(), m),
			ServingDNS:   r.ServingDNS,
			AppliedIndex: r.AppliedIndex,
			KEKVersions:  r.KEKVersions,
			CAKEKVersion: r.CAKEKVersion,
			Issues:       r.Issues,
			Release:      r.Release,
			Signers:      r.Signers,
			Uptime:       r.Uptime,
		}
		if r.LastBackupAt > 0 {
			statuses[i].LastBackupAt = time.Unix(r.LastBackupAt, 0)
			statuses[i].OldestBackupKEKVersion = r.OldestBackupKEKVersion
		}
	}
	return statuses
}
