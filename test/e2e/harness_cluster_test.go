package e2e_test

import (
	"bytes"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"authd/test/testnet"
)

// These constants describe the clusters that lab tests start. The ports are those of "authd dev".
const (
	numLabNodes    = 3
	labDNSBasePort = 5300 // node i listens on this port plus i
	labAPIBasePort = 8300
)

// labStartTimeout limits the wait for a cluster to start, and labSettleTimeout the wait for it to
// recover from the loss of a node or leader. Both allow for a busy machine. Tests poll, so they
// wait only as long as necessary. The limits must stay below five minutes, after which a first key
// no longer waits for a name server.
const (
	labStartTimeout  = 4 * time.Minute
	labSettleTimeout = 4 * time.Minute
)

// A cluster is an authd cluster that runs from the built binary on the lab's loopback interface.
type cluster struct {
	*lab
	binary          string
	dir             string
	token           string
	client          *http.Client             // uses HTTP/2 and trusts only the cluster's CA
	authdDevProcess *testnet.Process         // the "authd dev" process, if it started the nodes
	nodeProcesses   map[int]*testnet.Process // nodes started with "authd serve", by number
}

// buildAuthd builds authd with the given build tags, such as "lab", and returns the path of a
// private copy. Linking takes seconds, so all tests build to one shared file, which go build leaves
// alone if it is up to date.
func (l *lab) buildAuthd(tags string) string {
	l.Helper()
	binary := filepath.Join(l.dir, "authd-"+tags)
	sharedPath := filepath.Join(filepath.Dir(os.Args[0]), "authd-"+tags+os.Getenv("CGO_ENABLED"))
	// The flag -buildvcs=false is needed because, in a user namespace, the repository may appear to
	// belong to another user.
	cmd := exec.Command("flock", sharedPath+".lock", "sh", "-ec",
		`go build -buildvcs=false -ldflags=-w -tags "$1" -o "$2" ../../cmd/authd; cp "$2" "$3"`,
		"sh", tags, sharedPath, binary)
	if out, err := cmd.CombinedOutput(); err != nil {
		l.Fatalf("build authd: %v\n%s", err, out)
	}
	return binary
}

// makeRelease builds one part of a release in the lab's dist directory, as "make release" does, and
// returns the path of the authd binary that it packaged. The binary has the "lab" build tag, which
// makes key generation instantaneous.
func (l *lab) makeRelease(part string) (binary string) {
	l.Helper()
	return l.makeReleaseWithTags(part, "lab")
}

// makeReleaseWithTags is like makeRelease, but takes the build tags. Only a binary without the
// "lab" tag generates keys that can sign mail.
func (l *lab) makeReleaseWithTags(part, tags string) (binary string) {
	l.Helper()
	l.Setenv("CGO_ENABLED", "0") // releases are statically linked
	binary = l.buildAuthd(tags)
	l.packageProgram(part, binary)
	return binary
}

// labRelease is the version of the packages that tests build from the current source.
const labRelease = oldRelease + "+1.g0"

// packageProgram builds one part of a release of binary in the lab's dist directory.
func (l *lab) packageProgram(part, binary string) {
	l.Helper()
	programs := filepath.Join(l.dir, "programs")
	l.runProgram("install", "-D", binary, filepath.Join(programs, "amd64/authd"))
	for _, platform := range []string{"arm64", "darwin-arm64"} {
		l.writeFile("programs/"+platform+"/authd", "no test runs this")
	}
	l.runProgram("go", "-C", "../../deploy/release", "build",
		"-buildvcs=false", "-o", filepath.Join(l.dir, "release"), ".")
	cmd := exec.Command(filepath.Join(l.dir, "release"), "-version", labRelease, "-time",
		"1", "-programs", programs, "-out", filepath.Join(l.dir, "dist"), "-only", part)
	cmd.Dir = "../.."
	if out, err := cmd.CombinedOutput(); err != nil {
		l.Fatalf("run release tool: %v\n%s", err, out)
	}
}

