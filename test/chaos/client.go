//go:build linux

package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"net/http"
	"net/url"
	"strings"
	"time"

	"authd/api"
)

const (
	failureBackoff         = 50 * time.Millisecond
	idempotentRetryTimeout = 15 * time.Second // how long sendWithRetry keeps trying
)

// A workloadClient sends a sequence of random API requests, one at a time.
type workloadClient struct {
	workload          *workload
	id                int
	targetNodeIndex   int // the node that gets the next request
	lastResetTrialNum int // the trial in which targetNodeIndex was last reset
	numOps            int64
	random            *rand.Rand
}

func (c *workloadClient) run(ctx context.Context) {
	for {
		select {
		case <-c.workload.stop:
			return
		case <-time.After(c.workload.meanThinkTime/2 + time.Duration(c.random.Int64N(int64(c.workload.meanThinkTime)))):
		}
		c.resetNodeForTrial()
		c.workload.pauseMu.RLock()
		o := c.doRandomOperation(ctx)
		c.workload.pauseMu.RUnlock()
		if o != outcomeApplied {
			time.Sleep(failureBackoff)
		}
	}
}

// resetNodeForTrial points the client back at its initial node when a new trial has begun.
// Otherwise a rolling restart would leave all clients on one node, and a fault there would look
// like an outage of the whole cluster.
func (c *workloadClient) resetNodeForTrial() {
	c.workload.mu.Lock()
	current := c.workload.trialNum
	c.workload.mu.Unlock()
	if current != c.lastResetTrialNum {
		c.lastResetTrialNum, c.targetNodeIndex = current, c.id%len(c.workload.cluster.nodes)
	}
}

func (c *workloadClient) doRandomOperation(ctx context.Context) outcome {
	if c.id == waitServedClientID {
		return c.writeOwnRegister(ctx)
	}
	switch p := c.random.IntN(100); {
	case p < 45:
		return c.writeOwnRegister(ctx)
	case p < 70:
		return c.writeSharedRegister(ctx)
	case p < 85:
		return c.addOrDeleteContestedDomain(ctx)
	case p < 95:
		return c.addUniqueDomain(ctx)
	default:
		return c.rotateRandomDomain(ctx)
	}
}

// sendOnce sends one request and returns the response, the index of the node that it used, and the
// outcome. If that node is unreachable or unavailable, the client moves on to the next one.
func (c *workloadClient) sendOnce(ctx context.Context, method, path string,
	body any, idempotencyKey string) (*response, int, outcome) {
	node := c.targetNodeIndex
	header := map[string]string{}
	if idempotencyKey != "" {
		header["Idempotency-Key"] = idempotencyKey
	}
	r, err := c.workload.cluster.request(ctx, c.workload.cluster.nodes[node], method, path, body, header)
	if err != nil {
		c.targetNodeIndex = (c.targetNodeIndex + 1) % len(c.workload.cluster.nodes)
		if dial := (*net.OpError)(nil); errors.As(err, &dial) && dial.Op == "dial" {
			return nil, node, outcomeNotApplied
		}
		return nil, node, outcomeUnknown
	}
	// The node has no leader, is fenced, is stopping, or is on the other side of a restore.
	if r.status == http.StatusServiceUnavailable || r.status == http.StatusUnauthorized {
		c.targetNodeIndex = (c.targetNodeIndex + 1) % len(c.workload.cluster.nodes)
	}
	return r, node, writeOutcome(r)
}

// writeOutcome returns the outcome of a write, given its response.
func writeOutcome(r *response) outcome {
	var problem struct {
		Code string `json:"code"`
	}
	_ = json.Unmarshal(r.body, &problem) // without a problem document, the status decides
	switch {
	case r.status/100 == 2, problem.Code == "propagation_timeout":
		return outcomeApplied
	case problem.Code == "outcome_unknown", r.status == http.StatusInternalServerError, r.status == http.StatusGatewayTimeout:
		return outcomeUnknown
	}
	return outcomeNotApplied
}

// sendWithRetry repeats a request with an Idempotency-Key until its outcome is known or
// idempotentRetryTimeout expires.
func (c *workloadClient) sendWithRetry(ctx context.Context,
	method, path string, body any) (r *response, node int, o outcome) {
	key := fmt.Sprintf("chaos-%d-%d-%d", c.workload.seed, c.id, c.workload.uniqueValueCounter.Add(1))
	maybeApplied := false
	for deadline := time.Now().Add(idempotentRetryTimeout); ; {
		r, node, o = c.sendOnce(ctx, method, path, body, key)
		switch {
		case o == outcomeApplied:
			return r, node, o
		case o == outcomeUnknown:
			maybeApplied = true
		case r != nil && r.status/100 == 4 &&
			r.status != http.StatusTooManyRequests && r.status != http.StatusUnauthorized:
			return r, node, o // the state machine rejected it
		case !maybeApplied:
			return r, node, o
		}
		if time.Now().After(deadline) || ctx.Err() != nil {
			return r, node, outcomeUnknown
		}
		c.targetNodeIndex = (c.targetNodeIndex + 1) % len(c.workload.cluster.nodes)
		time.Sleep(failureBackoff)
	}
}

