package cli

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"path/filepath"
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
	node.JoinCmd
	PublicIP string `placeholder:"IP" help:"Public IP address on which this machine serves DNS (default: the address given to \"authd node add\")."`
	NoStart  bool   `help:"Write the node's files without starting it. Start it later with \"authd serve --config FILE\"."`
}

func (joinClusterCmd) Help() string {
	return `First run "authd node add" on an existing node, with the address of this machine. It prints the join
command to run here.

The command obtains the key-encryption key and all data from the cluster, and starts
the authd-dns service. If two name servers still share an address, one of them moves to this
machine.

The join token can be used only once. If the command fails, it reports whether you need a new one.

    authd join 192.0.2.11 K7Q2…
`
}

const (
	joinTimeout           = 10 * time.Minute // includes copying all data
	voterPromotionTimeout = time.Minute      // promoting a pair of nodes takes ten seconds
	slowJoinHintDelay     = 20 * time.Second // after this, suggest checking the firewall
	joinPollInterval      = 200 * time.Millisecond
)

// remainingJoinSteps tells the operator how to do what [joinClusterCmd.finishJoin] would have done.
const remainingJoinSteps = `  Once it serves DNS, check whether two name servers share an address: authd nameserver list
  If so, move one to this machine: authd nameserver set NAME ADDRESS
  If this machine sends mail, its milter also needs a token. See docs/how-to/install.md`

func (c *joinClusterCmd) Run(env *cmdenv.Env) error {
	joined, err := c.JoinCluster(env)
	if err != nil {
		return addJoinHint(err)
	}
	if c.NoStart {
		_, err := fmt.Fprintf(env.Stdout, "%s is configured. To start it, run: authd serve --config %s\n", joined.ID, c.ConfigPath())
		return err
	}
	hintTimer := time.AfterFunc(slowJoinHintDelay, func() {
		fmt.Fprintf(env.Stderr, "Still waiting for the cluster's data. If this machine has a firewall, allow TCP connections from all other nodes to %s.\n", joined.Address)
	})
	defer hintTimer.Stop()
	if err := joined.StartService(env); errors.Is(err, context.Canceled) {
		return fmt.Errorf("interrupted while %s is still starting. To see its progress, run: journalctl -u authd-dns\n%s", joined.ID, remainingJoinSteps)
	} else if err != nil {
		return fmt.Errorf("%s is configured, but failed to start: %w\n%s", joined.ID, err, remainingJoinSteps)
	}
	client, err := api.NewClient(api.ClientConfig{NodeAddresses: []string{"unix:" + filepath.Join(c.DataDir, "api.sock")}, UserAgent: "authd-cli"})
	if err != nil {
		return err
	}
	return c.finishJoin(&session{Env: env, api: client}, &joined)
}

// addJoinHint adds a hint about the firewall to a dial error. It returns other errors unchanged.
func addJoinHint(err error) error {
	if opErr, ok := errors.AsType[*net.OpError](err); ok && opErr.Op == "dial" {
		return hintError{err, "Check that the node is running and that its firewall allows this machine on TCP port 7301. Then run the same command again."}
	}
	return err
}

// finishJoin waits until the new node is serving, moves a name server to it and starts its milter.
// It then prints how many node failures the cluster tolerates.
func (c *joinClusterCmd) finishJoin(s *session, joined *node.JoinedNode) error {
	cluster, err := c.waitForCluster(s, joined.ID, joinTimeout, func(_ *api.Cluster, self api.Member) bool { return self.Healthy && self.ServesDNS && !self.Joining })
	if err != nil {
		return err
	}
	fmt.Fprintf(s.Stdout, "%s has a full copy of the data and is serving DNS.%s\n", joined.ID, describeWhenNodeVotes(&cluster))
	if err := c.moveNameServerToNewNode(s, joined); err != nil {
		return err
	}
	if joined.WantsMilter {
		if err := joined.StartMilter(s.Env); err != nil {
			return fmt.Errorf("%s has joined, but cannot sign mail (see \"The milter\" in docs/how-to/install.md): %w", joined.ID, err)
		}
	}
	if len(cluster.Nodes)%2 == 0 {
		return nil
	}
	cluster, err = c.waitForCluster(s, joined.ID, voterPromotionTimeout, func(cluster *api.Cluster, _ api.Member) bool { return countVoters(cluster) == len(cluster.Nodes) })
	if err != nil || len(cluster.Nodes) == 1 {
		// A node is down or is a permanent non-voter. "authd status" has the details.
		return nil
	}
	tolerance := fmt.Sprintf("the cluster tolerates the failure of any %s of its %s nodes", spellNumber(countVoters(&cluster)/2), spellNumber(len(cluster.Nodes)))
	if !printParentZoneDifferences(s) {
		_, err = fmt.Fprintf(s.Stdout, "Now %s.\n", tolerance)
		return err
	}
	_, err = fmt.Fprintf(s.Stdout, "Once you have made this change and the old record's TTL has expired, %s.\n", tolerance)
	return err
}

