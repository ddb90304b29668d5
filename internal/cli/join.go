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

// joinCmd is `authd join`.
type joinCmd struct {
	node.JoinCmd
	Address string `placeholder:"IP" help:"The public address at which this machine answers DNS (default: that of authd node add)."`
	NoStart bool   `help:"Only write the node's files. Then start it yourself: authd serve --config FILE."`
}

func (joinCmd) Help() string {
	return `First type "authd node add" on a node, with the address of this machine. It prints the line for this machine.

The command gets a certificate, the key-encryption key and all data from the cluster, and starts the service authd-dns. If two name
servers still share an address, one of them moves here.

The line works once. If the command fails, it says whether you need another one. The certificate names the addresses that you gave to "authd node
add", and you cannot add any here: a stolen line must not give somebody a certificate for another machine.

If this machine is a node already, it only gets a new certificate. Use this when the old one has expired.

    authd join 192.0.2.11 K7Q2…
`
}

const (
	joinTime = 10 * time.Minute // for all data
	voteTime = time.Minute      // for the votes of a pair, which take ten seconds
	slowJoin = 20 * time.Second // then a firewall may be the reason
	joinPoll = 200 * time.Millisecond
)

func (c *joinCmd) Run(a *cmdenv.Env) error {
	joined, err := c.JoinCluster(a)
	if err != nil {
		return joinError(err)
	}
	if c.NoStart {
		_, err := fmt.Fprintf(a.Stdout, "%s has its files. Start it: authd serve --config %s\n", joined.ID, c.ConfigPath())
		return err
	}
	slow := time.AfterFunc(slowJoin, func() {
		fmt.Fprintf(a.Stderr, "Still waiting for the data. If this machine has a firewall, let all other nodes in at %s, TCP\n", joined.Address)
	})
	defer slow.Stop()
	if err := joined.StartService(a); errors.Is(err, context.Canceled) {
		return fmt.Errorf("interrupted, and %s is still starting: journalctl -u authd-dns shows how far it is. When it answers DNS, see whether two name servers have one address "+
			"(authd server list), and move one here: authd server set NAME ADDRESS. If this machine sends mail, give its milter a token: docs/install.md", joined.ID)
	} else if err != nil {
		return fmt.Errorf("%s has its files, and does not run: %w", joined.ID, err)
	}
	client, err := api.NewClient(api.Config{Nodes: []string{"unix:" + filepath.Join(c.DataDir, "api.sock")}, UserAgent: "authd-cli"})
	if err != nil {
		return err
	}
	return c.settle(&session{Env: a, api: client}, &joined)
}

// joinError adds what to do if nobody was reached.
func joinError(err error) error {
	if failed, ok := errors.AsType[*net.OpError](err); ok && failed.Op == "dial" {
		return hinted{err, "no node answers there. Start it, and let this machine in through its firewall: port 7301, TCP. Then type the same line again"}
	}
	return err
}

// settle waits until the node takes part, and says what that means.
func (c *joinCmd) settle(s *session, joined *node.JoinedNode) error {
	all, err := c.await(s, joined.ID, joinTime, func(_ *api.Cluster, own api.Member) bool { return own.Healthy && own.Serving && !own.Joining })
	if err != nil {
		return err
	}
	fmt.Fprintf(s.Stdout, "%s has a full copy of the data, and answers DNS.%s\n", joined.ID, votesWhen(&all))
	if err := c.moveNameServer(s, joined); err != nil {
		return err
	}
	if joined.WantsMilter {
		if err := joined.StartMilter(s.Env); err != nil {
			return fmt.Errorf("%s has joined, but signs no mail (see \"The milter\" in docs/install.md): %w", joined.ID, err)
		}
	}
	if len(all.Nodes)%2 == 0 {
		return nil
	}
	all, err = c.await(s, joined.ID, voteTime, func(all *api.Cluster, _ api.Member) bool { return voters(all) == len(all.Nodes) })
	if err != nil || len(all.Nodes) == 1 {
		return nil // one is off, or never votes: authd status has more
	}
	which := fmt.Sprintf("any %s of the %s machines may fail", inWords(voters(&all)/2), inWords(len(all.Nodes)))
	if !printParents(s) {
		_, err = fmt.Fprintf(s.Stdout, "A%s now.\n", which[1:])
		return err
	}
	_, err = fmt.Fprintf(s.Stdout, "When that is done, and the old record's TTL has expired, %s.\n", which)
	return err
}

// parentPatience is how long the servers of a parent zone may take. The leader asks them too, with more patience.
const parentPatience = 5 * time.Second

