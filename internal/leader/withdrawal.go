package leader

import (
	"context"
	"maps"
	"net/netip"
	"slices"
	"time"

	"authd/cluster"
	"authd/internal/leader/job"
	"authd/state"
	"authd/state/platform"
)

const (
	// withdrawalActor names the job in the audit log.
	withdrawalActor        = "node-monitor"
	withdrawalPollInterval = 5 * time.Second
	// The job withdraws a node once its failures add up to withdrawAfter, which is longer than a
	// restart takes. It resets that sum, and returns the node, only after returnAfter without a
	// failure. So a node that fails again and again is withdrawn once, and stays withdrawn.
	withdrawAfter = time.Minute
	returnAfter   = 3 * time.Minute
)

// A withdrawalJob takes the addresses of a failed node out of DNS answers, so that resolvers do not
// wait for it, and puts them back once the node works again. Package platform says which names that
// affects.
type withdrawalJob struct {
	term         *job.Term
	memberStatus func(ctx context.Context) []cluster.MemberStatus

	historyByNode map[string]nodeHistory
	lastIndex     uint64 // the leader's applied index at the previous poll
}

// A nodeHistory holds the total time for which a node has recently failed the leader's polls, and
// the time for which it has worked since its last failure.
type nodeHistory struct{ failed, worked time.Duration }

func (j *withdrawalJob) run() {
	last := time.Now()
	for {
		elapsed := min(time.Since(last), 2*withdrawalPollInterval) // this process may have been suspended
		last = time.Now()
		j.poll(elapsed)
		if !j.term.Sleep(withdrawalPollInterval) {
			return
		}
	}
}

// poll asks the members for their status, and proposes any change. The previous poll was elapsed ago.
func (j *withdrawalJob) poll(elapsed time.Duration) {
	st := j.term.State()
	var c platform.RecordPublishedNodes
	if st.StorageVersion().Number < c.MinStorageVersion() {
		return
	}
	members := j.memberStatus(j.term.Context())
	works := make(map[string]bool) // false for a deleted node too
	for _, m := range members {
		_, isMarkedDown := st.Nodes().MarkedDown(m.ID)
		// Peers do not report Stale, so it can be set only for this node. To treat all nodes alike, the
		// job ignores it, and asks instead whether each has applied what the leader had at the last poll.
		m.Stale = false
		isCurrent := !m.MayLackChanges() && m.AppliedIndex >= j.lastIndex
		works[m.ID] = m.Healthy && m.ServingDNS && isCurrent && !isMarkedDown
	}
	j.lastIndex = st.Index()
	c.Nodes = findPublishedNodes(st, members)
	j.updateHistory(c.Nodes, works, elapsed)
	j.chooseWithdrawals(c.Nodes, works)
	if !c.Nodes.Equal(st.PlatformConfig().PublishedNodes()) {
		j.term.Propose(withdrawalActor, c)
	}
}

// updateHistory adds the result of a poll to the history of each node in list.
func (j *withdrawalJob) updateHistory(list platform.PublishedNodes, works map[string]bool, elapsed time.Duration) {
	next := make(map[string]nodeHistory)
	for _, n := range list {
		h, ok := j.historyByNode[n.ID]
		if !ok && n.Withdrawn { // an earlier leader has seen it fail
			h.failed = withdrawAfter
		}
		if works[n.ID] {
			h.worked += elapsed
		} else {
			h = nodeHistory{failed: h.failed + elapsed}
		}
		if h.worked >= returnAfter {
			h.failed = 0
		}
		next[n.ID] = h
	}
	j.historyByNode = next
}

// chooseWithdrawals decides anew which nodes in list have their addresses left out of DNS answers
// because they have failed.
func (j *withdrawalJob) chooseWithdrawals(list platform.PublishedNodes, works map[string]bool) {
	// Some nodes must stay in DNS, so the job may be unable to withdraw all that have failed. It
	// prefers those that fail now to those that are recovering. Among those that fail now, it prefers
	// a node that is withdrawn already, because an exchange would only cost zone transfers.
	var staying, failing, recovering []*platform.PublishedNode
	for i := range list {
		switch n := &list[i]; {
		case j.historyByNode[n.ID].failed < withdrawAfter:
		case works[n.ID]:
			recovering = append(recovering, n)
		case n.Withdrawn:
			staying = append(staying, n)
		default:
			failing = append(failing, n)
		}
		list[i].Withdrawn = false
	}
	countWorking := func(ids []string) int {
		return len(slices.DeleteFunc(ids, func(id string) bool { return !works[id] }))
	}
	for _, n := range slices.Concat(staying, failing) {
		// If no other node works, this one stays in DNS, because it is as likely as any to recover first.
		n.Withdrawn = list.Withdrawable(n.ID) != nil && countWorking(list.OfferedExcept(n.ID)) > 0
	}
	for _, n := range recovering {
		n.Withdrawn = countWorking(list.OfferedExcept(n.ID)) >= platform.MinOfferedNodes
		if !n.Withdrawn {
			j.historyByNode[n.ID] = nodeHistory{} // else it would be withdrawn again once another recovers
		}
	}
}

// findPublishedNodes assigns the name servers' addresses to nodes. An address belongs to the only
// member that has it as its peer address or on an interface, so anycast and NAT addresses belong to
// none. A node that does not respond, or was deleted, keeps its earlier addresses until a member
// has them.
//
// In the result, a node is marked as withdrawn, which keeps its addresses out of DNS answers, if
// the state says so, or if it is new and has taken over the address of a withdrawn node.
func findPublishedNodes(st state.State, members []cluster.MemberStatus) (list platform.PublishedNodes) {
	owners := make(map[netip.Addr][]string)
	responding := make(map[string]cluster.MemberStatus)
	for _, m := range members {
		if m.Healthy {
			responding[m.ID] = m
		}
	}
	for _, m := range members {
		addresses := m.LocalAddresses
		for _, other := range responding {
			if other.ID != m.ID && slices.Contains(m.LocalAddresses, other.PeerIP()) {
				addresses = nil // its machine may bind any address, as ip_nonlocal_bind allows
			}
		}
		for _, a := range slices.Concat(addresses, []netip.Addr{m.PeerIP()}) {
			if !slices.Contains(owners[a], m.ID) {
				owners[a] = append(owners[a], m.ID)
			}
		}
	}
	stored := st.PlatformConfig().PublishedNodes()
	previous := make(map[netip.Addr]platform.PublishedNode)
	for _, n := range stored {
		_, hasResponded := responding[n.ID]
		for _, a := range n.Addresses {
			previous[a] = n
			if len(owners[a]) == 0 && !hasResponded {
				owners[a] = []string{n.ID}
			}
		}
	}
	byID := make(map[string]platform.PublishedNode)
	for _, a := range st.PlatformConfig().PublishedAddresses() {
		if len(owners[a]) != 1 {
			continue
		}
		id := owners[a][0]
		n := byID[id]
		n.ID = id
		n.Addresses = append(n.Addresses, a)
		isNew := stored.Find(id).ID == ""
		replacesWithdrawn := isNew && previous[a].Withdrawn
		n.Withdrawn = n.Withdrawn || stored.Find(id).Withdrawn || replacesWithdrawn
		byID[id] = n
	}
	for _, id := range slices.Sorted(maps.Keys(byID)) {
		list = append(list, byID[id])
	}
	return list
}
