package testbed

import (
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/miekg/dns"

	"authd/test/testnet"
)

// NumNodes is the size of a [Cluster]. Its nodes have the numbers 1 to NumNodes.
const NumNodes = 3

// Timeout limits each wait, such as for a cluster to start or to recover from the loss of its
// leader. It allows for a busy machine. Tests poll, so they wait only as long as necessary. It must
// stay below five minutes, after which a first key no longer waits for a name server.
const Timeout = 4 * time.Minute

// A Cluster is an authd cluster that runs on the loopback interface. A copy with another Token acts
// as another client.
type Cluster struct {
	*testnet.Lab
	Binary  string
	DataDir string       // has the files of "authd dev", such as node-1.toml
	Token   string       // authorizes requests and commands; at first, the admin's
	Client  *http.Client // with TLS, it uses HTTP/2 and trusts only the cluster's CA

	// Nodes holds the processes that [Cluster.StartNode] has started, by number.
	Nodes map[int]*testnet.Process

	dev              *testnet.Process // "authd dev", which has started the first nodes
	dnsPort, apiPort int              // of node 1
	scheme           string
}

// readyPattern matches what "authd dev" prints once it is ready, without or with its mail server.
var readyPattern = regexp.MustCompile(`(?m)^ready$|: mail is signed `)

// StartCluster runs "authd dev" with the given flags, and waits until it is ready. A flag
// with a value must have the form --name=value.
//
// Without flags, the cluster is empty, and its API uses TLS, as in production. It then has the
// default ports, which are free only in a lab. It has the data of any earlier cluster of that lab.
func StartCluster(l *testnet.Lab, binary string, flags ...string) *Cluster {
	l.Helper()
	if len(flags) == 0 {
		flags = []string{"--data-dir=" + filepath.Join(l.Dir, "cluster"), "--empty", "--tls"}
	}
	c := &Cluster{
		Lab:     l,
		Binary:  binary,
		Client:  &http.Client{Timeout: Timeout},
		Nodes:   map[int]*testnet.Process{},
		dnsPort: 5301,
		apiPort: 8301,
		scheme:  "http",
	}
	for _, flag := range flags {
		switch name, value, _ := strings.Cut(flag, "="); name {
		case "--data-dir":
			c.DataDir = value
		case "--dns-port":
			c.dnsPort, _ = strconv.Atoi(value) // authd refuses an invalid port
		case "--api-port":
			c.apiPort, _ = strconv.Atoi(value)
		case "--tls":
			c.scheme = "https"
		}
	}
	cmd := exec.Command(binary, append([]string{"dev"}, flags...)...)
	cmd.SysProcAttr = testnet.EndWithParent(syscall.SIGTERM) // even if the test process is killed
	dev := l.Start("dev", cmd)
	c.dev = dev
	// Shut down gracefully, so that the ports are free when the cleanup returns.
	l.Cleanup(func() { dev.SignalAndWait(syscall.SIGTERM) })
	l.Eventually(Timeout, "authd dev to be ready", func() error {
		if !dev.IsRunning() {
			return fmt.Errorf("process exited: %w", testnet.ErrStopWaiting)
		}
		text, err := os.ReadFile(dev.LogFile)
		if err == nil && !readyPattern.Match(text) {
			err = errors.New("log has no ready line")
		}
		return err
	})
	c.loadAdminToken()
	if c.scheme == "https" {
		c.Client = &http.Client{
			Timeout:   time.Minute,
			Transport: &http.Transport{TLSClientConfig: c.TLSConfig(), ForceAttemptHTTP2: true},
		}
	}
	return c
}

// Stop ends "authd dev" and its nodes with SIGTERM. It returns an error unless they exit cleanly.
func (c *Cluster) Stop() error {
	c.dev.SignalAndWait(syscall.SIGTERM)
	if c.dev.Err != nil {
		return fmt.Errorf("authd dev: %w\n%s", c.dev.Err, testnet.TailFile(c.dev.LogFile, 20))
	}
	return nil
}

// TLSConfig returns a TLS configuration that trusts only the cluster's CA.
func (c *Cluster) TLSConfig() *tls.Config {
	c.Helper()
	caPEM, err := os.ReadFile(c.CAFile())
	if err != nil {
		c.Fatal(err)
	}
	pool := x509.NewCertPool()
	if !pool.AppendCertsFromPEM(caPEM) {
		c.Fatalf("%s contains no PEM certificate", c.CAFile())
	}
	return &tls.Config{RootCAs: pool}
}

