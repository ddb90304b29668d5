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
const statusTimeout = time.Second

// Never is an index that no node reaches. A node that must not answer DNS waits for it.
const UnreachableIndex = math.MaxUint64

// handle answers the calls of other members.
func (n *Node) handleRPC(ctx context.Context, peerID string, kind peer.Kind, body []byte) (any, error) {
	switch kind {
	case rpcPropose:
		return decodeAndHandle(body, func(req proposeRequest) (proposeResponse, error) { return n.handlePropose(ctx, req) })
	case rpcLeaderJobs:
		return n.term.jobs.HandleLeaderCall(body)
	case rpcHelper:
		return n.term.jobs.HandleHelperCall(ctx, body)
	case rpcKeyUsage:
		return n.KeyUsage.HandleRequest(ctx, body)
	case rpcStatus:
		return decodeAndHandle(body, func(req statusRequest) (statusResponse, error) { return n.handleStatus(peerID, req), nil })
	case rpcConfirmApplied:
		return decodeAndHandle(body, func(req confirmRequest) (confirmResponse, error) { return n.Serving.handleConfirm(ctx, req) })
	case rpcChecksum:
		return decodeAndHandle(body, func(req checksumRequest) (checksumResponse, error) { return n.checker.handleChecksum(ctx, req) })
	case rpcReadIndex:
		return n.readIndex(ctx)
	case rpcDialBack:
		return n.Members.handleDialBack(ctx, peerID), nil
	case rpcCheckReachable:
		return n.Members.requestDialBacks(ctx).hasMajority(), nil
	case rpcChangeMembership:
		return decodeAndHandle(body, func(req membershipRequest) (struct{}, error) { return struct{}{}, n.Members.changeAsLeader(ctx, req) })
	}
	return nil, classifiedError{ErrNotCommitted, fmt.Errorf("node %s runs an older release, which does not know call %d: upgrade that node", n.config.ID, kind)}
}

func decodeAndHandle[A, R any](body []byte, handler func(A) (R, error)) (any, error) {
	var req A
	if err := cbor.Unmarshal(body, &req); err != nil {
		return nil, classifiedError{ErrNotCommitted, fmt.Errorf("reading call: %w", err)}
	}
	reply, err := handler(req)
	if err != nil {
		return nil, err
	}
	return reply, nil
}

// statusAsk asks a node how it is.
type statusRequest struct {
	// Now is the time, in seconds since 1970, where the one who asks leads and most
	// nodes agree with its clock; 0 otherwise.
	Now int64 `cbor:"1,keyasint,omitempty"`
}

// statusReply is how a node is.
type statusResponse struct {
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
	sentAt, receivedAt time.Time
}

// apart is how far the other node's clock differs from this one's, at least. The call took some
// time, which may explain the rest of the difference.
func (r *statusResponse) clockSkew() time.Duration {
	switch {
	case r.Clock < r.sentAt.Unix():
		return time.Duration(r.sentAt.Unix()-r.Clock) * time.Second
	case r.Clock > r.receivedAt.Unix():
		return time.Duration(r.Clock-r.receivedAt.Unix()) * time.Second
	}
	return 0
}

// answerStatus answers another node's question about this node's status. If the question has the leader's
// time, it also corrects this node's key usage.
func (n *Node) handleStatus(peerID string, req statusRequest) statusResponse {
	if n.raft() != nil {
		n.transport.catchUp.markReachable(raft.ServerID(peerID))
	}
	if req.Now != 0 {
		n.KeyUsage.CorrectFutureTimes(req.Now)
	}
	return n.localStatus(peerID)
}

func (n *Node) localStatus(peerID string) statusResponse {
	r := statusResponse{
		AppliedIndex:      n.fsm.current().Index(),
		Serving:           n.Serving.listening.Load(),
		Clock:             n.config.Now().Unix(),
		KnowsCaller:       n.Members.knownPeers.contains(peerID),
		Fenced:            n.fence.err() != nil,
		KEKVersions:       n.config.KEKs.Versions(),
		DiskLow:           n.diskMonitor.isLow(),
		DiskAvailable:     n.diskMonitor.availableBytes(),
		Issues:            n.issuesForPeers(),
		CallerNotMember:   n.isKnownNonMember(peerID),
		MaxStorageVersion: state.MaxStorageVersion, Release: n.config.Release, StorageVersionRaiseAt: n.storageVersions.raiseTime(n.tuning.storageVersionDelay),
	}
	if !n.boot.isNew || n.raft() != nil {
		r.Members = n.Members.list()
	}
	if n.config.LastBackup != nil {
		at, kek := n.config.LastBackup()
		r.LastBackupAt, r.BackupKEKVersion = max(0, at.Unix()), kek
	}
	return r
}

// AskPeers asks the other members how far they are, for at most a second. It returns the index that
// this node must reach before its DNS listeners open. That is 0 if nobody answered and the disk has
// everything that this node ever answered with. It is Never if this node was removed from the
// cluster, or was not added yet. Call it after Start.
func (n *Node) QueryCatchUpIndex(ctx context.Context) uint64 {
	required := n.boot.requiredIndex
	if n.isJoining() && !n.waitForMembership(ctx) {
		return UnreachableIndex
	}
	applied := n.fsm.current().Index()
	for id, r := range n.Members.pollStatus(ctx, n.Members.listOthers()) {
		if r.CallerNotMember && r.AppliedIndex >= applied && n.Leader() == "" { // whom a leader speaks to is a member
			n.logger.Error("not a member of the cluster any more: must not serve", "peer", id)
			return UnreachableIndex
		}
		required = max(required, r.AppliedIndex)
	}
	if reason := n.removalClaim.problem(); reason != "" && n.Leader() == "" {
		n.logger.Error("not a member of the cluster any more: must not serve", "why", reason)
		return UnreachableIndex
	}
	if n.isJoining() && !n.knowsCatchUpIndex.Load() {
		if err := n.disk.Applied.Update(func(v *disk.Position) { v.CatchUpIndex = required }); err != nil {
			n.fence.trip(err)
			return UnreachableIndex
		}
		n.knowsCatchUpIndex.Store(true)
	}
	return required
}

// awaitMembership waits until a leader has told this node who is in the cluster.
func (n *Node) waitForMembership(ctx context.Context) bool {
	tick := time.NewTicker(100 * time.Millisecond)
	defer tick.Stop()
	for !containsMember(n.Members.list(), n.config.ID) {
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
