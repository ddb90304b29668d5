//go:build linux

package main

import (
	"context"
	"fmt"
	"math/rand/v2"
	"net/http"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"authd/api"
)

// The workload writes records in a few delegated domains, adds and deletes domains whose names the
// clients compete for, and adds domains with unique names.
const (
	numClients               = 9
	waitServedClientID       = 0 // the client that writes with ?wait=propagated
	numDelegatedDomains      = 6
	sharedRegistersPerDomain = 3
	numContestedNames        = 6
)

func delegatedDomainName(i int) string { return fmt.Sprintf("d%d.chaos.test", i) }
func contestedDomainName(i int) string { return fmt.Sprintf("c%d.contested.test", i) }

// An addedDomain is a domain whose creation was acknowledged, so all nodes must keep serving it.
type addedDomain struct {
	name, id string
	query    []byte
}

// A workload is a set of concurrent API clients, together with the record of their writes.
type workload struct {
	cluster *testCluster
	seed    uint64

	meanThinkTime  time.Duration // between two operations of a client
	retiredKeyName string        // owner name of the retired key of retiredKeyDomain
	// mayHaveForked is set once a disk has been rolled back or the cluster recovered. Acknowledged
	// writes may then be set aside, so that answers can go back in time.
	mayHaveForked atomic.Bool

	history            atomic.Pointer[history]
	pauseMu            sync.RWMutex // clients hold a read lock during each operation
	stop               chan struct{}
	wg                 sync.WaitGroup
	uniqueValueCounter atomic.Int64

	mu                sync.Mutex // guards the following fields
	allRegisters      []*txtRegister
	writableRegisters [numClients][]*txtRegister
	addedDomains      []addedDomain
	trialNum          int       // number of the current trial
	lastAckAt         time.Time // when a write was last acknowledged
	maxWriteGap       time.Duration
	faultAt           time.Time // when the fault was injected
	// writeRecoveryTime is the time from the fault until the first acknowledgment of a write that
	// began after it, or 0 if there has been none.
	writeRecoveryTime time.Duration
}

// noVerificationSettings are cluster settings that turn off DNS checks, so that all customers'
// records count as present.
var noVerificationSettings = map[string]any{"verification_disabled": true, "brand_label": "k"}

// setUp creates the zone, tenant, domains and registers that the workload uses.
func (w *workload) setUp(ctx context.Context) error {
	n := w.cluster.nodes[0]
	steps := []struct {
		method, path string
		body         any
	}{
		{"PATCH", "/v1/settings", noVerificationSettings},
		{"PATCH", "/v1/nameservers/ns1?force=true", map[string]any{"addresses": []string{"192.0.2.53"}}},
		{"PATCH", "/v1/nameservers/ns2?force=true", map[string]any{"addresses": []string{"198.51.100.53"}}},
		{"PATCH", "/v1/zones/p-dns.test", map[string]any{}},
		{"PATCH", "/v1/pools/default", map[string]any{
			"spf": []string{"ip4:192.0.2.0/24"}, "spf_all": "~all",
			"mx":       []string{"10 mx1.p-dns.test."},
			"tracking": []string{"192.0.2.80"},
		}},
		{"POST", "/v1/tenants", map[string]any{"id": "acme", "name": "Acme"}},
	}
	for i := range numDelegatedDomains {
		steps = append(steps, struct {
			method, path string
			body         any
		}{"POST", "/v1/domains?wait=propagated",
			map[string]any{"tenant": "acme", "from": delegatedDomainName(i), "mode": api.ModeDelegated}})
	}
	for _, s := range steps {
		if err := w.cluster.retryRequest(ctx, n, s.method, s.path, s.body, nil); err != nil {
			return err
		}
	}
	for c := range numClients {
		for range 2 {
			err := waitFor(ctx, recoveryTimeout, "a register", func() error { return w.addRegister(ctx, c) })
			if err != nil {
				return err
			}
		}
	}
	return w.retireKey(ctx)
}

