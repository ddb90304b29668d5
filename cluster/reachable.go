package cluster

import (
	"cmp"
	"context"
	"fmt"
	"net/netip"
	"slices"
	"sync"
	"time"
)

// Who leads must be reachable, and not only reach the others: they send it their changes. Raft alone doesn't notice the difference,
// because a leader opens all of Raft's connections. So the leader has the others call it back. If a majority of the voters can't, it hands
// over to one that a majority reaches, and keeps out of elections until it can be reached again.

// reachable is what this node knows of who reaches it.
type leaderReachability struct {
	mu               sync.Mutex // guards what follows
	failedRounds     int        // rounds in a row in which no majority reached this leader
	abstaining       bool       // keeps out of elections
	leaderlessRounds int        // rounds in a row without any leader, while it keeps out
}

// missesAllowed is how many rounds may miss a majority before a leader hands over, or a node that keeps out stands again.
const maxDialBackRounds = 2

// reachReply is where the node that is asked reached the one that asks; empty: it did not. Led: it knows a leader.
type dialBackResponse struct {
	Address   string `cbor:"1,keyasint,omitempty"`
	HasLeader bool   `cbor:"2,keyasint,omitempty"`
}

// callBack calls the node that asks.
func (ms *Members) handleDialBack(ctx context.Context, peerID string) dialBackResponse {
	ctx, cancel := context.WithTimeout(ctx, statusTimeout)
	defer cancel()
	r := dialBackResponse{HasLeader: ms.node.Leader() != ""}
	if err := ms.call(ctx, peerID, rpcStatus, statusRequest{}, nil); err != nil {
		ms.logger.Debug("calling back", "peer", peerID, "error", err)
		return r
	}
	_, r.Address = ms.peers.PeerAddresses(peerID)
	return r
}

// reachedBy is what the other voters say of one node.
type dialBackResult struct {
	voters    int    // all, with the node itself
	reachedBy int    // how many reach it, itself included
	address   string // where most of them reach it
	hasLeader bool   // one of them knows a leader
}

// reached has all other voters call this node.
func (ms *Members) requestDialBacks(ctx context.Context) (r dialBackResult) {
	ctx, cancel := context.WithTimeout(ctx, 2*statusTimeout)
	defer cancel()
	var mu sync.Mutex // guards r.by, r.led and places
	var wg sync.WaitGroup
	addressCounts := make(map[string]int)
	for _, m := range ms.list() {
		if !m.Voter {
			continue
		}
		r.voters++
		if m.ID == ms.self {
			mu.Lock()
			r.reachedBy++
			mu.Unlock()
			continue
		}
		wg.Go(func() {
			var resp dialBackResponse
			if err := ms.peers.Call(ctx, m.ID, m.Address, rpcDialBack, struct{}{}, &resp); err != nil {
				return
			}
			mu.Lock()
			defer mu.Unlock()
			if r.hasLeader = r.hasLeader || resp.HasLeader; resp.Address != "" {
				r.reachedBy++
				addressCounts[resp.Address]++
			}
		})
	}
	wg.Wait()
	for address, n := range addressCounts {
		if r.address == "" || n > addressCounts[r.address] || n == addressCounts[r.address] && address < r.address {
			r.address = address
		}
	}
	return r
}

func (r dialBackResult) hasMajority() bool { return r.reachedBy > r.voters/2 }

// keepReachable looks after who reaches this node, while it leads or keeps out of elections.
func (n *Node) runDialBackChecks() {
	tick := time.NewTicker(n.tuning.dialBackInterval)
	defer tick.Stop()
	for {
		select {
		case <-tick.C:
			n.checkReachable()
		case <-n.ctx.Done():
			return
		}
	}
}

func (n *Node) checkReachable() {
	isLeader := n.isLeader()
	if !isLeader && !n.reachability.isAbstaining() {
		return
	}
	r := n.Members.requestDialBacks(n.ctx)
	if n.reachability.recordRound(isLeader, r) {
		n.transferToReachableVoter()
	} else if isLeader && r.hasMajority() {
		n.Members.updateMemberAddresses(n.ctx, r.address)
	}
}

// learn takes in the result of a round. It returns true if this node should hand over.
func (r *leaderReachability) recordRound(isLeader bool, result dialBackResult) (shouldTransfer bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	switch {
	case result.hasMajority():
		r.failedRounds, r.leaderlessRounds, r.abstaining = 0, 0, false
	case isLeader:
		r.failedRounds++
		return r.failedRounds >= maxDialBackRounds
	case result.hasLeader:
		r.leaderlessRounds = 0
	default: // better a leader that few reach than none
		if r.leaderlessRounds++; r.leaderlessRounds >= maxDialBackRounds {
			r.leaderlessRounds, r.abstaining = 0, false
		}
	}
	return false
}

