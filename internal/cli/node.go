package cli

import (
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"authd/api"
	"authd/internal/cmdenv"
	"authd/internal/node"
)

// nodeCmd implements "authd node".
type nodeCmd struct {
	Add    nodeAddCmd    `cmd:"" help:"Print a one-time command that joins another machine to the cluster."`
	Delete nodeDeleteCmd `cmd:"" help:"Delete a node permanently."`
	Set    nodeSetCmd    `cmd:"" help:"Mark a node as down or up, or set its address."`

	ConfirmTime        nodeConfirmTimeCmd         `cmd:"" help:"Confirm that the nodes' clocks are correct after a large jump."`
	Recover            node.RecoverCmd            `cmd:"" help:"Rebuild the cluster from the only surviving node."`
	RecoverCompromised node.RecoverCompromisedCmd `cmd:"" help:"Rebuild the cluster from a trusted node, with new credentials."`
}

func (nodeCmd) Help() string {
	return `A second node replicates the data and serves DNS. A cluster of three nodes tolerates the failure of
any one.

    authd node add 192.0.2.12
    authd node set node-3 --down --reason "awaits a new disk"
`
}

type nodeDeleteCmd struct {
	clientFlags

	ID string `arg:"" help:"Node ID."`
}

func (nodeDeleteCmd) Help() string {
	return `First make sure that the node is shut down, or that its address has been absent from all address
records for longer than their TTL. New keys no longer wait for a removed node. If it is still
running, it stops serving DNS 30 seconds after it learns of its removal. Shut it down permanently
afterwards.

Then erase its disk. A default installation keeps the key-encryption key there, with which a thief
can read all private keys and act as any node. Deleting the node does not change that.

If its machine runs an agent too, that agent keeps receiving keys until you revoke its token.

    authd node delete node-4
`
}

func (c *nodeDeleteCmd) Run(s *session) error {
	if err := s.warnIfNameServer(c.ID, false); err != nil {
		return err
	}
	if err := s.confirm(c.ID + " would leave the cluster for good, and stop serving DNS."); err != nil {
		return err
	}
	err := s.api.DeleteNode(s.Ctx, c.ID)
	if err != nil {
		return err
	}
	return s.printLineOrJSON(nil, "%s deleted. Erase its disk: by default, it holds the key-encryption key.\n"+
		"If its machine ran an agent, that token still reads keys. "+
		"Find it with \"authd token list\", and run: authd token revoke ID",
		c.ID)
}

// warnIfNameServer prints a warning for each name server whose address leads, or may lead, to the
// node id, which the operator deletes or marks down. If willReturn is set, the node is only down
// for a while. The warning is then omitted for addresses that authd takes out of DNS by itself.
func (s *session) warnIfNameServer(id string, willReturn bool) error {
	status, err := s.api.GetStatus(s.Ctx)
	isNode := func(n api.Member) bool { return n.ID == id }
	if err != nil || !slices.ContainsFunc(status.Nodes, isNode) {
		return err
	}
	needsOperator := func(address string) bool {
		return !willReturn || !slices.ContainsFunc(status.Nodes, func(n api.Member) bool {
			return slices.Contains(n.WithdrawableAddresses, address)
		})
	}
	servers, err := s.ownNameServers()
	for _, server := range servers {
		verb, advice := "points", "To withdraw its address"
		nodes := nodesAt(server, status.Nodes)
		switch i := slices.IndexFunc(nodes, isNode); {
		case len(nodes) == 0 && slices.ContainsFunc(server.Addresses, needsOperator):
			verb, advice = "may point", "If it does"
		case i < 0, willReturn && len(nodes[i].WithdrawableAddresses) > 0:
			continue
		}
		fmt.Fprintf(s.Stderr, "warning: name server %s (%s) %s to %s. While nothing answers there, lookups of "+
			"customers' keys are slow or fail.\n  %s, run: authd nameserver set %[1]s ADDRESSES-OF-OTHER-NODES\n",
			server.Name, strings.Join(server.Addresses, " "), verb, id, advice)
	}
	return err
}

type nodeAddCmd struct {
	clientFlags

	Address  string `arg:"" help:"IP address or host name at which the other nodes reach the new machine."`
	ID       string `name:"id" placeholder:"NAME" help:"ID of the new node (default: the next in sequence, such as node-2)."`
	NonVoter bool   `help:"Add the node as a permanent nonvoter that only serves DNS."`
	Save     string `placeholder:"FILE" help:"Write the join token to this new file, readable only by you, instead of printing it."`
}