func (c *Cluster) loadAdminToken() {
	c.Helper()
	token, err := os.ReadFile(filepath.Join(c.DataDir, "admin.token"))
	if err != nil {
		c.Fatal(err)
	}
	c.Token = strings.TrimSpace(string(token))
}

// DNSAddr returns the address on which node i answers DNS queries.
func (c *Cluster) DNSAddr(i int) string { return fmt.Sprintf("127.0.0.1:%d", c.dnsPort+i-1) }

// APIURL returns the base URL of the API of node i.
func (c *Cluster) APIURL(i int) string {
	return fmt.Sprintf("%s://127.0.0.1:%d", c.scheme, c.apiPort+i-1)
}

// CAFile returns the path of the certificate of the cluster's CA.
func (c *Cluster) CAFile() string { return filepath.Join(c.DataDir, "ca.pem") }

// nodePID returns the process ID in node i's pid file.
func (c *Cluster) nodePID(i int) int {
	c.Helper()
	text, err := os.ReadFile(filepath.Join(c.DataDir, fmt.Sprintf("node-%d", i), "pid"))
	if err != nil {
		c.Fatal(err)
	}
	pid, err := strconv.Atoi(strings.TrimSpace(string(text)))
	if err != nil {
		c.Fatal(err)
	}
	return pid
}

// KillNode sends SIGKILL to node i and waits until the process has exited.
func (c *Cluster) KillNode(i int) {
	c.Helper()
	pid := c.nodePID(i)
	if err := syscall.Kill(pid, syscall.SIGKILL); err != nil {
		c.Fatalf("kill node %d: %v", i, err)
	}
	c.waitForExit(pid)
}

// waitForExit waits until the process with the given ID no longer exists.
func (c *Cluster) waitForExit(pid int) {
	c.Helper()
	c.Eventually(Timeout, fmt.Sprintf("process %d to exit", pid), func() error {
		// The test is process 1 of its PID namespace, so it has to reap orphans.
		_, _ = syscall.Wait4(pid, nil, syscall.WNOHANG, nil)
		if err := syscall.Kill(pid, 0); err != syscall.ESRCH {
			return fmt.Errorf("process still exists (kill returned %v)", err)
		}
		return nil
	})
}

// KillAll simulates a power failure by sending SIGKILL to the given nodes and to "authd dev".
func (c *Cluster) KillAll(nodes ...int) {
	c.Helper()
	var pids []int
	for _, i := range nodes {
		pids = append(pids, c.nodePID(i))
	}
	if c.dev.IsRunning() {
		_ = c.dev.Cmd.Process.Signal(syscall.SIGSTOP) // keep it from restarting the nodes
	}
	for _, pid := range pids {
		_ = syscall.Kill(pid, syscall.SIGKILL) // fails if the process has already exited
	}
	c.dev.SignalAndWait(syscall.SIGKILL)
	for _, pid := range pids {
		c.waitForExit(pid)
	}
	for i, p := range c.Nodes {
		p.SignalAndWait(syscall.SIGKILL)
		delete(c.Nodes, i)
	}
}

// StartNode starts node i with "authd serve" and waits until it answers DNS queries and API
// requests.
func (c *Cluster) StartNode(i int) {
	c.Helper()
	cmd := exec.Command(c.Binary, "serve", "--config", filepath.Join(c.DataDir, fmt.Sprintf("node-%d.toml", i)))
	cmd.SysProcAttr = testnet.EndWithParent(syscall.SIGKILL)
	p := c.Start(fmt.Sprintf("node-%d", i), cmd)
	c.Nodes[i] = p
	c.Eventually(Timeout, fmt.Sprintf("node %d to answer", i), func() error {
		if !p.IsRunning() {
			return fmt.Errorf("process exited: %w", testnet.ErrStopWaiting)
		}
		_, err := Query("udp", c.DNSAddr(i), "p-dns.test.", dns.TypeSOA)
		if err == nil {
			_, err = c.TryRequest(i, "GET", "/health", nil)
		}
		return err
	})
}

