package cluster

import (
	"context"
	"fmt"
	"math"
	"time"

	"github.com/fxamacker/cbor/v2"
	"github.com/hashicorp/raft"

	"authd/cluster/disk"
	"authd/cluster/peer"
	"authd/cluster/state"
)

// askTime is how long a node may take to say how it is.
const askTime = time.Second

// Never is an index that no node reaches. A node that must not answer DNS waits for it.
const UnreachableIndex = math.MaxUint64

// handle answers the calls of other members.
func (n *Node) handle(ctx context.Context, peer string, kind peer.Kind, body []byte) (any, error) {
	switch kind {
	case callPropose:
		return answer(body, func(a proposeAsk) (proposeReply, error) { return n.takeForwarded(ctx, a) })
	case callLeader:
		return n.term.leader.HandleLeaderCall(body)
	case callHelp:
		return n.term.leader.HandleHelperCall(ctx, body)
	case callKeyUsage:
		return n.KeyUsage.HandleRequest(ctx, body)
	case callStatus:
		return answer(body, func(a statusAsk) (statusReply, error) { return n.answerStatus(peer, a), nil })
	case callConfirm:
		return answer(body, func(a confirmAsk) (confirmReply, error) { return n.Serving.confirm(ctx, a) })
	case callSum:
		return answer(body, func(a sumAsk) (sumReply, error) { return n.checker.answer(ctx, a) })
	case callConfirmed:
		return n.confirmed(ctx)
	case callReach:
		return n.Members.callBack(ctx, peer), nil
	case callReached:
		return n.Members.reached(ctx).majority(), nil
	case callChange:
		return answer(body, func(a changeAsk) (struct{}, error) { return struct{}{}, n.Members.change(ctx, a) })
	}
	return nil, kindError{ErrNotCommitted, fmt.Errorf("node %s runs an older release, which does not know call %d: upgrade that node", n.c.ID, kind)}
}

func answer[A, R any](body []byte, do func(A) (R, error)) (any, error) {
	var ask A
	if err := cbor.Unmarshal(body, &ask); err != nil {
		return nil, kindError{ErrNotCommitted, fmt.Errorf("reading call: %w", err)}
	}
	reply, err := do(ask)
	if err != nil {
		return nil, err
	}
	return reply, nil
}

// statusAsk asks a node how it is.
type statusAsk struct {
	// Now is the time, in seconds since 1970, where the one who asks leads and most
	// nodes agree with its clock; 0 otherwise.
	Now int64 `cbor:"1,keyasint,omitempty"`
}

// statusReply is how a node is.
type statusReply struct {
	AppliedIndex uint64   `cbor:"1,keyasint"`
	Serving      bool     `cbor:"2,keyasint"`
	Members      []Member `cbor:"3,keyasint"`
	Clock        int64    `cbor:"4,keyasint"` // seconds since 1970
	// Knows: the node that asks was a member here before, with a log.
	KnowsCaller bool `cbor:"5,keyasint"`
	Fenced      bool `cbor:"6,keyasint"`
	// KEKs are the versions of the key-encryption key that it holds.
	KEKVersions []uint16 `cbor:"43,keyasint"`
	// DiskShort: it has no room, and had better not lead.
	DiskLow bool `cbor:"60,keyasint,omitempty"`
	// DiskRoom is what is free beside its reserve, in bytes; 0: not known.
	DiskAvailable uint64 `cbor:"61,keyasint,omitempty"`
	// Wrong is what it knows to be wrong.
	Issues []Issue `cbor:"70,keyasint,omitempty"`
	// Stranger: the node that asks is surely no member.
	CallerNotMember bool `cbor:"71,keyasint,omitempty"`
	// StorageVersion is the highest storage version that its program, Release, knows. StorageVersionRises is when the
	// storage version rises, in seconds since 1970, if the node leads; 0: not known.
	MaxStorageVersion     uint16 `cbor:"72,keyasint,omitempty"`
	Release               string `cbor:"73,keyasint,omitempty"`
	StorageVersionRaiseAt int64  `cbor:"74,keyasint,omitempty"`
	// BackupAt is when somebody last saved a backup through it, in seconds since 1970; 0: not known.
	LastBackupAt int64 `cbor:"75,keyasint,omitempty"`
	// BackupKEK is the oldest version of the key-encryption key that this backup needs.
	BackupKEKVersion uint16 `cbor:"79,keyasint,omitempty"`

	// asked and heard are the times by this node's clock between which it was said.
	asked, answered time.Time
}

