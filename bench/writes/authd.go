package main

import (
	"bufio"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"time"

	"github.com/miekg/dns"

	"authd/api"
)

const (
	authdDNSBasePort = 5520 // node i listens on this port plus i
	authdAPIBasePort = 8520
)

// An httpClient is a minimal HTTP/1.1 client that uses one persistent connection per concurrent
// request. It is kept cheap because it shares the CPUs with the servers being measured.
type httpClient struct {
	host      string
	header    string // header lines sent with every request
	idleConns chan *httpConn
}

// An httpConn is a persistent connection of an httpClient.
type httpConn struct {
	net.Conn
	reader  *bufio.Reader
	sendBuf []byte
}

func newHTTPClient(base string, clients int, header http.Header) *httpClient {
	c := &httpClient{host: strings.TrimPrefix(base, "http://"), idleConns: make(chan *httpConn, clients)}
	lines := []string{"Host: " + c.host, "Content-Type: application/json"}
	for name := range header {
		lines = append(lines, name+": "+header.Get(name))
	}
	c.header = strings.Join(lines, "\r\n")
	return c
}

func (c *httpClient) getConn() (*httpConn, error) {
	select {
	case conn := <-c.idleConns:
		return conn, nil
	default:
	}
	conn, err := net.Dial("tcp", c.host)
	if err != nil {
		return nil, err
	}
	return &httpConn{Conn: conn, reader: bufio.NewReader(conn)}, nil
}

// putIdleConn adds conn to the idle pool. It reports false if the pool is full.
func (c *httpClient) putIdleConn(conn *httpConn) bool {
	select {
	case c.idleConns <- conn:
		return true
	default:
		return false
	}
}

func (c *httpClient) call(method, path string, body any, reply any) error {
	var payload []byte
	if body != nil {
		var err error
		if payload, err = json.Marshal(body); err != nil {
			return err
		}
	}
	conn, err := c.getConn()
	if err != nil {
		return err
	}
	r, data, err := conn.roundTrip(method, path, c.header, payload)
	if err != nil {
		conn.Close()
		return fmt.Errorf("%s %s: %w", method, path, err)
	}
	if r.Close || !c.putIdleConn(conn) {
		conn.Close()
	}
	if r.StatusCode >= 300 {
		return fmt.Errorf("%s %s: %s %s", method, path, r.Status, data[:min(len(data), 300)])
	}
	if reply != nil {
		return json.Unmarshal(data, reply)
	}
	return nil
}

// roundTrip sends one request and returns the response and its body.
func (c *httpConn) roundTrip(method, path, header string, body []byte) (r *http.Response, data []byte, err error) {
	c.sendBuf = fmt.Appendf(c.sendBuf[:0], "%s %s HTTP/1.1\r\n%s\r\nContent-Length: %d\r\n\r\n", method, path, header, len(body))
	c.sendBuf = append(c.sendBuf, body...)
	if err := c.SetDeadline(time.Now().Add(30 * time.Second)); err != nil {
		return nil, nil, err
	}
	if _, err := c.Write(c.sendBuf); err != nil {
		return nil, nil, err
	}
	if r, err = http.ReadResponse(c.reader, nil); err != nil {
		return nil, nil, err
	}
	defer r.Body.Close()
	data, err = io.ReadAll(r.Body)
	return r, data, err
}