// writeOwnRegister increments a register that only this client writes. After a write with an
// unknown outcome, it stops using that register, so that the value can never decrease.
func (c *workloadClient) writeOwnRegister(ctx context.Context) outcome {
	c.workload.mu.Lock()
	registers := c.workload.writableRegisters[c.id]
	c.workload.mu.Unlock()
	if len(registers) == 0 {
		if err := c.workload.addRegister(ctx, c.id); err != nil {
			return outcomeNotApplied
		}
		return outcomeApplied
	}
	k := c.random.IntN(len(registers))
	r := registers[k]
	number := r.maxValueSent.Load() + 1
	r.maxValueSent.Store(number)
	path := recordsPath(r.domain)
	idempotent := c.random.IntN(3) == 0
	if c.id == waitServedClientID {
		path += "?wait=propagated"
	}
	start := time.Now()
	var reply *response
	var node int
	var o outcome
	if idempotent {
		reply, node, o = c.sendWithRetry(ctx, http.MethodPatch, path, recordBody(r.label, registerValue(number)))
	} else {
		reply, node, o = c.sendOnce(ctx, http.MethodPatch, path, recordBody(r.label, registerValue(number)), "")
	}
	c.workload.history.Load().record(operation{
		client:  c.id,
		key:     r.name(),
		kind:    opPut,
		value:   registerValue(number),
		start:   start,
		end:     time.Now(),
		outcome: o,
	})
	switch o {
	case outcomeApplied:
		storeMax(&r.maxValueAcked, number)
		storeMax(&r.maxSeenByNode[node], number)
		if c.id == waitServedClientID {
			if reply.status == http.StatusOK {
				storeMax(&r.maxServedByAllNodes, number)
			}
		} else {
			c.workload.observeAck(start)
		}
	case outcomeUnknown:
		c.workload.mu.Lock()
		c.workload.writableRegisters[c.id] = append(registers[:k:k], registers[k+1:]...)
		c.workload.mu.Unlock()
	}
	return o
}

// writeSharedRegister writes a register that all clients share, and then reads one from the same
// node. A node that has acknowledged a write has applied all writes acknowledged earlier, so the
// read is linearizable if it counts as having started with the write.
func (c *workloadClient) writeSharedRegister(ctx context.Context) outcome {
	domain, label := c.randomSharedRegister()
	c.numOps++
	v := fmt.Sprintf("v%d-%d", c.id, c.workload.uniqueValueCounter.Add(1))
	start := time.Now()
	_, node, o := c.sendOnce(ctx, http.MethodPatch, recordsPath(domain), recordBody(label, v), "")
	c.workload.history.Load().record(operation{
		client:  c.id,
		key:     label + "." + domain,
		kind:    opPut,
		value:   v,
		start:   start,
		end:     time.Now(),
		outcome: o,
	})
	if o != outcomeApplied {
		return o
	}
	c.workload.observeAck(start)
	domain, label = c.randomSharedRegister()
	if got, err := c.workload.cluster.getTXTRecord(ctx, c.workload.cluster.nodes[node], domain, label); err == nil {
		c.workload.history.Load().record(operation{
			client: c.id,
			key:    label + "." + domain,
			kind:   opGet,
			value:  got,
			start:  start,
			end:    time.Now(),
		})
	}
	return outcomeApplied
}

func (c *workloadClient) randomSharedRegister() (domain, label string) {
	return delegatedDomainName(c.random.IntN(numDelegatedDomains)), fmt.Sprintf("s%d",
		c.random.IntN(sharedRegistersPerDomain))
}

// getTXTRecord returns the value of a TXT record from n's API, or "" if there is no such record.
func (tc *testCluster) getTXTRecord(ctx context.Context, n *node, domain, label string) (string, error) {
	r, err := tc.request(ctx, n, http.MethodGet, "/v1/records/"+domain, nil, nil)
	if err != nil {
		return "", err
	}
	var list struct {
		Items []struct {
			Name   string   `json:"name"`
			Type   string   `json:"type"`
			Values []string `json:"values"`
		} `json:"items"`
	}
	if r.status != http.StatusOK {
		return "", fmt.Errorf("%d: %s", r.status, r.body)
	}
	if err := json.Unmarshal(r.body, &list); err != nil {
		return "", err
	}
	for _, item := range list.Items {
		if item.Name == label && item.Type == "TXT" && len(item.Values) == 1 {
			return strings.Trim(item.Values[0], `"`), nil
		}
	}
	return "", nil
}

// getDomainID returns the ID of the named domain from n's API, or "" if there is no such domain.
func (tc *testCluster) getDomainID(ctx context.Context, n *node, name string) (string, error) {
	r, err := tc.request(ctx, n, http.MethodGet, "/v1/domains/"+name, nil, nil)
	if err != nil {
		return "", err
	}
	switch r.status {
	case http.StatusNotFound:
		return "", nil
	case http.StatusOK:
		return parseDomainID(r), nil
	}
	return "", fmt.Errorf("%d: %s", r.status, r.body)
}

