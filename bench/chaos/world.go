package main

import (
	"bytes"
	"context"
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
	"strings"
	"syscall"
	"time"
)

// nodeCount is the size of the cluster.
const numNodes = 3

// Bounds of waiting. They are long because the machine may be busy with other
// work; what is measured is measured, not bounded, by them.
const (
	startTimeout       = 5 * time.Minute
	recoveryTimeout    = 5 * time.Minute
	requestTimeout     = 9 * time.Second       // a node takes at most 8 s to decide a write
	propagationTimeout = 21 * time.Second      // and 12 s more to hear from all
	pollInterval       = 20 * time.Millisecond // between two checks
)

// world is a cluster of real processes, each in a network of its own.
type testCluster struct {
	dir         string
	binary      string
	token       string
	env         []string // of the nodes, beside our own
	nodes       [numNodes]*node
	httpClients [numNodes]*http.Client
}

// newWorld prepares a cluster as an operator would, and starts it. now is the clock
// by which its certificates are judged, nil: ours; env what the nodes are told.
func startCluster(ctx context.Context, dir, binary string, plainDirs bool, now func() time.Time, env ...string) (*testCluster, error) {
	tc := &testCluster{dir: dir, binary: binary, env: env}
	args := []string{"start", "--files", filepath.Join(dir, "cluster"), "--dns", "0.0.0.0:53"}
	for i := 1; i <= numNodes; i++ {
		args = append(args, "--node", fmt.Sprintf("node-%d=%s:7301", i, clientFacingAddr(i)))
	}
	if err := runCommand(binary, args...); err != nil {
		return nil, err
	}
	token, err := os.ReadFile(filepath.Join(dir, "cluster", "admin.token"))
	if err != nil {
		return nil, err
	}
	tc.token = strings.TrimSpace(string(token))
	ca, err := os.ReadFile(filepath.Join(dir, "cluster", "ca.pem"))
	if err != nil {
		return nil, err
	}
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(ca)
	for i := range tc.nodes {
		n := &node{num: i + 1, cluster: tc}
		tc.nodes[i] = n
		if n.disk, err = newDisk(filepath.Join(dir, "disk-"+fmt.Sprint(i+1)), plainDirs); err != nil {
			return nil, err
		}
		if err := n.resetNetwork(); err != nil {
			return nil, err
		}
		if err := n.writeConfigs(); err != nil {
			return nil, err
		}
		tc.httpClients[i] = &http.Client{Transport: &http.Transport{
			TLSClientConfig:     &tls.Config{RootCAs: roots, MinVersion: tls.VersionTLS13, Time: now},
			DialContext:         (&net.Dialer{Timeout: 2 * time.Second}).DialContext,
			MaxIdleConnsPerHost: 64,
		}}
	}
	for _, n := range tc.nodes {
		if err := tc.reconnect(n); err != nil {
			return nil, err
		}
	}
	for _, n := range tc.nodes {
		if err := n.start(); err != nil {
			return nil, err
		}
	}
	if err := tc.waitHealthy(ctx, startTimeout); err != nil {
		return tc, err
	}
	// The first token expires, and the time of a run may go fast.
	var created struct{ Token string }
	err = tc.retryRequest(ctx, tc.nodes[0], http.MethodPost, "/v1/tokens?wait=served", map[string]any{"scope": "admin", "never_expires": true}, &created)
	if err == nil {
		tc.token = created.Token
	}
	return tc, err
}

// close ends all that the world started.
func (tc *testCluster) close() error {
	var errs []error
	for _, n := range tc.nodes {
		if n == nil || n.disk == nil {
			continue
		}
		errs = append(errs, n.disk.thaw(), n.signal(syscall.SIGCONT), n.kill(), n.disk.remove())
	}
	return errors.Join(errs...)
}

// response is what a node said.
type response struct {
	status int
	body   []byte
}