// measureAuthd measures the write path of a three-node authd cluster.
func (b *benchmark) measureAuthd() error {
	dir := filepath.Join(b.dir, "authd")
	p, err := b.startDevCluster(dir)
	if err == nil && b.numPreloadedDomains > 0 {
		p.stop()
		if err = b.preloadDomains(dir); err == nil {
			p, err = b.startDevCluster(dir)
		}
	}
	if err != nil {
		return err
	}
	defer p.stop()
	token, err := os.ReadFile(filepath.Join(dir, "admin.token"))
	if err != nil {
		return err
	}
	header := http.Header{"Authorization": {"Bearer " + strings.TrimSpace(string(token))}}
	node := newHTTPClient(fmt.Sprintf("http://127.0.0.1:%d", authdAPIBasePort+1), 1, header)
	var cluster struct {
		Leader string `json:"leader_id"`
	}
	if err := node.call("GET", "/v1/cluster", nil, &cluster); err != nil {
		return err
	}
	leader := fmt.Sprintf("http://127.0.0.1:%d", authdAPIBasePort+int(cluster.Leader[len(cluster.Leader)-1]-'0'))
	c := newHTTPClient(leader, 64, header)
	if err := createPoolAndTenant(c); err != nil {
		return err
	}
	if err := b.measureImport(leader, strings.TrimSpace(string(token))); err != nil {
		return err
	}
	for _, clients := range []int{1, 8, 64} {
		if err := b.measureChanges("authd record", clients, func(_ int, n uint64) error { return putRecord(c, b.numDomainsToImport, n, fmt.Sprint(n)) }); err != nil {
			return err
		}
	}
	if err := b.measureChanges("authd domain", 64, func(_ int, n uint64) error {
		return c.call("POST", "/v1/domains", map[string]any{"tenant": "acme",
			"domain": fmt.Sprintf("send.added%d.example", n), "mode": api.ModeDelegated, "pool": "default"}, nil)
	}); err != nil {
		return err
	}
	return b.measureTimeUntilServed(c)
}

// startDevCluster starts three nodes with "authd dev" and waits until they are ready.
func (b *benchmark) startDevCluster(dir string) (*process, error) {
	logPath := filepath.Join(b.dir, "authd.log")
	p, err := startProcess(logPath, b.authdBinary, "dev", "--empty", "--data-dir", dir, "--dns-port", fmt.Sprint(authdDNSBasePort+1), "--api-port", fmt.Sprint(authdAPIBasePort+1))
	if err != nil {
		return nil, err
	}
	err = waitFor("authd dev to be ready", 5*time.Minute, func() error {
		text, _ := os.ReadFile(logPath)
		if !strings.Contains(string(text), "\nready\n") {
			return fmt.Errorf("%s", text)
		}
		return nil
	})
	if err != nil {
		p.stop()
		return nil, err
	}
	return p, nil
}

// preloadDomains gives the stopped nodes a snapshot with b.numPreloadedDomains domains.
func (b *benchmark) preloadDomains(dir string) error {
	outDir, err := b.makeSubdir("fleet")
	if err != nil {
		return err
	}
	out, err := exec.Command(b.dataGeneratorBinary, "-bare", "-dir", outDir, "-cluster", dir,
		"-n", fmt.Sprint(b.numPreloadedDomains*7/10), "-m", fmt.Sprint(b.numPreloadedDomains-b.numPreloadedDomains*7/10)).CombinedOutput()
	if err != nil {
		return fmt.Errorf("generate %d domains: %w: %s", b.numPreloadedDomains, err, out)
	}
	return nil
}

func createPoolAndTenant(c *httpClient) error {
	for _, step := range []struct {
		method, path, body string
	}{
		{"PATCH", "/v1/pools/default", `{"spf":["ip4:192.0.2.0/24"],"spf_all":"~all","mx":[{"preference":10,"host":"mx1.p-dns.test."}],` +
			`"tracking":{"a":["192.0.2.80"]},"dkim":{"algorithms":["rsa2048"],"rotation_period":"2160h"}}`},
		{"POST", "/v1/tenants", `{"id":"acme","name":"Acme"}`},
	} {
		if err := c.call(step.method, step.path, json.RawMessage(step.body), nil); err != nil {
			return err
		}
	}
	return nil
}