// dnsChecksConfig makes a node use the given resolvers, and query the lab's name servers.
const dnsChecksConfig = `
[dns_checks]
resolvers = ["%s"]
allowed_private_networks = ["192.0.2.0/24", "2001:db8::/32"]
`

// RestartWithResolver stops "authd dev" and restarts its nodes with "authd serve", configured to
// use the lab's resolver for DNS checks, and then any others.
func (c *Cluster) RestartWithResolver(others ...string) {
	c.Helper()
	resolvers := strings.Join(append([]string{ResolverAddress}, others...), `", "`)
	c.dev.SignalAndWait(syscall.SIGTERM)
	for i := 1; i <= NumNodes; i++ {
		path := filepath.Join(c.DataDir, fmt.Sprintf("node-%d.toml", i))
		text, err := os.ReadFile(path)
		if err != nil {
			c.Fatal(err)
		}
		if strings.Contains(string(text), "[dns_checks]") {
			c.Fatalf("%s already has a [dns_checks] table", path)
		}
		text = fmt.Appendf(text, dnsChecksConfig, resolvers)
		if err := os.WriteFile(path, text, 0o600); err != nil {
			c.Fatal(err)
		}
	}
	for i := 1; i <= NumNodes; i++ {
		c.StartNode(i)
	}
	c.WaitForLeader(1, 2, 3)
}

// RestartWithClockOffset kills all nodes and restarts them with their clocks ahead of real time by
// offset. It requires a binary with the "lab" build tag.
func (c *Cluster) RestartWithClockOffset(offset time.Duration) {
	c.Helper()
	c.KillAll(1, 2, 3)
	c.Setenv("AUTHD_LAB_CLOCK", c.WriteFile("clock", fmt.Sprint(int(offset.Seconds()))))
	for i := 1; i <= NumNodes; i++ {
		c.StartNode(i)
	}
	c.WaitForLeader(1, 2, 3)
}

// SkipTime advances the clocks of all nodes, which must read the file in $AUTHD_LAB_CLOCK.
func (c *Cluster) SkipTime(d time.Duration) {
	c.Helper()
	text, _ := os.ReadFile(os.Getenv("AUTHD_LAB_CLOCK")) // it does not exist at first
	skipped, _ := strconv.Atoi(string(text))
	c.WriteFile("clock", strconv.Itoa(skipped+int(d.Seconds())))
}

// WaitForLeader waits until one of the given nodes reports a leader, and returns the leader's
// number.
func (c *Cluster) WaitForLeader(nodes ...int) (leaderNode int) {
	c.Helper()
	c.Eventually(Timeout, "a leader", func() error {
		var err error
		for _, i := range nodes {
			var r *Response
			if r, err = c.TryRequest(i, "GET", "/v1/status", nil); err != nil {
				continue
			}
			var status struct {
				Leader string `json:"leader_id"`
			}
			if err = json.Unmarshal(r.Body, &status); err != nil {
				continue
			}
			if leaderNode, err = strconv.Atoi(strings.TrimPrefix(status.Leader, "node-")); err == nil {
				return nil
			}
		}
		return err
	})
	return (leaderNode-1)%NumNodes + 1 // after a restore, the same machines have the next IDs
}

// WaitForReplication waits until all of the given nodes have reached the applied index of the first
// one.
func (c *Cluster) WaitForReplication(nodes ...int) {
	c.Helper()
	var want uint64
	c.Eventually(Timeout, fmt.Sprintf("nodes %v to reach the same applied index", nodes), func() error {
		var status struct {
			Nodes []struct {
				ID      string `json:"id"`
				Applied uint64 `json:"applied_index"`
			} `json:"nodes"`
		}
		r, err := c.TryRequest(nodes[0], "GET", "/v1/status", nil)
		if err == nil {
			err = json.Unmarshal(r.Body, &status)
		}
		if err != nil {
			return err
		}
		applied := map[string]uint64{}
		for _, n := range status.Nodes {
			applied[n.ID] = n.Applied
		}
		want = max(want, applied[fmt.Sprintf("node-%d", nodes[0])])
		for _, i := range nodes {
			if a := applied[fmt.Sprintf("node-%d", i)]; a == 0 || a < want {
				return fmt.Errorf("node %d has applied index %d, want %d", i, a, want)
			}
		}
		return nil
	})
}