// startAuthdDev starts an empty cluster with "authd dev" and waits until it prints "ready". The API
// uses TLS, as in production.
func (l *lab) startAuthdDev(binary string) *cluster {
	l.Helper()
	return l.startAuthdDevIn(binary, filepath.Join(l.dir, "cluster"))
}

// startAuthdDevIn is like startAuthdDev, but keeps the cluster's files in dir.
func (l *lab) startAuthdDevIn(binary, dir string) *cluster {
	l.Helper()
	c := &cluster{lab: l, binary: binary, dir: dir, nodeProcesses: map[int]*testnet.Process{}}
	c.authdDevProcess = l.startProcess("dev", exec.Command(binary, "dev", "--data-dir", c.dir, "--empty", "--tls"))
	// Shut down gracefully, so that the ports are free when the cleanup returns.
	l.Cleanup(func() { c.authdDevProcess.SignalAndWait(syscall.SIGTERM) })
	l.eventually(labStartTimeout, "authd dev to print ready", func() error {
		if !c.authdDevProcess.IsRunning() {
			return fmt.Errorf("process exited: %w", testnet.ErrStopWaiting)
		}
		text, err := os.ReadFile(c.authdDevProcess.LogFile)
		if err == nil && !strings.Contains("\n"+string(text), "\nready\n") {
			err = errors.New("log has no ready line")
		}
		return err
	})
	c.loadAdminToken()
	c.client = &http.Client{
		Timeout:   time.Minute,
		Transport: &http.Transport{TLSClientConfig: c.clientTLSConfig(), ForceAttemptHTTP2: true},
	}
	return c
}

// clientTLSConfig returns a TLS configuration that trusts only the cluster's CA.
func (c *cluster) clientTLSConfig() *tls.Config {
	c.Helper()
	caPEM, err := os.ReadFile(c.caFile())
	if err != nil {
		c.Fatal(err)
	}
	pool := x509.NewCertPool()
	if !pool.AppendCertsFromPEM(caPEM) {
		c.Fatalf("%s contains no PEM certificate", c.caFile())
	}
	return &tls.Config{RootCAs: pool}
}

func (c *cluster) loadAdminToken() {
	c.Helper()
	token, err := os.ReadFile(filepath.Join(c.dir, "admin.token"))
	if err != nil {
		c.Fatal(err)
	}
	c.token = strings.TrimSpace(string(token))
}

// dnsAddr returns the address on which node i answers DNS queries.
func (c *cluster) dnsAddr(i int) string { return fmt.Sprintf("127.0.0.1:%d", labDNSBasePort+i) }
func (c *cluster) apiURL(i int) string  { return fmt.Sprintf("https://127.0.0.1:%d", labAPIBasePort+i) }
func (c *cluster) caFile() string       { return filepath.Join(c.dir, "ca.pem") }

// An apiResponse is a node's response to an API request.
type apiResponse struct {
	status int
	header http.Header
	body   []byte
}

// tryRequest sends an API request to node i and returns the response, whatever its status code.
func (c *cluster) tryRequest(i int, method, path string, body any) (*apiResponse, error) {
	return c.tryRequestWithIdempotencyKey(i, "", method, path, body)
}

// tryRequestWithIdempotencyKey is like tryRequest, but sends key as the Idempotency-Key header
// unless it is empty.
func (c *cluster) tryRequestWithIdempotencyKey(i int, key, method, path string, body any) (*apiResponse, error) {
	var content io.Reader
	if body != nil {
		text, err := json.Marshal(body)
		if err != nil {
			return nil, err
		}
		content = bytes.NewReader(text)
	}
	req, err := http.NewRequest(method, c.apiURL(i)+path, content)
	if err != nil {
		return nil, err
	}
	req.Header.Set("Authorization", "Bearer "+c.token)
	if body != nil {
		req.Header.Set("Content-Type", "application/json")
	}
	if key != "" {
		req.Header.Set("Idempotency-Key", key)
	}
	resp, err := c.client.Do(req)
	if err != nil {
		return nil, err
	}
	defer resp.Body.Close()
	text, err := io.ReadAll(resp.Body)
	return &apiResponse{resp.StatusCode, resp.Header, text}, err
}

