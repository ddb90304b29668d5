package signing_test

import (
	"bufio"
	"context"
	"crypto/rand"
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"fmt"
	"io"
	"log/slog"
	mathrand "math/rand/v2"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"authd/cluster"
	"authd/cluster/fairqueue"
	"authd/cluster/state"
	"authd/cluster/state/accounts"
	"authd/cluster/state/platform"
	"authd/internal/apiserver"
	"authd/internal/apiserver/listen"
	"authd/internal/apiserver/servertest"
	"authd/internal/leader/webhook"
	"authd/keys"
	"authd/keys/keystest"
	"authd/zone"
)

// startSigningNode starts a real single-node cluster with one signing domain. It returns the node,
// a signer token and the node's TLS configuration. The key access log is written to disk.
func startSigningNode(b *testing.B) (n *cluster.Node, secret string, c *tls.Config) {
	b.Helper()
	must := func(err error) {
		b.Helper()
		if err != nil {
			b.Fatal(err)
		}
	}
	keks := keys.NewMemoryKEKs([32]byte{1})
	ca, err := cluster.NewCA(keks, "bench")
	must(err)
	caFile := filepath.Join(b.TempDir(), cluster.CAFileName)
	must(os.WriteFile(caFile, cluster.EncodeCA(ca), 0o600))
	config := cluster.Config{
		ID: "node-1", DataDir: b.TempDir(), Bind: "127.0.0.1:0", Advertise: "127.0.0.1:1",
		CAFile: caFile, KEKs: keks, ReadKEKFile: func() ([]byte, error) { return nil, os.ErrNotExist },
		KeySource: keystest.NewSource(), Logger: slog.New(slog.DiscardHandler), Now: time.Now, Random: rand.Reader,
	}
	must(cluster.Create(config, state.Settings{ClusterID: "bench", VerificationDisabled: true}, ca))
	n, err = cluster.Open(config)
	must(err)
	must(n.Start())
	c = &tls.Config{Certificates: []tls.Certificate{*n.Certificates.Current()}, RootCAs: x509.NewCertPool()}
	c.RootCAs.AppendCertsFromPEM(cluster.EncodeCA(ca))
	b.Cleanup(func() { n.Close(context.Background()) })
	ctx, cancel := context.WithTimeout(context.Background(), 20*time.Second)
	defer cancel()
	for n.Leader() == "" && ctx.Err() == nil {
		time.Sleep(10 * time.Millisecond)
	}
	domain := mustParseHost(b, "customer.example")
	apex := mustParseHost(b, "p-dns.example")
	id, err := n.Keyring.NewID()
	must(err)
	algorithms := []keys.Algorithm{keys.RSA}
	active, err := n.Keyring.GenerateKeys(ctx, fairqueue.Flow{Bucket: "acme"}, id, algorithms, false)
	must(err)
	secret = "authd_" + strings.Repeat("a", 43)
	for _, command := range []state.Command{
		platform.PutZone{Apex: apex, Contact: apex},
		platform.PutPool{
			ID: "default",
			Spec: platform.PoolSpec{
				SPF:            []string{"ip4:192.0.2.0/24"},
				SPFAll:         "~all",
				RotationPolicy: keys.DefaultPolicy(),
			},
		},
		accounts.AddTenant{ID: "acme", Name: "Acme"},
		state.AddDomain{
			ID:               id,
			Name:             domain,
			Mode:             zone.ModeCNAME,
			Tenant:           "acme",
			Pool:             "default",
			RegisteredDomain: domain,
			Keys:             active,
		},
		accounts.AddAccessToken{
			Token: accounts.AccessToken{
				ID:                        "mta",
				Hash:                      sha256.Sum256([]byte(secret)),
				Role:                      accounts.RoleSigner,
				SignerEnforcesFromDomains: true,
			},
		},
	} {
		results, _, err := n.Propose(ctx, cluster.Actor{ID: "bench"}, command)
		must(err)
		if results[0].Rejection != nil {
			b.Fatalf("Propose(%T) rejected: %v", command, results[0].Rejection)
		}
	}
	return n, secret, c
}

func mustParseHost(b *testing.B, text string) zone.Name {
	b.Helper()
	n, err := zone.ParseHost(text)
	if err != nil {
		b.Fatal(err)
	}
	return n
}

func newBenchHandler(b *testing.B) (h *apiserver.Handler, secret string, c *tls.Config) {
	b.Helper()
	n, secret, c := startSigningNode(b)
	return newHandlerForNode(b, n), secret, c
}