func (nodeAddCmd) Help() string {
	return `Run this command as root on a node, and the printed command on the new machine, which then receives
the key-encryption key and all data. The join token works once, for an hour or until this node
restarts. If the nodes have firewalls, first allow the new machine through each of them.

Nodes become voters in pairs. A second node replicates all data and serves DNS but does not vote,
because the failure of either node would otherwise block all writes. When a third node joins, both
become voters.

    authd node add 192.0.2.12

If the new machine will send mail, set up an agent there as on any mail server.

To replace a lost node, add a new one, and delete the old one.
`
}

func (c *nodeAddCmd) Run(s *session) error {
	var invitation api.CreatedInvitation
	body := api.InviteNodeRequest{NodeID: c.ID, NodeAddress: c.Address, NonVoter: c.NonVoter}
	err := cmdenv.SaveSecret(c.Save, func() (_ string, err error) {
		invitation, err = s.api.InviteNode(s.Ctx, body)
		return string(invitation.JoinToken), err
	})
	if err != nil {
		return err
	}
	secret := string(invitation.JoinToken)
	if c.Save != "" {
		secret = "- <" + c.Save
		invitation.JoinToken = "" // keep it out of JSON output
	}
	return s.printTableOrJSON(invitation, func(w io.Writer) {
		if id := invitation.Replaces; id != "" {
			fmt.Fprintf(w, "WARNING: This replaces %s, which has that address. Joining deletes it.\n", id)
		}
		fmt.Fprintln(w, "Run this on the new machine within 1 hour. "+
			"Keep it secret: it gives access to all private keys.")
		fmt.Fprintf(w, "  authd join %s %s\n", node.TrimDefaultPeerPort(invitation.JoinAddress), secret)
	})
}

type nodeSetCmd struct {
	clientFlags

	ID      string `arg:"" help:"Node ID."`
	Down    *bool  `xor:"field" negatable:"" help:"Stop waiting for the node. Requires --reason."`
	Address string `xor:"field" placeholder:"HOST:PORT" help:"Address at which the other nodes reach the node."`
	Reason  string `with:"down" help:"How you verified that the node receives no queries, for the audit log."`
}

func (nodeSetCmd) Help() string {
	return `An unreachable node delays new keys, because it may still be serving stale records. If you are
certain that it receives no queries, mark it as down. It remains a member. Mark it as up again when
it has caught up.

    authd node set node-3 --down --reason "off since 10:40, its host is dead"
    authd node set node-3 --no-down

A node that starts at a new address announces it. If most nodes move at once, however, they cannot
find each other, and only serve DNS. Then set one address at a time, on any node, until a leader is
elected:

    authd node set node-2 --address 192.0.2.22:7301
`
}

func (c *nodeSetCmd) Run(s *session) (err error) {
	var result string
	switch {
	case c.Address != "":
		err = s.api.SetNodeAddress(s.Ctx, c.ID, c.Address)
		result = "address of " + c.ID + " set to " + c.Address
	case c.Down == nil:
		return cmdenv.Usagef("nothing to change: specify --down, --no-down or --address")
	case *c.Down && c.Reason == "":
		return cmdenv.Usagef("--down requires --reason")
	default:
		err = s.api.SetNodeDown(s.Ctx, c.ID, *c.Down, api.WithReason(c.Reason))
		result = c.ID + " marked up. Changes wait for it again."
		if *c.Down && err == nil {
			_ = s.warnIfNameServer(c.ID, true) // the change is made, so the command must not fail
			result = c.ID + " marked down. Changes no longer wait for it."
		}
	}
	if api.HasCode(err, api.CodeNotFound) {
		return hintError{err, "To see the members, run: authd status"}
	}
	if err != nil {
		return err
	}
	return s.printLineOrJSON(nil, "%s", result)
}

type nodeConfirmTimeCmd struct {
	clientFlags

	Time time.Time `arg:"" format:"2006-01-02T15:04Z07:00" help:"Current time, such as 2027-03-30T14:05Z. It must be within an hour of the nodes' clocks."`
}

func (nodeConfirmTimeCmd) Help() string {
	return `The cluster keeps its own time, and does not follow a large jump of the nodes' clocks. If the jump is
real, because all nodes were off for more than a day or were suspended, "authd status" asks for this
command. It cannot be undone, because cluster time never moves back. Save a backup first, and take
the time from a source other than the nodes.

    authd node confirm-time 2027-03-30T14:05Z
`
}

func (c *nodeConfirmTimeCmd) Run(s *session) error {
	if err := s.confirm("cluster time would follow the nodes' clocks, and can never move back."); err != nil {
		return err
	}
	if err := s.api.ConfirmTime(s.Ctx, api.TimeConfirmation{CurrentTime: c.Time}); err != nil {
		return err
	}
	return s.printLineOrJSON(nil, "the nodes' clocks are confirmed")
}
