//go:build linux

package main

import (
	"bytes"
	"context"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"sync/atomic"
	"syscall"
	"time"

	"authd/api"
)

const (
	numNodes     = 3 // size of the cluster, unless the fault specifies another
	maxNodes     = 5
	cloneNodeNum = maxNodes + 1 // number of the spare machine
)

// These timeouts are generous because the machine may be busy with other work. They do not affect
// the measurements.
const (
	startTimeout       = 5 * time.Minute
	recoveryTimeout    = 5 * time.Minute
	maxStall           = time.Minute           // for which a busy machine may not run a process
	requestTimeout     = 11 * time.Second      // a node catches up within 2s, and decides a write within 8s
	propagationTimeout = 23 * time.Second      // and waits up to 12s more for all nodes to serve it
	pollInterval       = 20 * time.Millisecond // minimum between attempts in waitFor
)

// A testCluster is a cluster of real authd processes, each in its own network namespace.
type testCluster struct {
	dir         string
	binary      string
	token       atomic.Value // a string: the admin token, which a restore ends
	isRestored  bool
	nodes       []*node
	clone       *node // a second process of one of the nodes, or nil
	httpClients [maxNodes]*http.Client

	// waitForLateAnswers is [probeSet.waitForLateAnswers] while late answers are allowed, or nil.
	waitForLateAnswers func()
}

// startCluster sets up a cluster as an operator would, and starts it.
func startCluster(ctx context.Context, dir, binary string, size int, plainDirs bool) (*testCluster, error) {
	tc := &testCluster{dir: dir, binary: binary, nodes: make([]*node, size)}
	var err error
	roots := x509.NewCertPool()
	for i := range tc.nodes {
		n := &node{num: i + 1, cluster: tc}
		tc.nodes[i] = n
		if n.disk, err = newDisk(filepath.Join(dir, "disk-"+fmt.Sprint(i+1)), plainDirs); err != nil {
			return nil, err
		}
		if err := n.resetNetwork(); err != nil {
			return nil, err
		}
		if err := n.writeConfig(); err != nil {
			return nil, err
		}
		tc.httpClients[i] = &http.Client{Transport: &http.Transport{
			TLSClientConfig:     &tls.Config{RootCAs: roots, MinVersion: tls.VersionTLS13},
			DialContext:         (&net.Dialer{Timeout: 2 * time.Second}).DialContext,
			MaxIdleConnsPerHost: 64,
		}}
	}
	for _, n := range tc.nodes {
		if err := tc.healPartition(n); err != nil {
			return nil, err
		}
	}
	first := tc.nodes[0]
	_, err = first.run(ctx, "init", "--no-start", "--config", first.configPath, "--recovery-file", tc.recoveryFile())
	if err != nil {
		return tc, err
	}
	ca, err := os.ReadFile(filepath.Join(filepath.Dir(first.configPath), "ca.pem"))
	if err != nil {
		return tc, err
	}
	roots.AppendCertsFromPEM(ca)
	if err := first.start(); err != nil {
		return tc, err
	}
	if err := tc.addAdminToken(ctx, first); err != nil {
		return tc, err
	}
	if err := forEach(tc.nodes[1:], func(n *node) error { return tc.joinNode(ctx, first, n) }); err != nil {
		return tc, err
	}
	return tc, tc.waitHealthy(ctx, startTimeout)
}

func (tc *testCluster) recoveryFile() string { return filepath.Join(tc.dir, "recovery.key") }

// addAdminToken creates a token on n's machine, and uses it for all further requests.
func (tc *testCluster) addAdminToken(ctx context.Context, n *node) error {
	return waitFor(ctx, startTimeout, "an admin token", func() error {
		// A fault may set the clocks far ahead.
		out, err := n.run(ctx, "token", "add", "--role", "admin", "--never-expires")
		if err == nil {
			tc.token.Store(regexp.MustCompile(`authd_\S+`).FindString(out))
		}
		return err
	})
}

