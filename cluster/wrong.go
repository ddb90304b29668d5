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
	when := func(bad bool, format string, args ...any) string {
		if !bad {
			return ""
		}
		return fmt.Sprintf(format, args...)
	}
	index := n.fsm.current().Index()
	add("state", when(index < n.start.need, "this node has only applied %d of %d log entries", index, n.start.need))
	cause := n.fence.err()
	add("fence", when(cause != nil, "this node has fenced itself off: %v. It still answers DNS, but its records grow old", cause))
	members := n.Members.all()
	member := when(len(members) > 0 && !contains(members, n.c.ID), "this node is not a member of the cluster")
	if member == "" && n.Leader() == "" { // if this node hears a leader, it is a member, whatever others say
		member = n.outcast.problem()
	}
	add("member", member)
	add("node_off", n.Serving.offProblem())
	if n.Leader() == "" && cause == nil && member == "" {
		add("leader", "there is no leader, so nothing can be changed. The nodes that run answer DNS")
	}
	add("elections", when(n.abstains(), "this node does not vote until it has caught up, because its disk lacks log entries that the cluster has"))
	add("leader_unreachable", n.reachable.problem(cmp.Or(n.c.Advertise, n.c.Bind)))
	list = append(list, n.Members.silentNodes()...)
	list = append(list, n.offNodes()...)
	list = append(list, n.Members.lateNodes()...)
	_, at := n.disk.Log.CorruptReads()
	switch {
	case n.stalled():
		add("log", "a write to the disk of "+n.c.DataDir+" hangs")
	case at > 0:
		add("log", fmt.Sprintf("entry %d of the log is damaged, on the disk of %s. A snapshot has its changes, so nothing is lost", at, n.c.DataDir))
	}
	add("disk", strings.Join(n.space.problems(), "; "))
	n.checker.mu.Lock()
	differs, memory := cmp.Or(n.checker.alarm, n.checker.diverged), n.checker.memory
	n.checker.mu.Unlock()
	add("state_check", differs)
	add("memory", memory)
	add("clock", n.clock.health())
	add("link", n.link.ListenProblem())
	configuration, _ := n.configuration.Load().(string)
	add("configuration", configuration)
	add("certificate", n.Certificates.problem())
	add("kek", n.Keyring.SealingProblem())
	add("kek_file", n.Keyring.KEKFileProblem())
	add("kek_command", n.Keyring.KEKCommandProblem())
	add("key_generator", n.Keyring.GeneratorProblem())
	add("epoch", n.rival.problem())
	list = append(list, n.term.leader.Issues()...)
	add("audit", strings.Join(n.journals.auditProblems(), "; "))
	add("key_usage", strings.Join(n.KeyUsage.Problems(), "; "))
	add("reads", strings.Join(n.KeyAccessLog.Problems(), "; "))
	return list
}

// Also adds for other nodes what something else on this machine knows to be wrong, such as the API.
func (n *Node) SetExtraIssues(wrong func() []Issue) { n.also.Store(&wrong) }

// SetConfigurationProblem says which part of this machine's configuration has no effect; empty: all has.
func (n *Node) SetConfigurationProblem(problem string) { n.configuration.Store(problem) }

// maxWrongText is how many bytes of a text other nodes get.
const maxWrongText = 400

// wrongForPeers is what other nodes hear of Wrong.
func (n *Node) wrongForPeers() []Issue {
	list := n.Issues()
	if also := n.also.Load(); also != nil {
		list = append(list, (*also)()...)
	}
	for i := range list {
		text := &list[i].Message
		*text = strings.ToValidUTF8((*text)[:min(len(*text), maxWrongText)], "")
	}
	return list
}

// offNodes says, on the leader, which nodes an operator declared off, so that
// nobody forgets them.
func (n *Node) offNodes() (list []Issue) {
	if !n.leads() {
		return nil
	}
	for _, o := range n.State().Nodes().DownNodes() {
		list = append(list, Issue{Code: "node_off", Subject: o.ID, Since: o.Since, Message: fmt.Sprintf("%s is declared off, so no change waits for it: %s", o.ID, o.Reason)})
	}
	return list
}