func (r *leaderReachability) isAbstaining() bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.abstaining
}

func (r *leaderReachability) startAbstaining() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.abstaining, r.failedRounds, r.leaderlessRounds = true, 0, 0
}

// problem says that too few nodes reach this leader.
func (r *leaderReachability) problem(address string) string {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.failedRounds < maxDialBackRounds {
		return ""
	}
	return fmt.Sprintf("this node leads, but a majority of the voters can't connect to it, so their changes fail, and no other voter can be "+
		"reached by a majority: let all nodes connect to %s (firewall, link.advertise)", address)
}

// handOverToReachable hands leadership to a voter that a majority reaches, if there is one.
func (n *Node) transferToReachableVoter() {
	for _, m := range n.Members.listOthers() {
		if !m.Voter {
			continue
		}
		ctx, cancel := context.WithTimeout(n.ctx, 4*statusTimeout)
		var majority bool
		err := n.Members.call(ctx, m.ID, rpcCheckReachable, struct{}{}, &majority)
		if err == nil && majority {
			n.logger.Warn("a majority of the voters can't connect to this node: handing over", "to", m.ID)
			err = n.Members.transferAsLeader(ctx, m.ID)
		}
		cancel()
		if err == nil && majority {
			n.reachability.startAbstaining()
			return
		}
	}
}

// correctAddresses enters new addresses of nodes into the configuration of Raft. own is where the others reach this leader.
func (ms *Members) updateMemberAddresses(ctx context.Context, selfAddress string) {
	for _, m := range ms.list() {
		advertised, reached := ms.peers.PeerAddresses(m.ID)
		if m.ID == ms.self {
			advertised, reached = selfAddress, selfAddress
		}
		if reached == "" || reached != advertised || reached == m.Address {
			continue
		}
		old := m.Address
		m.Address = reached
		// A removed node's name may have been given to a new one, which is elsewhere. Only a node that answers there has moved.
		if m.ID != ms.self && len(ms.pollStatus(ctx, []Member{m})) == 0 {
			continue
		}
		if err := ms.changeAsLeader(ctx, membershipRequest{Op: opAddMember, Member: m}); err != nil {
			ms.logger.Warn("entering a node's new address", "peer", m.ID, "from", old, "to", reached, "error", err)
			continue
		}
		ms.logger.Info("a node has a new address", "peer", m.ID, "from", old, "to", reached)
	}
}

// guessPlaces notes where the others may be if all nodes moved while they were off. A wrong guess does no harm: see peer.Moved.
func (n *Node) guessMovedAddresses() {
	address := cmp.Or(n.config.Advertise, n.config.Bind)
	newSelf, _ := netip.ParseAddrPort(address)
	var oldSelf netip.AddrPort
	for _, m := range n.Members.list() {
		if m.ID == n.config.ID {
			oldSelf, _ = netip.ParseAddrPort(m.Address)
		}
	}
	for _, m := range n.Members.list() {
		if addr, err := netip.ParseAddrPort(m.Address); err == nil && m.ID != n.config.ID && newSelf.IsValid() && newSelf.Addr() != oldSelf.Addr() {
			n.peers.SetPeerAddress(m.ID, netip.AddrPortFrom(renumberAddr(addr.Addr(), oldSelf.Addr(), newSelf.Addr()), addr.Port()).String())
		}
	}
	// Whoever moves nodes may have edited this list. If it has this node at another address, it is that of the founding.
	edited := slices.ContainsFunc(n.config.Bootstrap, func(m Member) bool { return m.ID == n.config.ID && m.Address == address })
	for _, m := range n.config.Bootstrap {
		if edited && containsMember(n.Members.list(), m.ID) && !slices.Contains(n.Members.list(), m) {
			n.peers.SetPeerAddress(m.ID, m.Address)
		}
	}
}

// renumbered is where an address is if its network changed like that of another address, which was one and is another now: 10.1.0.12 is
// 10.2.0.12 if 10.1.0.11 is 10.2.0.11.
func renumberAddr(a, oldSelf, newSelf netip.Addr) netip.Addr {
	octets, from, to := a.AsSlice(), oldSelf.AsSlice(), newSelf.AsSlice()
	if len(octets) != len(from) || len(octets) != len(to) {
		return a
	}
	for i := range octets {
		if octets[i] == from[i] {
			octets[i] = to[i]
		}
	}
	moved, _ := netip.AddrFromSlice(octets)
	return moved
}
