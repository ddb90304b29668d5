package e2e_test

import (
	"bytes"
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"authd/api"
)

// TestNodeSigningCost measures a node that signs for mail servers that hold no keys. The node runs
// on the first CPU, and everything else on the second. The test reports the signature rate relative
// to bare RSA in Go, the latency at half that rate, and the DNS query rate with and without a full
// signing load.
//
//	AUTHD_SIGNING=10s taskset -c 1 go test ./internal/e2e -run NodeSigningCost -v
func TestNodeSigningCost(t *testing.T) {
	l := enterLab(t)
	if l == nil {
		return
	}
	duration, err := time.ParseDuration(os.Getenv("AUTHD_SIGNING"))
	if err != nil {
		duration = time.Second
	}
	s := newSignatureClient(l)
	dnsload := filepath.Join(l.dir, "dnsload")
	l.runProgram("gcc", "-O2", "-o", dnsload, "../../bench/dnsload.c", "-lpthread")
	queryFile := l.writeFile("questions", s.Selector+"._domainkey."+s.Domain+" TXT\n")
	measureQPS := func() (rate float64) {
		// dnsload gets priority over the signing clients, as if it ran on another machine.
		out := l.runProgram("nice", "-n", "-19", dnsload, "-p", fmt.Sprint(labDNSBasePort+1), "-d", queryFile, "-q", "256", "-c", "16", "-w", "0.5", "-l", fmt.Sprint(duration.Seconds()))
		if _, err := fmt.Sscanf(out, "qps=%f", &rate); err != nil {
			l.Fatalf("parsing dnsload output %q: %v", out, err)
		}
		return rate
	}

	const rounds = 5
	var signRatio, p50, p99, qpsRatio []float64
	for range rounds {
		bare := 1 / (bareRSASigningTime(l, 1000) / 1000).Seconds()
		maxRate := float64(len(s.runSigningLoad(duration, 0))) / duration.Seconds()
		took := s.runSigningLoad(duration, maxRate/2)
		slices.Sort(took)
		idle := measureQPS()
		var wg sync.WaitGroup
		wg.Go(func() { s.runSigningLoad(duration, 0) })
		busy := measureQPS()
		wg.Wait()
		signRatio = append(signRatio, maxRate/bare)
		p50 = append(p50, milliseconds(took[len(took)/2]))
		p99 = append(p99, milliseconds(took[len(took)*99/100]))
		qpsRatio = append(qpsRatio, busy/idle)
		l.Logf("%.0f signatures/s, %.2f of bare Go's %.0f; at half that rate: p50 %.2f ms, p99 %.2f ms; %.0f queries/s, and %.3f of that while signing",
			maxRate, signRatio[len(signRatio)-1], bare, p50[len(p50)-1], p99[len(p99)-1], idle, qpsRatio[len(qpsRatio)-1])
	}
	for _, samples := range [][]float64{signRatio, p50, p99, qpsRatio} {
		slices.Sort(samples)
	}
	l.Logf("medians: %.2f of bare Go's signature rate; p50 %.2f ms, p99 %.2f ms; %.3f of the query rate while signing", signRatio[rounds/2], p50[rounds/2], p99[rounds/2], qpsRatio[rounds/2])
	if qpsRatio[rounds-1] < 0.5 {
		// Use the best round, because other tests may compete for the CPU in any of them. The
		// target on an idle machine is 0.95.
		l.Errorf("query rate while signing = %.3f of the idle rate in the best round, want at least 0.5", qpsRatio[rounds-1])
	}
}

func milliseconds(d time.Duration) float64 { return d.Seconds() * 1000 }

// A signatureClient requests DKIM signatures from node 1.
type signatureClient struct {
	*cluster
	token                         string
	Domain, Selector, Fingerprint string
}

func newSignatureClient(l *lab) *signatureClient {
	l.Helper()
	s := &signatureClient{cluster: l.startAuthdDev(l.buildAuthd("")), Domain: "news.shop.example"}
	if out, err := s.runCLI(1, "domain", "add", s.Domain, "--tenant", "acme"); err != nil {
		l.Fatalf("authd domain add %s: %v\n%s", s.Domain, err, out)
	}
	s.waitForStandbyOf(s.Domain)
	var reply api.VaultSigningReply
	s.mustRequest(1, "GET", "/v1/dkim/"+s.Domain, nil, &reply)
	s.Selector = reply.Data.Selectors[0].Selector
	s.Fingerprint = reply.Data.Selectors[0].Fingerprint
	var created struct{ Secret string }
	s.mustRequest(1, "POST", "/v1/tokens", map[string]any{"scope": "signer", "key_location": "nodes", "enforces_from": true}, &created)
	s.token = created.Secret
	s.killNode(1)
	s.startProcess("node-1", exec.Command("taskset", "-c", "0", s.binary, "serve", "--config", filepath.Join(s.dir, "node-1.toml")))
	l.eventually(labStartTimeout, "node 1, pinned to CPU 0", s.requestSignature)
	return s
}

// runSigningLoad requests rate signatures per second for the given duration, and returns the
// latency of each. If rate is 0, it keeps eight requests in flight.
func (s *signatureClient) runSigningLoad(duration time.Duration, rate float64) (took []time.Duration) {
	s.Helper()
	const clients = 8
	var mu sync.Mutex // guards took and firstErr
	var wg sync.WaitGroup
	var firstErr error
	start := time.Now()
	for i := range clients {
		wg.Go(func() {
			for n := 0; time.Since(start) < duration; n++ {
				due := time.Now()
				if rate > 0 {
					due = start.Add(time.Duration(float64(n*clients+i) / rate * float64(time.Second)))
					time.Sleep(time.Until(due))
				}
				err := s.requestSignature()
				mu.Lock()
				took = append(took, time.Since(due))
				if firstErr == nil {
					firstErr = err
				}
				mu.Unlock()
			}
		})
	}
	wg.Wait()
	if firstErr != nil {
		s.Fatalf("requesting a signature: %v", firstErr)
	}
	return took
}

// requestSignature has node 1 sign one digest.
func (s *signatureClient) requestSignature() error {
	digest := sha256.Sum256([]byte(time.Now().String()))
	text, err := json.Marshal(map[string]any{"from": s.Domain, "domain": s.Domain, "fingerprint": s.Fingerprint, "digest": digest[:]})
	if err != nil {
		return err
	}
	r, err := http.NewRequest(http.MethodPost, s.apiURL(1)+"/v1/signatures", bytes.NewReader(text))
	if err != nil {
		return err
	}
	r.Header.Set("Authorization", "Bearer "+s.token)
	r.Header.Set("Content-Type", "application/json")
	resp, err := s.client.Do(r)
	if err != nil {
		return err
	}
	defer resp.Body.Close()
	body, err := io.ReadAll(resp.Body)
	if err == nil && (resp.StatusCode != http.StatusOK || !strings.Contains(string(body), "signature")) {
		err = fmt.Errorf("POST /v1/signatures = %s: %s, want 200 with a signature", resp.Status, body)
	}
	return err
}