func newHandlerForNode(b *testing.B, n *cluster.Node) *apiserver.Handler {
	b.Helper()
	h, err := apiserver.New(apiserver.Config{
		Replica:      n,
		Members:      n.Members,
		Propagation:  n.ServingNodes,
		Certificates: n.Certificates,
		Snapshots:    n.Backups,
		KeyAccessLog: n.KeyAccessLog,
		Keyring:      n.Keyring,
		DigestSigner: stubDigestSigner{},
		Leader:       stubLeader{},
		Logger:       slog.New(slog.DiscardHandler),
		NodeID:       "node-1",
		Now:          time.Now,
		Catalog:      servertest.LoadCatalog(b),
		Webhooks:     apiserver.NewWebhooks(webhook.New(nil, time.Now), n.Keyring.DerivedKey, time.Now),
	})
	if err != nil {
		b.Fatal(err)
	}
	return h
}

type (
	stubDigestSigner struct{ apiserver.DigestSigner }
	stubLeader       struct{ apiserver.Leader }
)

// A discardResponseWriter is an [http.ResponseWriter] that keeps only the header and status.
type discardResponseWriter struct {
	header http.Header
	status int
}

func (w *discardResponseWriter) Header() http.Header         { return w.header }
func (w *discardResponseWriter) WriteHeader(status int)      { w.status = status }
func (w *discardResponseWriter) Write(p []byte) (int, error) { return len(p), nil }

// BenchmarkSignerRequest measures the handler of GET /v1/dkim/{domain} on a real node, including
// the key access log but not HTTP or TLS.
func BenchmarkSignerRequest(b *testing.B) {
	h, secret, _ := newBenchHandler(b)
	r, err := http.NewRequest("GET", benchKeyPath, nil)
	if err != nil {
		b.Fatal(err)
	}
	r.RemoteAddr = "192.0.2.7:1234"
	r.RequestURI = r.URL.Path
	r.Header.Set("X-Vault-Token", secret)
	b.ReportAllocs()
	before := cpuTime(b, syscall.RUSAGE_SELF)
	for b.Loop() {
		w := &discardResponseWriter{header: http.Header{}}
		h.ServeHTTP(w, r)
		if w.status != http.StatusOK {
			b.Fatalf("GET %s: status = %d, want 200", benchKeyPath, w.status)
		}
	}
	reportCPUTime(b, cpuTime(b, syscall.RUSAGE_SELF)-before)
}

// BenchmarkSignerRequestOverTLS measures GET /v1/dkim/{domain} over HTTP/1.1 and TLS 1.3 on
// loopback. A separate process keeps one request in flight on each of its persistent connections.
// Only the server's CPU time is counted.
func BenchmarkSignerRequestOverTLS(b *testing.B) {
	if target := os.Getenv(benchClientEnvVar); target != "" {
		runBenchClient(b, target)
		return
	}
	h, secret, c := newBenchHandler(b)
	benchmarkOverTLS(b, h, secret, c, requestPaths{benchKeyPath, 1})
}

// BenchmarkEmptyRequestOverTLS measures the baseline cost of net/http, TLS and the kernel. Its
// handler only writes a reply of the same size as a key document.
func BenchmarkEmptyRequestOverTLS(b *testing.B) {
	h, secret, c := newBenchHandler(b)
	r := httptest.NewRequest(http.MethodGet, benchKeyPath, nil)
	r.Header.Set("X-Vault-Token", secret)
	w := httptest.NewRecorder()
	h.ServeHTTP(w, r)
	text := w.Body.Bytes()
	benchmarkOverTLS(b, http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Content-Length", strconv.Itoa(len(text)))
		_, _ = w.Write(text)
	}), secret, c, requestPaths{benchKeyPath, 1})
}

const (
	benchClientEnvVar = "AUTHD_BENCH_ASK" // holds the address, number of requests, token and requestPaths
	benchKeyPath      = "/v1/dkim/customer.example"
)

// A requestPaths describes the paths that a benchmark requests.
type requestPaths struct {
	pattern string // each "#" stands for the same number
	count   int    // the numbers run from 0 to count-1
}

func (p requestPaths) random() string {
	return strings.ReplaceAll(p.pattern, "#", strconv.Itoa(mathrand.N(p.count)))
}