// mustRequest sends an API request to node i and fails the test unless it succeeds. It decodes the
// response into result if that is not nil. On a busy machine the leader can change at any time, so
// mustRequest retries after a status code that permits it, as real clients do.
func (c *cluster) mustRequest(i int, method, path string, body, result any) (r *apiResponse) {
	c.Helper()
	key := ""
	if method != http.MethodGet && !strings.HasPrefix(path, "/v1/cluster/") && !strings.HasPrefix(path, "/v1/tokens") {
		// Cluster requests need no key, and a retried token request must create a new token.
		key = rand.Text()
	}
	c.eventually(labSettleTimeout, fmt.Sprintf("%s %s at node %d", method, path, i), func() (err error) {
		if r, err = c.tryRequestWithIdempotencyKey(i, key, method, path, body); err != nil {
			return fmt.Errorf("%w: %w", err, testnet.ErrStopWaiting)
		}
		if r.status/100 == 2 {
			return nil
		}
		err = fmt.Errorf("status %d\n%s", r.status, r.body)
		if !slices.Contains([]int{http.StatusTooManyRequests, http.StatusBadGateway,
			http.StatusServiceUnavailable, http.StatusGatewayTimeout}, r.status) {
			err = fmt.Errorf("%w: %w", err, testnet.ErrStopWaiting)
		}
		return err
	})
	if result != nil {
		if err := json.Unmarshal(r.body, result); err != nil {
			c.Fatalf("decode response to %s %s from node %d: %v\n%s", method, path, i, err, r.body)
		}
	}
	return r
}

// runCLI runs an authd command against node i and returns its combined output.
func (c *cluster) runCLI(i int, args ...string) (string, error) {
	cmd := exec.Command(c.binary, args...)
	cmd.Env = append(os.Environ(), "AUTHD_YES=true", "AUTHD_ADDR="+c.apiURL(i),
		"AUTHD_TOKEN="+c.token, "AUTHD_CA_FILE="+c.caFile())
	out, err := cmd.CombinedOutput()
	return string(out), err
}

// waitForLeader waits until one of the given nodes reports a leader, and returns the leader's
// number.
func (c *cluster) waitForLeader(nodes ...int) (leaderNode int) {
	c.Helper()
	c.eventually(labSettleTimeout, "a leader", func() error {
		var err error
		for _, i := range nodes {
			var r *apiResponse
			if r, err = c.tryRequest(i, "GET", "/v1/status", nil); err != nil {
				continue
			}
			var status struct {
				Leader string `json:"leader_id"`
			}
			if err = json.Unmarshal(r.body, &status); err != nil {
				continue
			}
			if leaderNode, err = strconv.Atoi(strings.TrimPrefix(status.Leader, "node-")); err == nil {
				return nil
			}
		}
		return err
	})
	return (leaderNode-1)%numLabNodes + 1 // after a restore, the same machines have the next IDs
}

// nodePID returns the process ID in node i's pid file.
func (c *cluster) nodePID(i int) int {
	c.Helper()
	text, err := os.ReadFile(filepath.Join(c.dir, fmt.Sprintf("node-%d", i), "pid"))
	if err != nil {
		c.Fatal(err)
	}
	pid, err := strconv.Atoi(strings.TrimSpace(string(text)))
	if err != nil {
		c.Fatal(err)
	}
	return pid
}

