package cluster

import (
	"context"
	"fmt"
	"slices"
	"sync"
)

// Followers forward writes to the leader, so they must be able to connect to it. Raft does not
// notice if they cannot, because the leader opens all of Raft's connections. The leader therefore
// asks the other voters to dial it back. If a majority cannot, it transfers leadership to a voter
// that a majority can reach, and does not campaign until it is reachable again.

// leaderReachability tracks whether a majority of the voters can connect to this node.
type leaderReachability struct {
	node *Node

	mu                   sync.Mutex // guards the fields below
	failedDialBackRounds int        // consecutive rounds in which no majority reached this leader
	avoidsCandidacy      bool       // this node does not start elections
	leaderlessRounds     int        // consecutive rounds without any leader while abstaining
}

// maxFailedDialBackRounds applies to the rounds in which a node asks the other voters to connect to
// it. After this many consecutive rounds in which too few could, a leader transfers leadership. A
// node that avoids elections for that reason campaigns again after this many rounds without a
// leader.
const maxFailedDialBackRounds = 2

// A dialBackResponse is a node's report on connecting back to the caller. Address is where it
// reached the caller, or "" if it could not. HasLeader is set if the node knows a leader.
type dialBackResponse struct {
	Address   string `cbor:"1,keyasint,omitempty"`
	HasLeader bool   `cbor:"2,keyasint,omitempty"`
	// MovedMembers holds, by ID, the advertised addresses that differ from the Raft configuration.
	// If the leader and a follower have both moved, only a third node has heard from both.
	MovedMembers map[string]string `cbor:"3,keyasint,omitempty"`
}

// handleDialBack tries to connect to peerID, which has asked for that to learn whether other nodes
// can reach it.
func (ms *Members) handleDialBack(ctx context.Context, peerID string) dialBackResponse {
	ctx, cancel := context.WithTimeout(ctx, statusRPCTimeout)
	defer cancel()
	r := dialBackResponse{HasLeader: ms.node.Leader() != "", MovedMembers: ms.movedMembers()}
	if err := ms.call(ctx, peerID, rpcStatus, statusRequest{}, nil); err != nil {
		ms.node.logger.Debug("dial-back failed", "peer", peerID, "error", err)
		return r
	}
	_, r.Address = ms.node.peerTransport.PeerAddresses(peerID)
	return r
}

// movedMembers returns, by ID, the addresses that other members have announced to this node, if
// they differ from those in the Raft configuration.
func (ms *Members) movedMembers() map[string]string {
	moved := make(map[string]string)
	for _, m := range ms.listOthers() {
		if advertised, _ := ms.node.peerTransport.PeerAddresses(m.ID); advertised != "" && advertised != m.Address {
			moved[m.ID] = advertised
		}
	}
	return moved
}

// learnAddresses takes the new addresses of members, by ID, as another node has reported them. It
// records an address only if this process has none yet from that member itself.
func (ms *Members) learnAddresses(moved map[string]string) {
	for _, m := range ms.listOthers() {
		if advertised, _ := ms.node.peerTransport.PeerAddresses(m.ID); advertised == "" && moved[m.ID] != "" {
			ms.node.peerTransport.SetPeerAddress(m.ID, moved[m.ID])
		}
	}
}

// A dialBackResult summarizes which voters can connect to this node.
type dialBackResult struct {
	numVoters    int    // all voters, including this node
	numReachedBy int    // voters that reached this node, including itself
	address      string // the address at which most of them reached it
	hasLeader    bool   // at least one of them knows a leader
}

// requestDialBacks asks all other voters to connect to this node, and returns how many could, and
// at which address. If there is no other voter, it asks the nonvoters. Their replies show this
// node's address, but do not count toward a majority.
func (ms *Members) requestDialBacks(ctx context.Context) (r dialBackResult) {
	ctx, cancel := context.WithTimeout(ctx, 2*statusRPCTimeout)
	defer cancel()
	var mu sync.Mutex // guards r.numReachedBy, r.hasLeader and addressCounts
	var wg sync.WaitGroup
	addressCounts := make(map[string]int)
	hasOtherVoters := slices.ContainsFunc(ms.listOthers(), func(m Member) bool { return m.Voter })
	for _, m := range ms.list() {
		if m.Voter {
			r.numVoters++
		} else if hasOtherVoters {
			continue
		}
		if m.ID == ms.node.config.ID {
			mu.Lock()
			r.numReachedBy++
			mu.Unlock()
			continue
		}
		wg.Go(func() {
			var resp dialBackResponse
			if err := ms.node.peerTransport.Call(ctx, m.ID, m.Address, rpcDialBack, struct{}{}, &resp); err != nil {
				return
			}
			ms.learnAddresses(resp.MovedMembers)
			mu.Lock()
			defer mu.Unlock()
			r.hasLeader = r.hasLeader || resp.HasLeader
			if resp.Address != "" {
				addressCounts[resp.Address]++
				if m.Voter {
					r.numReachedBy++
				}
			}
		})
	}
	wg.Wait()
	for address, n := range addressCounts {
		winsTie := n == addressCounts[r.address] && address < r.address
		if r.address == "" || n > addressCounts[r.address] || winsTie {
			r.address = address
		}
	}
	return r
}