func (tc *testCluster) getDomainIDWithRetry(ctx context.Context, n *node, name string) (string, error) {
	return retryRead(ctx, "the domain "+name, func() (string, error) { return tc.getDomainID(ctx, n, name) })
}

// hasAppliedDomain reports whether n's own copy of the state has the named domain. It needs no quorum.
// Without one, a node answers 503 instead of 404, because another node may have the domain.
func (tc *testCluster) hasAppliedDomain(ctx context.Context, n *node, name string) (bool, error) {
	return retryRead(ctx, "the domain "+name, func() (bool, error) {
		id, err := tc.getDomainID(ctx, n, name)
		if err != nil && strings.Contains(err.Error(), "In its copy: ") {
			return false, nil
		}
		return id != "", err
	})
}

func parseDomainID(r *response) string {
	var d struct {
		ID string `json:"id"`
	}
	_ = json.Unmarshal(r.body, &d) // a missing ID fails a later comparison
	return d.ID
}

// addOrDeleteContestedDomain picks a domain name that all clients compete for. It adds the domain
// if it does not exist, and deletes it otherwise.
func (c *workloadClient) addOrDeleteContestedDomain(ctx context.Context) outcome {
	name := contestedDomainName(c.random.IntN(numContestedNames))
	id, err := c.workload.cluster.getDomainID(ctx, c.workload.cluster.nodes[c.targetNodeIndex], name)
	if err != nil {
		c.targetNodeIndex = (c.targetNodeIndex + 1) % len(c.workload.cluster.nodes)
		return outcomeNotApplied
	}
	start := time.Now()
	var r *response
	var o outcome
	op := operation{client: c.id, key: name, kind: opAddDomain}
	var node int
	if id == "" {
		r, node, o = c.sendOnce(ctx, http.MethodPost, "/v1/domains",
			map[string]any{"tenant": "acme", "from": name, "mode": api.ModeCNAME}, "")
		switch {
		case o == outcomeApplied:
			op.value = parseDomainID(r)
		case r != nil && r.status == http.StatusGone:
			// The domain was added, but another client deleted it before the response was built.
			o = outcomeUnknown
		}
	} else {
		op.kind, op.value = opDeleteDomain, id
		_, node, o = c.sendOnce(ctx, http.MethodPost,
			"/v1/domains/"+id+"/purge?reason="+url.QueryEscape("the load drops it"), nil, "")
	}
	op.start = start
	op.end = time.Now()
	op.outcome = o
	c.workload.history.Load().record(op)
	if o != outcomeApplied {
		// A rejection is not a failure, because the preceding read may have been stale.
		if o == outcomeNotApplied && r != nil && r.status/100 == 4 {
			return outcomeApplied
		}
		return o
	}
	c.workload.observeAck(start)
	name = contestedDomainName(c.random.IntN(numContestedNames))
	if got, err := c.workload.cluster.getDomainID(ctx, c.workload.cluster.nodes[node], name); err == nil {
		c.workload.history.Load().record(operation{
			client: c.id,
			key:    name,
			kind:   opGet,
			value:  got,
			start:  start,
			end:    time.Now(),
		})
	}
	return outcomeApplied
}

// addUniqueDomain adds a domain with a new name. The domain is never deleted.
func (c *workloadClient) addUniqueDomain(ctx context.Context) outcome {
	name := fmt.Sprintf("u%d-%d.claims.test", c.id, c.workload.uniqueValueCounter.Add(1))
	start := time.Now()
	r, _, o := c.sendWithRetry(ctx, http.MethodPost, "/v1/domains",
		map[string]any{"tenant": "acme", "from": name, "mode": api.ModeCNAME})
	op := operation{client: c.id, key: name, kind: opAddDomain, start: start, end: time.Now(), outcome: o}
	if o == outcomeApplied {
		op.value = parseDomainID(r)
		c.workload.observeAck(start)
		c.workload.mu.Lock()
		c.workload.addedDomains = append(c.workload.addedDomains,
			addedDomain{name, op.value, packTXTQuery("k1." + op.value + ".dkim.p-dns.test")})
		c.workload.mu.Unlock()
	}
	c.workload.history.Load().record(op)
	return o
}

// rotateRandomDomain requests an emergency key rotation for one of the delegated domains.
func (c *workloadClient) rotateRandomDomain(ctx context.Context) outcome {
	start := time.Now()
	request := api.StartEmergencyRequest{Reason: "chaos"}
	request.Domains = []string{delegatedDomainName(c.random.IntN(numDelegatedDomains))}
	_, _, o := c.sendOnce(ctx, http.MethodPost, "/v1/rotations/emergency", request, "")
	if o == outcomeApplied {
		c.workload.observeAck(start)
	}
	return o
}