// killNode sends SIGKILL to node i and waits until the process has exited.
func (c *cluster) killNode(i int) {
	c.Helper()
	pid := c.nodePID(i)
	if err := syscall.Kill(pid, syscall.SIGKILL); err != nil {
		c.Fatalf("kill node %d: %v", i, err)
	}
	c.waitForExit(pid)
}

// waitForExit waits until the process with the given ID no longer exists.
func (c *cluster) waitForExit(pid int) {
	c.Helper()
	c.eventually(labSettleTimeout, fmt.Sprintf("process %d to exit", pid), func() error {
		// The test is process 1 of its PID namespace, so it has to reap orphans.
		_, _ = syscall.Wait4(pid, nil, syscall.WNOHANG, nil)
		if err := syscall.Kill(pid, 0); err != syscall.ESRCH {
			return fmt.Errorf("process still exists (kill returned %v)", err)
		}
		return nil
	})
}

// killAll simulates a power failure by sending SIGKILL to the given nodes and to "authd dev".
func (c *cluster) killAll(nodes ...int) {
	c.Helper()
	var pids []int
	for _, i := range nodes {
		pids = append(pids, c.nodePID(i))
	}
	if c.authdDevProcess != nil && c.authdDevProcess.IsRunning() {
		_ = c.authdDevProcess.Cmd.Process.Signal(syscall.SIGSTOP) // keep it from restarting the nodes
	}
	for _, pid := range pids {
		_ = syscall.Kill(pid, syscall.SIGKILL) // fails if the process has already exited
	}
	if c.authdDevProcess != nil {
		c.authdDevProcess.SignalAndWait(syscall.SIGKILL)
	}
	for _, pid := range pids {
		c.waitForExit(pid)
	}
	for i, p := range c.nodeProcesses {
		p.SignalAndWait(syscall.SIGKILL)
		delete(c.nodeProcesses, i)
	}
}

// startNodeAndWait starts node i with "authd serve" and waits until it answers DNS queries and API
// requests.
func (c *cluster) startNodeAndWait(i int) {
	c.Helper()
	p := c.startProcess(fmt.Sprintf("node-%d", i),
		exec.Command(c.binary, "serve", "--config", filepath.Join(c.dir, fmt.Sprintf("node-%d.toml", i))))
	c.nodeProcesses[i] = p
	c.eventually(labStartTimeout, fmt.Sprintf("node %d to answer", i), func() error {
		if !p.IsRunning() {
			return fmt.Errorf("process exited: %w", testnet.ErrStopWaiting)
		}
		_, err := queryDNS("udp", c.dnsAddr(i), "p-dns.test.", 6)
		if err == nil {
			_, err = c.tryRequest(i, "GET", "/health", nil)
		}
		return err
	})
}

// waitForReplication waits until all of the given nodes have reached the applied index of the first
// one.
func (c *cluster) waitForReplication(nodes ...int) {
	c.Helper()
	var want uint64
	c.eventually(labSettleTimeout, fmt.Sprintf("nodes %v to reach the same applied index", nodes), func() error {
		var status struct {
			Nodes []struct {
				ID      string `json:"id"`
				Applied uint64 `json:"applied_index"`
				Serving bool   `json:"serves_dns"`
			} `json:"nodes"`
		}
		r, err := c.tryRequest(nodes[0], "GET", "/v1/status", nil)
		if err == nil {
			err = json.Unmarshal(r.body, &status)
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

// restartWithClockOffset kills all nodes and restarts them with their clocks ahead of real time by
// offset. It requires a binary with the "lab" build tag.
func (c *cluster) restartWithClockOffset(offset time.Duration) {
	c.Helper()
	c.killAll(1, 2, 3)
	c.Setenv("AUTHD_LAB_CLOCK", c.writeFile("clock", fmt.Sprint(int(offset.Seconds()))))
	for i := 1; i <= numLabNodes; i++ {
		c.startNodeAndWait(i)
	}
	c.waitForLeader(1, 2, 3)
}
