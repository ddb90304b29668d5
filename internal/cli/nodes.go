package cli

import (
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"time"

	"authd/api"
	"authd/internal/cmdenv"
	"authd/internal/node"
)

// nodeCmd implements "authd node".
type nodeCmd struct {
	Add       nodeAddCmd        `cmd:"" help:"Print the line that makes another machine a node."`
	List      nodeListCmd       `cmd:"" help:"List the nodes."`
	Remove    nodeRemoveCmd     `cmd:"" help:"Remove a node for good."`
	Off       nodeMarkDownCmd   `cmd:"" help:"State that a node is off, so that new keys don't wait for it."`
	On        nodeMarkUpCmd     `cmd:"" help:"Put a node back."`
	Lead      nodeMakeLeaderCmd `cmd:"" help:"Let another node lead."`
	Moved     nodeSetAddressCmd `cmd:"" help:"Say where a node is now. Works without a leader."`
	Authority nodeReplaceCACmd  `cmd:"" help:"Change the CA of the nodes' certificates."`
	Recover   node.RecoverCmd   `cmd:"" help:"Make a new cluster from the only node that is left."`

	StorageVersion storageVersionCmd `cmd:"" help:"Show whether you can still downgrade, and for how long."`
}

func (nodeCmd) Help() string {
	return `A second machine keeps a copy, and answers DNS. With three, any one may fail.

    authd node add 192.0.2.12
    authd node list
    authd node off node-3 --reason "awaits a new disk"
`
}

type nodeListCmd struct{ clientFlags }

func (nodeListCmd) Help() string {
	return `Shows which node leads, which ones vote, and how up to date each is. "authd status" also says what is wrong, and what to do.

    authd node list
`
}

func (c *nodeListCmd) Run(s *session) error {
	reply, err := s.api.Cluster(s.Ctx)
	if err != nil {
		return err
	}
	return s.printTableOrJSON(reply, func(w io.Writer) { printNodes(w, &reply) })
}

func printNodes(w io.Writer, c *api.Cluster) {
	writeRow(w, "NODE", "ADDRESS", "ROLE", "HEALTHY", "SERVING", "APPLIED", "RELEASE")
	for _, n := range c.Nodes {
		role := "no vote"
		if n.Voter {
			role = "voter"
		}
		if n.ID == c.Leader && n.Healthy { // the other nodes may not have noticed yet that the leader is down
			role = "leader"
		}
		healthy := yesNo(n.Healthy)
		serving := yesNo(n.Serving)
		if n.Joining && !n.Healthy {
			healthy = "not reached"
		}
		if n.MarkedDown != nil {
			serving = "off"
		}
		writeRow(w, n.ID, n.Address, role, healthy, serving, n.AppliedIndex, n.Release)
	}
	// Two-node clusters and unhealthy nodes need no note here, because they are reported as issues.
	if votes := countVoters(c); votes >= 3 && votes == len(c.Nodes)-1 && !slices.ContainsFunc(c.Nodes, func(n api.Member) bool { return !n.Healthy }) {
		fmt.Fprintln(w, "One node waits for its vote until there is another machine, unless it was added as one that never votes.")
	}
}

type nodeRemoveCmd struct {
	clientFlags

	ID string `arg:"" help:"The node's id."`
}

func (nodeRemoveCmd) Help() string {
	return `First make sure that the node is off, or that its address has been out of all address lists for longer than
their TTL. New keys no longer wait for it. If it still runs, it stops answering DNS half a minute after it
learns of this. Then stop it for good.

    authd node remove node-4
`
}

func (c *nodeRemoveCmd) Run(s *session) error {
	reply, err := s.api.RemoveNode(s.Ctx, c.ID)
	if err != nil {
		return err
	}
	return s.printLineOrJSON(reply, "%s removed", c.ID)
}

type nodeMarkDownCmd struct {
	clientFlags

	ID     string `arg:"" help:"The node's id."`
	Reason string `required:"" help:"How you know that nobody queries this node, for the audit."`
}

func (nodeMarkDownCmd) Help() string {
	return `A node that does not reply holds up all new keys, because it may still answer DNS with old records. If you
know that nobody asks it, say so. New keys then no longer wait for it. The node stays a member. When it has
caught up, put it back.

    authd node off node-3 --reason "off since 10:40, its host is dead"
    authd node on node-3
`
}

