//go:build linux

package main

import (
	"bytes"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/anishathalye/porcupine"
)

// The checks treat the cluster as a black box. A register that only one client increments has a
// lower bound at each node: the highest value that the node has served or acknowledged, or that all
// nodes have confirmed. No answer may be below that bound. Records that several clients write must
// have a linearizable history. Finally, the snapshots of all nodes must be identical.
//
// A history that has forked is not linearizable. Each acknowledged domain must then be served or set
// aside, unless the fault destroyed every copy of it.

// trialFindings holds the defects that the checks after a fault detected.
type trialFindings struct {
	lostWrites, wrongAnswers     int
	notLinearizable              bool
	linearizabilityCheckTimedOut bool
	statesDiffer                 bool
	problems                     []string
	nonLinearizableOps           []string // the operations on keys whose history is not linearizable
}

func (f *trialFindings) reportProblem(format string, args ...any) {
	f.problems = append(f.problems, fmt.Sprintf(format, args...))
}

// verify checks the data of all nodes against the responses that the clients received. The clients
// must be paused. firstDomain is the index of the first added domain that no earlier call has
// checked, and destroyed holds the domains of which the fault left no copy.
func (w *workload) verify(ctx context.Context, firstDomain int,
	destroyed map[string]bool) (f trialFindings, err error) {
	if err := w.waitAllNodesCaughtUp(ctx); err != nil {
		return f, err
	}
	if err := forEach(w.cluster.nodes, (*node).checkNoPanic); err != nil {
		return f, err
	}
	if err := w.verifyTime(ctx, &f); err != nil {
		return f, err
	}
	if err := w.waitForIdenticalSnapshots(ctx); errors.Is(err, errStatesDiffer) {
		f.statesDiffer = true
		f.reportProblem("%v", err)
	} else if err != nil {
		return f, err
	}
	if w.mayHaveForked.Load() {
		setAside, err := findDomainsOnDisks(w.cluster.nodes, "set-aside")
		w.verifyDomains(&f, slices.DeleteFunc(slices.Clone(w.domains()), func(d addedDomain) bool {
			return setAside[d.name] || destroyed[d.name]
		}))
		return f, err
	}
	h := w.history.Load()
	w.verifyRegisters(&f)
	w.verifyDomains(&f, w.domains()[firstDomain:])
	if err := w.recordFinalReads(ctx, h, &f); err != nil {
		return f, err
	}
	switch h.checkLinearizable() {
	case porcupine.Illegal:
		f.notLinearizable = true
		f.reportProblem("history is not linearizable")
		f.nonLinearizableOps = h.describeViolations()
	case porcupine.Unknown:
		f.linearizabilityCheckTimedOut = true
		f.reportProblem("linearizability check timed out after %s", linearizabilityTimeout)
	}
	return f, nil
}

// waitAllNodesCaughtUp makes a write and waits until all nodes have applied it, and thus all
// earlier writes.
func (w *workload) waitAllNodesCaughtUp(ctx context.Context) error {
	path := recordsPath(delegatedDomainName(0)) + "?wait=propagated"
	return waitFor(ctx, recoveryTimeout, "all nodes to apply a write", func() error {
		r, err := w.cluster.request(ctx, w.cluster.nodes[0], http.MethodPatch, path,
			recordBody("level", registerValue(w.uniqueValueCounter.Add(1))), nil)
		if err != nil {
			return err
		}
		if r.status != http.StatusOK {
			return fmt.Errorf("%d: %s", r.status, r.body)
		}
		return nil
	})
}

// verifyRegisters checks that all nodes serve the same value for each register, and that the value
// is within the register's bounds.
func (w *workload) verifyRegisters(f *trialFindings) {
	for _, r := range w.registers() {
		values := map[string]bool{}
		for i := range w.cluster.nodes {
			text, err := queryWithRetry(i+1, r.packedQuery)
			if err != nil {
				f.wrongAnswers++
				f.reportProblem("node-%d: query %s: %v", i+1, r.name(), err)
				continue
			}
			values[text] = true
			number, err := strconv.ParseInt(strings.TrimPrefix(text, "v"), 10, 64)
			switch acked := r.maxValueAcked.Load(); {
			case err != nil || number > r.maxValueSent.Load():
				f.wrongAnswers++
				f.reportProblem("node-%d: %s = %q, which was never written", i+1, r.name(), text)
			case number < acked:
				f.lostWrites++
				f.reportProblem("node-%d: %s = %d, but %d was acknowledged", i+1, r.name(), number, acked)
			}
		}
		if len(values) > 1 {
			f.wrongAnswers++
			f.reportProblem("nodes disagree on %s: %v", r.name(), values)
		}
	}
}

// verifyDomains checks that every node serves a DKIM record for each of the domains. It may be
// empty, because the acknowledged write did not include the first key.
func (w *workload) verifyDomains(f *trialFindings, domains []addedDomain) {
	for _, c := range domains {
		for i := range w.cluster.nodes {
			if text, err := queryWithRetry(i+1, c.query); err != nil || !strings.HasPrefix(text, "v=DKIM1") {
				f.lostWrites++
				f.reportProblem("node-%d: no DKIM record for domain %s (%s): got %q, %v", i+1, c.id, c.name, text, err)
			}
		}
	}
}

// queryWithRetry is like queryNode, but repeats a query that times out, for up to maxStall.
func queryWithRetry(nodeNum int, query []byte) (text string, err error) {
	for range maxStall / queryTimeout {
		if text, err = queryNode(nodeNum, query); err == nil || !isTimeout(err) {
			return text, err
		}
	}
	return text, err
}