// joinNode makes the stopped machine n a new node, with a token from via, and starts it. flags are
// passed to "authd join".
func (tc *testCluster) joinNode(ctx context.Context, via, n *node, flags ...string) error {
	return waitFor(ctx, recoveryTimeout, n.String()+" to join", func() error {
		out, err := via.run(ctx, "node", "add", n.peerAddr)
		if err != nil {
			return err
		}
		args := strings.Fields(regexp.MustCompile(`join .*`).FindString(out))
		args = append(args, "--no-start", "--config", n.configPath)
		if out, err = n.run(ctx, append(args, flags...)...); err != nil {
			return err
		}
		return errors.Join(n.setMemberID(out), n.start())
	})
}

// numVoters returns the number of voters in a healthy cluster, which is odd.
func (tc *testCluster) numVoters() int { return (len(tc.nodes) - 1) | 1 }

// setAddress tells via the peer address of n.
func (tc *testCluster) setAddress(ctx context.Context, via, n *node) error {
	body := api.NodeAddress{PeerAddress: n.peerAddr + ":7301"}
	return tc.retryRequest(ctx, via, http.MethodPost, "/v1/cluster/nodes/"+n.id()+"/address", body, nil)
}

// allNodes returns the members and the clone, which may be nil.
func (tc *testCluster) allNodes() []*node { return append([]*node{tc.clone}, tc.nodes...) }

// close kills all nodes and removes their disks.
func (tc *testCluster) close() error {
	var errs []error
	for _, n := range tc.allNodes() {
		if n == nil || n.disk == nil {
			continue
		}
		errs = append(errs, n.disk.thaw(), n.signal(syscall.SIGCONT), n.kill(), n.disk.remove())
	}
	return errors.Join(errs...)
}

// A response is the status and body of an API response.
type response struct {
	status int
	body   []byte
}

// request sends one API request to n. The body, unless it is nil, is sent as JSON.
func (tc *testCluster) request(ctx context.Context, n *node,
	method, path string, body any, header map[string]string) (*response, error) {
	var content io.Reader
	if body != nil {
		text, err := json.Marshal(body)
		if err != nil {
			return nil, err
		}
		content = bytes.NewReader(text)
	}
	timeout := requestTimeout
	if strings.Contains(path, "wait=propagated") {
		timeout = propagationTimeout
	}
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	r, err := http.NewRequestWithContext(ctx, method, n.apiURL()+path, content)
	if err != nil {
		return nil, err
	}
	// Clearing GetBody stops net/http from retrying a write that has an Idempotency-Key. A retry
	// would return only the second attempt's error, and hide that the first may have been applied.
	r.GetBody = nil
	r.Header.Set("Authorization", fmt.Sprint("Bearer ", tc.token.Load()))
	if body != nil {
		r.Header.Set("Content-Type", "application/json")
	}
	for name, value := range header {
		r.Header.Set(name, value)
	}
	resp, err := tc.httpClients[n.num-1].Do(r)
	if err != nil {
		return nil, err
	}
	defer resp.Body.Close()
	text, err := io.ReadAll(resp.Body)
	if err != nil {
		return nil, err
	}
	return &response{resp.StatusCode, text}, nil
}

// retryRequest repeats an API request until it succeeds or recoveryTimeout expires. It decodes the
// response into result, unless that is nil.
func (tc *testCluster) retryRequest(ctx context.Context, n *node, method, path string, body, result any) error {
	header := map[string]string{}
	if !strings.HasPrefix(path, "/v1/cluster/") { // those operations are safe to repeat, and accept no key
		header["Idempotency-Key"] = rand.Text()
	}
	return waitFor(ctx, recoveryTimeout, fmt.Sprintf("%s %s", method, path), func() error {
		r, err := tc.request(ctx, n, method, path, body, header)
		if err != nil {
			return err
		}
		if r.status/100 != 2 {
			return fmt.Errorf("%d: %s", r.status, bytes.TrimSpace(r.body))
		}
		if result != nil {
			return json.Unmarshal(r.body, result)
		}
		return nil
	})
}

