package cluster

import (
	"context"
	"crypto/x509"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/hashicorp/raft"

	"authd/api"
	"authd/cluster/disk"
	"authd/cluster/peer"
)

// PeerIP returns the IP address at which the other nodes reach m. It is invalid for a host name.
func (m Member) PeerIP() netip.Addr {
	peer, _ := netip.ParseAddrPort(m.Address)
	return peer.Addr()
}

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
	transferTerms      sync.Map      // by ID, the last term in which a member was offered leadership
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
func pollMembers[Reply any](
	ctx context.Context, ms *Members, members []Member, kind peer.CallKind, req any,
) map[string]Reply {
	ctx, cancel := context.WithTimeout(ctx, statusRPCTimeout)
	defer cancel()
	var mu sync.Mutex
	var wg sync.WaitGroup
	replies := make(map[string]Reply)
	for _, m := range members {
		wg.Go(func() {
			var r Reply
			err := ms.node.peerTransport.Call(ctx, m.ID, m.Address, kind, req, &r)
			if untrusted, ok := errors.AsType[x509.UnknownAuthorityError](err); ok &&
				isPlaceholder(untrusted.Cert, m.ID) {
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
	// BackupJobs holds the jobs by the ID of their token, or by the member's own if they need none.
	BackupJobs map[string]BackupJob
	// Signers lists the mail servers of which the member has learned during its Uptime.
	Signers []SignerContact
	Uptime  time.Duration
	// TokenUses holds when the member last saw each recently used token, in Unix seconds, by ID.
	TokenUses map[string]int64
	// LocalAddresses lists those of the name servers' and other members' addresses that its machine has.
	LocalAddresses []netip.Addr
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
			Member:         m,
			Condition:      r.Condition,
			Leader:         m.ID == leader,
			Healthy:        ok && !r.Fenced,
			Joining:        isJoiningMember(ms.node.State(), m),
			ServingDNS:     r.ServingDNS,
			AppliedIndex:   r.AppliedIndex,
			KEKVersions:    r.KEKVersions,
			CAKEKVersion:   r.CAKEKVersion,
			Issues:         r.Issues,
			Release:        r.Release,
			BackupJobs:     r.BackupJobs,
			Signers:        r.Signers,
			Uptime:         r.Uptime,
			TokenUses:      r.TokenUses,
			LocalAddresses: r.LocalAddresses,
		}
		if r.LastBackupAt > 0 {
			statuses[i].LastBackupAt = time.Unix(r.LastBackupAt, 0)
			statuses[i].OldestBackupKEKVersion = r.OldestBackupKEKVersion
		}
	}
	return statuses
}

// peerReportedMembers caches the member IDs that other members report, which may include some that
// this node does not know yet.
type peerReportedMembers struct {
	// mu guards the fields below.
	mu         sync.Mutex
	ids        map[string]bool
	lastPollAt time.Time // when the other members were last polled
}

func (r *peerReportedMembers) forget(id string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	delete(r.ids, id)
}

// mayConnect reports whether a node with a valid cluster certificate may connect. A new node has no
// configuration and accepts all such nodes. A node that was down may not know a member that was
// added in the meantime, so it polls the members that it knows.
func (ms *Members) mayConnect(id string) bool {
	members := ms.list()
	if len(members) == 0 || containsMember(members, id) {
		return true
	}
	cache := &ms.reportedByPeers
	cache.mu.Lock()
	if time.Since(cache.lastPollAt) < statusRPCTimeout {
		defer cache.mu.Unlock()
		return cache.ids[id]
	}
	cache.lastPollAt = time.Now()
	cache.mu.Unlock()
	vouched := make(map[string]bool)
	applied := ms.node.State().Index()
	for _, r := range ms.pollStatus(ms.node.ctx, ms.listOthers()) {
		if r.AppliedIndex < applied {
			continue // that node is behind this one
		}
		for _, m := range r.Members {
			vouched[m.ID] = true
		}
	}
	cache.mu.Lock()
	defer cache.mu.Unlock()
	cache.ids = vouched
	return vouched[id]
}

// knownPeers is the set of nodes that this node has seen take part in Raft with a log. It is stored
// in a file of its own. A node that has lost log entries learns from it whether the cluster had
// other members, and a leader learns whether a new member has ever started.
type knownPeers struct {
	path       string
	wasCorrupt bool // the file was damaged, so ids started empty
	// mu guards the fields below.
	mu    sync.Mutex
	ids   map[string]bool
	dirty bool // the last write failed, so the file may differ from ids
}

// knownPeersFile is the name of the file for [knownPeers] in the data directory.
const knownPeersFile = "known-peers"

func openKnownPeers(path string) (*knownPeers, error) {
	text, err := disk.ReadCheckedFile(path)
	corrupt := errors.Is(err, disk.ErrCorrupt)
	if err != nil && !errors.Is(err, os.ErrNotExist) && !corrupt {
		return nil, fmt.Errorf("reading known nodes: %w", err)
	}
	k := &knownPeers{path: path, ids: make(map[string]bool), wasCorrupt: corrupt}
	for id := range strings.FieldsSeq(text) {
		k.ids[id] = true
	}
	return k, nil
}

func (k *knownPeers) contains(id string) bool {
	k.mu.Lock()
	defer k.mu.Unlock()
	return k.ids[id]
}

// listExcept returns the sorted IDs of all known nodes other than id.
func (k *knownPeers) listExcept(id string) (ids []string) {
	k.mu.Lock()
	defer k.mu.Unlock()
	for other, known := range k.ids {
		if known && other != id {
			ids = append(ids, other)
		}
	}
	slices.Sort(ids)
	return ids
}

// setKnown adds or removes a node. It writes the file only if the set changes or the last write
// failed.
func (k *knownPeers) setKnown(id string, known bool) error {
	k.mu.Lock()
	defer k.mu.Unlock()
	if k.ids[id] == known && !k.dirty {
		return nil
	}
	k.ids[id] = known
	var b strings.Builder
	for id, known := range k.ids {
		if known {
			b.WriteString(id + "\n")
		}
	}
	err := disk.WriteCheckedFile(k.path, b.String())
	k.dirty = err != nil
	return err
}

// A heartbeatTracker records which members are failing to respond to this leader's heartbeats.
type heartbeatTracker struct {
	mu                 sync.Mutex
	failingSinceByNode map[string]time.Time // time of the first failed heartbeat, by node ID
	newlyAddedNodes    map[string]bool      // nodes that this leader added, which may not have started yet
}

// markAdded records a new member, so that its failed heartbeats are not reported as an outage. It
// also clears any earlier failure under that ID, because Raft would never report that it ended.
func (h *heartbeatTracker) markAdded(id string) {
	h.mu.Lock()
	defer h.mu.Unlock()
	delete(h.failingSinceByNode, id)
	if h.newlyAddedNodes == nil {
		h.newlyAddedNodes = make(map[string]bool)
	}
	h.newlyAddedNodes[id] = true
}

// markResponsive clears the failure of a member that has responded. Raft would not report the end
// of a failure from an earlier term.
func (h *heartbeatTracker) markResponsive(id string) {
	h.mu.Lock()
	defer h.mu.Unlock()
	delete(h.failingSinceByNode, id)
}

// runHeartbeatObserver feeds Raft's heartbeat observations to ms.heartbeats. The tracker is reset
// whenever this node's Raft state changes, because a new leader's heartbeats detect failures within
// seconds.
func (ms *Members) runHeartbeatObserver() {
	const bufferSize = 64 // if an observation is dropped, the next failed heartbeat repeats it
	observations := make(chan raft.Observation, bufferSize)
	observer := raft.NewObserver(observations, false, func(o *raft.Observation) bool {
		switch o.Data.(type) {
		case raft.FailedHeartbeatObservation, raft.ResumedHeartbeatObservation, raft.RaftState:
			return true
		}
		return false
	})
	ms.node.raft().RegisterObserver(observer)
	defer ms.node.raft().DeregisterObserver(observer)
	for {
		select {
		case o := <-observations:
			ms.heartbeats.observe(o.Data, ms.node.Now())
		case <-ms.node.ctx.Done():
			return
		}
	}
}

func (h *heartbeatTracker) observe(event any, now time.Time) {
	h.mu.Lock()
	defer h.mu.Unlock()
	switch o := event.(type) {
	case raft.FailedHeartbeatObservation:
		if h.failingSinceByNode == nil {
			h.failingSinceByNode = make(map[string]time.Time)
		}
		if id := string(o.PeerID); h.failingSinceByNode[id].IsZero() {
			h.failingSinceByNode[id] = now
		}
	case raft.ResumedHeartbeatObservation:
		delete(h.failingSinceByNode, string(o.PeerID))
	case raft.RaftState:
		h.failingSinceByNode, h.newlyAddedNodes = nil, nil
	}
}

// unresponsiveTimeout is how long heartbeats must fail before a node is reported as unresponsive.
const unresponsiveTimeout = 5 * time.Second

// joinStartupTimeout is how long a node may take to start after it has used its join token.
const joinStartupTimeout = 2 * time.Minute

// unresponsiveNodeIssues returns an issue for each member that this leader cannot reach, except for
// those marked down. It returns nil on a follower.
func (ms *Members) unresponsiveNodeIssues() (list []Issue) {
	if !ms.node.isLeader() {
		return nil
	}
	st := ms.node.State()
	ms.heartbeats.mu.Lock()
	defer ms.heartbeats.mu.Unlock()
	for _, m := range ms.listOthers() {
		since, failing := ms.heartbeats.failingSinceByNode[m.ID]
		_, down := st.Nodes().MarkedDown(m.ID)
		elapsed := ms.node.Now().Sub(since)
		mayBeStarting := isJoiningMember(st, m) && elapsed < joinStartupTimeout
		if !failing || down || elapsed < unresponsiveTimeout || mayBeStarting {
			continue
		}
		text := fmt.Sprintf("%s is unreachable at %s", m.ID, m.Address)
		if isJoiningMember(st, m) || (ms.heartbeats.newlyAddedNodes[m.ID] && !ms.node.knownPeers.contains(m.ID)) {
			text = fmt.Sprintf(
				"%s was added, but has not responded at %s yet. If it is a voter, its vote is missing until it does",
				m.ID, m.Address)
		}
		list = append(list, Issue{Kind: api.IssueNodeDown, Subject: m.ID, Since: since.Unix(), Message: text})
	}
	return list
}

// A removed node receives no more changes, so its DNS answers would stay outdated forever. It must
// stop answering when it learns of its removal, but it must not stop merely because an outdated
// peer reports that. It accepts two kinds of evidence:
//
//   - The removal is committed in its own log.
//   - The removal is committed on a peer that has applied at least as much (see [compareEpochs]). A
//     partitioned leader whose removal entry was never committed makes no such report.
//
// A node that has just joined may meet a peer that does not know that yet, but it then hears from
// the leader. A node therefore stops only after removalGracePeriod without a leader.

const (
	// removalGracePeriod is how long a node must appear to be removed, without hearing from a
	// leader, before it stops serving.
	removalGracePeriod = 30 * time.Second
	// removalPollInterval is how often a node without a leader asks the other members whether it
	// was removed. Raft may not contact them at all: a node whose log ends in its own removal
	// starts no election, even if it does not know whether that entry is committed.
	removalPollInterval = 5 * time.Second
)

// A removalTracker records since when this node appears to have been removed from the cluster.
type removalTracker struct {
	node       *Node
	peerReport peerConflict // the last peer's report that this node is not a member

	mu                sync.Mutex // guards the fields below
	seemsRemovedSince time.Time  // zero if it appears to be a member
	lastPollAt        time.Time
}

// A peerConflict records the most recent disagreement with a peer about this node's membership.
type peerConflict struct {
	mu         sync.Mutex // guards the fields below
	cause      error
	recordedAt time.Time
}

func (c *peerConflict) record(err error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.cause, c.recordedAt = err, time.Now()
}

// err returns the conflict, or nil if none was recorded within peerConflictTTL.
func (c *peerConflict) err() error {
	c.mu.Lock()
	defer c.mu.Unlock()
	if time.Since(c.recordedAt) > peerConflictTTL {
		return nil
	}
	return c.cause
}

// recordPeerReport records that a peer with at least as much of the log does not know this node as
// a member. It ignores the report while this node is joining or catching up, because this node's
// log is then so short that even an outdated peer has as much.
func (t *removalTracker) recordPeerReport(reason error) {
	if !t.node.awaitsCatchUpIndex() && t.node.State().Index() >= t.node.MinServingIndex() {
		t.peerReport.record(reason)
	}
}

// poll asks the other members whether this node was removed, at most once per removalPollInterval.
func (t *removalTracker) poll() {
	n := t.node
	t.mu.Lock()
	due := time.Since(t.lastPollAt) >= removalPollInterval
	if due {
		t.lastPollAt = time.Now()
	}
	t.mu.Unlock()
	if !due {
		return
	}
	applied := n.State().Index()
	for id, r := range n.Members.pollStatus(n.ctx, n.Members.listOthers()) {
		if r.CallerNotMember && r.AppliedIndex >= applied {
			t.recordPeerReport(notMemberError(id))
		}
	}
}

// CheckMembership returns an error if this node is known to have been removed from the cluster, and
// must therefore stop answering DNS queries. The caller should call it about once a second, because
// the grace period is measured across calls.
func (n *Node) CheckMembership() error {
	t := &n.removal
	if n.Leader() == "" {
		t.poll()
	}
	err := t.peerReport.err()
	if err == nil && n.Members.isKnownNonMember(n.config.ID) {
		err = errRemovedInLog
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	switch {
	case err == nil || n.Leader() != "":
		t.seemsRemovedSince = time.Time{}
	case t.seemsRemovedSince.IsZero():
		t.seemsRemovedSince = time.Now()
	case time.Since(t.seemsRemovedSince) >= n.tuning.removalGracePeriod:
		return err
	}
	return nil
}

var errRemovedInLog = errors.New("this node's log shows that it was deleted from the cluster")

// notMemberError returns the error for an up-to-date peer's report that this node is not a member.
func notMemberError(peerID string) error {
	return fmt.Errorf("node %q, whose log is at least as recent, reports that this node is not a member of the cluster",
		peerID)
}

// awaitsOwnAdmission reports whether this node is new, and has received only a part of the log from
// before it joined. The list of members in that part may lack the current leader, so the node must
// meanwhile accept every peer with a valid certificate.
func (ms *Members) awaitsOwnAdmission() bool {
	n := ms.node
	id := n.config.ID
	return !n.State().History().WasEverMember(id) && !containsMember(ms.list(), id) && n.fence.err() == nil
}

// checkNotDeleted returns an error if this node's own log shows that it was removed from the
// cluster, or if it has no leader and a peer has recently reported its removal. Unlike
// [Node.CheckMembership], it asks no peer and allows no grace period.
func (t *removalTracker) checkNotDeleted() error {
	n := t.node
	switch {
	case n.State().History().WasEverMember(n.config.ID) && n.Members.isKnownNonMember(n.config.ID):
		return errRemovedInLog
	case n.Leader() != "":
		return nil // it is a member, whatever other peers report
	}
	return t.peerReport.err()
}

// isKnownNonMember reports whether id is in neither the last committed configuration nor the latest
// one. It returns false if no committed configuration is known, or if this node's data differs from
// the cluster's, or if it is joining.
func (ms *Members) isKnownNonMember(id string) bool {
	n := ms.node
	committed := n.fsm.committedConfig.Load()
	if n.fence.divergence() != nil || ms.awaitsOwnAdmission() || committed == nil || len(committed.Servers) == 0 {
		return false
	}
	inCommitted := slices.ContainsFunc(committed.Servers, func(s raft.Server) bool { return string(s.ID) == id })
	return !inCommitted && !containsMember(ms.list(), id)
}

// disconnectRemoved closes the connections from the nodes in previous that are no longer members,
// because a connection is authorized only when it is opened. Outbound connections stay open: a
// leader that has removed itself may still have to reply.
func (ms *Members) disconnectRemoved(previous *raft.Configuration) {
	for _, s := range previous.Servers {
		if id := string(s.ID); ms.isKnownNonMember(id) {
			ms.reportedByPeers.forget(id)
			go ms.node.peerTransport.DisconnectInbound(id) // closing a TLS connection can block
		}
	}
}
