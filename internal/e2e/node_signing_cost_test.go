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
)

// TestWhatSignaturesOfANodeCost has a node sign for mail servers without keys. The node has the first processor, and all others have the second. It
// compares how many signatures a second it makes with what Go's bare signature allows. At half of that, it says how long they take. And it
// compares how many questions the node answers beside as many signatures as possible, and without them.
//
//	AUTHD_SIGNING=10s taskset -c 1 go test ./internal/e2e -run WhatSignaturesOfANodeCost -v
func TestWhatSignaturesOfANodeCost(t *testing.T) {
	l := enterLab(t)
	if l == nil {
		return
	}
	long, err := time.ParseDuration(os.Getenv("AUTHD_SIGNING"))
	if err != nil {
		long = time.Second
	}
	s := newNodeSigner(l)
	load := filepath.Join(l.dir, "dnsload")
	l.run("gcc", "-O2", "-o", load, "../../bench/dnsload.c", "-lpthread")
	questions := l.write("questions", s.Selector+"._domainkey."+s.Domain+" TXT\n")
	ask := func() (rate float64) { // before those who want signatures, as if they were elsewhere
		out := l.run("nice", "-n", "-19", load, "-p", fmt.Sprint(labDNSPort+1), "-d", questions, "-q", "256", "-c", "16", "-w", "0.5", "-l", fmt.Sprint(long.Seconds()))
		if _, err := fmt.Sscanf(out, "qps=%f", &rate); err != nil {
			l.Fatal(out, err)
		}
		return rate
	}

	const rounds = 5
	var share, p50, p99, beside []float64
	for range rounds {
		bare := 1 / (bareSignatures(l, 1000) / 1000).Seconds()
		most := float64(len(s.asks(long, 0))) / long.Seconds()
		took := s.asks(long, most/2)
		slices.Sort(took)
		idle := ask()
		var asking sync.WaitGroup
		asking.Go(func() { s.asks(long, 0) })
		busy := ask()
		asking.Wait()
		share, p50, p99 = append(share, most/bare), append(p50, ms(took[len(took)/2])), append(p99, ms(took[len(took)*99/100]))
		beside = append(beside, busy/idle)
		l.Logf("%.0f signatures a second, %.2f of the %.0f that Go makes. At half of that: p50 %.2f ms, p99 %.2f ms. Answers: %.0f a second, and %.3f of it beside signatures",
			most, share[len(share)-1], bare, p50[len(p50)-1], p99[len(p99)-1], idle, beside[len(beside)-1])
	}
	for _, all := range [][]float64{share, p50, p99, beside} {
		slices.Sort(all)
	}
	l.Logf("medians: %.2f of Go's signatures; p50 %.2f ms, p99 %.2f ms; %.3f of the answers", share[rounds/2], p50[rounds/2], p99[rounds/2], beside[rounds/2])
	if beside[rounds-1] < 0.5 { // the best round: other tests may have the processor in any. The aim is 0.95, on a quiet machine
		l.Error("signatures take the time of answers")
	}
}

func ms(d time.Duration) float64 { return d.Seconds() * 1000 }

// nodeSigner asks the first node for signatures.
type nodeSigner struct {
	*cluster
	token            string
	Domain, Selector string
}

func newNodeSigner(l *lab) *nodeSigner {
	l.Helper()
	s := &nodeSigner{cluster: l.startDev(l.build("")), Domain: "news.shop.example"}
	if out, err := s.cli(1, "add", s.Domain, "--tenant", "shop"); err != nil {
		l.Fatal(out)
	}
	var d domainReply
	l.eventually(labSettle, "a key that signs", func() error {
		s.call(1, "GET", "/v1/domains/"+s.Domain, nil, &d)
		for _, k := range d.Keys {
			if k.Stage == "active" && k.Algorithm == "rsa2048" {
				s.Selector = k.Selector
				return nil
			}
		}
		return fmt.Errorf("%+v", d.Keys)
	})
	var made struct{ Token string }
	s.call(1, "POST", "/v1/tokens", map[string]any{"scope": "signer", "keys": "nodes", "checks_from": true}, &made)
	s.token = made.Token
	s.kill(1)
	s.start("node-1", exec.Command("taskset", "-c", "0", s.binary, "serve", "--config", filepath.Join(s.dir, "node-1.toml")))
	l.eventually(labStart, "the node with a processor of its own", s.ask)
	return s
}

// asks asks at a rate, in signatures a second, and says how long each took. At rate 0, eight are always on their way.
func (s *nodeSigner) asks(long time.Duration, rate float64) (took []time.Duration) {
	s.Helper()
	const clients = 8
	var mu sync.Mutex // guards took and failed
	var all sync.WaitGroup
	var failed error
	began := time.Now()
	for i := range clients {
		all.Go(func() {
			for n := 0; time.Since(began) < long; n++ {
				due := time.Now()
				if rate > 0 {
					due = began.Add(time.Duration(float64(n*clients+i) / rate * float64(time.Second)))
					time.Sleep(time.Until(due))
				}
				err := s.ask()
				mu.Lock()
				if took = append(took, time.Since(due)); failed == nil {
					failed = err
				}
				mu.Unlock()
			}
		})
	}
	all.Wait()
	if failed != nil {
		s.Fatal(failed)
	}
	return took
}

// ask has one message signed.
func (s *nodeSigner) ask() error {
	digest := sha256.Sum256([]byte(time.Now().String()))
	text, err := json.Marshal(map[string]any{"from": s.Domain, "domain": s.Domain, "selector": s.Selector, "digest": digest[:]})
	if err != nil {
		return err
	}
	r, err := http.NewRequest(http.MethodPost, s.apiURL(1)+"/v1/signatures", bytes.NewReader(text))
	if err != nil {
		return err
	}
	r.Header.Set("Authorization", "Bearer "+s.token)
	r.Header.Set("Content-Type", "application/json")
	got, err := s.client.Do(r)
	if err != nil {
		return err
	}
	defer got.Body.Close()
	said, err := io.ReadAll(got.Body)
	if err == nil && (got.StatusCode != http.StatusOK || !strings.Contains(string(said), "signature")) {
		err = fmt.Errorf("%s: %s", got.Status, said)
	}
	return err
}
