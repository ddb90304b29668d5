package deploy

import (
	"errors"
	"net"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"

	"authd/test/integration/testbed"
	"authd/test/testnet"
)

// TestClosedPortIsNoticed installs a node whose firewall drops DNS queries from outside, but not
// the node's own. Its resolver is outside, and has a cache.
func TestClosedPortIsNoticed(t *testing.T) {
	l := testnet.EnterLab(t)
	if l == nil {
		return
	}
	env := newHostWithProgram(l)
	queryLog := filepath.Join(l.Dir, "queries.log")
	restartResolver := func() {
		env.resolver.SignalAndWait(syscall.SIGKILL)
		env.resolver = testbed.StartResolver(l, "do-ip6: no", "log-queries: yes", "logfile: "+strconv.Quote(queryLog))
	}
	restartResolver()
	const warning = "warning: port 53 may be closed"
	runWithoutWarning := func(command string) string {
		t.Helper()
		out := env.runOnMachine(command)
		if strings.Contains(out, warning) {
			t.Errorf("%s warns although the port is open:\n%s", command, out)
		}
		return out
	}

	// A resolver that is asked before the delegation remembers that the zone does not exist.
	records := parsePrintedRecords(runWithoutWarning("authd init p.acme.example --yes --no-wait"))
	runWithoutWarning(expectFailure("authd zone check"))
	if queries, err := os.ReadFile(queryLog); err != nil || strings.Contains(string(queries), "p.acme.example") {
		t.Errorf("before the delegation, want no query for the zone, got (error %v):\n%s", err, queries)
	}
	env.publishAtDNSProvider(records)
	for _, qtype := range []string{"SOA", "NS"} {
		if out := l.Run("dig", "+short", "@192.0.2.100", "p.acme.example", qtype); !strings.Contains(out, "ns1.") {
			t.Fatalf("the resolver finds %q for the zone's %s records, want ns1", out, qtype)
		}
	}
	runWithoutWarning("authd zone check")

	// The answers that are now cached must not hide the firewall. Both commands must still succeed.
	env.runOnMachine(`nft 'table inet firewall { chain in { type filter hook input priority 0;
	iif eth0 meta l4proto { udp, tcp } th dport 53 drop; }; }'`)
	const dig = "dig +short @192.0.2.11 p.acme.example SOA"
	for _, command := range []string{"authd init", "authd zone check"} {
		if out := env.runOnMachine(command); !strings.Contains(out, warning) || strings.Count(out, dig) != 1 {
			t.Errorf("%s printed:\n%s\nwant %q, and %q once", command, out, warning, dig)
		}
	}
	l.Run("sh", "-c", "! "+dig+" +time=1 +tries=1")

	env.runOnMachine("nft delete table inet firewall")
	l.Run("sh", "-c", dig+" | grep ^ns1")
	restartResolver() // it remembers a silent server for minutes
	runWithoutWarning("authd zone check")
}

// TestExampleFirewallAdmitsOnlyClients loads deploy/authd.nft, and tries the ports that
// docs/how-to/mail-servers.md gives to the agent's metrics and to the applications.
func TestExampleFirewallAdmitsOnlyClients(t *testing.T) {
	nft := testnet.RequirePrograms(t, "nft")[0]
	l := testnet.EnterLab(t)
	if l == nil {
		return
	}
	const node, client, stranger = "192.0.2.11", "192.0.2.21", "203.0.113.99"
	(&installGuideEnv{Lab: l}).createNetwork()
	l.Run("ip", "addr", "add", stranger+"/32", "dev", "lan")
	m := startBareMachine(l, node)
	l.Run("cp", "../../../deploy/authd.nft", m.path(""))
	// The last rule answers what the policy would drop, so that the test need not wait for silence.
	m.run("ip route add default via " + client + "; " + nft + " -f authd.nft; " +
		nft + " add rule inet authd input reject with icmpx admin-prohibited")

	for _, port := range []string{"9301", "10587"} {
		// Nothing listens, so the machine refuses a connection that passes the firewall.
		for source, want := range map[string]error{client: syscall.ECONNREFUSED, stranger: syscall.EHOSTUNREACH} {
			dialer := net.Dialer{LocalAddr: &net.TCPAddr{IP: net.ParseIP(source)}, Timeout: testbed.Timeout}
			if _, err := dialer.Dial("tcp", node+":"+port); !errors.Is(err, want) {
				t.Errorf("connect from %s to port %s: %v, want %v", source, port, err, want)
			}
		}
	}
}

// TestWrongPublicIPIsRepaired repeats "authd init" with a corrected address, both before and after
// it has finished. It then follows the section of the guide that the refusal names.
func TestWrongPublicIPIsRepaired(t *testing.T) {
	l := testnet.EnterLab(t)
	if l == nil {
		return
	}
	env := newHostWithProgram(l)
	const (
		guide        = "docs/how-to/troubleshooting.md"
		wrong, right = "192.0.2.99", "192.0.2.11"
		initWith     = "authd init p.acme.example --yes --no-wait --public-ip "
	)
	// The address exists but has no name server, so that the node's queries fail at once.
	l.Run("ip", "addr", "add", wrong+"/32", "dev", "lan")
	checkRefusal := func() {
		t.Helper()
		env.runTranscriptCommand(transcriptCommand{
			expectFailure(initWith + right),
			"…already has " + wrong + "…" + guide + "#authd-init-got-the-wrong-address",
		})
	}
	records := parsePrintedRecords(env.runOnMachine(initWith + wrong))
	checkRefusal()
	env.publishAtDNSProvider(records)
	env.runTranscriptCommand(transcriptCommand{initWith + wrong, "…confirmed…warning…dig +short @" + wrong + "…"})
	checkRefusal()

	for _, command := range commandsInSection(l, "../../../"+guide, "## authd init got the wrong address") {
		switch command {
		case "systemctl stop authd-dns":
			env.runOnMachine(stopNodeScript)
		case "systemctl start authd-dns":
			env.runOnMachine("rm /run/stopped")
			env.waitForHealthyVoters(1)
		default:
			env.runOnMachine(command)
		}
	}
	env.publishAtDNSProvider(strings.ReplaceAll(records, wrong, right))
	env.resolver.SignalAndWait(syscall.SIGKILL) // it remembers the wrong address
	env.startResolver()
	env.runOnMachine(initWith + right + "; authd zone check")
	for _, question := range []string{
		"ns1.p.acme.example A", "ns2.p.acme.example A", "mx1.p.acme.example A", "default.spf.p.acme.example TXT",
	} {
		if out := l.Run("sh", "-c", "dig +short @192.0.2.100 "+question); !strings.Contains(out, right) {
			t.Errorf("after the repair, %s = %q, want %s", question, out, right)
		}
	}
}

// newHostWithProgram is like [newFreshHostEnv], but installs only authd itself, because building
// the packages takes many seconds.
func newHostWithProgram(l *testnet.Lab) *freshHostEnv {
	l.Helper()
	requireInstallPrograms(l.T)
	l.Setenv("CGO_ENABLED", "0") // as for a release
	base := &installGuideEnv{Lab: l, namespacePIDByAddress: map[string]string{}}
	base.createNetwork()
	env := &freshHostEnv{installGuideEnv: base, address: "192.0.2.11"}
	env.startMachine(env.address)
	env.startPublicDNS()
	l.Run("install", testbed.Build(l, "lab"), env.rootHomeDir(env.address)+"/../usr/bin/authd")
	env.runOnMachine(`useradd --system --user-group authd-dns
install -d -m 700 -o authd-dns -g authd-dns /etc/authd-dns /var/lib/authd-dns`)
	return env
}