func (c *nodeMarkDownCmd) Run(s *session) error {
	reply, err := s.api.MarkNodeDown(s.Ctx, c.ID, api.WithReason(c.Reason))
	if err != nil {
		return err
	}
	return s.printLineOrJSON(reply, "changes no longer wait for %s", c.ID)
}

type nodeMarkUpCmd struct {
	clientFlags

	ID string `arg:"" help:"The node's id."`
}

func (nodeMarkUpCmd) Help() string {
	return `The node must answer, and have caught up. Then new keys wait for it again.

    authd node on node-3
`
}

func (c *nodeMarkUpCmd) Run(s *session) error {
	reply, err := s.api.MarkNodeUp(s.Ctx, c.ID)
	if err != nil {
		return err
	}
	return s.printLineOrJSON(reply, "changes wait for %s again", c.ID)
}

type nodeMakeLeaderCmd struct {
	clientFlags

	ID string `arg:"" optional:"" help:"The node that will lead (default: the one with the newest data)."`
}

func (nodeMakeLeaderCmd) Help() string { return "    authd node lead node-2\n" }

func (c *nodeMakeLeaderCmd) Run(s *session) error {
	reply, err := s.api.TransferLeadership(s.Ctx, api.LeadershipTransfer{ID: c.ID})
	if err != nil {
		return err
	}
	for deadline := time.Now().Add(leaderElectionTimeout); reply.Leader == "" && time.Now().Before(deadline); time.Sleep(leaderPollInterval) {
		if reply, err = s.api.Cluster(s.Ctx); err != nil {
			return err
		}
	}
	if reply.Leader == "" {
		return fmt.Errorf("the leader has stepped down, but there is no new one after %s: see authd status", leaderElectionTimeout)
	}
	return s.printLineOrJSON(reply, "leading now: %s", reply.Leader)
}

// After a leadership transfer, the command polls for a new leader every leaderPollInterval, and
// fails after leaderElectionTimeout.
const (
	leaderElectionTimeout = 10 * time.Second
	leaderPollInterval    = 30 * time.Millisecond
)

type nodeAddCmd struct {
	clientFlags

	Address  string        `arg:"" help:"The new machine, as the other nodes reach it: an address or a name."`
	ID       string        `with:"prepared," name:"id" placeholder:"NAME" help:"The new node's name (default: the next one, such as node-2)."`
	API      []string      `name:"api" placeholder:"IP|NAME" help:"Addresses or names of its API, if they are not ADDRESS; several with commas."`
	NoVote   bool          `help:"The node only answers DNS, and never votes."`
	Life     time.Duration `default:"1h" help:"How long the line works (default: ${default})."`
	Save     string        `placeholder:"FILE" help:"Write the secret part of the line to this new file, which only you can read, and do not print it."`
	Prepared bool          `alone:"" help:"The node already has its files, from authd start --files. Needs --id; prints no line."`
}

func (nodeAddCmd) Help() string {
	return `Prints one line. Type it on the new machine, which then gets a certificate, the key-encryption key, and all data. The line works once.
If the nodes have a firewall, let the new machine in on each of them first.

Nodes get votes in pairs. A second node copies all data and answers DNS, but it does not vote: otherwise nothing could be changed while
one of the two is off. As soon as there is a third node, both vote.

    authd node add 192.0.2.12

Only root on a node can pass on the key-encryption key. If you type the command elsewhere, copy the file kek from a node to the new
machine yourself.

To replace a lost node, remove it and add another one. For a node that is a member already, the line brings a new certificate. If
clients reach its API at other addresses than ADDRESS, name them:

    authd node add 192.0.2.12 --api 10.0.0.12
`
}

func (c *nodeAddCmd) Run(s *session) error {
	if c.Prepared {
		return c.addPreparedNode(s)
	}
	var invitation api.CreatedInvitation
	body := api.NewInvitation{ID: c.ID, Address: c.Address, NonVoter: c.NoVote, APIHosts: c.API, TTL: c.Life.String()}
	invite := func() (string, error) {
		var err error
		invitation, err = s.api.InviteNode(s.Ctx, body)
		return string(invitation.Token), err
	}
	secret := "- <" + c.Save
	if c.Save != "" {
		if err := cmdenv.SaveSecret(c.Save, invite); err != nil {
			return err
		}
		invitation.Token = "" // keep it out of JSON output
	} else {
		if _, err := invite(); err != nil {
			return err
		}
		secret = string(invitation.Token)
	}
	return s.printTableOrJSON(invitation, func(w io.Writer) { c.printJoinCommand(w, &invitation, secret) })
}