// benchmarkOverTLS serves h over TLS while a client process sends b.N requests.
func benchmarkOverTLS(b *testing.B, h http.Handler, secret string, c *tls.Config, paths requestPaths) {
	b.Helper()
	s, _ := listenTLS(b, h, c)
	client := exec.Command(os.Args[0], "-test.run=^$",
		"-test.bench=^BenchmarkSignerRequestOverTLS$", "-test.benchtime=1x", "-test.cpu=1")
	client.Env = append(os.Environ(),
		fmt.Sprintf("%s=%s %d %s %s %d", benchClientEnvVar, s.Addresses()[0], b.N, secret, paths.pattern, paths.count))
	client.Stderr = os.Stderr
	out, err := client.StdoutPipe()
	if err != nil {
		b.Fatal(err)
	}
	if err := client.Start(); err != nil {
		b.Fatal(err)
	}
	lines := bufio.NewScanner(out)
	for lines.Scan() && lines.Text() != "connected" {
	}
	b.ResetTimer()
	before := cpuTime(b, syscall.RUSAGE_SELF)
	for lines.Scan() && lines.Text() != "done" {
	}
	b.StopTimer()
	reportCPUTime(b, cpuTime(b, syscall.RUSAGE_SELF)-before)
	if _, err := io.Copy(io.Discard, out); err != nil {
		b.Fatal(err)
	}
	if err := client.Wait(); err != nil {
		b.Fatal(err)
	}
}

// runBenchClient runs in the client process and sends the requests that target describes.
func runBenchClient(b *testing.B, target string) {
	var address, secret string
	var n int
	var paths requestPaths
	if _, err := fmt.Sscan(target, &address, &n, &secret, &paths.pattern, &paths.count); err != nil {
		b.Fatal(err)
	}
	var conns [32]*tls.Conn
	var readers [len(conns)]*bufio.Reader
	send := func(i int) {
		request := []byte("GET " + paths.random() +
			" HTTP/1.1\r\nHost: node-1\r\nAuthorization: Bearer " + secret + "\r\n\r\n")
		if _, err := conns[i].Write(request); err != nil {
			b.Fatal(err)
		}
	}
	for i := range conns {
		conn, err := tls.Dial("tcp", address, &tls.Config{InsecureSkipVerify: true, NextProtos: []string{"http/1.1"}}) // loopback only
		if err != nil {
			b.Fatal(err)
		}
		defer conn.Close()
		conns[i], readers[i] = conn, bufio.NewReaderSize(conn, 16<<10)
		send(i)
		discardResponse(b, readers[i])
	}
	fmt.Println("\nconnected")
	for sent := range n {
		i := sent % len(conns)
		if sent >= len(conns) {
			discardResponse(b, readers[i])
		}
		send(i)
	}
	for i := range min(n, len(conns)) {
		discardResponse(b, readers[i])
	}
	fmt.Println("\ndone")
}

// reportCPUTime reports the CPU time per operation, which unlike wall time does not depend on the
// machine's load.
func reportCPUTime(b *testing.B, cost time.Duration) {
	b.ReportMetric(float64(cost.Nanoseconds())/1000/float64(b.N), "cpu-µs/op")
}

func cpuTime(b *testing.B, who int) time.Duration {
	var u syscall.Rusage
	if err := syscall.Getrusage(who, &u); err != nil {
		b.Fatal(err)
	}
	return time.Duration(u.Utime.Nano() + u.Stime.Nano())
}

func discardResponse(b *testing.B, r *bufio.Reader) {
	reply, err := http.ReadResponse(r, nil)
	if err != nil || reply.StatusCode != http.StatusOK {
		b.Fatalf("ReadResponse() = %+v, %v, want status 200", reply, err)
	}
	if _, err := io.Copy(io.Discard, reply.Body); err != nil {
		b.Fatal(err)
	}
}

func listenTLS(b *testing.B, h http.Handler, c *tls.Config) (*listen.Server, *x509.CertPool) {
	b.Helper()
	key, err := x509.MarshalPKCS8PrivateKey(c.Certificates[0].PrivateKey)
	if err != nil {
		b.Fatal(err)
	}
	dir := b.TempDir()
	for name, block := range map[string]*pem.Block{
		"cert": {Type: "CERTIFICATE", Bytes: c.Certificates[0].Certificate[0]},
		"key":  {Type: "PRIVATE KEY", Bytes: key},
	} {
		if err := os.WriteFile(filepath.Join(dir, name), pem.EncodeToMemory(block), 0o600); err != nil {
			b.Fatal(err)
		}
	}
	s, err := listen.Open(listen.Config{
		Addrs:    []netip.AddrPort{netip.MustParseAddrPort("127.0.0.1:0")},
		CertFile: filepath.Join(dir, "cert"),
		KeyFile:  filepath.Join(dir, "key"),
		Handler:  h,
		Logger:   slog.New(slog.DiscardHandler),
	})
	if err != nil {
		b.Fatal(err)
	}
	b.Cleanup(func() { s.Close(context.Background()) })
	return s, c.RootCAs
}