// measureImport measures a bulk import with "authd domain import", as an operator would run it.
func (b *benchmark) measureImport(addr, token string) error {
	file := filepath.Join(b.dir, "customers.csv")
	var text strings.Builder
	text.WriteString("tenant,domain,mode,pool\n")
	for i := range b.numDomainsToImport {
		fmt.Fprintf(&text, "acme,send.customer%d.example,delegated,default\n", i)
	}
	if err := os.WriteFile(file, []byte(text.String()), 0o600); err != nil {
		return err
	}
	cpuBefore := descendantCPUTime()
	startTime := time.Now()
	command := exec.Command(b.authdBinary, "domain", "import", file, "--addr", addr)
	command.Env = append(os.Environ(), "AUTHD_TOKEN="+token)
	out, err := command.CombinedOutput()
	if err != nil {
		return fmt.Errorf("import: %w: %s", err, out)
	}
	elapsed := time.Since(startTime)
	rate := float64(b.numDomainsToImport) / elapsed.Seconds()
	b.changeRateByLabel["authd import"] = rate
	fmt.Printf("| authd import of %d, checked first | 1 | %.0f | | | %.0f | 0 |\n", b.numDomainsToImport, rate, microsecondsPerChange(descendantCPUTime()-cpuBefore, b.numDomainsToImport))
	return nil
}

// putRecord sets a TXT record that is as long as a DKIM key and ends with marker.
func putRecord(c *httpClient, domains int, n uint64, marker string) error {
	domain := fmt.Sprintf("send.customer%d.example", n*7919%uint64(domains))
	value := dkimSizedTXT(marker)
	item := map[string]any{"name": "note", "type": "TXT", "ttl": 300, "values": []string{value}}
	return c.call("PATCH", "/v1/domains/"+domain+"/records", map[string]any{"items": []any{item}}, nil)
}

// measureTimeUntilServed measures the time until all three nodes serve a changed record. It makes
// changes at a tenth of the rate that 64 clients reached.
func (b *benchmark) measureTimeUntilServed(c *httpClient) error {
	rate := b.changeRateByLabel["authd record, 64"] / 10
	var (
		mu        sync.Mutex
		latencies []time.Duration
		failures  []error
		wg        sync.WaitGroup
	)
	cpuBefore := descendantCPUTime()
	startTime := time.Now()
	ticker := time.NewTicker(time.Duration(float64(time.Second) / rate))
	defer ticker.Stop()
	count := uint64(0)
	for ; time.Since(startTime) < b.duration; count++ {
		<-ticker.C
		n := count
		marker := fmt.Sprintf("%x", rand.Uint64())
		wg.Go(func() {
			sentAt := time.Now()
			err := putRecord(c, b.numDomainsToImport, n, marker)
			for node := 1; err == nil && node <= 3; node++ {
				err = waitForTXT(authdDNSBasePort+node, fmt.Sprintf("note.send.customer%d.example.", n*7919%uint64(b.numDomainsToImport)), marker)
			}
			mu.Lock()
			defer mu.Unlock()
			if err != nil {
				failures = append(failures, err)
				return
			}
			latencies = append(latencies, time.Since(sentAt))
		})
	}
	wg.Wait()
	if len(latencies) == 0 {
		return fmt.Errorf("no change became visible: %v", failures)
	}
	b.printRow("authd record, visible on all three nodes", 0, float64(count)/time.Since(startTime).Seconds(), descendantCPUTime()-cpuBefore, latencies, failures)
	return nil
}

// waitForTXT polls a node until its TXT answer for name contains marker.
func waitForTXT(port int, name, marker string) error {
	q := new(dns.Msg)
	q.SetQuestion(name, dns.TypeTXT)
	q.SetEdns0(1232, false)
	conn, err := dns.Dial("udp", fmt.Sprintf("127.0.0.1:%d", port))
	if err != nil {
		return err
	}
	defer conn.Close()
	ctx, cancel := context.WithTimeout(context.Background(), 20*time.Second)
	defer cancel()
	for ctx.Err() == nil {
		_ = conn.SetDeadline(time.Now().Add(time.Second))
		if err := conn.WriteMsg(q); err != nil {
			return err
		}
		r, err := conn.ReadMsg()
		if err != nil {
			continue
		}
		for _, rr := range r.Answer {
			if strings.Contains(rr.String(), marker) {
				return nil
			}
		}
		time.Sleep(200 * time.Microsecond)
	}
	return fmt.Errorf("%s: %s is not visible", name, marker)
}