// addRegister creates a register for a client and waits until all nodes serve it.
func (w *workload) addRegister(ctx context.Context, client int) error {
	k := w.uniqueValueCounter.Add(1)
	r := &txtRegister{domain: delegatedDomainName(int(k) % numDelegatedDomains), label: fmt.Sprintf("r%d", k)}
	r.packedQuery = packTXTQuery(r.name())
	r.maxValueSent.Store(1)
	r.maxValueAcked.Store(1)
	path := recordsPath(r.domain) + "?wait=propagated"
	body, start := recordBody(r.label, registerValue(1)), time.Now()
	// The key keeps an attempt that a stalled node carries out later from resetting the register.
	header := map[string]string{"Idempotency-Key": "chaos-" + r.label}
	for _, n := range w.cluster.nodes { // try each node until one accepts the write
		got, err := w.cluster.request(ctx, n, http.MethodPatch, path, body, header)
		if err == nil && got.status == http.StatusOK {
			r.maxServedByAllNodes.Store(1)
			w.history.Load().record(operation{
				client: client,
				key:    r.name(),
				kind:   opPut,
				value:  registerValue(1),
				start:  start,
				end:    time.Now(),
			})
			w.mu.Lock()
			r.isInitial = w.trialNum == 0
			w.allRegisters = append(w.allRegisters, r)
			w.writableRegisters[client] = append(w.writableRegisters[client], r)
			w.mu.Unlock()
			return nil
		}
	}
	return fmt.Errorf("add record %s: no node accepted the write", r.name())
}

func recordsPath(domain string) string { return "/v1/records/" + domain }

// recordBody returns a request body that sets the TXT record at label to value.
func recordBody(label, value string) map[string]any {
	return map[string]any{
		"items": []map[string]any{{"name": label, "type": "TXT", "ttl": 60, "values": []string{value}}},
	}
}

// registers returns all registers, including those that are no longer written.
func (w *workload) registers() []*txtRegister {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.allRegisters[:len(w.allRegisters):len(w.allRegisters)]
}

// domains returns the unique domains whose creation has been acknowledged.
func (w *workload) domains() []addedDomain {
	w.mu.Lock()
	defer w.mu.Unlock()
	return slices.Clip(w.addedDomains)
}

func (w *workload) startClients(ctx context.Context) {
	w.stop = make(chan struct{})
	for i := range numClients {
		c := &workloadClient{
			workload:        w,
			id:              i,
			targetNodeIndex: i % len(w.cluster.nodes),
			random:          rand.New(rand.NewPCG(w.seed, uint64(i))),
		}
		w.wg.Go(func() { c.run(ctx) })
	}
}

func (w *workload) stopClients() {
	close(w.stop)
	w.wg.Wait()
}

// observeAck updates the write gap and recovery time for an acknowledged write that began at start.
func (w *workload) observeAck(start time.Time) {
	now := time.Now()
	w.mu.Lock()
	defer w.mu.Unlock()
	if !w.lastAckAt.IsZero() {
		w.maxWriteGap = max(w.maxWriteGap, now.Sub(w.lastAckAt))
	}
	w.lastAckAt = now
	if !w.faultAt.IsZero() && w.writeRecoveryTime == 0 && start.After(w.faultAt) {
		w.writeRecoveryTime = now.Sub(w.faultAt)
	}
}

// beginTrial resets the measurements for a new trial.
func (w *workload) beginTrial() {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.trialNum++
	w.lastAckAt = time.Time{}
	w.maxWriteGap = 0
	w.faultAt = time.Time{}
	w.writeRecoveryTime = 0
}

func (w *workload) markFaultStart() {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.faultAt = time.Now()
	w.writeRecoveryTime = 0
	w.maxWriteGap = 0
	w.lastAckAt = time.Now()
}

// maxWriteGapAndRecovery returns the longest interval between acknowledged writes since the fault,
// and the time from the fault to the first acknowledgment of a write that began after it.
func (w *workload) maxWriteGapAndRecovery() (maxWriteGap, writeRecovery time.Duration) {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.maxWriteGap, w.writeRecoveryTime
}