// request makes one request to a node.
func (tc *testCluster) request(ctx context.Context, n *node, method, path string, body any, header map[string]string) (*response, error) {
	var content io.Reader
	if body != nil {
		text, ok := body.([]byte)
		if !ok {
			var err error
			if text, err = json.Marshal(body); err != nil {
				return nil, err
			}
		}
		content = bytes.NewReader(text)
	}
	timeout := requestTimeout
	if strings.Contains(path, "wait=served") {
		timeout = propagationTimeout
	}
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	r, err := http.NewRequestWithContext(ctx, method, n.apiURL()+path, content)
	if err != nil {
		return nil, err
	}
	// Without GetBody net/http doesn't send a write with an Idempotency-Key again by itself.
	// It would hide that the first one may have happened: the error is of the second alone.
	r.GetBody = nil
	r.Header.Set("Authorization", "Bearer "+tc.token)
	if _, raw := body.([]byte); raw {
		r.Header.Set("Content-Type", "application/octet-stream")
	} else if body != nil {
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

// must makes a request that has to succeed, again while the cluster cannot.
func (tc *testCluster) retryRequest(ctx context.Context, n *node, method, path string, body, result any) error {
	return waitFor(ctx, recoveryTimeout, fmt.Sprintf("%s %s", method, path), func() error {
		r, err := tc.request(ctx, n, method, path, body, nil)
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

// errUseless tells until that waiting longer is of no use.
var errPermanent = errors.New("no use waiting")

// until tries until there is no error.
func waitFor(ctx context.Context, timeout time.Duration, condition string, try func() error) error {
	deadline := time.Now().Add(timeout)
	for {
		err := try()
		if err == nil {
			return nil
		}
		if errors.Is(err, errPermanent) || time.Now().After(deadline) {
			return fmt.Errorf("%s: not within %s: %w", condition, timeout, err)
		}
		select {
		case <-ctx.Done():
			return fmt.Errorf("%s: %w", condition, ctx.Err())
		case <-time.After(pollInterval):
		}
	}
}

// leader is who leads, as the nodes that run see it.
func (tc *testCluster) findLeader(ctx context.Context) (findLeader *node, err error) {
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
					findLeader = l
					return nil
				}
			}
		}
		return errors.New("no node names one")
	})
	return findLeader, err
}

// whole waits until every node runs, answers, votes, and is as far as the others. A node that was replaced votes after some seconds.
func (tc *testCluster) waitHealthy(ctx context.Context, timeout time.Duration) error {
	return waitFor(ctx, timeout, "the cluster whole", func() error {
		var high uint64
		var low uint64 = 1<<64 - 1
		leader := ""
		for _, n := range tc.nodes {
			if !n.isRunning() {
				return fmt.Errorf("%s has ended: see %s", n.id(), n.logPath())
			}
			if err := n.checkReady(ctx); err != nil {
				return err
			}
			v, err := n.fetchClusterStatus(ctx)
			if err != nil {
				return err
			}
			if v.Leader == "" || leader != "" && v.Leader != leader {
				return fmt.Errorf("%s takes %q for the leader, another %q", n.id(), v.Leader, leader)
			}
			leader = v.Leader
			if len(v.Nodes) != numNodes {
				return fmt.Errorf("%s knows %d nodes", n.id(), len(v.Nodes))
			}
			for _, m := range v.Nodes {
				if !m.Serving || !m.Healthy {
					return fmt.Errorf("%s says that %s does not serve, or is not healthy", n.id(), m.ID)
				}
				if !m.Voter {
					return fmt.Errorf("%s says that %s has no vote", n.id(), m.ID)
				}
				low, high = min(low, m.Applied), max(high, m.Applied)
			}
		}
		// With load they are never equal; behind by a second's worth is caught up.
		if high-low > 500 {
			return fmt.Errorf("applied from %d to %d", low, high)
		}
		return nil
	})
}

// others are all nodes but one.
func (tc *testCluster) otherNodes(n *node) (otherNodes []*node) {
	for _, o := range tc.nodes {
		if o != n {
			otherNodes = append(otherNodes, o)
		}
	}
	return otherNodes
}
