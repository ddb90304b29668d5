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

	"authd/zone/zonetest"
)

// Ports of the clusters that lab tests start: those of "authd dev".
const (
	labNodes   = 3
	labDNSPort = 5300 // node i: +i
	labAPIPort = 8300
)

// labStart bounds the start of a cluster; labSettle what follows the loss of a
// node or a leader. A busy machine may need that long. Nobody waits for longer than it takes.
const (
	labStart  = 3 * time.Minute
	labSettle = 2 * time.Minute
)

// cluster is a cluster on loopback, started by the built binary.
type cluster struct {
	*lab
	binary string
	dir    string
	token  string
	client *http.Client              // speaks HTTP/2 and trusts the cluster's CA alone
	dev    *zonetest.Process         // authd dev, where it started the nodes
	nodes  map[int]*zonetest.Process // nodes that "authd serve" started
}

// build builds the binary; with tags, for example "lab". To link it takes seconds. So all tests have copies of one file, which go build
// leaves as it is if it is up to date.
func (l *lab) build(tags string) string {
	l.Helper()
	return l.buildProgram("authd", tags)
}

// buildProgram is like build for the program in cmd/name.
func (l *lab) buildProgram(name, tags string) string {
	l.Helper()
	out, shared := filepath.Join(l.dir, name+"-"+tags), filepath.Join(filepath.Dir(os.Args[0]), name+"-"+tags+os.Getenv("CGO_ENABLED"))
	// -buildvcs=false: in a user namespace the tree may seem to be another's.
	c := exec.Command("flock", shared+".lock", "sh", "-ec", `go build -buildvcs=false -ldflags=-w -tags "$1" -o "$2" "../../cmd/$4"; cp "$2" "$3"`, "sh", tags, shared, out, name)
	if text, err := c.CombinedOutput(); err != nil {
		l.Fatalf("building %s: %v\n%s", name, err, text)
	}
	return out
}

// makeRelease makes a part of a release in dist, as "make release" does, and gives the program that is in it. The
// program needs no time for keys.
func (l *lab) makeRelease(part string) (binary string) {
	l.Helper()
	return l.release(part, "lab")
}

// release is makeRelease with the tags of the program. Without "lab", its keys sign mail.
func (l *lab) release(part, tags string) (binary string) {
	l.Helper()
	l.Setenv("CGO_ENABLED", "0") // releases need no libraries
	binary = l.build(tags)
	programs := filepath.Join(l.dir, "programs")
	l.run("install", "-D", binary, filepath.Join(programs, "amd64/authd"))
	for _, other := range []string{"arm64", "darwin-arm64"} {
		l.write("programs/"+other+"/authd", "no test runs this")
	}
	// Linking the connector would slow down every lab. Its own tests build it.
	for _, system := range []string{"amd64", "arm64", "darwin-arm64"} {
		l.write("programs/"+system+"/authd-connector", "no test runs this")
	}
	l.run("go", "-C", "../../deploy/release", "build", "-buildvcs=false", "-o", filepath.Join(l.dir, "release"), ".")
	c := exec.Command(filepath.Join(l.dir, "release"), "-version", "v0.0.0+1.g0", "-time", "1", "-programs", programs, "-out", filepath.Join(l.dir, "dist"), "-only", part)
	c.Dir = "../.."
	if out, err := c.CombinedOutput(); err != nil {
		l.Fatalf("%v\n%s", err, out)
	}
	return binary
}

// startDev starts "authd dev" with an empty cluster, whose API is over TLS as a real one's,
// and waits for "ready".
func (l *lab) startDev(binary string) *cluster {
	l.Helper()
	return l.startDevIn(binary, filepath.Join(l.dir, "cluster"))
}

// startDevIn is startDev with the cluster's directory.
func (l *lab) startDevIn(binary, dir string) *cluster {
	l.Helper()
	c := &cluster{lab: l, binary: binary, dir: dir, nodes: map[int]*zonetest.Process{}}
	c.dev = l.start("dev", exec.Command(binary, "dev", "--data", c.dir, "--empty", "--tls"))
	// In order, so that the ports are free when the cleanup is done.
	l.Cleanup(func() { c.dev.SignalAndWait(syscall.SIGTERM) })
	l.eventually(labStart, "authd dev printing ready", func() error {
		if !c.dev.IsRunning() {
			return fmt.Errorf("it ended: %w", zonetest.ErrStopWaiting)
		}
		text, err := os.ReadFile(c.dev.LogFile)
		if err == nil && !strings.Contains("\n"+string(text), "\nready\n") {
			err = errors.New("no such line yet")
		}
		return err
	})
	c.readToken()
	c.client = &http.Client{Timeout: time.Minute, Transport: &http.Transport{TLSClientConfig: c.trust(), ForceAttemptHTTP2: true}}
	return c
}