func isTimeout(err error) bool {
	t, ok := err.(interface{ Timeout() bool })
	return ok && t.Timeout()
}

// recordFinalReads appends to h a read of every register and contested name. All nodes are in sync
// by now, so it reads from the first.
func (w *workload) recordFinalReads(ctx context.Context, h *history, f *trialFindings) error {
	n := w.cluster.nodes[0]
	addRead := func(key, value string, start time.Time) {
		h.record(operation{client: numClients, key: key, kind: opGet, value: value, start: start, end: time.Now()})
	}
	read := func(label, domain string) error {
		start := time.Now()
		got, err := retryRead(ctx, "a record", func() (string, error) {
			return w.cluster.getTXTRecord(ctx, n, domain, label)
		})
		if err == nil {
			addRead(label+"."+domain, got, start)
		}
		return err
	}
	for i := range numDelegatedDomains {
		for k := range sharedRegistersPerDomain {
			if err := read(fmt.Sprintf("s%d", k), delegatedDomainName(i)); err != nil {
				return err
			}
		}
	}
	for _, r := range w.registers() {
		start := time.Now()
		text, err := queryWithRetry(n.num, r.packedQuery)
		if err != nil {
			return err
		}
		addRead(r.name(), text, start)
	}
	for i := range numContestedNames {
		start := time.Now()
		got, err := w.cluster.getDomainIDWithRetry(ctx, n, contestedDomainName(i))
		if err != nil {
			f.wrongAnswers++
			f.reportProblem("%s: %v", contestedDomainName(i), err)
			continue
		}
		addRead(contestedDomainName(i), got, start)
	}
	return nil
}

// startNextHistory replaces the history with a new one. The new history begins with the values of
// the final reads, and with the recent operations of unknown outcome, which may still take effect.
func (w *workload) startNextHistory() {
	old := w.history.Load()
	next := newHistory()
	last := map[string]operation{}
	old.mu.Lock()
	for _, o := range old.ops {
		if o.kind == opGet && o.client == numClients {
			last[o.key] = o
		}
	}
	old.mu.Unlock()
	start := next.start
	for key, o := range last {
		o.kind, o.fromPreviousHistory = opPut, true
		if strings.HasSuffix(key, ".contested.test") && o.value != "" {
			o.kind = opAddDomain
		}
		o.start, o.end = start, start.Add(1)
		if o.value != "" {
			next.record(o)
		}
	}
	for _, o := range old.unknownOpsSince(time.Now().Add(-2 * time.Minute)) {
		o.start = start.Add(2)
		next.record(o)
	}
	w.history.Store(next)
}

var errStatesDiffer = errors.New("states differ")

// waitForIdenticalSnapshots waits until the snapshots of all nodes are identical. It syncs the
// nodes before each attempt, because a node without a leader may merely be behind, and the leader
// may still be making first keys. A real divergence lasts.
func (w *workload) waitForIdenticalSnapshots(ctx context.Context) error {
	return waitFor(ctx, 2*time.Minute, "identical snapshots", func() error {
		if err := w.waitAllNodesCaughtUp(ctx); err != nil {
			return err
		}
		var checksums [maxNodes][sha256.Size]byte
		for i, n := range w.cluster.nodes {
			r, err := w.cluster.request(ctx, n, http.MethodGet, "/v1/cluster/backup", nil, nil)
			if err != nil {
				return err
			}
			if r.status != http.StatusOK {
				return fmt.Errorf("%d: %s", r.status, bytes.TrimSpace(r.body))
			}
			checksums[i] = sha256.Sum256(r.body)
		}
		for i := range w.cluster.nodes {
			if checksums[i] != checksums[0] {
				return fmt.Errorf("node-1 and node-%d: %w", i+1, errStatesDiffer)
			}
		}
		return nil
	})
}

// verifyOnlyRunningNode checks that n, the only running node, still serves every value that it
// served before or that all nodes confirmed. After a power loss, seenBeforePowerLoss holds the
// values that n had served. It may lose the unconfirmed ones, which are only counted in forgotten.
func (w *workload) verifyOnlyRunningNode(n *node,
	seenBeforePowerLoss map[*txtRegister]int64) (f trialFindings, forgotten int) {
	for _, r := range w.registers() {
		text, err := queryWithRetry(n.num, r.packedQuery)
		if err != nil {
			f.wrongAnswers++
			f.reportProblem("%s (alone): query %s: %v", n.id(), r.name(), err)
			continue
		}
		number, err := strconv.ParseInt(strings.TrimPrefix(text, "v"), 10, 64)
		served := r.maxServedByAllNodes.Load()
		seen := r.maxSeenByNode[n.num-1].Load()
		switch {
		case err != nil || number > r.maxValueSent.Load():
			f.wrongAnswers++
			f.reportProblem("%s (alone): %s = %q, which was never written", n.id(), r.name(), text)
		case number < served:
			f.lostWrites++
			f.reportProblem("%s (alone): %s = %d, but all nodes had confirmed %d", n.id(), r.name(), number, served)
		case number < seenBeforePowerLoss[r]:
			forgotten++
		case number < seen:
			f.lostWrites++
			f.reportProblem("%s (alone): %s = %d, but it had already served %d", n.id(), r.name(), number, seen)
		}
	}
	return f, forgotten
}
