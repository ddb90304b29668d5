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
type reachable struct {
	mu     sync.Mutex // guards what follows
	misses int        // rounds in a row in which no majority reached this leader
	out    bool       // keeps out of elections
	alone  int        // rounds in a row without any leader, while it keeps out
}

// missesAllowed is how many rounds may miss a majority before a leader hands over, or a node that keeps out stands again.
const missesAllowed = 2

// reachReply is where the node that is asked reached the one that asks; empty: it did not. Led: it knows a leader.
type reachReply struct {
	Address   string `cbor:"1,keyasint,omitempty"`
	HasLeader bool   `cbor:"2,keyasint,omitempty"`
}

// callBack calls the node that asks.
func (ms *Members) callBack(ctx context.Context, peer string) reachReply {
	ctx, cancel := context.WithTimeout(ctx, askTime)
	defer cancel()
	r := reachReply{HasLeader: ms.leadership.Leader() != ""}
	if err := ms.call(ctx, peer, callStatus, statusAsk{}, nil); err != nil {
		ms.logger.Debug("calling back", "peer", peer, "error", err)
		return r
	}
	_, r.Address = ms.link.PeerAddresses(peer)
	return r
}

// reachedBy is what the other voters say of one node.
type reachedBy struct {
	voters int    // all, with the node itself
	by     int    // how many reach it, itself included
	at     string // where most of them reach it
	led    bool   // one of them knows a leader
}

// reached has all other voters call this node.
func (ms *Members) reached(ctx context.Context) (r reachedBy) {
	ctx, cancel := context.WithTimeout(ctx, 2*askTime)
	defer cancel()
	var mu sync.Mutex // guards r.by, r.led and places
	var wg sync.WaitGroup
	places := make(map[string]int)
	for _, m := range ms.all() {
		if !m.Voter {
			continue
		}
		r.voters++
		if m.ID == ms.self {
			mu.Lock()
			r.by++
			mu.Unlock()
			continue
		}
		wg.Go(func() {
			var its reachReply
			if err := ms.link.Call(ctx, m.ID, m.Address, callReach, struct{}{}, &its); err != nil {
				return
			}
			mu.Lock()
			defer mu.Unlock()
			if r.led = r.led || its.HasLeader; its.Address != "" {
				r.by++
				places[its.Address]++
			}
		})
	}
	wg.Wait()
	for address, n := range places {
		if r.at == "" || n > places[r.at] || n == places[r.at] && address < r.at {
			r.at = address
		}
	}
	return r
}

func (r reachedBy) majority() bool { return r.by > r.voters/2 }

// keepReachable looks after who reaches this node, while it leads or keeps out of elections.
func (n *Node) keepReachable() {
	tick := time.NewTicker(n.tuning.reach)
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
	leads := n.leads()
	if !leads && !n.reachable.keepsOut() {
		return
	}
	r := n.Members.reached(n.ctx)
	if n.reachable.learn(leads, r) {
		n.handOverToReachable()
	} else if leads && r.majority() {
		n.Members.correctAddresses(n.ctx, r.at)
	}
}

// learn takes in the result of a round. It returns true if this node should hand over.
func (r *reachable) learn(leads bool, now reachedBy) (handOver bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	switch {
	case now.majority():
		r.misses, r.alone, r.out = 0, 0, false
	case leads:
		r.misses++
		return r.misses >= missesAllowed
	case now.led:
		r.alone = 0
	default: // better a leader that few reach than none
		if r.alone++; r.alone >= missesAllowed {
			r.alone, r.out = 0, false
		}
	}
	return false
}

func (r *reachable) keepsOut() bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.out
}

func (r *reachable) keepOut() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.out, r.misses, r.alone = true, 0, 0
}

// problem says that too few nodes reach this leader.
func (r *reachable) problem(address string) string {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.misses < missesAllowed {
		return ""
	}
	return fmt.Sprintf("this node leads, but a majority of the voters can't connect to it, so their changes fail, and no other voter can be "+
		"reached by a majority: let all nodes connect to %s (firewall, link.advertise)", address)
}

// handOverToReachable hands leadership to a voter that a majority reaches, if there is one.
func (n *Node) handOverToReachable() {
	for _, m := range n.Members.others() {
		if !m.Voter {
			continue
		}
		ctx, cancel := context.WithTimeout(n.ctx, 4*askTime)
		var majority bool
		err := n.Members.call(ctx, m.ID, callReached, struct{}{}, &majority)
		if err == nil && majority {
			n.logger.Warn("a majority of the voters can't connect to this node: handing over", "to", m.ID)
			err = n.Members.transfer(ctx, m.ID)
		}
		cancel()
		if err == nil && majority {
			n.reachable.keepOut()
			return
		}
	}
}

// correctAddresses enters new addresses of nodes into the configuration of Raft. own is where the others reach this leader.
func (ms *Members) correctAddresses(ctx context.Context, own string) {
	for _, m := range ms.all() {
		given, at := ms.link.PeerAddresses(m.ID)
		if m.ID == ms.self {
			given, at = own, own
		}
		if at == "" || at != given || at == m.Address {
			continue
		}
		was := m.Address
		m.Address = at
		// A removed node's name may have been given to a new one, which is elsewhere. Only a node that answers there has moved.
		if m.ID != ms.self && len(ms.ask(ctx, []Member{m})) == 0 {
			continue
		}
		if err := ms.change(ctx, changeAsk{Op: changeAdd, Member: m}); err != nil {
			ms.logger.Warn("entering a node's new address", "peer", m.ID, "from", was, "to", at, "error", err)
			continue
		}
		ms.logger.Info("a node has a new address", "peer", m.ID, "from", was, "to", at)
	}
}

// guessPlaces notes where the others may be if all nodes moved while they were off. A wrong guess does no harm: see peer.Moved.
func (n *Node) guessPlaces() {
	address := cmp.Or(n.c.Advertise, n.c.Bind)
	own, _ := netip.ParseAddrPort(address)
	var was netip.AddrPort
	for _, m := range n.Members.all() {
		if m.ID == n.c.ID {
			was, _ = netip.ParseAddrPort(m.Address)
		}
	}
	for _, m := range n.Members.all() {
		if at, err := netip.ParseAddrPort(m.Address); err == nil && m.ID != n.c.ID && own.IsValid() && own.Addr() != was.Addr() {
			n.link.SetPeerAddress(m.ID, netip.AddrPortFrom(renumbered(at.Addr(), was.Addr(), own.Addr()), at.Port()).String())
		}
	}
	// Whoever moves nodes may have edited this list. If it has this node at another address, it is that of the founding.
	edited := slices.ContainsFunc(n.c.Bootstrap, func(m Member) bool { return m.ID == n.c.ID && m.Address == address })
	for _, m := range n.c.Bootstrap {
		if edited && contains(n.Members.all(), m.ID) && !slices.Contains(n.Members.all(), m) {
			n.link.SetPeerAddress(m.ID, m.Address)
		}
	}
}

// renumbered is where an address is if its network changed like that of another address, which was one and is another now: 10.1.0.12 is
// 10.2.0.12 if 10.1.0.11 is 10.2.0.11.
func renumbered(a, was, now netip.Addr) netip.Addr {
	at, from, to := a.AsSlice(), was.AsSlice(), now.AsSlice()
	if len(at) != len(from) || len(at) != len(to) {
		return a
	}
	for i := range at {
		if at[i] == from[i] {
			at[i] = to[i]
		}
	}
	moved, _ := netip.AddrFromSlice(at)
	return moved
}
