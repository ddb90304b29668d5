package dns

import (
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/miekg/dns"

	"authd/api"
	"authd/test/integration/testbed"
	"authd/test/testnet"
)

var resolverPrograms = []string{"unbound", "named", "pdns_recursor"}

// TestResolversAvoidFailedNode has three resolvers look up keys while a node is cut off, and after it
// has died. Nobody acts.
func TestResolversAvoidFailedNode(t *testing.T) {
	testnet.RequirePrograms(t, append([]string{"nft"}, resolverPrograms...)...)
	l := testnet.EnterLab(t)
	if l == nil {
		return
	}
	const numCustomers, maxSlowLookups = 15, 2
	world := testbed.StartInternet(testbed.StartCluster(l, testbed.Build(l, "lab")))
	publishEachNode(world)
	// The failed node's address is in the glue, and node 1 serves the test's requests.
	const failed, failedAddress = 2, "192.0.2.32"

	// The node is cut off before any customer signs up. As the leader, it could still call the others.
	for world.WaitForLeader(1, 3) == failed {
		world.KillNode(failed)
		l.Eventually(testbed.Timeout, "another leader", func() error {
			_, err := world.TryCLI(1, "tenant", "set", "acme", "--name", "Acme")
			return err
		})
		world.StartNode(failed)
	}
	l.Run("nft", "table ip cut { chain in { type filter hook input priority 0; tcp dport 7302 drop; tcp sport 7302 drop; }; }")
	var domains []string
	var records string
	for i := range numCustomers + 5 {
		domain, mode := fmt.Sprintf("c%d.customer.test", i), "delegated"
		if i >= numCustomers {
			mode = "cname"
		}
		var d api.Domain
		world.Request(1, "POST", "/v1/domains", map[string]any{"tenant": "acme", "from": domain, "mode": mode}, &d)
		records += testbed.CustomerRecords(d)
		domains = append(domains, domain)
	}
	// A first key waits five minutes for the node, which has long been stale by then.
	l.Eventually(testbed.Timeout, "the node to be stale", func() error {
		r, err := testbed.Query("udp", world.DNSAddr(failed), "unknown.dkim.p-dns.test.", dns.TypeTXT)
		if err == nil && r.Rcode != dns.RcodeServerFailure {
			err = errors.New(dns.RcodeToString[r.Rcode])
		}
		return err
	})
	var all []string
	for _, domain := range domains {
		l.Eventually(testbed.Timeout, "a key of "+domain, func() error {
			if len(world.KeysInStage(1, domain, api.KeyActive)) > 0 {
				return nil
			}
			world.SkipTime(10 * time.Second)
			return errors.New("it has no active key")
		})
		all = append(all, world.WaitForActiveKey(domain))
	}
	delegated := all[:numCustomers]
	world.ServeCustomerZones(map[string]string{"customer.test.": records})
	world.WaitForReplication(1, 3)
	for _, program := range resolverPrograms {
		resolver := startResolver(l, program)
		for _, name := range all {
			if err := lookUpKey(name); err != nil {
				t.Errorf("%s, with a node cut off: %v", program, err)
			}
		}
		resolver.SignalAndWait(syscall.SIGKILL)
	}

	world.KillNode(failed)
	sink, numQueries := startSink(l)
	world.NameServers[failed-1].Forward(sink)
	serverName := world.GetDomain(1, domains[0]).Records[1].Value // below ns2
	l.Eventually(testbed.Timeout, "the withdrawal", func() error {
		for _, node := range []int{1, 3} {
			got, err := testbed.Query("udp", world.DNSAddr(node), serverName, dns.TypeA)
			if err != nil || len(got.Answer) == 0 || strings.Contains(got.String(), failedAddress) {
				return fmt.Errorf("node %d answers %v, %v", node, got, err)
			}
		}
		return nil
	})
	for _, program := range resolverPrograms {
		resolver := startResolver(l, program)
		// The resolver gets to know the platform zones, whose glue still has the dead address.
		for i := range 20 {
			for _, apex := range []string{"p-dns.test.", "p-dns.example."} {
				_, _ = testbed.Query("udp", testbed.ResolverAddress, fmt.Sprintf("x%d.%s", i, apex), dns.TypeTXT)
			}
		}
		numSlow := 0
		for _, name := range delegated {
			before := numQueries.Load()
			if err := lookUpKey(name); err != nil {
				t.Errorf("%s, with a dead node: %v", program, err)
			}
			if numQueries.Load() > before {
				numSlow++
			}
		}
		t.Logf("%s: %d of %d first lookups query the dead node", program, numSlow, len(delegated))
		if numSlow > maxSlowLookups {
			t.Errorf("%s: want at most %d such lookups", program, maxSlowLookups)
		}
		resolver.SignalAndWait(syscall.SIGKILL)
	}
	if numQueries.Load() == 0 {
		t.Error("no resolver has tried the dead node, although the glue has it")
	}
}