func (c *nodeAddCmd) addPreparedNode(s *session) error {
	if c.ID == "" {
		return cmdenv.Usagef("--prepared needs --id, the name in the node's files")
	}
	reply, err := s.api.AddNode(s.Ctx, api.NewMember{ID: c.ID, Address: c.Address})
	if err != nil {
		return err
	}
	return s.printLineOrJSON(reply, "%s added", c.ID)
}

func (c *nodeAddCmd) printJoinCommand(w io.Writer, invitation *api.CreatedInvitation, secret string) {
	if invitation.AlreadyMember {
		fmt.Fprintf(w, "%s is a member already. This gives it a new certificate. If its disk was lost, first type: authd node remove %[1]s\n", invitation.ID)
	}
	line := "authd join " + node.TrimDefaultPeerPort(invitation.Peer) + " "
	validity := pluralize(int(c.Life.Minutes()), "minute")
	switch {
	case c.Life == time.Hour:
		validity = "an hour"
	case c.Life < time.Minute:
		validity = pluralize(int(c.Life.Seconds()), "second")
	}
	if invitation.IncludesKEK {
		fmt.Fprintf(w, "Type this there within %s. Until then, the line is as secret as all private keys:\n  %s%s\n", validity, line, secret)
		return
	}
	fmt.Fprintf(w, "Copy the file kek from a node to the new machine, and type this there within %s:\n  %s--kek kek %s\n", validity, line, secret)
}

type nodeSetAddressCmd struct {
	clientFlags

	ID      string `arg:"" help:"The node's id."`
	Address string `arg:"" help:"The address at which the other nodes reach it now, host:port."`
}

func (nodeSetAddressCmd) Help() string {
	return `You rarely need this: a node that starts at a new address connects to the others, and tells them. But if most
nodes move at the same time, none finds another. Then name the new address of one node at a time, on any node,
until there is a leader:

    authd node moved node-2 192.0.2.22:7301

DNS keeps working meanwhile.
`
}

func (c *nodeSetAddressCmd) Run(s *session) error {
	cluster, err := s.api.Cluster(s.Ctx)
	if err != nil {
		return err
	}
	for _, n := range cluster.Nodes {
		if n.ID == c.ID {
			reply, err := s.api.AddNode(s.Ctx, api.NewMember{ID: n.ID, Address: c.Address})
			if err != nil {
				return err
			}
			return s.printLineOrJSON(reply, "%s is at %s", c.ID, c.Address)
		}
	}
	return fmt.Errorf("%s is not a member: authd node list shows them", c.ID)
}

type nodeReplaceCACmd struct {
	clientFlags

	Dir string `arg:"" type:"existingdir" help:"Directory with ca.pem and ca.key."`
}

func (nodeReplaceCACmd) Help() string {
	return `Moves the cluster to another CA, or gives it one.

First add the new ca.pem to the file link.ca_file on every node. After a minute, all nodes trust both CAs.

Then type this. Each node gets a new certificate at once, without a restart:

    authd node authority ./new-ca

When the metric authd_certificate_expiry_timestamp_seconds has changed on all nodes, remove the old CA from
link.ca_file. Its certificates are worthless from then on.
`
}

func (c *nodeReplaceCACmd) Run(s *session) error {
	certificate, err := os.ReadFile(filepath.Join(c.Dir, "ca.pem"))
	if err != nil {
		return err
	}
	key, err := os.ReadFile(filepath.Join(c.Dir, "ca.key"))
	if err != nil {
		return err
	}
	body := api.ClusterCA{Certificate: string(certificate), Key: api.SecretString(key)}
	if err := s.api.SetClusterCA(s.Ctx, body); err != nil {
		return err
	}
	return s.printLineOrJSON(nil, "nodes get their certificates from the CA in %s from now on", c.Dir)
}