// trust is what a client needs to know the nodes.
func (c *cluster) trust() *tls.Config {
	c.Helper()
	ca, err := os.ReadFile(c.ca())
	if err != nil {
		c.Fatal(err)
	}
	pool := x509.NewCertPool()
	if !pool.AppendCertsFromPEM(ca) {
		c.Fatalf("%s holds no certificate", c.ca())
	}
	return &tls.Config{RootCAs: pool}
}

func (c *cluster) readToken() {
	c.Helper()
	token, err := os.ReadFile(filepath.Join(c.dir, "admin.token"))
	if err != nil {
		c.Fatal(err)
	}
	c.token = strings.TrimSpace(string(token))
}

// dns is where node i answers queries; apiURL where it takes requests.
func (c *cluster) dns(i int) string    { return fmt.Sprintf("127.0.0.1:%d", labDNSPort+i) }
func (c *cluster) apiURL(i int) string { return fmt.Sprintf("https://127.0.0.1:%d", labAPIPort+i) }
func (c *cluster) ca() string          { return filepath.Join(c.dir, "ca.pem") }

// reply is what a node said to a request.
type reply struct {
	status int
	header http.Header
	body   []byte
}

// try makes a request to node i and gives what came, whatever it was.
func (c *cluster) try(i int, method, path string, body any) (*reply, error) {
	return c.send(i, "", method, path, body)
}

// send is try with an Idempotency-Key; empty: without one.
func (c *cluster) send(i int, key, method, path string, body any) (*reply, error) {
	var content io.Reader
	if body != nil {
		text, err := json.Marshal(body)
		if err != nil {
			return nil, err
		}
		content = bytes.NewReader(text)
	}
	r, err := http.NewRequest(method, c.apiURL(i)+path, content)
	if err != nil {
		return nil, err
	}
	r.Header.Set("Authorization", "Bearer "+c.token)
	if body != nil {
		r.Header.Set("Content-Type", "application/json")
	}
	if key != "" {
		r.Header.Set("Idempotency-Key", key)
	}
	got, err := c.client.Do(r)
	if err != nil {
		return nil, err
	}
	defer got.Body.Close()
	text, err := io.ReadAll(got.Body)
	return &reply{got.StatusCode, got.Header, text}, err
}

// call makes a request that must succeed, and decodes the reply into "into"
// (nil: not). On a busy machine, the nodes may elect another leader at any time. Then the cluster says that the same request
// can be sent again, and call does that as all clients do.
func (c *cluster) call(i int, method, path string, body, into any) (r *reply) {
	c.Helper()
	key := ""
	if method != http.MethodGet && !strings.HasPrefix(path, "/v1/cluster/") && !strings.HasPrefix(path, "/v1/tokens") {
		key = rand.Text() // the others need none, or make another token each time
	}
	c.eventually(labSettle, fmt.Sprintf("%s %s at node %d", method, path, i), func() (err error) {
		if r, err = c.send(i, key, method, path, body); err != nil {
			return fmt.Errorf("%w: %w", err, zonetest.ErrStopWaiting)
		}
		if r.status/100 == 2 {
			return nil
		}
		err = fmt.Errorf("%d\n%s", r.status, r.body)
		if !slices.Contains([]int{http.StatusTooManyRequests, http.StatusBadGateway, http.StatusServiceUnavailable, http.StatusGatewayTimeout}, r.status) {
			err = fmt.Errorf("%w: %w", err, zonetest.ErrStopWaiting)
		}
		return err
	})
	if into != nil {
		if err := json.Unmarshal(r.body, into); err != nil {
			c.Fatalf("%s %s at node %d: %v\n%s", method, path, i, err, r.body)
		}
	}
	return r
}

// cli runs the binary as a client of node i; it gives all that was printed.
func (c *cluster) cli(i int, args ...string) (string, error) {
	cmd := exec.Command(c.binary, args...)
	cmd.Env = append(os.Environ(), "AUTHD_YES=true", "AUTHD_ADDR="+c.apiURL(i), "AUTHD_TOKEN="+c.token, "AUTHD_CA="+c.ca())
	out, err := cmd.CombinedOutput()
	return string(out), err
}

