package e2e

import (
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"authd/test/integration/testbed"
	"authd/test/testnet"
)

// A devCluster is a cluster on free loopback ports, whose API does not use TLS.
type devCluster struct {
	*testbed.Cluster
	dnsPort, apiPort int // of node 1
}

func startDevCluster(t *testing.T) *devCluster {
	t.Helper()
	return startDevClusterIn(t, filepath.Join(t.TempDir(), "live"))
}

func startDevClusterIn(t *testing.T, dir string, flags ...string) *devCluster {
	t.Helper()
	binary := buildAuthd(t)
	return startDevClusterWithBinary(t, binary, dir, flags...)
}

// startDevClusterWithBinary is like [startDevClusterIn], but runs the given binary. The cluster has
// the example customers unless flags include --empty, and must stop cleanly when the test ends.
func startDevClusterWithBinary(t *testing.T, binary, dir string, flags ...string) *devCluster {
	t.Helper()
	dnsPort, apiPort, err := testbed.AllocatePorts()
	if err != nil {
		t.Fatal(err)
	}
	if !slices.Contains(flags, "--empty") {
		flags = append(flags, "--examples")
	}
	flags = append(flags, "--data-dir="+dir, fmt.Sprint("--dns-port=", dnsPort), fmt.Sprint("--api-port=", apiPort))
	c := &devCluster{
		Cluster: testbed.StartCluster(&testnet.Lab{T: t, Dir: t.TempDir()}, binary, flags...),
		dnsPort: dnsPort,
		apiPort: apiPort,
	}
	t.Cleanup(func() {
		for i := 1; t.Failed() && i <= testbed.NumNodes; i++ {
			text, _ := os.ReadFile(c.nodePath(i, "log"))
			t.Logf("node-%d:\n%s", i, text)
		}
		if err := c.Stop(); err != nil {
			t.Error(err)
		}
	})
	return c
}

func (c *devCluster) nodePath(i int, name string) string {
	return filepath.Join(c.DataDir, nodeName(i), name)
}

func (c *devCluster) nodePID(i int) int {
	c.Helper()
	pid, err := readPID(c.nodePath(i, "pid"))
	if err != nil {
		c.Fatal(err)
	}
	return pid
}

// waitFor polls check until it returns nil, and fails the test after [scriptTimeout].
func (c *devCluster) waitFor(desc string, check func() error) {
	c.Helper()
	c.Eventually(scriptTimeout, desc, check)
}

func (c *devCluster) checkReady(i int) error {
	_, err := c.adminRequest(i, http.MethodGet, "/ready", "")
	return err
}

// adminRequest sends a request to node i with the admin token, and returns an error for any status
// but 2xx. On a busy machine, the cluster may briefly have no leader or no spare key. The node then
// reports that nothing changed, and adminRequest retries, as real clients do.
func (c *devCluster) adminRequest(i int, method, path, body string) (text string, err error) {
	for deadline := time.Now().Add(scriptTimeout); ; time.Sleep(scriptPollInterval) {
		text, err = c.idempotentRequest(i, "", method, path, body)
		if err == nil || !retryableErrorPattern.MatchString(err.Error()) || time.Now().After(deadline) {
			return text, err
		}
	}
}

// retryableErrorPattern matches API errors which guarantee that nothing changed and that a retry
// may succeed.
var retryableErrorPattern = regexp.MustCompile(`"code":"(no_leader|not_committed|keys_unavailable)"`)

// idempotentRequest sends one request to node i with the admin token. It sets the Idempotency-Key
// header unless key is empty.
func (c *devCluster) idempotentRequest(i int, key, method, path, body string) (string, error) {
	return c.requestWithToken(i, c.Token, key, method, path, body)
}

// requestWithToken is like idempotentRequest with the given token.
func (c *devCluster) requestWithToken(i int, token, key, method, path, body string) (string, error) {
	var content any
	if body != "" {
		content = json.RawMessage(body)
	}
	r, err := c.TryRequest(i, method, path, content, "Authorization", "Bearer "+token, "Idempotency-Key", key)
	if err != nil {
		return "", err
	}
	if r.Status/100 != 2 {
		err = fmt.Errorf("%d %s: %s", r.Status, http.StatusText(r.Status), r.Body)
	}
	return string(r.Body), err
}

