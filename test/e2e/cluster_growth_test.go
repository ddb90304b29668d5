//go:build linux

package e2e

import (
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"authd/test/integration/testbed"
)

// A clusterGrowthEnv is a cluster that starts with one node and is extended with "authd join". Node
// n has the address 127.0.0.n.
type clusterGrowthEnv struct {
	*testing.T
	binary, dir      string
	dnsPort, apiPort int
	processes        map[int]*exec.Cmd
}

// serveWithLoopbackChecksScript waits for the configuration $1, allows the node to query name
// servers at port $2 on loopback, and runs it with the program $0.
const serveWithLoopbackChecksScript = `
until [ -e $1 ]; do sleep 0.1; done
grep -q '^.dns_checks' $1 ||
    printf '\n[dns_checks]\nallowed_private_networks = ["127.0.0.0/8"]\nnameserver_port = %s\n' $2 >>$1
flock ${1%/*}/data/lock true 2>/dev/null
exec $0 serve --config $1
`

// TestClusterGrowsToThreeNodes adds two nodes with "authd node add" and "authd join", and checks
// that no DNS query is lost meanwhile.
func TestClusterGrowsToThreeNodes(t *testing.T) {
	markLongParallel(t)
	env := &clusterGrowthEnv{T: t, binary: buildAuthd(t), dir: t.TempDir(), processes: map[int]*exec.Cmd{}}
	env.initCluster()
	load := env.startQueryLoad(1)

	joinArgs := env.createJoinArgs(1, 2)
	env.checkJoinRejected(2, joinArgs[:len(joinArgs)-1], "copy the entire command")
	env.mustJoin(2, joinArgs, "It becomes a voter when a third node joins.",
		"Name server ns2 now points to this machine.",
		"ns2.p-dns.test.  A  127.0.0.2     (was 127.0.0.1, which still works)")
	if out, err := env.tryJoin(2, joinArgs); err != nil || !strings.Contains(out, "Nothing was changed") {
		t.Errorf("repeated authd join = %v, want success without a change:\n%s", err, out)
	}
	env.checkJoinRejected(3, joinArgs, "was already used")

	env.killNode(2)
	env.mustRunCLI(1, "tenant", "add", "without-the-second")
	env.startNode(2)

	env.mustJoin(3, env.createJoinArgs(1, 3), "tolerates the failure of any one of its three nodes.")
	if sent, lost := load.finish(); lost > 0 || sent == 0 {
		t.Errorf("%d of %d queries were lost while the cluster grew, want none of at least one", lost, sent)
	} else {
		t.Logf("%d queries, none lost", sent)
	}
	env.killNode(1)
	env.mustRunCLI(2, "tenant", "add", "without-the-first")
	if err := os.RemoveAll(filepath.Join(env.nodeDir(1), "data")); err != nil {
		t.Fatal(err)
	}
	// The leader is not in the first snapshot's configuration, and that one's only member is gone.
	env.mustJoin(1, env.createJoinArgs(2, 1), "node-4 has a full copy")
	if out := env.mustRunCLI(1, "tenant", "list"); !strings.Contains(out, "without-the-first") {
		t.Errorf("after losing its data, node 1 lacks the tenant without-the-first:\n%s", out)
	}
}

func (env *clusterGrowthEnv) nodeDir(n int) string { return filepath.Join(env.dir, nodeName(n)) }

// command returns an authd command that runs in the environment of node n's machine.
func (env *clusterGrowthEnv) command(n int, args ...string) *exec.Cmd {
	cmd := exec.Command(env.binary, args...)
	cmd.Env = append(os.Environ(),
		"AUTHD_ADDR=unix:"+filepath.Join(env.nodeDir(n), "data", "api.sock"), "AUTHD_YES=true")
	return cmd
}

func (env *clusterGrowthEnv) mustRunCLI(n int, args ...string) string {
	env.Helper()
	out, err := env.command(n, args...).CombinedOutput()
	if err != nil {
		env.Fatalf("authd %s: %v\n%s", strings.Join(args, " "), err, out)
	}
	return string(out)
}

// initCluster starts a cluster of one node, with a platform zone and two name servers that both
// point to that node.
func (env *clusterGrowthEnv) initCluster() {
	env.Helper()
	var err error
	if env.dnsPort, env.apiPort, err = testbed.AllocatePorts(); err != nil {
		env.Fatal(err)
	}
	args := []string{"init", "--no-start", "--address", loopbackAddr(env.dnsPort + peerPortOffset)}
	env.mustRunCLI(1, slices.Concat(args, []string{"--recovery-file", "-"}, env.installFlags(1))...)
	env.startNode(1)
	for deadline := time.Now().Add(scriptTimeout); ; time.Sleep(scriptPollInterval) {
		out, err := env.command(1, "nameserver", "add", "ns1", "127.0.0.1").CombinedOutput()
		if err == nil {
			break
		}
		if time.Now().After(deadline) {
			env.Fatalf("authd nameserver add: %v\n%s", err, out)
		}
	}
	env.mustRunCLI(1, "nameserver", "add", "ns2", "127.0.0.1")
	env.mustRunCLI(1, "zone", "add", "p-dns.test")
}

