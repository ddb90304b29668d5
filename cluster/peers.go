package cluster

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"sync"
	"time"

	"github.com/fxamacker/cbor/v2"
	"github.com/hashicorp/raft"

	"authd/cluster/disk"
	"authd/cluster/peer"
	"authd/state"
)

// statusRPCTimeout limits status requests and other short RPCs.
const statusRPCTimeout = time.Second

// NeverReachedIndex is a log index that no node ever reaches. A node that must not answer DNS
// queries waits for it.
const NeverReachedIndex = math.MaxUint64

// handleRPC dispatches an RPC from another member.
func (n *Node) handleRPC(ctx context.Context, peerID string, kind peer.CallKind, body []byte) (any, error) {
	switch kind {
	case rpcPropose:
		return decodeAndHandle(body, func(req proposeRequest) (proposeResponse, error) {
			return n.handlePropose(ctx, req)
		})
	case rpcCallLeaderJobs:
		return n.leaderJobRunner.jobs.HandleLeaderCall(ctx, body)
	case rpcHelpLeader:
		return n.leaderJobRunner.jobs.HandleHelperCall(ctx, body)
	case rpcStatus:
		if n.raft() != nil {
			n.raftTransport.unreachablePeers.markReachable(raft.ServerID(peerID))
		}
		return n.localStatus(peerID), nil
	case rpcPeerCheck:
		return decodeAndHandle(body, func(req peerCheckRequest) (peerCheckResponse, error) {
			return n.peerChecker.handle(peerID, req), nil
		})
	case rpcConfirmApplied:
		return decodeAndHandle(body, func(req confirmAppliedRequest) (confirmAppliedResponse, error) {
			return n.ServingNodes.handleConfirmApplied(ctx, req)
		})
	case rpcChecksum:
		return decodeAndHandle(body, func(req checksumRequest) (checksumResponse, error) {
			return n.consistencyChecker.handleChecksum(ctx, req)
		})
	case rpcReadIndex:
		return n.readIndex(ctx)
	case rpcDialBack:
		return n.Members.handleDialBack(ctx, peerID), nil
	case rpcCheckReachable:
		return n.Members.requestDialBacks(ctx).hasMajority(), nil
	case rpcChangeMembership:
		return decodeAndHandle(body, func(req membershipRequest) (struct{}, error) {
			return struct{}{}, n.Members.changeAsLeader(ctx, req)
		})
	}
	return nil, classifiedError{ErrNotCommitted, fmt.Errorf(
		"node %s runs an older release that does not support RPC %d; upgrade it", n.config.ID, kind)}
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

// A statusRequest asks a node for its status.
type statusRequest struct{}

// A statusResponse is a node's report of its own status.
type statusResponse struct {
	AppliedIndex uint64   `cbor:"1,keyasint"`
	ServingDNS   bool     `cbor:"2,keyasint"`
	Members      []Member `cbor:"3,keyasint"`
	IsLeader     bool     `cbor:"8,keyasint,omitempty"`
	Condition
	// KEKVersions lists the KEK versions that the node holds.
	KEKVersions []uint16 `cbor:"43,keyasint"`
	// CAKEKVersion is the KEK version that seals the CA on the node's disk.
	CAKEKVersion uint16 `cbor:"44,keyasint"`
	// DiskLow is set if the node is low on disk space and should not become the leader.
	DiskLow bool    `cbor:"60,keyasint,omitempty"`
	Issues  []Issue `cbor:"70,keyasint,omitempty"`
	// CallerNotMember is set if the node is certain that the caller is not a member.
	CallerNotMember bool `cbor:"71,keyasint,omitempty"`
	// MaxStorageVersion is the highest storage version that the node's release supports. If the
	// node is the leader, StorageVersionRaiseAt is when it will raise the storage version, in Unix
	// seconds, or 0 if it has no such plan.
	MaxStorageVersion     uint16 `cbor:"72,keyasint,omitempty"`
	Release               string `cbor:"73,keyasint,omitempty"`
	StorageVersionRaiseAt int64  `cbor:"74,keyasint,omitempty"`
	// LastBackupAt is when a backup was last saved through the node, in Unix seconds, or 0 if that
	// is unknown.
	LastBackupAt int64 `cbor:"75,keyasint,omitempty"`
	// OldestBackupKEKVersion is the oldest KEK version that the last backup needs.
	OldestBackupKEKVersion uint16 `cbor:"79,keyasint,omitempty"`
	// Signers lists the mail servers that have contacted the node.
	Signers []SignerContact `cbor:"90,keyasint,omitempty"`
	Uptime  time.Duration   `cbor:"91,keyasint,omitempty"`
	// TokenUses is described at [MemberStatus].
	TokenUses map[string]int64 `cbor:"92,keyasint,omitempty"`
}

func (n *Node) localStatus(peerID string) statusResponse {
	r := statusResponse{
		AppliedIndex:          n.State().Index(),
		ServingDNS:            n.ServingNodes.listening.Load(),
		Condition:             n.Condition(),
		IsLeader:              n.isLeader(),
		Uptime:                time.Since(n.openedAt),
		KEKVersions:           n.config.KEKs.Versions(),
		CAKEKVersion:          n.Certificates.savedKEKVersion(),
		DiskLow:               n.diskMonitor.isLow(),
		Issues:                n.issuesForPeers(),
		Members:               n.Members.list(),
		Signers:               n.signers.list(n.Now().Unix()),
		TokenUses:             n.tokenUses.list(n.Now()),
		CallerNotMember:       n.Members.isKnownNonMember(peerID),
		MaxStorageVersion:     state.MaxStorageVersion,
		Release:               n.config.Release,
		StorageVersionRaiseAt: n.storageVersions.raiseTime(n.tuning.storageVersionRaiseDelay),
	}
	if n.config.LastBackup != nil {
		at, kek := n.config.LastBackup()
		if at.Sub(n.Now()) <= maxUnconfirmedJump { // a later time comes from a wrong clock
			r.LastBackupAt = max(0, at.Unix())
		}
		r.OldestBackupKEKVersion = kek
	}
	return r
}

// QueryCatchUpIndex polls the other members for at most a second, and returns the index that this
// node must apply before it opens its DNS listeners. A joining node first waits until it learns its
// membership. The result is 0 if no member responded and the disk has everything that this node
// ever served. It is [NeverReachedIndex] if this node was removed from the cluster or has not been
// added yet. The node must have been started.
func (n *Node) QueryCatchUpIndex(ctx context.Context) uint64 {
	required := n.boot.minServingIndex
	if n.isJoining() && !n.waitForMembership(ctx) {
		return NeverReachedIndex
	}
	applied := n.State().Index()
	replies := n.Members.pollStatus(ctx, n.Members.listOthers())
	for n.awaitsCatchUpIndex() && len(replies) == 0 {
		// Without a reply, a new node would take its first few entries for the whole log.
		select {
		case <-time.After(statusRPCTimeout):
		case <-ctx.Done():
			return NeverReachedIndex
		case <-n.fence.tripped:
			return NeverReachedIndex
		}
		replies = n.Members.pollStatus(ctx, n.Members.listOthers())
	}
	for id, r := range replies {
		if r.CallerNotMember && r.AppliedIndex >= applied && n.Leader() == "" {
			// A node that hears from a leader is a member.
			n.logger.Error("this node is no longer a cluster member and must not serve DNS", "peer", id)
			return NeverReachedIndex
		}
		if !r.Diverged {
			required = max(required, r.AppliedIndex)
		}
	}
	if err := n.removal.claim.err(); err != nil && n.Leader() == "" {
		n.logger.Error("this node is no longer a cluster member and must not serve DNS", "reason", err)
		return NeverReachedIndex
	}
	if n.awaitsCatchUpIndex() {
		if err := n.disk.Applied.Update(func(v *disk.Position) { v.CatchUpIndex = required }); err != nil {
			n.fence.trip(err)
			return NeverReachedIndex
		}
		n.knowsCatchUpIndex.Store(true)
	}
	return required
}

// waitForMembership waits until the Raft configuration includes this node and the leader, and
// reports whether it does.
func (n *Node) waitForMembership(ctx context.Context) bool {
	tick := time.NewTicker(100 * time.Millisecond)
	defer tick.Stop()
	for !containsMember(n.Members.list(), n.config.ID) || !containsMember(n.Members.list(), n.Leader()) {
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

// These are the RPCs between nodes, apart from Raft's own. Different releases exchange the values,
// so never renumber them.
const (
	rpcPropose          peer.CallKind = 1
	rpcStatus           peer.CallKind = 2
	rpcConfirmApplied   peer.CallKind = 3
	rpcChangeMembership peer.CallKind = 4
	rpcDialBack         peer.CallKind = 5
	rpcCheckReachable   peer.CallKind = 6
	rpcReadIndex        peer.CallKind = 7
	rpcPeerCheck        peer.CallKind = 8
	rpcChecksum         peer.CallKind = 60
	rpcCallLeaderJobs   peer.CallKind = 31
	rpcHelpLeader       peer.CallKind = 33
)

// Error codes identify an error's class in an RPC response. Different releases exchange the values,
// so never renumber them.
const (
	codeNotCommitted         uint8 = 1
	codeOutcomeUnknown       uint8 = 2
	codeNoLeader             uint8 = 3 // the called node is not the leader
	codeFailed               uint8 = 4
	codeWritesStopped        uint8 = 60 // the leader accepts no writes
	codeBusy                 uint8 = 61 // the leader has too many pending writes
	codeStorageVersionTooLow uint8 = 62 // older nodes could not read the command
)

func errorToCode(err error) uint8 {
	switch {
	case errors.Is(err, ErrOutcomeUnknown):
		return codeOutcomeUnknown
	case errors.Is(err, ErrWritesStopped):
		return codeWritesStopped
	case errors.Is(err, ErrBusy):
		return codeBusy
	case errors.Is(err, ErrStorageVersionTooLow):
		return codeStorageVersionTooLow
	case errors.Is(err, ErrNoLeader):
		return codeNoLeader
	case errors.Is(err, ErrNotCommitted):
		return codeNotCommitted
	default:
		return codeFailed
	}
}

// codeToError converts the error code and message of an RPC response to an error.
func codeToError(code uint8, text string) error {
	switch code {
	case codeNotCommitted:
		return &remoteError{ErrNotCommitted, text}
	case codeNoLeader:
		return &remoteError{ErrNoLeader, text}
	case codeOutcomeUnknown:
		return &remoteError{ErrOutcomeUnknown, text}
	case codeFailed:
		return errors.New(text)
	case codeWritesStopped:
		return &remoteError{ErrWritesStopped, text}
	case codeBusy:
		return &remoteError{ErrBusy, text}
	case codeStorageVersionTooLow:
		return &remoteError{ErrStorageVersionTooLow, text}
	default:
		// A code from a later release does not reveal the outcome.
		return classifiedError{ErrOutcomeUnknown, errors.New(text)}
	}
}

// A classifiedError combines a sentinel error, such as [ErrNotCommitted], with an optional cause.
type classifiedError struct{ sentinel, cause error }

func (e classifiedError) Error() string {
	if e.cause == nil {
		return e.sentinel.Error()
	}
	return e.sentinel.Error() + ": " + e.cause.Error()
}

func (e classifiedError) Unwrap() []error { return []error{e.sentinel, e.cause} }

// A remoteError is an error from another node whose text already includes that of sentinel.
type remoteError struct {
	sentinel error
	text     string
}

func (e *remoteError) Error() string { return e.text }
func (e *remoteError) Unwrap() error { return e.sentinel }

// authorizePeer returns an error if a peer with a valid certificate must not connect, given its
// hello. A nonmember's hello has no effect, unless it proves that this node has forgotten a member.
func (n *Node) authorizePeer(peerID string, remote peer.Hello) error {
	local := n.newHello(peerID, remote)
	if local.LacksRecipientHistory {
		n.Members.handleForgotten(peerID, remote)
	}
	if !n.Members.awaitsOwnAdmission() && !n.Members.mayConnect(peerID) {
		return fmt.Errorf("node %q is not a member of this cluster", peerID)
	}
	if remote.LacksRecipientHistory && !local.LacksRecipientHistory {
		n.divergenceReports.record(peerID, "", "%[1]s does not know %[2]s as a member, and lacks changes that %[2]s "+
			"has applied. Its data was probably restored from a snapshot or a backup. If that was intended, "+
			"replace %[2]s instead", peerID, n.config.ID)
	}
	finding, err := compareEpochs(peerID, local, remote)
	switch finding {
	case findingSelfRemoved:
		n.removal.recordClaim(notMemberError(peerID)) // keep the connection; the peer rejects it itself
	case findingPeerInOlderEpoch:
		n.divergenceReports.record(peerID, "", "%v", err)
		return err
	case findingSelfInOlderEpoch:
		n.handleLaterEpoch(peerID, err)
		return err
	}
	if err := compareStorageVersions(peerID, local, remote); err != nil {
		if errors.Is(err, state.ErrIncompatibleRelease) {
			n.fence.trip(err)
		}
		return err
	}
	return n.duplicates.checkHello(peerID, remote)
}

const (
	// peerCheckInterval is how often the leader compares its clock and its history with those of
	// the other members. While no majority of the clocks matches cluster time, it retries after
	// minPeerCheckBackoff, doubling up to maxPeerCheckBackoff.
	peerCheckInterval   = time.Minute
	minPeerCheckBackoff = time.Second
	maxPeerCheckBackoff = 10 * time.Second
)

// A peerCheckRequest asks a member for its clocks and its position in the log.
type peerCheckRequest struct {
	// LeaderTime is the cluster time in Unix milliseconds if the caller is the leader and has
	// passed its startup checks. Otherwise it is 0.
	LeaderTime   int64  `cbor:"1,keyasint,omitempty"`
	Term         uint64 `cbor:"2,keyasint,omitempty"` // the caller's Raft term
	ClockSettled bool   `cbor:"3,keyasint,omitempty"`

	Signers []SignerContact `cbor:"4,keyasint,omitempty"` // see [SignerContact]
}

type peerCheckResponse struct {
	// Both times are in Unix milliseconds. MeasuredTime is 0 if the node has no state.
	WallClock    int64 `cbor:"1,keyasint"`
	MeasuredTime int64 `cbor:"2,keyasint"`
	// Position is the last entry that the node has applied. Term is its Raft term after that.
	Position     state.LogPosition `cbor:"3,keyasint"`
	Term         uint64            `cbor:"4,keyasint"`
	Fenced       bool              `cbor:"5,keyasint,omitempty"`
	ClockSettled bool              `cbor:"6,keyasint,omitempty"`
	Signers      []SignerContact   `cbor:"7,keyasint,omitempty"`
}

// A peerChecker compares the leader's clock and history with those of the other members.
//
// A node that becomes the leader directly after it has started knows neither how long it was down
// nor whether its disk is current. It accepts writes only after it has asked the other members.
type peerChecker struct {
	node *Node

	requested chan struct{} // wakes run
	// mayReplicate is closed once this process, as the leader, has found no conflicting history, and
	// acceptsWrites once it has also corrected cluster time. Hearing from another leader that has
	// passed the checks closes both.
	mayReplicate, acceptsWrites         chan struct{}
	mayReplicateOnce, acceptsWritesOnce sync.Once
}

func newPeerChecker(n *Node) *peerChecker {
	return &peerChecker{
		node:          n,
		requested:     make(chan struct{}, 1),
		mayReplicate:  make(chan struct{}),
		acceptsWrites: make(chan struct{}),
	}
}

// request asks for a check soon.
func (p *peerChecker) request() {
	select {
	case p.requested <- struct{}{}:
	default:
	}
}

func (p *peerChecker) allowReplication() { p.mayReplicateOnce.Do(func() { close(p.mayReplicate) }) }

func (p *peerChecker) markPassed() {
	p.allowReplication()
	p.acceptsWritesOnce.Do(func() { close(p.acceptsWrites) })
}

func isClosed(c <-chan struct{}) bool {
	select {
	case <-c:
		return true
	default:
		return false
	}
}

// waitAsLeader waits until done is closed, and reports whether it is. It gives up when ctx is done
// or this node is no longer the leader.
func (p *peerChecker) waitAsLeader(ctx context.Context, done <-chan struct{}) bool {
	n := p.node
	for !isClosed(done) {
		if ctx.Err() != nil || n.ctx.Err() != nil || !n.isLeader() {
			return false
		}
		select {
		case <-done:
		case <-time.After(proposeRetryDelay):
		}
	}
	return true
}

// handle adopts the leader's time, and reports this node's clocks and position.
func (p *peerChecker) handle(peerID string, req peerCheckRequest) peerCheckResponse {
	n := p.node
	isFromLeader := n.raft() == nil || req.Term >= n.raft().CurrentTerm() && cmp.Or(n.Leader(), peerID) == peerID
	if req.LeaderTime != 0 && isFromLeader {
		n.clock.adoptLeaderTime(time.UnixMilli(req.LeaderTime), req.ClockSettled)
		p.markPassed()
	}
	n.signers.record(req.Signers...)
	wall, measured := n.clock.readings()
	r := peerCheckResponse{
		Signers:   n.pollingSigners(),
		WallClock: wall.UnixMilli(),
		Position:  n.State().History().Position(),
		Fenced:    n.raft() == nil || n.fence.err() != nil,
	}
	if !r.Fenced {
		r.Term = n.raft().CurrentTerm()
	}
	if n.State().Time() > 0 {
		r.MeasuredTime = measured.UnixMilli()
		r.ClockSettled = n.clock.isSettled()
	}
	return r
}

func (p *peerChecker) newRequest() (req peerCheckRequest) {
	n := p.node
	if n.isLeader() && isClosed(p.acceptsWrites) {
		_, measured := n.clock.readings()
		req.LeaderTime = measured.UnixMilli()
		req.ClockSettled = n.clock.isSettled()
		req.Term = n.raft().CurrentTerm()
		req.Signers = n.pollingSigners()
	}
	return req
}

// A peerCheck is the result of asking all members.
type peerCheck struct {
	replies   map[string]peerCheckResponse // by ID, without this node and those that did not respond
	clocks    []clockSample                // of this node and those that responded
	numVoters int
}

// poll asks the other members for their clocks and positions, and waits at most statusRPCTimeout.
func (p *peerChecker) poll(ctx context.Context) peerCheck {
	n := p.node
	_, start := n.clock.readings()
	check := peerCheck{
		replies: pollMembers[peerCheckResponse](ctx, n.Members, n.Members.listOthers(), rpcPeerCheck, p.newRequest()),
	}
	wall, end := n.clock.readings()
	for _, m := range n.Members.list() {
		if m.Voter {
			check.numVoters++
		}
		sample := clockSample{id: m.ID, voter: m.Voter}
		if r, ok := check.replies[m.ID]; ok {
			sample.offset = offsetOutside(time.UnixMilli(r.WallClock), start, end)
			sample.settled = r.ClockSettled
			sample.measuredOffset = offsetOutside(time.UnixMilli(r.MeasuredTime), start, end)
		} else if m.ID == n.config.ID {
			sample.offset = wall.Sub(end)
		} else {
			continue
		}
		check.clocks = append(check.clocks, sample)
	}
	return check
}

// run checks the other members periodically, and on request, while this node is the leader.
func (p *peerChecker) run() {
	n := p.node
	backoff := minPeerCheckBackoff
	for n.ctx.Err() == nil {
		delay := n.tuning.peerCheckInterval
		if n.isLeader() && !p.checkAsLeader() {
			delay = backoff
			backoff = min(2*backoff, maxPeerCheckBackoff)
		} else {
			backoff = minPeerCheckBackoff
		}
		select {
		case <-time.After(delay):
		case <-p.requested:
		case <-n.ctx.Done():
		}
	}
}

// checkAsLeader checks the other members and acts on the result. It reports whether the next check
// can wait for the usual interval.
func (p *peerChecker) checkAsLeader() bool {
	n := p.node
	term := n.raft().CurrentTerm()
	if !n.isLeader() || n.raft().CurrentTerm() != term {
		return false
	}
	check := p.poll(n.ctx)
	for id, r := range check.replies {
		if p.verifyHistory(id, r, term) != nil {
			return false
		}
		n.signers.record(r.Signers...)
	}
	p.allowReplication()
	jumpTo, agreed := n.clock.correct(n.State(), check.clocks, check.numVoters)
	if !jumpTo.IsZero() {
		ctx, cancel := context.WithTimeout(n.ctx, internalWriteTimeout)
		defer cancel()
		if _, _, err := n.Propose(ctx, Actor{ID: "clock"}, state.AdvanceTime{To: jumpTo.Unix()}); err != nil {
			n.logger.Warn("advancing cluster time", "error", err)
			return false
		}
	}
	if !isClosed(p.acceptsWrites) || !jumpTo.IsZero() {
		p.markPassed()
		p.request() // sends the time to the other members
	}
	return agreed
}