// apart is how far the other node's clock differs from this one's, at least. The call took some
// time, which may explain the rest of the difference.
func (r *statusReply) apart() time.Duration {
	switch {
	case r.Clock < r.asked.Unix():
		return time.Duration(r.asked.Unix()-r.Clock) * time.Second
	case r.Clock > r.answered.Unix():
		return time.Duration(r.Clock-r.answered.Unix()) * time.Second
	}
	return 0
}

// answerStatus answers another node's question about this node's status. If the question has the leader's
// time, it also corrects this node's key usage.
func (n *Node) answerStatus(peer string, a statusAsk) statusReply {
	if n.raft() != nil {
		n.transport.reach.reached(raft.ServerID(peer))
	}
	if a.Now != 0 {
		n.KeyUsage.CorrectFutureTimes(a.Now)
	}
	return n.status(peer)
}

func (n *Node) status(peer string) statusReply {
	r := statusReply{
		AppliedIndex:      n.fsm.current().Index(),
		Serving:           n.Serving.listening.Load(),
		Clock:             n.c.Now().Unix(),
		KnowsCaller:       n.Members.met.has(peer),
		Fenced:            n.fence.err() != nil,
		KEKVersions:       n.c.KEKs.Versions(),
		DiskLow:           n.space.isShort(),
		DiskAvailable:     n.space.room(),
		Issues:            n.wrongForPeers(),
		CallerNotMember:   n.isStranger(peer),
		MaxStorageVersion: state.MaxStorageVersion, Release: n.c.Release, StorageVersionRaiseAt: n.storageVersions.rises(n.tuning.storageVersionAfter),
	}
	if !n.start.fresh || n.raft() != nil {
		r.Members = n.Members.all()
	}
	if n.c.LastBackup != nil {
		at, kek := n.c.LastBackup()
		r.LastBackupAt, r.BackupKEKVersion = max(0, at.Unix()), kek
	}
	return r
}

// AskPeers asks the other members how far they are, for at most a second. It returns the index that
// this node must reach before its DNS listeners open. That is 0 if nobody answered and the disk has
// everything that this node ever answered with. It is Never if this node was removed from the
// cluster, or was not added yet. Call it after Start.
func (n *Node) QueryCatchUpIndex(ctx context.Context) uint64 {
	need := n.start.need
	if n.joining() && !n.awaitMembership(ctx) {
		return UnreachableIndex
	}
	own := n.fsm.current().Index()
	for id, r := range n.Members.ask(ctx, n.Members.others()) {
		if r.CallerNotMember && r.AppliedIndex >= own && n.Leader() == "" { // whom a leader speaks to is a member
			n.logger.Error("not a member of the cluster any more: must not serve", "peer", id)
			return UnreachableIndex
		}
		need = max(need, r.AppliedIndex)
	}
	if why := n.outcast.problem(); why != "" && n.Leader() == "" {
		n.logger.Error("not a member of the cluster any more: must not serve", "why", why)
		return UnreachableIndex
	}
	if n.joining() && !n.joined.Load() {
		if err := n.disk.Applied.Update(func(v *disk.Position) { v.CatchUpIndex = need }); err != nil {
			n.fence.trip(err)
			return UnreachableIndex
		}
		n.joined.Store(true)
	}
	return need
}

// awaitMembership waits until a leader has told this node who is in the cluster.
func (n *Node) awaitMembership(ctx context.Context) bool {
	tick := time.NewTicker(100 * time.Millisecond)
	defer tick.Stop()
	for !contains(n.Members.all(), n.c.ID) {
		select {
		case <-tick.C:
		case <-ctx.Done():
			return false
		case <-n.fence.tripped:
			return false
		case <-n.ctx.Done():
			return false
		}
	}
	return true
}
