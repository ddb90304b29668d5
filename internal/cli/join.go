package cli

import (
	"context"
	"fmt"
	"net/netip"
	"slices"
	"strconv"
	"strings"
	"time"

	"authd/api"
	"authd/internal/cmdenv"
	"authd/internal/node"
)

// joinClusterCmd implements "authd join".
type joinClusterCmd struct {
	Peer    string `arg:"" placeholder:"ADDRESS" help:"Address of the node that printed the join command."`
	Token   string `arg:"" placeholder:"TOKEN" help:"Join token, or - for standard input."`
	Replace bool   `help:"Set the data of this machine's stopped node aside, and join as a new node."`
	Yes     bool   `env:"AUTHD_YES" help:"With --replace, do not ask first. Without a terminal, --replace needs this flag."`

	node.Installer
}

func (joinClusterCmd) Help() string {
	return `First run "authd node add" on an existing node, with the address of this machine. It prints the join
command to run here.

The command obtains the key-encryption key and all data from the cluster, and starts the node.
Without systemd, as in a container, run "authd serve" beside it. If two name servers still share an
address, one of them moves to this machine.

The join token admits only one node. You can interrupt the command and run it again. Once it has
finished, repeating it changes nothing.

With --replace, a machine whose data has diverged, is damaged, or is from before a restore becomes a
new node, with a new ID. It keeps its configuration. The old data moves to set-aside in the data
directory.

    authd join 192.0.2.11 K7Q2…
    authd join 192.0.2.11 K7Q2… --replace
`
}

const (
	voterPromotionTimeout = time.Minute      // promoting a pair of nodes takes ten seconds
	slowJoinHintDelay     = 20 * time.Second // after this, suggest checking the firewall
)

func (c *joinClusterCmd) Run(env *cmdenv.Env) (err error) {
	if c.Token == "-" {
		if c.Token, err = env.ReadTokenFile("-"); err != nil {
			return fmt.Errorf("reading the join token: %w", err)
		}
	}
	if err := c.Open(); err != nil {
		return addInstallHint(err)
	}
	if c.Replace && !c.Yes {
		effect := "the data in " + c.DataDir + " would be set aside, and this machine would become a new node."
		if err := env.Confirm(effect, "yes"); err != nil {
			return err
		}
	}
	if err := c.Join(env, c.Peer, c.Token, c.Replace); err != nil {
		return addInstallHint(err)
	}
	if c.IsFinished() {
		_, err := fmt.Fprintf(env.Stdout, "This machine is already %s. Nothing was changed. "+
			"To set its data aside, stop it, and add --replace.\n", c.ID())
		return err
	}
	hint := time.AfterFunc(slowJoinHintDelay, func() {
		fmt.Fprintf(env.Stderr, "Still waiting for the cluster's data. If this machine has a firewall, "+
			"allow TCP connections from all other nodes to %s.\n", c.PeerAddress())
	})
	defer hint.Stop()
	err = finishInstallation(env, &c.Installer, func(s *session) error {
		hint.Stop()
		return c.finishJoin(s)
	})
	if err != nil && c.Replace {
		return hintError{err, "This machine has joined as " + c.ID() + ", so omit --replace from now on."}
	}
	return err
}

// finishJoin moves a name server to the new node. It then prints how many node failures the cluster
// tolerates.
func (c *joinClusterCmd) finishJoin(s *session) error {
	cluster, err := s.api.GetStatus(s.Ctx)
	if err != nil {
		return err
	}
	fmt.Fprintf(s.Stdout, "%s has a full copy of the data and is serving DNS.%s\n",
		c.ID(), describeWhenNodeVotes(&cluster))
	warnAboutHTTPSPort(s, &c.Installer)
	if err := moveNameServer(s, c.PublicAddress()); err != nil {
		return err
	}
	if err := c.Finish(); err != nil {
		return err
	}
	if cluster, err = s.api.GetStatus(s.Ctx); err != nil {
		return err
	}
	shared := slices.IndexFunc(cluster.Issues, func(i api.Issue) bool { return i.Subject == api.SubjectNameServers })
	if shared >= 0 {
		fmt.Fprintln(s.Stdout, cluster.Issues[shared].Message)
	}
	if len(cluster.Nodes)%2 == 0 {
		return nil
	}
	cluster, err = waitForCluster(s, voterPromotionTimeout, func(cluster *api.Status) bool {
		return countVoters(cluster) == len(cluster.Nodes)
	})
	if err != nil || len(cluster.Nodes) == 1 {
		// A node is down or is a permanent non-voter. "authd status" has the details.
		return nil
	}
	when := "Now"
	if printParentZoneDifferences(s) {
		when = "Once you have made this change and the old record's TTL has expired,"
	}
	if shared >= 0 {
		when = "Once you have moved a name server and the old record's TTL has expired,"
	}
	_, err = fmt.Fprintf(s.Stdout, "%s the cluster tolerates the failure of any %s of its %s nodes.\n",
		when, spellNumber(countVoters(&cluster)/2), spellNumber(len(cluster.Nodes)))
	return err
}

