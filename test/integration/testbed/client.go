package testbed

import (
	"bytes"
	"crypto/rand"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"slices"
	"strings"

	"authd/cluster"
	"authd/state"
	"authd/test/testnet"
)

// A Response is a node's response to an API request.
type Response struct {
	Status int
	Header http.Header
	Body   []byte
}

// TryRequest sends an API request to node i and returns the response, whatever its status code. The
// body is encoded as JSON, unless it is nil. Each pair in header sets a field, or does nothing if
// its value is empty.
func (c *Cluster) TryRequest(i int, method, path string, body any, header ...string) (*Response, error) {
	var content io.Reader
	if body != nil {
		text, err := json.Marshal(body)
		if err != nil {
			return nil, err
		}
		content = bytes.NewReader(text)
	}
	req, err := http.NewRequest(method, c.APIURL(i)+path, content)
	if err != nil {
		return nil, err
	}
	req.Header.Set("Authorization", "Bearer "+c.Token)
	if body != nil {
		req.Header.Set("Content-Type", "application/json")
	}
	for pair := range slices.Chunk(header, 2) {
		if pair[1] != "" {
			req.Header.Set(pair[0], pair[1])
		}
	}
	resp, err := c.Client.Do(req)
	if err != nil {
		return nil, err
	}
	defer resp.Body.Close()
	text, err := io.ReadAll(resp.Body)
	return &Response{resp.StatusCode, resp.Header, text}, err
}

// Request sends an API request to node i and fails the test unless it succeeds. It decodes the
// response into result if that is not nil. On a busy machine the leader can change at any time, so
// Request retries after a status code that permits it, as real clients do.
func (c *Cluster) Request(i int, method, path string, body, result any) (r *Response) {
	c.Helper()
	key := ""
	if method != http.MethodGet && !strings.HasPrefix(path, "/v1/cluster/") && !strings.HasPrefix(path, "/v1/tokens") {
		// Cluster requests need no key, and a retried token request must create a new token.
		key = rand.Text()
	}
	c.Eventually(Timeout, fmt.Sprintf("%s %s at node %d", method, path, i), func() (err error) {
		if r, err = c.TryRequest(i, method, path, body, "Idempotency-Key", key); err != nil {
			return fmt.Errorf("%w: %w", err, testnet.ErrStopWaiting)
		}
		if r.Status/100 == 2 {
			return nil
		}
		err = fmt.Errorf("status %d\n%s", r.Status, r.Body)
		if !slices.Contains([]int{http.StatusTooManyRequests, http.StatusBadGateway,
			http.StatusServiceUnavailable, http.StatusGatewayTimeout}, r.Status) {
			err = fmt.Errorf("%w: %w", err, testnet.ErrStopWaiting)
		}
		return err
	})
	if result != nil {
		if err := json.Unmarshal(r.Body, result); err != nil {
			c.Fatalf("decode response to %s %s from node %d: %v\n%s", method, path, i, err, r.Body)
		}
	}
	return r
}

// TryCLI runs an authd command against node i and returns its combined output.
func (c *Cluster) TryCLI(i int, args ...string) (string, error) {
	cmd := exec.Command(c.Binary, args...)
	cmd.Env = append(os.Environ(), "AUTHD_YES=true", "AUTHD_ADDR="+c.APIURL(i),
		"AUTHD_TOKEN="+c.Token, "AUTHD_CA_FILE="+c.CAFile())
	out, err := cmd.CombinedOutput()
	return string(out), err
}

// CLI runs an authd command against node 1, and logs and returns its output. It stops the
// test if the command fails.
func (c *Cluster) CLI(args ...string) string {
	c.Helper()
	out, err := c.TryCLI(1, args...)
	if err != nil {
		c.Fatalf("authd %s: %v\n%s", strings.Join(args, " "), err, out)
	}
	c.Logf("authd %s:\n%s", strings.Join(args, " "), out)
	return out
}

// State downloads the cluster's state from node 1.
func (c *Cluster) State() state.State {
	c.Helper()
	data := c.Request(1, "GET", "/v1/cluster/backup", nil, nil).Body
	st, err := state.ReadUntrustedSnapshot(cluster.NewSealStrippingReader(bytes.NewReader(data)))
	if err != nil {
		c.Fatal(err)
	}
	return st
}
