package cluster

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"authd/api"
)

// A Condition says which of its duties a node cannot perform. The zero value is a healthy node.
type Condition struct {
	Fenced        bool `cbor:"6,keyasint,omitempty"`  // it has left Raft
	Diverged      bool `cbor:"7,keyasint,omitempty"`  // it is fenced, and its log may not be the cluster's
	Abstains      bool `cbor:"9,keyasint,omitempty"`  // it has lost committed entries, and does not vote
	Disowned      bool `cbor:"10,keyasint,omitempty"` // peers have deleted it, or contradict its history
	CatchingUp    bool `cbor:"11,keyasint,omitempty"` // it lacks data that it needs to answer DNS
	NoLeader      bool `cbor:"12,keyasint,omitempty"` // it knows no leader
	NoCertificate bool `cbor:"13,keyasint,omitempty"` // peers and API clients reject it
	NoKEK         bool `cbor:"14,keyasint,omitempty"` // it cannot open private keys

	// Stale is set from the node's start until it has caught up with a leader, while it is fenced, and
	// when it has not caught up for ten seconds. Lagging is set if it has just failed to catch up for a
	// request. A node tells its peers neither, because they compare log indexes instead.
	Stale, Lagging bool `cbor:"-"`
}

// IsDetached reports whether the node does not follow the cluster's data for a reason of its own,
// rather than for the lack of a leader: it has left Raft, its peers have deleted it or contradict
// its log, or it still lacks data that it needs to answer DNS.
func (c Condition) IsDetached() bool { return c.Fenced || c.Disowned || c.CatchingUp }

// MayLackChanges reports whether the node has any reason to doubt that its data is current. A
// recent change might then prove a decision wrong. So the node must not say that something does not
// exist, reject mail, approve the mail of a user who has logged in to a mail server, or confirm a
// backup.
func (c Condition) MayLackChanges() bool {
	return c.IsDetached() || c.NoLeader || c.NoCertificate || c.Abstains || c.Stale || c.Lagging
}

// Condition returns this node's condition.
func (n *Node) Condition() Condition {
	c := n.DataCondition()
	c.NoKEK = n.Keyring.CheckSealing() != nil
	return c
}

// DataCondition is like [Node.Condition], but does not check whether the node can decrypt private
// keys, and leaves NoKEK false. That check may block.
func (n *Node) DataCondition() Condition {
	return Condition{
		Fenced:        n.fence.err() != nil,
		Diverged:      n.fence.divergence() != nil,
		Abstains:      n.mustAbstainFromElections(),
		Disowned:      n.removal.checkNotDeleted() != nil || n.divergenceReports.recent()[""].Message != "",
		CatchingUp:    n.checkHasServingData() != nil,
		NoLeader:      n.Leader() == "",
		NoCertificate: n.Certificates.checkIssued() != nil,
		Stale:         time.Since(n.LastCaughtUp()) > staleAfter,
	}
}

// hasPartialLog reports whether this node is new, and has only the beginning of the log.
func (n *Node) hasPartialLog() bool { return n.State().Index() > 0 && n.Members.awaitsOwnAdmission() }

// checkHasServingData returns an error if this node must catch up before it answers DNS.
func (n *Node) checkHasServingData() error {
	if n.hasPartialLog() {
		return fmt.Errorf("%s is new, and has not received all of the cluster's data yet", n.config.ID)
	}
	if index, required := n.State().Index(), n.boot.minServingIndex; index < required {
		return fmt.Errorf("this node is catching up and has applied only %d of %d log entries", index, required)
	}
	return nil
}

// An Issue is a fault as one node sees it. The API server merges the issues of all nodes by cause,
// and decides which of them are urgent enough to page an operator.
type Issue struct {
	Kind api.IssueKind `cbor:"1,keyasint"`
	// Subject is the affected node, zone or other object. If it is empty, a kind that concerns one
	// machine refers to the reporting node, and any other kind to the whole cluster.
	Subject    string `cbor:"2,keyasint,omitempty"`
	Message    string `cbor:"3,keyasint"`
	Since      int64  `cbor:"4,keyasint,omitempty"` // in Unix seconds, or 0 if unknown
	BreaksMail bool   `cbor:"5,keyasint,omitempty"` // mail, DNS or revocation fails, or is about to
	Cause      Cause  `cbor:"6,keyasint,omitempty"` // empty for the usual cause of the kind
}

// A Cause tells apart the issues of one kind that need different remedies.
type Cause string

// The values of [Cause].
const (
	CausePeerPortBlocked      Cause = "peer_port_blocked"
	CauseClone                Cause = "clone"
	CauseDeleted              Cause = "deleted"
	CauseNoMajority           Cause = "no_majority"
	CauseTwoClusters          Cause = "two_clusters"
	CauseDiskStalled          Cause = "disk_stalled"
	CauseDiskDamaged          Cause = "disk_damaged"
	CauseKEKCommand           Cause = "kek_command"
	CauseSealedCA             Cause = "sealed_ca"
	CauseCatchingUp           Cause = "catching_up"
	CauseClocksAhead          Cause = "clocks_ahead"
	CauseClocksBehind         Cause = "clocks_behind"
	CauseSigningSecondaryDown Cause = "signing_secondary_down"
	CauseZoneRefused          Cause = "zone_refused"
	CauseNotDelegated         Cause = "not_delegated"
	CauseNameServersSilent    Cause = "name_servers_silent"
	CauseDeadAddress          Cause = "dead_address"
	CauseQueriesBlocked       Cause = "queries_blocked"
	CauseManyRecordsBroken    Cause = "many_records_broken"
	CauseChecksDelayed        Cause = "checks_delayed"
	CauseNodeCertificate      Cause = "node_certificate"
	CauseAPICertificate       Cause = "api_certificate"
	CauseCANeedsZone          Cause = "ca_needs_zone"
	CauseCAFailed             Cause = "ca_failed"
	CauseKeyGenerator         Cause = "key_generator"
	CauseKeyBacklog           Cause = "key_backlog"
	CauseUnexpected           Cause = "unexpected"
)