func (r dialBackResult) hasMajority() bool { return r.numReachedBy > r.numVoters/2 }

// run periodically checks which voters can connect to this node, while it is the leader or avoids
// elections because too few voters could connect to it.
func (r *leaderReachability) run() {
	for range ticks(r.node.ctx, r.node.tuning.dialBackInterval) {
		r.runRound()
	}
}

func (r *leaderReachability) runRound() {
	n := r.node
	isLeader := n.isLeader()
	if !isLeader {
		r.resetFailedRounds()
		if !r.isAvoidingCandidacy() {
			return
		}
	}
	result := n.Members.requestDialBacks(n.ctx)
	if r.recordRound(isLeader, result) {
		r.transferToReachableVoter()
	} else if isLeader && result.hasMajority() {
		n.Members.updateMemberAddresses(n.ctx, result.address)
	}
}

// recordRound records the result of asking the other voters to connect to this node, and reports
// whether this node should transfer leadership.
func (r *leaderReachability) recordRound(isLeader bool, result dialBackResult) (shouldTransfer bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	switch {
	case result.hasMajority():
		r.failedDialBackRounds = 0
		r.leaderlessRounds = 0
		r.avoidsCandidacy = false
	case isLeader:
		r.failedDialBackRounds++
		return r.failedDialBackRounds >= maxFailedDialBackRounds
	case result.hasLeader:
		r.leaderlessRounds = 0
	default:
		// Count the rounds without a leader, so that this node campaigns again in the end: a leader that
		// few nodes can reach is better than none.
		r.leaderlessRounds++
		if r.leaderlessRounds >= maxFailedDialBackRounds {
			r.leaderlessRounds, r.avoidsCandidacy = 0, false
		}
	}
	return false
}

func (r *leaderReachability) resetFailedRounds() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.failedDialBackRounds = 0
}

func (r *leaderReachability) isAvoidingCandidacy() bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.avoidsCandidacy
}

func (r *leaderReachability) startAvoidingCandidacy() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.avoidsCandidacy = true
	r.failedDialBackRounds = 0
	r.leaderlessRounds = 0
}

// check returns an error if too few voters can connect to this leader at address.
func (r *leaderReachability) check(address string) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.failedDialBackRounds < maxFailedDialBackRounds {
		return nil
	}
	return fmt.Errorf("this node is the leader, but a majority of the voters cannot connect to it at %s, "+
		"so their changes fail. No other voter is reachable by a majority either", address)
}

// transferToReachableVoter transfers leadership to a voter that a majority can connect to, if there
// is one.
func (r *leaderReachability) transferToReachableVoter() {
	n := r.node
	for _, m := range n.Members.listOthers() {
		if !m.Voter {
			continue
		}
		ctx, cancel := context.WithTimeout(n.ctx, 4*statusRPCTimeout)
		var majority bool
		err := n.Members.call(ctx, m.ID, rpcCheckReachable, struct{}{}, &majority)
		if err == nil && majority {
			n.logger.Warn("a majority of the voters cannot connect to this node; transferring leadership", "to", m.ID)
			err = n.Members.transferOwnLeadership(ctx, m.ID)
		}
		cancel()
		if err == nil && majority {
			r.startAvoidingCandidacy()
			return
		}
	}
}

// updateMemberAddresses writes the new addresses of members that have moved to the Raft
// configuration. selfAddress is where the other members reach this leader.
func (ms *Members) updateMemberAddresses(ctx context.Context, selfAddress string) {
	for _, m := range ms.list() {
		advertised, reached := ms.node.peerTransport.PeerAddresses(m.ID)
		if m.ID == ms.node.config.ID {
			advertised, reached = selfAddress, selfAddress
		}
		if reached == "" || reached != advertised || reached == m.Address {
			continue
		}
		old := m
		m.Address = reached
		// The address may be out of date. Accept it only if the member responds there.
		if m.ID != ms.node.config.ID && len(ms.pollStatus(ctx, []Member{m})) == 0 {
			continue
		}
		if err := ms.updateMember(ctx, old, m); err != nil {
			ms.node.logger.Warn("updating a member's address",
				"peer", m.ID, "from", old.Address, "to", reached, "error", err)
			continue
		}
		ms.node.logger.Info("a node has a new address", "peer", m.ID, "from", old.Address, "to", reached)
	}
}