// installFlags returns the flags that give node n its directories and addresses.
func (env *clusterGrowthEnv) installFlags(n int) []string {
	return []string{
		"--config", filepath.Join(env.nodeDir(n), "authd.toml"),
		"--data-dir", filepath.Join(env.nodeDir(n), "data"),
		"--dns-listen", fmt.Sprintf("127.0.0.%d:%d", n, env.dnsPort),
		"--api-port", strconv.Itoa(env.apiPort),
	}
}

// startNode runs node n as soon as it is installed.
func (env *clusterGrowthEnv) startNode(n int) {
	env.Helper()
	config := filepath.Join(env.nodeDir(n), "authd.toml")
	cmd := exec.Command("bash", "-c", serveWithLoopbackChecksScript, env.binary, config, strconv.Itoa(env.dnsPort))
	cmd.Stderr = env.Output()
	if err := cmd.Start(); err != nil {
		env.Fatal(err)
	}
	env.processes[n] = cmd
	env.Cleanup(func() { env.killNode(n) })
}

// killNode kills node n, unless it has already exited.
func (env *clusterGrowthEnv) killNode(n int) {
	env.processes[n].Process.Kill()
	env.processes[n].Wait()
}

// createJoinArgs runs "authd node add" for node n, and returns the arguments of the "authd join"
// command that it prints.
func (env *clusterGrowthEnv) createJoinArgs(via, n int) string {
	env.Helper()
	out := env.mustRunCLI(via, "node", "add", fmt.Sprintf("127.0.0.%d:%d", n, env.dnsPort+peerPortOffset+n-1))
	match := regexp.MustCompile(`(?m)^  authd join (.*)$`).FindStringSubmatch(out)
	if match == nil {
		env.Fatalf("authd node add printed no join command:\n%s", out)
	}
	return match[1]
}

func (env *clusterGrowthEnv) tryJoin(n int, joinArgs string) (string, error) {
	args := append([]string{"join"}, strings.Fields(joinArgs)...)
	args = append(args, env.installFlags(n)...)
	out, err := env.command(n, args...).CombinedOutput()
	return string(out), err
}

func (env *clusterGrowthEnv) mustJoin(n int, joinArgs string, want ...string) {
	env.Helper()
	start := time.Now()
	env.startNode(n)
	out, err := env.tryJoin(n, joinArgs)
	env.Logf("%s joined in %s:\n%s", nodeName(n), time.Since(start).Round(time.Millisecond), out)
	if err != nil {
		env.Fatal(err)
	}
	for _, w := range want {
		if !strings.Contains(out, w) {
			env.Errorf("output of authd join does not contain %q", w)
		}
	}
}

func (env *clusterGrowthEnv) checkJoinRejected(n int, joinArgs, reason string) {
	env.Helper()
	if out, err := env.tryJoin(n, joinArgs); err == nil || !strings.Contains(out, reason) {
		env.Errorf("authd join: error = %v, want a failure containing %q:\n%s", err, reason, out)
	}
}

// An soaQueryLoad sends 2,000 SOA queries per second without retries, and counts the replies.
type soaQueryLoad struct {
	conn          net.Conn
	stopRequested atomic.Bool
	sent, replies atomic.Int64
}

func (env *clusterGrowthEnv) startQueryLoad(n int) *soaQueryLoad {
	env.Helper()
	conn, err := net.Dial("udp", fmt.Sprintf("127.0.0.%d:%d", n, env.dnsPort))
	if err != nil {
		env.Fatal(err)
	}
	env.Cleanup(func() { conn.Close() })
	if err := growReceiveBuffer(conn.(*net.UDPConn)); err != nil {
		env.Fatal(err)
	}
	load := &soaQueryLoad{conn: conn}
	go func() {
		for reply := make([]byte, 1500); ; {
			n, err := conn.Read(reply)
			if err != nil {
				return
			}
			if validateSOAReply(reply[:n]) == nil {
				load.replies.Add(1)
			}
		}
	}()
	go func() {
		for tick := time.NewTicker(500 * time.Microsecond); !load.stopRequested.Load(); <-tick.C {
			if _, err := conn.Write(newSOAQuery(uint16(load.sent.Add(1)))); err != nil {
				return // the query counts as lost
			}
		}
	}()
	return load
}

// growReceiveBuffer enlarges a socket's receive buffer, so that no reply is dropped while the test
// waits for a CPU. Only root can exceed the system's limit.
func growReceiveBuffer(conn *net.UDPConn) error {
	const bufferSize = 8 << 20
	raw, err := conn.SyscallConn()
	if err != nil {
		return err
	}
	return raw.Control(func(fd uintptr) {
		if syscall.SetsockoptInt(int(fd), syscall.SOL_SOCKET, syscall.SO_RCVBUFFORCE, bufferSize) != nil {
			// The kernel caps the size at its limit.
			_ = syscall.SetsockoptInt(int(fd), syscall.SOL_SOCKET, syscall.SO_RCVBUF, bufferSize)
		}
	})
}

// finish stops the load and waits for outstanding replies. It returns the number of queries sent
// and the number left unanswered.
func (load *soaQueryLoad) finish() (sent, lost int64) {
	load.stopRequested.Store(true)
	for deadline := time.Now().Add(scriptTimeout); time.Now().Before(deadline) &&
		load.replies.Load() < load.sent.Load(); time.Sleep(scriptPollInterval) {
	}
	return load.sent.Load(), load.sent.Load() - load.replies.Load()
}