// ExpiryPagePeriod is how long before a credential expires its issue starts to count as breaking
// mail, and so pages an operator. It applies to credentials without which mail would stop.
const ExpiryPagePeriod = 24 * time.Hour

// Issues returns the issues that this node has detected, always in the same order.
func (n *Node) Issues() (list []Issue) {
	add := func(kind api.IssueKind, cause Cause, message string) {
		if message != "" {
			list = append(list, Issue{Kind: kind, Cause: cause, Message: message})
		}
	}
	addErrors := func(kind api.IssueKind, cause Cause, errs ...error) {
		for _, err := range errs {
			if err != nil {
				add(kind, cause, err.Error())
			}
		}
	}
	c := n.Condition()

	addErrors(api.IssueNodeDown, CausePeerPortBlocked, n.reachability.check(cmp.Or(n.config.Advertise, n.config.Bind)))
	addErrors(api.IssueNodeNotServing, CauseCatchingUp, n.checkHasServingData())
	if c.Abstains {
		add(api.IssueNodeNotServing, CauseCatchingUp,
			"this node has lost committed log entries and does not vote until it has caught up")
	}
	if c.Fenced && !c.Diverged {
		const format = "this node is fenced: %v. It still answers DNS queries, but receives no updates"
		add(api.IssueNodeFenced, "", fmt.Sprintf(format, n.fence.err()))
	}

	list = append(list, n.diskMonitor.issues(n.isLeader())...)
	if n.isDiskStalled() {
		add(api.IssueDiskFailing, CauseDiskStalled, "a disk write in "+n.config.DataDir+" is stalled")
	} else if _, index := n.disk.Log.CorruptReads(); index > 0 {
		const format = "Raft log entry %d in %s is corrupt. A snapshot contains its changes, so no data is lost"
		add(api.IssueDiskFailing, CauseDiskDamaged, fmt.Sprintf(format, index, n.config.DataDir))
	}

	addErrors(api.IssueConfigNotApplied, "", n.peerTransport.ListenErr())
	if n.config.ConfigProblems != nil {
		add(api.IssueConfigNotApplied, "", n.config.ConfigProblems())
	}

	// Without the KEK, the certificate and the private keys fail too, for the same cause.
	fileErr, commandErr := n.Keyring.CheckKEKFile(), n.Keyring.CheckKEKCommand()
	sealingErr := n.Keyring.CheckSealing()
	var cause Cause
	if commandErr != nil {
		cause = CauseKEKCommand
	} else if fileErr == nil && sealingErr == nil {
		cause = CauseSealedCA
	}
	addErrors(api.IssueKEKUnavailable, cause, fileErr, commandErr, n.Certificates.checkIssued(), sealingErr)
	if err := n.Keyring.CheckGenerator(); err != nil {
		list = append(list, Issue{
			Kind:    api.IssueRotationStalled,
			Cause:   CauseKeyGenerator,
			Subject: n.config.ID,
			Message: err.Error(),
		})
	}
	if err := n.Certificates.checkRenewal(); err != nil {
		list = append(list, Issue{
			Kind:       api.IssueCredentialExpiring,
			Cause:      CauseNodeCertificate,
			Subject:    n.config.ID,
			Message:    err.Error(),
			BreaksMail: n.Certificates.Expiry().Sub(n.Now()) < ExpiryPagePeriod,
		})
	}

	isExcluded := c.Fenced || c.NoCertificate || n.hasPartialLog() || n.removal.checkNotDeleted() != nil
	if c.NoLeader && !isExcluded {
		list = append(list, n.noLeaderIssue())
	}
	return slices.Concat(list, n.divergenceIssues(), n.clock.currentIssues(),
		n.Members.unresponsiveNodeIssues(), n.Members.slowJoinIssues(), n.leaderJobRunner.jobs.Issues())
}

func (n *Node) noLeaderIssue() Issue {
	message := n.config.ID + " knows no leader, so it can make no changes. It still answers DNS queries"
	if index := n.boot.undecodableIndex; n.State().Index() < index {
		// Without a leader, the node does not apply the undecodable entry, so it has not left Raft yet.
		message += fmt.Sprintf(". %s cannot decode log entry %d. Install the release that wrote the entry, "+
			"or skip it with: authd node recover", n.config.ID, index)
	}
	elapsed := time.Since(n.openedAt)
	if r := n.raft(); r != nil {
		elapsed = min(elapsed, time.Since(r.LastContact()))
	}
	return Issue{Kind: api.IssueNoLeader, Message: message, Since: n.Now().Add(-elapsed).Unix()}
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
