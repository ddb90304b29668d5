package cluster

import (
	"cmp"
	"fmt"
	"strings"
)

// An Issue is an operational problem, as described by the node that detected it. Package
// internal/apiserver maps its code to a severity and a remedy.
type Issue struct {
	Code       string `cbor:"1,keyasint"`
	Subject    string `cbor:"2,keyasint,omitempty"` // the affected node, zone or other object; empty for the reporting node or the whole cluster
	Message    string `cbor:"3,keyasint"`
	Since      int64  `cbor:"4,keyasint,omitempty"` // in Unix seconds, or 0 if unknown
	BreaksMail bool   `cbor:"5,keyasint,omitempty"` // mail that used to work now fails
}

// Issues returns the issues that this node has detected, always in the same order. Add new kinds of
// issue here or, if only the leader can detect them, to the implementation of [LeaderJobs.Issues].
func (n *Node) Issues() (list []Issue) {
	add := func(code, text string) {
		if text != "" {
			list = append(list, Issue{Code: code, Message: text})
		}
	}
	addError := func(code string, err error) {
		if err != nil {
			add(code, err.Error())
		}
	}
	messageIf := func(cond bool, format string, args ...any) string {
		if !cond {
			return ""
		}
		return fmt.Sprintf(format, args...)
	}
	index := n.fsm.current().Index()
	hasPartialLog := index > 0 && n.awaitsOwnAdmission()
	if hasPartialLog {
		add("catching_up", "this node is new, and has not received all of the cluster's data yet")
	} else if required := n.boot.minServingIndex; index < required {
		add("catching_up",
			fmt.Sprintf("this node is catching up and has applied only %d of %d log entries", index, required))
	}
	cause := n.fence.err()
	add("node_fenced", messageIf(cause != nil && n.divergence() == nil,
		"this node is fenced: %v. It still answers DNS queries, but receives no updates", cause))
	list = append(list, n.divergenceIssues()...)
	addError("node_marked_down", n.ServingNodes.checkNotMarkedDown())
	takesPart := cause == nil && !hasPartialLog && n.checkNotDeleted() == nil && n.Certificates.checkIssued() == nil
	if takesPart && n.Leader() == "" {
		// Without a leader, the node does not reach such an entry, and is not fenced.
		undecodable := messageIf(index < n.boot.undecodableIndex, ". %s cannot decode log entry %d. Install the release that wrote the entry, or skip it with: authd node recover", n.config.ID, n.boot.undecodableIndex)
		add("no_leader", "the cluster has no leader, so no changes are possible. Running nodes still answer DNS queries"+undecodable)
	}
	add("voting_suspended", messageIf(n.mustAbstainFromElections(), "this node has lost committed log entries and does not vote until it has caught up"))
	addError("inbound_peers_blocked", n.reachability.check(cmp.Or(n.config.Advertise, n.config.Bind)))
	list = append(list, n.Members.unresponsiveNodeIssues()...)
	list = append(list, n.markedDownIssues()...)
	list = append(list, n.Members.slowJoinIssues()...)
	_, damagedIndex := n.disk.Log.CorruptReads()
	switch {
	case n.isDiskStalled():
		add("disk_failing", "a disk write in "+n.config.DataDir+" is stalled")
	case damagedIndex > 0:
		add("disk_failing", fmt.Sprintf("Raft log entry %d in %s is corrupt. A snapshot contains its changes, so no data is lost", damagedIndex, n.config.DataDir))
	}
	add("disk_space_low", strings.Join(n.diskMonitor.problems(), "; "))
	list = append(list, n.clockIssues()...)
	addError("peer_listen_failed", n.peerTransport.ListenErr())
	if n.config.ConfigProblems != nil {
		add("config_not_applied", n.config.ConfigProblems())
	}
	addError("node_certificate_missing", n.Certificates.checkIssued())
	addError("node_certificate_problem", n.Certificates.checkRenewal())
	addError("kek_unavailable", n.Keyring.CheckSealing())
	addError("kek_file_invalid", n.Keyring.CheckKEKFile())
	addError("kek_command_failed", n.Keyring.CheckKEKCommand())
	addError("key_generation_failed", n.Keyring.CheckGenerator())
	list = append(list, n.leaderJobRunner.jobs.Issues()...)
	addError("audit_log_write_failed", n.auditLogs.writeErr())
	add("key_access_log_failed", strings.Join(n.KeyAccessLog.Problems(), "; "))
	return list
}

// SetExtraIssues sets a source of issues outside this package, such as the API server. The node
// includes them in the status that it reports to its peers.
func (n *Node) SetExtraIssues(issues func() []Issue) { n.extraIssues.Store(&issues) }

// maxIssueMessageLen is the length in bytes to which an issue's message is truncated for other
// nodes.
const maxIssueMessageLen = 400

// issuesForPeers returns this node's issues, including the extra ones, with truncated messages.
func (n *Node) issuesForPeers() []Issue {
	list := n.Issues()
	if extra := n.extraIssues.Load(); extra != nil {
		list = append(list, (*extra)()...)
	}
	for i := range list {
		text := &list[i].Message
		*text = strings.ToValidUTF8((*text)[:min(len(*text), maxIssueMessageLen)], "")
	}
	return list
}

// markedDownIssues returns an issue for each node that an operator has marked down, as a reminder.
// It returns nil on a follower.
func (n *Node) markedDownIssues() (list []Issue) {
	if !n.isLeader() {
		return nil
	}
	for _, o := range n.State().Nodes().DownNodes() {
		list = append(list, Issue{Code: "node_marked_down", Subject: o.ID, Since: o.Since, Message: fmt.Sprintf("%s is marked down, so changes do not wait for it. Reason: %s", o.ID, o.Reason)})
	}
	return list
}
