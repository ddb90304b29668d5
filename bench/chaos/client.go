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
)

const (
	meanThinkTime          = 20 * time.Millisecond
	failureBackoff         = 50 * time.Millisecond
	idempotentRetryTimeout = 15 * time.Second // with an Idempotency-Key
)

// client makes one request after the other.
type client struct {
	workload  *workload
	id        int
	nodeIndex int // the next request goes there
	lastTrial int // the run that it last came home for
	count     int64
	random    *rand.Rand
}

func (c *client) run(ctx context.Context) {
	for {
		select {
		case <-c.workload.stop:
			return
		case <-time.After(meanThinkTime/2 + time.Duration(c.random.Int64N(int64(meanThinkTime)))):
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

// home goes back, for a new run, to the node that this client began at. After a rolling
// restart all would be at one node, and its fault would seem to be everybody's.
func (c *client) resetNodeForTrial() {
	c.workload.mu.Lock()
	current := c.workload.trialNum
	c.workload.mu.Unlock()
	if current != c.lastTrial {
		c.lastTrial, c.nodeIndex = current, c.id%numNodes
	}
}

// one does one operation.
func (c *client) doRandomOperation(ctx context.Context) outcome {
	if c.id == waitServedClient {
		return c.writeOwnRegister(ctx)
	}
	switch p := c.random.IntN(100); {
	case p < 45:
		return c.writeOwnRegister(ctx)
	case p < 70:
		return c.writeSharedRegister(ctx)
	case p < 85:
		return c.toggleContestedDomain(ctx)
	case p < 95:
		return c.addUniqueDomain(ctx)
	default:
		return c.rotateRandomDomain(ctx)
	}
}

// try makes one request and says what became of it. Where the node cannot be
// reached, or does not serve, the next request goes to another.
func (c *client) sendOnce(ctx context.Context, method, path string, body any, idempotencyKey string) (*response, int, outcome) {
	node := c.nodeIndex
	header := map[string]string{}
	if idempotencyKey != "" {
		header["Idempotency-Key"] = idempotencyKey
	}
	r, err := c.workload.cluster.request(ctx, c.workload.cluster.nodes[node], method, path, body, header)
	if err != nil {
		c.nodeIndex = (c.nodeIndex + 1) % numNodes
		if dial := (*net.OpError)(nil); errors.As(err, &dial) && dial.Op == "dial" {
			return nil, node, outcomeNotApplied
		}
		return nil, node, outcomeUnknown
	}
	if r.status == http.StatusServiceUnavailable {
		c.nodeIndex = (c.nodeIndex + 1) % numNodes // it says so: no leader, fenced off, stopped
	}
	return r, node, classifyResponse(r)
}

// judge sorts replies to writes.
func classifyResponse(r *response) outcome {
	var problem struct {
		Code string `json:"code"`
	}
	_ = json.Unmarshal(r.body, &problem) // no problem document: the status says enough
	switch {
	case r.status/100 == 2, problem.Code == "not_served_yet":
		return outcomeApplied
	case problem.Code == "outcome_unknown", r.status == http.StatusInternalServerError, r.status == http.StatusGatewayTimeout:
		return outcomeUnknown
	}
	return outcomeNotApplied
}

// firmly repeats a request with an Idempotency-Key until its outcome is known.
func (c *client) sendWithRetry(ctx context.Context, method, path string, body any) (r *response, node int, o outcome) {
	key := fmt.Sprintf("chaos-%d-%d-%d", c.workload.seed, c.id, c.workload.serial.Add(1))
	maybeApplied := false
	for deadline := time.Now().Add(idempotentRetryTimeout); ; {
		r, node, o = c.sendOnce(ctx, method, path, body, key)
		switch {
		case o == outcomeApplied:
			return r, node, o
		case o == outcomeUnknown:
			maybeApplied = true
		case r != nil && r.status/100 == 4 && r.status != http.StatusTooManyRequests:
			return r, node, o // decided, by the machine
		case !maybeApplied:
			return r, node, o
		}
		if time.Now().After(deadline) || ctx.Err() != nil {
			return r, node, outcomeUnknown
		}
		c.nodeIndex = (c.nodeIndex + 1) % numNodes
		time.Sleep(failureBackoff)
	}
}

// writeOwn raises a register of this client's own. One whose write has an
// unknown outcome is left alone, so that it can only go up.
func (c *client) writeOwnRegister(ctx context.Context) outcome {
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
	number := r.maxSent.Load() + 1
	r.maxSent.Store(number)
	path, idempotent := recordPath(r.domain, r.label), c.random.IntN(3) == 0
	if c.id == waitServedClient {
		path += "?wait=served"
	}
	start := time.Now()
	var reply *response
	var node int
	var o outcome
	if idempotent {
		reply, node, o = c.sendWithRetry(ctx, http.MethodPut, path, recordBody(number))
	} else {
		reply, node, o = c.sendOnce(ctx, http.MethodPut, path, recordBody(number), "")
	}
	c.workload.history.Load().record(operation{client: c.id, key: r.name(), kind: opPut, value: registerValue(number), start: start, end: time.Now(), outcome: o})
	switch o {
	case outcomeApplied:
		storeMax(&r.maxAcked, number)
		if !c.workload.cluster.nodes[node].reloading.Load() {
			storeMax(&r.maxSeen[node], number)
		}
		if c.id == waitServedClient {
			if reply.status == http.StatusOK {
				storeMax(&r.maxServed, number)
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

// writeShared writes a register that all clients write, and then reads another at
// the same node. A node that has answered a write has applied all that was
// acknowledged before it, so the read is as good as one at the leader, at a
// moment since the write began.
func (c *client) writeSharedRegister(ctx context.Context) outcome {
	domain, label := c.randomSharedRegister()
	c.count++
	v := fmt.Sprintf("v%d-%d", c.id, c.workload.serial.Add(1))
	start := time.Now()
	_, node, o := c.sendOnce(ctx, http.MethodPut, recordPath(domain, label), map[string]any{"ttl": 60, "values": []string{v}}, "")
	c.workload.history.Load().record(operation{client: c.id, key: label + "." + domain, kind: opPut, value: v, start: start, end: time.Now(), outcome: o})
	if o != outcomeApplied {
		return o
	}
	c.workload.observeAck(start)
	domain, label = c.randomSharedRegister()
	if got, err := c.workload.cluster.getTXTRecord(ctx, c.workload.cluster.nodes[node], domain, label); err == nil {
		c.workload.history.Load().record(operation{client: c.id, key: label + "." + domain, kind: opGet, value: got, start: start, end: time.Now()})
	}
	return outcomeApplied
}

func (c *client) randomSharedRegister() (domain, label string) {
	return delegatedName(c.random.IntN(numDelegatedDomains)), fmt.Sprintf("s%d", c.random.IntN(sharedRegistersPerDomain))
}

// record reads a TXT record at a node; empty where there is none.
func (tc *testCluster) getTXTRecord(ctx context.Context, n *node, domain, label string) (string, error) {
	r, err := tc.request(ctx, n, http.MethodGet, "/v1/domains/"+domain+"/records", nil, nil)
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

// idOf is the ID of the domain to a name at a node; empty where there is none.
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

func parseDomainID(r *response) string {
	var d struct {
		ID string `json:"id"`
	}
	_ = json.Unmarshal(r.body, &d) // no ID: what compares it says so
	return d.ID
}

// contest claims a name that others claim too, or drops it where it is claimed.
func (c *client) toggleContestedDomain(ctx context.Context) outcome {
	name := contestedName(c.random.IntN(numContestedNames))
	id, err := c.workload.cluster.getDomainID(ctx, c.workload.cluster.nodes[c.nodeIndex], name)
	if err != nil {
		c.nodeIndex = (c.nodeIndex + 1) % numNodes
		return outcomeNotApplied
	}
	start := time.Now()
	var r *response
	var o outcome
	op := operation{client: c.id, key: name, kind: opAddDomain}
	var node int
	if id == "" {
		r, node, o = c.sendOnce(ctx, http.MethodPost, "/v1/domains", map[string]any{"tenant": "acme", "domain": name, "mode": "cname"}, "")
		switch {
		case o == outcomeApplied:
			op.value = parseDomainID(r)
		case r != nil && r.status == http.StatusGone:
			// It was made, and dropped by another before the reply was put together.
			o = outcomeUnknown
		}
	} else {
		op.kind, op.value = opDeleteDomain, id
		_, node, o = c.sendOnce(ctx, http.MethodDelete, "/v1/domains/"+id+"?now=true&removes=1000000&reason="+url.QueryEscape("the load drops it"), nil, "")
	}
	op.start, op.end, op.outcome = start, time.Now(), o
	c.workload.history.Load().record(op)
	if o != outcomeApplied {
		// A refusal may rest on what the node had applied: no fault.
		if o == outcomeNotApplied && r != nil && r.status/100 == 4 {
			return outcomeApplied
		}
		return o
	}
	c.workload.observeAck(start)
	name = contestedName(c.random.IntN(numContestedNames))
	if got, err := c.workload.cluster.getDomainID(ctx, c.workload.cluster.nodes[node], name); err == nil {
		c.workload.history.Load().record(operation{client: c.id, key: name, kind: opGet, value: got, start: start, end: time.Now()})
	}
	return outcomeApplied
}

// claim claims a new name, once and for all.
func (c *client) addUniqueDomain(ctx context.Context) outcome {
	name := fmt.Sprintf("u%d-%d.claims.test", c.id, c.workload.serial.Add(1))
	start := time.Now()
	r, _, o := c.sendWithRetry(ctx, http.MethodPost, "/v1/domains", map[string]any{"tenant": "acme", "domain": name, "mode": "cname"})
	op := operation{client: c.id, key: name, kind: opAddDomain, start: start, end: time.Now(), outcome: o}
	if o == outcomeApplied {
		op.value = parseDomainID(r)
		c.workload.observeAck(start)
		c.workload.mu.Lock()
		c.workload.domains = append(c.workload.domains, addedDomain{name, op.value, packTXTQuery("k1." + op.value + ".dkim.p-dns.test")})
		c.workload.mu.Unlock()
	}
	c.workload.history.Load().record(op)
	return o
}

// rotate switches a domain to its next key.
func (c *client) rotateRandomDomain(ctx context.Context) outcome {
	start := time.Now()
	r, _, o := c.sendOnce(ctx, http.MethodPost, "/v1/domains/"+delegatedName(c.random.IntN(numDelegatedDomains))+"/rotate",
		map[string]any{"emergency": true, "reason": "chaos"}, "")
	switch {
	case o == outcomeApplied:
		c.workload.observeAck(start)
	case o == outcomeNotApplied && r != nil && r.status/100 == 4:
		return outcomeApplied // too early, or no slot: decided
	}
	return o
}