// printParents says what to change in the parent zones, and whether there is anything. The leader needs two minutes to find that out.
func printParents(s *session) (differ bool) {
	zones, _ := collect(s.api.Zones(s.Ctx)) // after an error, authd status says it later
	for _, z := range zones {
		ctx, cancel := context.WithTimeout(s.Ctx, parentPatience)
		c, _ := s.api.CheckZoneParent(ctx, z.Zone)
		cancel()
		for _, d := range c.Differences {
			fmt.Fprintf(s.Stdout, "In the zone %s, %s is wrong: %s: %s\n", c.Parent, strings.TrimSuffix(d.Name, "."), d.Message, d.Remedy)
			differ = true
		}
	}
	return differ
}

// inWords writes small numbers as words.
func inWords(n int) string {
	if numerals := []string{"no", "one", "two", "three", "four", "five", "six", "seven", "eight", "nine"}; n < len(numerals) {
		return numerals[n]
	}
	return strconv.Itoa(n)
}

// votesWhen says what a new node waits for before it votes. Nodes get votes in pairs.
func votesWhen(all *api.Cluster) string {
	if lost := slices.IndexFunc(all.Nodes, func(n api.Member) bool { return n.Voter && !n.Healthy }); lost >= 0 {
		return fmt.Sprintf(" It takes over the vote of %s, which does not answer.", all.Nodes[lost].ID)
	}
	if len(all.Nodes)%2 == 1 {
		return ""
	}
	next := "another"
	if len(all.Nodes) == 2 {
		next = "a third"
	}
	return " It votes as soon as there is " + next + " machine."
}

func voters(all *api.Cluster) (count int) {
	for _, n := range all.Nodes {
		if n.Voter {
			count++
		}
	}
	return count
}

// await asks this node until the cluster is as it should be.
func (c *joinCmd) await(s *session, id string, limit time.Duration, is func(all *api.Cluster, own api.Member) bool) (api.Cluster, error) {
	for until := time.Now().Add(limit); ; {
		all, err := s.api.Cluster(s.Ctx)
		at := slices.IndexFunc(all.Nodes, func(n api.Member) bool { return n.ID == id })
		if err == nil && at >= 0 && is(&all, all.Nodes[at]) {
			return all, nil
		}
		if time.Now().After(until) {
			return all, errors.Join(fmt.Errorf("%s has joined, and is not ready after %s: authd status says why", id, limit), err)
		}
		select {
		case <-s.Ctx.Done():
			return all, s.Ctx.Err()
		case <-time.After(joinPoll):
		}
	}
}

// moveNameServer gives this machine one of two name servers that have the same address. The first machine answered for both.
func (c *joinCmd) moveNameServer(s *session, joined *node.JoinedNode) error {
	host, _, _ := net.SplitHostPort(joined.Address) // authd node add checked it
	ip, err := netip.ParseAddr(cmp.Or(c.Address, host))
	if err != nil {
		return nil // it was added by a name, and may have any address
	}
	servers, err := collect(s.api.NameServers(s.Ctx))
	if err != nil {
		return err
	}
	moves := secondOfTwo(servers, ip.String())
	if moves == nil {
		return nil
	}
	was := strings.Join(moves.Addresses, " ")
	if _, err := s.api.SetNameServer(s.Ctx, moves.Label, api.NameServerSpec{Addresses: []string{ip.String()}}); err != nil {
		fmt.Fprintf(s.Stdout, "%s stays at %s: %v\nWhen this machine answers at its public address, type: authd server set %[1]s ADDRESS\n", moves.Label, was, err)
		return nil
	}
	record := "A"
	if ip.Is6() {
		record = "AAAA"
	}
	fmt.Fprintf(s.Stdout, "%s is here now. ", moves.Label)
	for _, name := range moves.Names {
		_, zone, _ := strings.Cut(strings.TrimSuffix(name, "."), ".")
		fmt.Fprintf(s.Stdout, "Change one record at %s:\n  %s  %s  %s     (was %s, which still answers)\n", whoAbove(s, zone), name, record, ip, was)
	}
	return nil
}

// secondOfTwo is the last name server whose addresses another one has too. nil: there is none, or one has the new address already.
func secondOfTwo(servers []api.NameServer, address string) (last *api.NameServer) {
	for i := range servers {
		if slices.Contains(servers[i].Addresses, address) {
			return nil
		}
		shares := func(other api.NameServer) bool {
			return other.Label != servers[i].Label && slices.Equal(other.Addresses, servers[i].Addresses)
		}
		if slices.ContainsFunc(servers, shares) {
			last = &servers[i]
		}
	}
	return last
}

// whoAbove says who has the addresses of a zone's name servers: the registrar, or the DNS provider of the domain above.
func whoAbove(s *session, zone string) string {
	ctx, cancel := context.WithTimeout(s.Ctx, parentPatience)
	defer cancel()
	check, err := s.api.CheckZoneParent(ctx, zone)
	if err != nil || !strings.Contains(check.Parent, ".") {
		return "the registrar of " + zone
	}
	return "the DNS provider of " + check.Parent
}