// publishEachNode moves node N to the peer address 192.0.2.3N, whose port 53 leads to it. ns1 gets the
// first address, and ns2 the others.
func publishEachNode(world *testbed.Internet) {
	testbed.StartRelay(world.Lab, world.DNSAddr(3), "192.0.2.33")
	if err := world.Stop(); err != nil {
		world.Fatal(err)
	}
	world.Setenv("AUTHD_LAB_CLOCK", world.WriteFile("clock", "0"))
	for i := 1; i <= testbed.NumNodes; i++ {
		path := filepath.Join(world.DataDir, fmt.Sprintf("node-%d.toml", i))
		text, err := os.ReadFile(path)
		if err != nil {
			world.Fatal(err)
		}
		// The node listens at its old address too, because the others need that to agree on the new one.
		moved := strings.Replace(string(text), fmt.Sprintf(`listen = "127.0.0.1:730%d"`, i),
			fmt.Sprintf("listen = \"0.0.0.0:730%d\"\nadvertise = \"192.0.2.3%[1]d:730%[1]d\"", i), 1)
		if err := os.WriteFile(path, []byte(moved), 0o600); err != nil {
			world.Fatal(err)
		}
		world.StartNode(i)
	}
	for i := 1; i <= testbed.NumNodes; i++ {
		world.Eventually(testbed.Timeout, "the new peer address", func() error {
			_, err := world.TryCLI(1, "node", "set", fmt.Sprint("node-", i), "--address", fmt.Sprintf("192.0.2.3%d:730%[1]d", i))
			return err
		})
	}
	for label, addresses := range map[string][]string{"ns1": {"192.0.2.31"}, "ns2": {"192.0.2.32", "192.0.2.33"}} {
		world.Request(1, "PATCH", "/v1/nameservers/"+label+"?force=true", map[string]any{"addresses": addresses}, nil)
	}
	world.Eventually(testbed.Timeout, "the leader to learn the nodes' addresses", func() error {
		var status api.Status
		world.Request(1, "GET", "/v1/status", nil, &status)
		if slices.ContainsFunc(status.Nodes, func(n api.Member) bool { return len(n.WithdrawableAddresses) == 0 }) {
			return fmt.Errorf("nodes = %+v", status.Nodes)
		}
		return nil
	})
}

// startSink returns the address of a UDP socket that counts queries, and never answers.
func startSink(l *testnet.Lab) (address string, count *atomic.Int64) {
	c, err := net.ListenPacket("udp", "127.0.0.1:0")
	if err != nil {
		l.Fatal(err)
	}
	l.Cleanup(func() { c.Close() })
	count = new(atomic.Int64)
	go func() {
		for buf := make([]byte, 1); ; count.Add(1) {
			if _, _, err := c.ReadFrom(buf); err != nil {
				return
			}
		}
	}()
	return c.LocalAddr().String(), count
}

// startResolver starts one of resolverPrograms at [testbed.ResolverAddress], with an empty cache. It has
// its defaults, except that it uses the lab's root, only IPv4, and no DNSSEC.
func startResolver(l *testnet.Lab, program string) (p *testnet.Process) {
	if program == "unbound" {
		// By default, it drops a reply that took two seconds, as one may on a busy machine.
		return testbed.StartResolver(l, "do-ip6: no", "discard-timeout: 0")
	}
	ip, _, _ := net.SplitHostPort(testbed.ResolverAddress)
	hints := l.WriteFile("root.hints", testbed.RootHints)
	args := []string{"--config-dir=" + l.Dir, "--socket-dir=" + l.Dir, "--hint-file=" + hints, "--local-address=" + ip,
		"--allow-from=0.0.0.0/0", "--dont-query=", "--dnssec=off", "--security-poll-suffix=", "--disable-syslog"}
	if program == "named" {
		args = []string{"-g", "-4", "-n", "1", "-c", l.WriteFile("named.conf", fmt.Sprintf(`options {
  directory %q; pid-file none; session-keyfile none; listen-on { %s; }; allow-recursion { any; }; dnssec-validation no;
};
controls { };
zone "." { type hint; file %q; };`, l.Dir, ip, hints))}
		l.Run("ip", "addr", "replace", ip+"/32", "dev", "lo") // BIND listens only at assigned addresses
	}
	p = l.Start(program, exec.Command(l.ProgramPath(program), args...))
	l.Eventually(testbed.Timeout, program+" to answer", func() error {
		if !p.IsRunning() {
			return fmt.Errorf("process exited: %w", testnet.ErrStopWaiting)
		}
		r, err := testbed.Query("udp", testbed.ResolverAddress, "test.", dns.TypeSOA)
		if err == nil && len(r.Answer) == 0 {
			err = errors.New(dns.RcodeToString[r.Rcode])
		}
		return err
	})
	return p
}

// lookUpKey returns an error unless the resolver finds a DKIM key at name.
func lookUpKey(name string) error {
	texts, err := testbed.LookupTXT(name)
	if err != nil || len(texts) != 1 || !strings.Contains(texts[0], "p=MII") {
		return fmt.Errorf("LookupTXT(%s) = %q, %v; want a key", name, texts, err)
	}
	return nil
}
