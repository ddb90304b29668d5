package cluster

import (
	"cmp"
	"fmt"
	"strings"
)

// Wrong is one thing that is wrong, as the node says it that found out. How urgent it is, and what to do, is in internal/apiserver/wrong_kinds.go, by the code.
type Issue struct {
	Code       string `cbor:"1,keyasint"`
	Subject    string `cbor:"2,keyasint,omitempty"` // the node, zone or other thing that it is about; empty: the node that says it, or all
	Message    string `cbor:"3,keyasint"`
	Since      int64  `cbor:"4,keyasint,omitempty"` // seconds since 1970; 0: not known
	BreaksMail bool   `cbor:"5,keyasint,omitempty"` // mail that worked fails
}

// Wrong lists what this node knows to be wrong, always in the same order. To add something, add a line here; if only the
// leader can know it, add it to Wrong in internal/leader.
func (n *Node) Issues() (list []Issue) {
	add := func(code, text string) {
		if text != "" {
			list = append(list, Issue{Code: code, Message: text})
		}
	}
	messageIf := func(cond bool, format string, args ...any) string {
		if !cond {
			return ""
		}
		return fmt.Sprintf(format, args...)
	}
	index := n.fsm.current().Index()
	add("state", messageIf(index < n.boot.requiredIndex, "this node has only applied %d of %d log entries", index, n.boot.requiredIndex))
	cause := n.fence.err()
	add("fence", messageIf(cause != nil, "this node has fenced itself off: %v. It still answers DNS, but its records grow old", cause))
	members := n.Members.list()
	memberProblem := messageIf(len(members) > 0 && !containsMember(members, n.config.ID), "this node is not a member of the cluster")
	if memberProblem == "" && n.Leader() == "" { // if this node hears a leader, it is a member, whatever others say
		memberProblem = n.removalClaim.problem()
	}
	add("member", memberProblem)
	add("node_off", n.Serving.markedDownProblem())
	if n.Leader() == "" && cause == nil && memberProblem == "" {
		add("leader", "there is no leader, so nothing can be changed. The nodes that run answer DNS")
	}
	add("elections", messageIf(n.mustAbstain(), "this node does not vote until it has caught up, because its disk lacks log entries that the cluster has"))
	add("leader_unreachable", n.reachability.problem(cmp.Or(n.config.Advertise, n.config.Bind)))
	list = append(list, n.Members.unresponsiveNodeIssues()...)
	list = append(list, n.markedDownIssues()...)
	list = append(list, n.Members.slowJoinIssues()...)
	_, damagedIndex := n.disk.Log.CorruptReads()
	switch {
	case n.isDiskStalled():
		add("log", "a write to the disk of "+n.config.DataDir+" hangs")
	case damagedIndex > 0:
		add("log", fmt.Sprintf("entry %d of the log is damaged, on the disk of %s. A snapshot has its changes, so nothing is lost", damagedIndex, n.config.DataDir))
	}
	add("disk", strings.Join(n.diskMonitor.problems(), "; "))
	n.checker.mu.Lock()
	consistency, memory := cmp.Or(n.checker.splitProblem, n.checker.divergedProblem), n.checker.memoryProblem
	n.checker.mu.Unlock()
	add("state_check", consistency)
	add("memory", memory)
	add("clock", n.clock.problem())
	add("link", n.peers.ListenProblem())
	configuration, _ := n.configProblem.Load().(string)
	add("configuration", configuration)
	add("certificate", n.Certificates.problem())
	add("kek", n.Keyring.SealingProblem())
	add("kek_file", n.Keyring.KEKFileProblem())
	add("kek_command", n.Keyring.KEKCommandProblem())
	add("key_generator", n.Keyring.GeneratorProblem())
	add("epoch", n.epochConflict.problem())
	list = append(list, n.term.jobs.Issues()...)
	add("audit", strings.Join(n.auditLogs.auditProblems(), "; "))
	add("key_usage", strings.Join(n.KeyUsage.Problems(), "; "))
	add("reads", strings.Join(n.KeyAccessLog.Problems(), "; "))
	return list
}

// Also adds for other nodes what something else on this machine knows to be wrong, such as the API.
func (n *Node) SetExtraIssues(issues func() []Issue) { n.extraIssues.Store(&issues) }

// SetConfigurationProblem says which part of this machine's configuration has no effect; empty: all has.
func (n *Node) SetConfigurationProblem(problem string) { n.configProblem.Store(problem) }

// maxWrongText is how many bytes of a text other nodes get.
const maxIssueMessageLen = 400

// wrongForPeers is what other nodes hear of Wrong.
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

// offNodes says, on the leader, which nodes an operator declared off, so that
// nobody forgets them.
func (n *Node) markedDownIssues() (list []Issue) {
	if !n.isLeader() {
		return nil
	}
	for _, o := range n.State().Nodes().DownNodes() {
		list = append(list, Issue{Code: "node_off", Subject: o.ID, Since: o.Since, Message: fmt.Sprintf("%s is declared off, so no change waits for it: %s", o.ID, o.Reason)})
	}
	return list
}