// parentZoneCheckTimeout limits the wait for the name servers of a parent zone. The leader runs the
// same check with a longer timeout.
const parentZoneCheckTimeout = 5 * time.Second

// printParentZoneDifferences prints the records that must be changed in the parents of the platform
// zones, and reports whether there are any. The leader's own check would take two minutes to report
// them.
func printParentZoneDifferences(s *session) (hasDifferences bool) {
	zones, _ := collectAll(s.api.ListZones(s.Ctx)) // on error, "authd status" reports the differences later
	for _, z := range zones {
		ctx, cancel := context.WithTimeout(s.Ctx, parentZoneCheckTimeout)
		c, _ := s.api.CheckZoneDelegation(ctx, z.Zone)
		cancel()
		for _, d := range c.Differences {
			fmt.Fprintf(s.Stdout, "The parent zone %s has incorrect records for %s: %s: %s\n", c.ParentZone, strings.TrimSuffix(d.Name, "."), d.Message, d.Remedy)
			hasDifferences = true
		}
	}
	return hasDifferences
}

// spellNumber returns n as an English word if it is less than ten, and as digits otherwise.
func spellNumber(n int) string {
	if numerals := []string{"no", "one", "two", "three", "four", "five", "six", "seven", "eight", "nine"}; n < len(numerals) {
		return numerals[n]
	}
	return strconv.Itoa(n)
}

// describeWhenNodeVotes returns a sentence that explains when a new node becomes a voter, or "" if
// it need not wait. Nodes are promoted in pairs.
func describeWhenNodeVotes(cluster *api.Cluster) string {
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

func countVoters(cluster *api.Cluster) (count int) {
	for _, n := range cluster.Nodes {
		if n.IsVoter {
			count++
		}
	}
	return count
}

// waitForCluster polls the cluster status until cond returns true or the timeout expires. The self
// argument of cond is the member with the given ID.
func (c *joinClusterCmd) waitForCluster(s *session, id string, timeout time.Duration, cond func(cluster *api.Cluster, self api.Member) bool) (api.Cluster, error) {
	for deadline := time.Now().Add(timeout); ; {
		cluster, err := s.api.GetCluster(s.Ctx)
		i := slices.IndexFunc(cluster.Nodes, func(n api.Member) bool { return n.ID == id })
		if err == nil && i >= 0 && cond(&cluster, cluster.Nodes[i]) {
			return cluster, nil
		}
		if time.Now().After(deadline) {
			return cluster, errors.Join(fmt.Errorf("%s has joined, but is not ready after %s. For details, run: authd status", id, timeout), err)
		}
		select {
		case <-s.Ctx.Done():
			return cluster, s.Ctx.Err()
		case <-time.After(joinPollInterval):
		}
	}
}

// moveNameServerToNewNode assigns this machine's address to one of two name servers that share an
// address. "authd init" points both ns1 and ns2 at the first machine.
func (c *joinClusterCmd) moveNameServerToNewNode(s *session, joined *node.JoinedNode) error {
	host, _, _ := net.SplitHostPort(joined.Address) // validated by "authd node add"
	ip, err := netip.ParseAddr(cmp.Or(c.PublicIP, host))
	if err != nil {
		return nil // the node was added by host name, so its address is unknown
	}
	servers, err := collectAll(s.api.ListNameservers(s.Ctx))
	if err != nil {
		return err
	}
	server := findNameServerToMove(servers, ip.String())
	if server == nil {
		return nil
	}
	oldAddrs := strings.Join(server.Addresses, " ")
	if _, err := s.api.UpdateNameserver(s.Ctx, server.Label, api.NameServerSpec{Addresses: []string{ip.String()}}); err != nil {
		fmt.Fprintf(s.Stdout, "Name server %s could not be moved and remains at %s: %v\nOnce this machine is reachable at its public address, run: authd nameserver set %[1]s ADDRESS\n", server.Label, oldAddrs, err)
		return nil
	}
	recordType := "A"
	if ip.Is6() {
		recordType = "AAAA"
	}
	fmt.Fprintf(s.Stdout, "Name server %s now points to this machine. ", server.Label)
	for _, name := range server.Hostnames {
		_, zone, _ := strings.Cut(strings.TrimSuffix(name, "."), ".")
		fmt.Fprintf(s.Stdout, "Change one record at %s:\n  %s  %s  %s     (was %s, which still works)\n", describeParentZoneOperator(s, zone), name, recordType, ip, oldAddrs)
	}
	return nil
}

// findNameServerToMove returns the last name server that has the same addresses as another. It
// returns nil if there is none, or if a name server already uses address.
func findNameServerToMove(servers []api.NameServer, address string) (last *api.NameServer) {
	for i := range servers {
		if slices.Contains(servers[i].Addresses, address) {
			return nil
		}
		hasSameAddrs := func(other api.NameServer) bool {
			return other.Label != servers[i].Label && slices.Equal(other.Addresses, servers[i].Addresses)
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