// stopNode sends SIGTERM to node i and waits until it has exited.
func (c *devCluster) stopNode(i int) {
	c.Helper()
	pid := c.nodePID(i)
	if err := syscall.Kill(pid, syscall.SIGTERM); err != nil {
		c.Fatal(err)
	}
	c.waitForExit(pid)
}

func (c *devCluster) waitForExit(pid int) {
	c.Helper()
	// A node may wait for a minute after its disk was full.
	c.Eventually(time.Minute+scriptTimeout, fmt.Sprint("the exit of process ", pid), func() error {
		if processExists(pid) {
			return errors.New("the process is still running")
		}
		return nil
	})
}

// startUnsupervisedNode runs "authd serve" outside of authd dev, and appends its output to the file
// log.
func (c *devCluster) startUnsupervisedNode(config, log string) *exec.Cmd {
	c.Helper()
	file, err := os.OpenFile(log, os.O_WRONLY|os.O_CREATE|os.O_APPEND, 0o600)
	if err != nil {
		c.Fatal(err)
	}
	defer file.Close()
	serve := exec.Command(c.Binary, "serve", "--config", config)
	serve.Stdout, serve.Stderr = file, file
	if err := serve.Start(); err != nil {
		c.Fatal(err)
	}
	var exited sync.WaitGroup
	exited.Go(func() { serve.Wait() })
	c.Cleanup(func() {
		serve.Process.Signal(syscall.SIGTERM)
		exited.Wait()
	})
	return serve
}

// startNode starts node i, which must have exited, and waits until it is ready.
func (c *devCluster) startNode(i int) {
	c.Helper()
	c.startUnsupervisedNode(filepath.Join(c.DataDir, nodeName(i)+".toml"), c.nodePath(i, "log"))
	c.waitFor(nodeName(i)+" to be ready", func() error { return c.checkReady(i) })
}

// restartNode restarts node i, and checks that the other nodes answer every query meanwhile.
func (c *devCluster) restartNode(i int) {
	c.Helper()
	l := c.startQueryLoad(slices.Delete([]int{1, 2, 3}, i-1, i)...)
	c.stopNode(i)
	c.startNode(i)
	l.stopAndCount()
}

// A queryLoad queries nodes over UDP and TCP until it is stopped. It never retries, so a single
// unanswered query fails the test.
type queryLoad struct {
	t        *testing.T
	stopped  atomic.Bool
	answered atomic.Int64
	wg       sync.WaitGroup
}

// startQueryLoad starts querying the given nodes, or all nodes if none is given.
func (c *devCluster) startQueryLoad(nodes ...int) *queryLoad {
	if len(nodes) == 0 {
		nodes = []int{1, 2, 3}
	}
	l := &queryLoad{t: c.T}
	for _, i := range nodes {
		for _, network := range []string{"udp", "tcp"} {
			l.wg.Go(func() { l.queryLoop(network, c.DNSAddr(i)) })
		}
	}
	c.Cleanup(func() { l.stopAndCount() })
	return l
}

// queryInterval keeps a queryLoad from taking all processors away from other tests.
const queryInterval = 10 * time.Millisecond

func (l *queryLoad) queryLoop(network, addr string) {
	tick := time.Tick(queryInterval)
	for id := uint16(1); !l.stopped.Load(); id++ {
		if err := querySOA(network, addr, id); err != nil {
			l.t.Errorf("%s query to %s failed after %d answers: %v", network, addr, l.answered.Load(), err)
			return
		}
		l.answered.Add(1)
		<-tick
	}
}

func (l *queryLoad) stopAndCount() int64 {
	l.stopped.Store(true)
	l.wg.Wait()
	return l.answered.Load()
}

// querySOA sends one SOA query for p-dns.test from a new socket, and validates the reply.
func querySOA(network, addr string, id uint16) error {
	query, skip := newSOAQuery(id), 0
	if network == "tcp" {
		query = append([]byte{0, byte(len(query))}, query...)
		skip = 2
	}
	conn, err := net.DialTimeout(network, addr, scriptTimeout)
	if err != nil {
		return err
	}
	defer conn.Close()
	conn.SetDeadline(time.Now().Add(scriptTimeout))
	if _, err := conn.Write(query); err != nil {
		return err
	}
	reply := make([]byte, 1500)
	n, err := conn.Read(reply)
	if err != nil {
		return err
	}
	return validateSOAReply(reply[min(skip, n):n])
}