// errPermanent marks an error that makes waitFor give up at once.
var errPermanent = errors.New("permanent failure")

// waitFor calls try until it returns nil or errPermanent, the timeout expires, or ctx is done.
func waitFor(ctx context.Context, timeout time.Duration, condition string, try func() error) error {
	start := time.Now()
	for {
		err := try()
		if err == nil {
			return nil
		}
		if errors.Is(err, errPermanent) || time.Since(start) > timeout {
			return fmt.Errorf("wait for %s (timeout %s): %w", condition, timeout, err)
		}
		select {
		case <-ctx.Done():
			return fmt.Errorf("wait for %s: %w", condition, ctx.Err())
		case <-time.After(max(pollInterval, time.Since(start)/20)):
		}
	}
}

// retryRead repeats read until it succeeds, for as long as a stall of the machine can last.
func retryRead[T any](ctx context.Context, what string, read func() (T, error)) (result T, err error) {
	err = waitFor(ctx, maxStall, what, func() (err error) {
		result, err = read()
		return err
	})
	return result, err
}

// findLeader waits until a running node reports a leader that is also running, and returns that
// leader.
func (tc *testCluster) findLeader(ctx context.Context) (leader *node, err error) {
	err = waitFor(ctx, recoveryTimeout, "a leader", func() error {
		for _, n := range tc.nodes {
			if !n.isRunning() {
				continue
			}
			v, err := n.fetchClusterStatus(ctx)
			if err != nil {
				continue
			}
			for _, l := range tc.nodes {
				if l.id() == v.Leader && l.isRunning() {
					leader = l
					return nil
				}
			}
		}
		return errors.New("no node reports a running leader")
	})
	return leader, err
}

// waitHealthy waits until every node is running, ready, a voter and caught up with the others. A
// replaced node becomes a voter only after a few seconds.
func (tc *testCluster) waitHealthy(ctx context.Context, timeout time.Duration) error {
	return waitFor(ctx, timeout, "a healthy cluster", func() error {
		var high uint64
		var low uint64 = 1<<64 - 1
		leader := ""
		for _, n := range tc.nodes {
			if !n.isRunning() {
				return fmt.Errorf("%s has exited: see %s", n.id(), n.logPath())
			}
			if err := n.checkReady(ctx); err != nil {
				return err
			}
			v, err := n.fetchClusterStatus(ctx)
			if err != nil {
				return err
			}
			if v.Leader == "" || leader != "" && v.Leader != leader {
				return fmt.Errorf("%s reports leader %q, but another node reports %q", n.id(), v.Leader, leader)
			}
			leader = v.Leader
			if len(v.Nodes) != len(tc.nodes) {
				return fmt.Errorf("%s reports %d nodes", n.id(), len(v.Nodes))
			}
			for _, m := range v.Nodes {
				if !m.Serving || !m.Healthy {
					return fmt.Errorf("%s reports that %s is not serving or not healthy", n.id(), m.ID)
				}
				if !m.Voter && tc.numVoters() == len(tc.nodes) {
					return fmt.Errorf("%s reports that %s is not a voter", n.id(), m.ID)
				}
				low = min(low, m.Applied)
				high = max(high, m.Applied)
			}
		}
		// Under load the applied indexes are never equal, so allow a lag of about one second's
		// writes.
		if high-low > 500 {
			return fmt.Errorf("applied indexes range from %d to %d", low, high)
		}
		return nil
	})
}

// otherNodes returns all nodes except n.
func (tc *testCluster) otherNodes(n *node) (others []*node) {
	for _, o := range tc.nodes {
		if o != n {
			others = append(others, o)
		}
	}
	return others
}