// leader waits until the cluster has a leader, as one of the given nodes sees it.
func (c *cluster) leader(askable ...int) (leader int) {
	c.Helper()
	c.eventually(labSettle, "a leader", func() error {
		var err error
		for _, i := range askable {
			var r *reply
			if r, err = c.try(i, "GET", "/v1/cluster", nil); err != nil {
				continue
			}
			var view struct {
				Leader string `json:"leader"`
			}
			if err = json.Unmarshal(r.body, &view); err != nil {
				continue
			}
			if leader, err = strconv.Atoi(strings.TrimPrefix(view.Leader, "node-")); err == nil {
				return nil
			}
		}
		return err
	})
	return leader
}

// pid is the process id of node i, as the node wrote it.
func (c *cluster) pid(i int) int {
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

// kill ends node i with SIGKILL and waits until it is gone.
func (c *cluster) kill(i int) {
	c.Helper()
	pid := c.pid(i)
	if err := syscall.Kill(pid, syscall.SIGKILL); err != nil {
		c.Fatalf("killing node %d: %v", i, err)
	}
	c.gone(pid)
}

// gone waits until a process is no more.
func (c *cluster) gone(pid int) {
	c.Helper()
	c.eventually(labSettle, fmt.Sprintf("process %d gone", pid), func() error {
		// The lab is the first process of its namespace: orphans become its children.
		_, _ = syscall.Wait4(pid, nil, syscall.WNOHANG, nil)
		if err := syscall.Kill(pid, 0); err != syscall.ESRCH {
			return fmt.Errorf("it is there still (%v)", err)
		}
		return nil
	})
}

// killAll ends authd dev and every node at once with SIGKILL: a power cut.
func (c *cluster) killAll(nodes ...int) {
	c.Helper()
	var pids []int
	for _, i := range nodes {
		pids = append(pids, c.pid(i))
	}
	if c.dev != nil && c.dev.IsRunning() {
		_ = c.dev.Cmd.Process.Signal(syscall.SIGSTOP) // so that it restarts none
	}
	for _, pid := range pids {
		_ = syscall.Kill(pid, syscall.SIGKILL) // an error: it ended meanwhile
	}
	if c.dev != nil {
		c.dev.SignalAndWait(syscall.SIGKILL)
	}
	for _, pid := range pids {
		c.gone(pid)
	}
	for i, p := range c.nodes {
		p.SignalAndWait(syscall.SIGKILL)
		delete(c.nodes, i)
	}
}

// serve starts node i alone with "authd serve" and waits until its API answers.
func (c *cluster) serve(i int) {
	c.Helper()
	p := c.start(fmt.Sprintf("node-%d", i), exec.Command(c.binary, "serve", "--config", filepath.Join(c.dir, fmt.Sprintf("node-%d.toml", i))))
	c.nodes[i] = p
	c.eventually(labStart, fmt.Sprintf("node %d answering", i), func() error {
		if !p.IsRunning() {
			return fmt.Errorf("it ended: %w", zonetest.ErrStopWaiting)
		}
		_, err := ask("udp", c.dns(i), "p-dns.test.", 6)
		if err == nil {
			_, err = c.try(i, "GET", "/health", nil)
		}
		return err
	})
}

// caughtUp waits until the nodes have applied what the first has.
func (c *cluster) caughtUp(nodes ...int) {
	c.Helper()
	var want uint64
	c.eventually(labSettle, fmt.Sprintf("nodes %v equally far", nodes), func() error {
		var view struct {
			Nodes []struct {
				ID      string `json:"id"`
				Applied uint64 `json:"applied"`
				Serving bool   `json:"serving"`
			} `json:"nodes"`
		}
		r, err := c.try(nodes[0], "GET", "/v1/cluster", nil)
		if err == nil {
			err = json.Unmarshal(r.body, &view)
		}
		if err != nil {
			return err
		}
		applied := map[string]uint64{}
		for _, n := range view.Nodes {
			applied[n.ID] = n.Applied
		}
		want = max(want, applied[fmt.Sprintf("node-%d", nodes[0])])
		for _, i := range nodes {
			if a := applied[fmt.Sprintf("node-%d", i)]; a == 0 || a < want {
				return fmt.Errorf("node %d has applied %d of %d", i, a, want)
			}
		}
		return nil
	})
}

// later starts all nodes again, after a time.
func (c *cluster) later(d time.Duration) {
	c.Helper()
	c.killAll(1, 2, 3)
	c.Setenv("AUTHD_LAB_CLOCK", c.write("clock", fmt.Sprint(int(d.Seconds()))))
	for i := 1; i <= labNodes; i++ {
		c.serve(i)
	}
	c.leader(1, 2, 3)
}