func newSOAQuery(id uint16) []byte {
	query := binary.BigEndian.AppendUint16(nil, id)
	query = append(query, 0, 0, 0, 1, 0, 0, 0, 0, 0, 0)
	return append(query, "\x05p-dns\x04test\x00\x00\x06\x00\x01"...)
}

// validateSOAReply returns an error unless reply has RCODE NOERROR and exactly one answer.
func validateSOAReply(reply []byte) error {
	const noError, oneAnswer = 0, 1
	if len(reply) < 12 || reply[3]&0xf != noError || binary.BigEndian.Uint16(reply[6:]) != oneAnswer {
		return fmt.Errorf("reply = %x, want NOERROR with one answer", reply)
	}
	return nil
}

func TestOtherNodesAnswerDuringRestart(t *testing.T) {
	markLongParallel(t)
	c := startDevCluster(t)
	for i := 1; i <= testbed.NumNodes; i++ {
		// The signal must not stop the next node.
		if err := syscall.Kill(c.nodePID(i%testbed.NumNodes+1), syscall.SIGHUP); err != nil {
			t.Fatal(err)
		}
		c.restartNode(i)
	}
}

// TestLeaderShutdownTransfersLeadershipAndDrains sends SIGTERM to the leader, which must transfer
// leadership before it exits. Every query must get either an answer or ECONNREFUSED.
func TestLeaderShutdownTransfersLeadershipAndDrains(t *testing.T) {
	markLongParallel(t)
	c := startDevCluster(t)
	waitForLeader := func(node int) (leader string) {
		c.waitFor("a leader", func() error {
			text, err := c.adminRequest(node, http.MethodGet, "/v1/status", "")
			if err != nil {
				return err
			}
			var view struct {
				Leader string `json:"leader_id"`
			}
			if err := json.Unmarshal([]byte(text), &view); err != nil {
				return err
			}
			leader = view.Leader
			if leader == "" {
				return errors.New("no leader")
			}
			return nil
		})
		return leader
	}
	leader := waitForLeader(1)
	i := slices.IndexFunc([]int{1, 2, 3}, func(i int) bool { return nodeName(i) == leader }) + 1
	pid, answered := c.nodePID(i), atomic.Int64{}
	var wg sync.WaitGroup
	for range 8 {
		wg.Go(func() {
			for id := uint16(1); ; id++ {
				err := querySOA("udp", c.DNSAddr(i), id)
				if errors.Is(err, syscall.ECONNREFUSED) {
					return
				}
				if err != nil {
					t.Errorf("query failed after %d answers: %v, want an answer or ECONNREFUSED", answered.Load(), err)
					return
				}
				answered.Add(1)
			}
		})
	}
	c.waitFor("200 answered queries", func() error {
		if answered.Load() < 200 {
			return fmt.Errorf("only %d queries are answered", answered.Load())
		}
		return nil
	})
	if err := syscall.Kill(pid, syscall.SIGTERM); err != nil {
		t.Fatal(err)
	}
	wg.Wait()
	c.waitForExit(pid)
	if newLeader := waitForLeader(i%testbed.NumNodes + 1); newLeader == leader {
		t.Errorf("leader after shutdown = %s, want another node", newLeader)
	}
	text, err := os.ReadFile(c.nodePath(i, "log"))
	if err != nil {
		t.Fatal(err)
	}
	if strings.Contains(string(text), "cannot transfer leadership") {
		t.Error("the leader exited without transferring leadership")
	}
	t.Logf("%d answers", answered.Load())
}

func TestDuplicateNodeProcessIsRejected(t *testing.T) {
	markLongParallel(t)
	c := startDevCluster(t)
	pid := c.nodePID(3)
	out, err := exec.Command(c.Binary, "serve", "--config", filepath.Join(c.DataDir, "node-3.toml")).CombinedOutput()
	if err == nil || !strings.Contains(string(out), "process "+strconv.Itoa(pid)) {
		t.Errorf("second authd serve = %v, want an error that names process %d:\n%s", err, pid, out)
	}
	if c.nodePID(3) != pid {
		t.Errorf("PID file = %d after the rejected start, want %d", c.nodePID(3), pid)
	}
	c.waitFor("node-3 ready", func() error { return c.checkReady(3) })
}