// parentZoneCheckTimeout limits how long "authd join" waits for the check of a platform zone's
// delegation. It is long because a node behind NAT may get no answer from some addresses, and the
// check then waits for those twice.
const parentZoneCheckTimeout = 15 * time.Second

// printParentZoneDifferences prints the records that must be changed in the parents of the platform
// zones, and reports whether there are any. It requests a check at once, because the leader's
// background check would take two minutes to report them.
func printParentZoneDifferences(s *session) (hasDifferences bool) {
	zones, _ := s.api.ListZones(s.Ctx) // on error, "authd status" reports the differences later
	for _, z := range zones {
		ctx, cancel := context.WithTimeout(s.Ctx, parentZoneCheckTimeout)
		c, _ := s.api.CheckZoneDelegation(ctx, z.Zone)
		cancel()
		for _, d := range c.Differences {
			fmt.Fprintf(s.Stdout, "The parent zone %s has incorrect records for %s\n",
				c.ParentZone, describeDifference(d))
			hasDifferences = true
		}
	}
	return hasDifferences
}

// spellNumber returns n as an English word if it is less than ten, and as digits otherwise.
func spellNumber(n int) string {
	numerals := strings.Fields("no one two three four five six seven eight nine")
	if n < len(numerals) {
		return numerals[n]
	}
	return strconv.Itoa(n)
}

// describeWhenNodeVotes returns a sentence that explains when a new node becomes a voter in Raft,
// or "" if it need not wait. Nodes become voters in pairs, so that the number of voters stays odd.
func describeWhenNodeVotes(cluster *api.Status) string {
	if lost := slices.IndexFunc(cluster.Nodes, func(n api.Member) bool { return n.IsVoter && !n.Healthy }); lost >= 0 {
		return fmt.Sprintf(" It replaces %s, which is unreachable, as a voter.", cluster.Nodes[lost].ID)
	}
	if len(cluster.Nodes)%2 == 1 {
		return ""
	}
	next := "another"
	if len(cluster.Nodes) == 2 {
		next = "a third"
	}
	return " It becomes a voter when " + next + " node joins."
}

func countVoters(cluster *api.Status) (count int) {
	for _, n := range cluster.Nodes {
		if n.IsVoter {
			count++
		}
	}
	return count
}

// moveNameServer assigns ip to one of two name servers that share an address. "authd init" points
// both ns1 and ns2 at the first machine.
func moveNameServer(s *session, ip netip.Addr) error {
	if !ip.IsValid() {
		return nil // the node was added by host name, so its address is unknown
	}
	servers, err := s.ownNameServers()
	if err != nil {
		return err
	}
	server := findNameServerToMove(servers, ip.String())
	if server == nil {
		return nil
	}
	oldAddrs := strings.Join(server.Addresses, " ")
	if err := s.setNameServerAddress(server.Name, ip); err != nil {
		fmt.Fprintf(s.Stdout, "Name server %s could not be moved and remains at %s: %v\n"+
			"Once this machine is reachable at its public address, run: authd nameserver set %[1]s ADDRESS\n",
			server.Name, oldAddrs, err)
		return nil
	}
	fmt.Fprintf(s.Stdout, "Name server %s now points to this machine. ", server.Name)
	for _, name := range server.Hostnames {
		_, zone, _ := strings.Cut(strings.TrimSuffix(name, "."), ".")
		fmt.Fprintf(s.Stdout, "Change one record at %s:\n  %s  %s  %s     (was %s, which still works)\n",
			describeParentZoneOperator(s, zone), name, addressType(ip), ip, oldAddrs)
	}
	return nil
}

// findNameServerToMove returns the last name server that has the same addresses as another. It
// returns nil if there is none, or if a name server already uses address.
func findNameServerToMove(servers []api.NameServer, address string) (last *api.NameServer) {
	for i, server := range servers {
		if slices.Contains(server.Addresses, address) {
			return nil
		}
		hasSameAddrs := func(other api.NameServer) bool {
			return other.Name != server.Name && slices.Equal(other.Addresses, server.Addresses)
		}
		if slices.ContainsFunc(servers, hasSameAddrs) {
			last = &servers[i]
		}
	}
	return last
}

// describeParentZoneOperator names the party that manages the delegation of zone: its registrar, or
// the DNS provider of the parent domain.
func describeParentZoneOperator(s *session, zone string) string {
	ctx, cancel := context.WithTimeout(s.Ctx, parentZoneCheckTimeout)
	defer cancel()
	check, err := s.api.CheckZoneDelegation(ctx, zone)
	if err != nil || !strings.Contains(check.ParentZone, ".") {
		return "the registrar of " + zone
	}
	return "the DNS provider of " + check.ParentZone
}
