//go:build linux

package main

import (
	"context"
	"errors"
	"fmt"
	"math"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"authd/api"
)

// This file simulates an operator, who runs a command only if authd has printed it. The one
// exception is the runbook's procedure for a cluster without a leader, to which the issues refer.

const (
	operatorInterval = time.Second // between two inspections of the cluster
	// The operator believes that the cluster is healthy, or has a leader, after stableRounds
	// inspections, and gives up on an election after leaderlessRounds.
	stableRounds     = 3
	leaderlessRounds = 15
)

// errOnlyCopyLost ends a trial in which a single node rightly advises restoring a backup.
var errOnlyCopyLost = errors.New("the only copy of the data is unreadable")

// isExpectedIssue reports whether the issue needs no action, or results from the workload or from
// the lack of an Internet.
func isExpectedIssue(issue api.Issue) bool {
	switch issue.Kind {
	case api.IssueInstallIncomplete, api.IssueCompromisedKeys, api.IssueDNSChecksFailing, api.IssueDelegationWrong:
		return true
	}
	return strings.HasSuffix(issue.Message, "no data is lost.")
}

func (n *node) socketAddr() string { return "unix:" + filepath.Join(n.dataDir(), "api.sock") }

// fetchStatus returns what "authd status" shows on n's machine, without the expected issues.
func (n *node) fetchStatus(ctx context.Context) (cluster api.Status, issues []api.Issue, err error) {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	client, err := api.NewClient(api.ClientConfig{NodeAddresses: []string{n.socketAddr()}, RetryTimeout: -1})
	if err != nil {
		return cluster, nil, err
	}
	defer client.Close()
	cluster, err = client.GetStatus(ctx)
	return cluster, slices.DeleteFunc(cluster.Issues, isExpectedIssue), err
}

// checkHasIssue returns an error unless n lists an issue with the given kind.
func (n *node) checkHasIssue(ctx context.Context, kind api.IssueKind) error {
	_, issues, err := n.fetchStatus(ctx)
	if err == nil && !slices.ContainsFunc(issues, func(i api.Issue) bool { return i.Kind == kind }) {
		err = fmt.Errorf("%s does not report %s", n, kind)
	}
	return err
}

// runAuthd runs an authd command on n's machine, and returns its output.
func (t *trial) runAuthd(ctx context.Context, n *node, args ...string) (string, error) {
	out, err := n.run(ctx, args...)
	t.notef("%s: authd %s: %q", n, strings.Join(args, " "), out)
	return out, err
}

// An inspection is what the operator sees on all machines.
type inspection struct {
	hasLeader bool
	// advice holds, for each node with a problem, its issues or the error with which it exited.
	advice map[*node]string
	// members is each node's view of the cluster.
	members map[*node][]api.Member
}

func (t *trial) inspect(ctx context.Context) inspection {
	in := inspection{advice: map[*node]string{}, members: map[*node][]api.Member{}}
	for _, n := range t.nodes {
		if !n.isRunning() {
			in.advice[n] = "stopped: " + n.lastLogLine()
			continue
		}
		cluster, issues, err := n.fetchStatus(ctx)
		if err != nil {
			in.advice[n] = err.Error()
		}
		in.hasLeader = in.hasLeader || cluster.LeaderID == n.id()
		in.members[n] = cluster.Nodes
		for _, issue := range issues {
			// A restarted cluster cannot tell clocks that are hours ahead from hours of downtime. The
			// remedy is to wait twice that long, so the trial only checks the size of the lead.
			if t.timeMayBeAhead && strings.Contains(issue.Message, "Cluster time runs at half speed") {
				continue
			}
			in.advice[n] += fmt.Sprintf("%s (%s): %s %s\n", issue.Kind, issue.Subject, issue.Message, issue.Remedy)
		}
	}
	return in
}

// followAdvice applies the remedies that the nodes print until they report no issues.
func (t *trial) followAdvice(ctx context.Context) error {
	var healthy, withLeader, withoutLeader streak
	var last inspection
	for deadline := time.Now().Add(recoveryTimeout); healthy < stableRounds; sleep(ctx, operatorInterval) {
		// A restarted node reports a clone only after the clone has connected again.
		hasClone := t.clone != nil && t.clone.isRunning()
		if ctx.Err() != nil || time.Now().After(deadline) {
			return fmt.Errorf("the advice has not helped (clone running: %t): %q", hasClone, last.advice)
		}
		in := t.inspect(ctx)
		healthy.update(in.hasLeader && len(in.advice) == 0 && !hasClone)
		withLeader.update(in.hasLeader)
		withoutLeader.update(!in.hasLeader)
		for _, n := range t.nodes {
			if in.advice[n] != last.advice[n] {
				t.notef("%s reports %q", n, in.advice[n])
			}
			if err := t.applyRemedy(ctx, n, in, withLeader >= stableRounds); err != nil {
				return err
			}
		}
		last = in
		if withoutLeader >= leaderlessRounds && (t.mayNeedRecovery || t.workload.mayHaveForked.Load()) &&
			recoveryAdviceRE.MatchString(fmt.Sprint(in.advice)) {
			if err := t.recoverFromBestNode(ctx); err != nil {
				return err
			}
			withoutLeader = 0
		}
	}
	return t.restoreDamagedFile() // if no node has named the file, the damage was harmless
}

// A streak counts how many consecutive times a condition has held.
type streak int

func (s *streak) update(holds bool) {
	*s++
	if !holds {
		*s = 0
	}
}

// applyRemedy follows the advice that n has printed.
func (t *trial) applyRemedy(ctx context.Context, n *node, in inspection, hasStableLeader bool) error {
	advises := func(text string) bool { return strings.Contains(in.advice[n], text) }
	switch {
	case advises("Stop authd on the duplicate of ") && t.clone != nil && t.clone.isRunning():
		if advises("uses the one at " + t.clone.peerAddr) {
			return fmt.Errorf("%s prefers the fenced clone: %s", n, in.advice[n])
		}
		t.notef("the clone is stopped")
		return t.clone.stop()
	case filepath.Dir(t.damagedPath) == filepath.Dir(n.configPath) &&
		advises(credentialFiles[filepath.Base(t.damagedPath)]):
		t.notef("%s is restored, and %s restarted", t.damagedPath, n)
		return errors.Join(t.restoreDamagedFile(), n.stop(), n.start())
	case advises("Stop authd on " + n.id() + "."), advises("stopped: ") && advises("authd join --replace"):
		if !hasStableLeader {
			return nil
		}
		return t.replaceNode(ctx, n)
	case regexp.MustCompile(`\(` + n.id() + `\): .*(node is fenced|Then restart the node)`).MatchString(in.advice[n]):
		t.notef("%s is restarted", n)
		return errors.Join(n.stop(), n.start())
	case advises("stopped: "):
		return n.start() // as systemd does
	case advises("authd node set NODE --address"):
		for _, o := range t.otherNodes(n) {
			address := o.peerAddr + ":7301"
			if slices.ContainsFunc(in.members[n], func(m api.Member) bool {
				return m.ID == o.id() &&
					m.PeerAddress != address
			}) {
				_, _ = t.runAuthd(ctx, n, "node", "set", o.id(), "--address", address) // the next round retries
			}
		}
	}
	return nil
}

// credentialFiles maps the files beside a node's configuration to the text by which issues refer to
// them.
var credentialFiles = map[string]string{"kek": "KEK", "authority.pem": "encrypted_ca_file"}

// restoreDamagedFile replaces the damaged file, if any, in a node's configuration directory.
func (t *trial) restoreDamagedFile() error {
	path := t.damagedPath
	if path == "" {
		return nil
	}
	t.damagedPath = ""
	return os.WriteFile(path, t.undamagedContent, 0o600)
}

// replaceNode makes n's machine join as a new node.
func (t *trial) replaceNode(ctx context.Context, n *node) error {
	t.notef("%s is replaced", n)
	if err := n.stop(); err != nil {
		return err
	}
	leader, err := t.findLeader(ctx)
	if err != nil {
		return err
	}
	return t.joinNode(ctx, leader, n, "--replace", "--yes")
}

var (
	recoveryAdviceRE = regexp.MustCompile(`run: authd node recover|choose which data to keep`)
	lastIndexRE      = regexp.MustCompile(`log is kept up to index (\d+)`)
)

// recoverFromBestNode rebuilds the cluster from the node with the longest intact log, as described
// in docs/how-to/runbook.md, "node_diverged".
func (t *trial) recoverFromBestNode(ctx context.Context) error {
	if err := forEach(t.nodes, (*node).stop); err != nil {
		return err
	}
	t.workload.mayHaveForked.Store(true)
	var best *node
	bestScore := math.MinInt
	for _, n := range t.nodes {
		out, _ := t.runAuthd(ctx, n, "node", "recover", "--config", n.configPath) // fails without --yes
		if match := lastIndexRE.FindStringSubmatch(out); match != nil {
			score, _ := strconv.Atoi(match[1])
			if strings.Contains(out, "WARNING") {
				score -= math.MaxInt32
			}
			if score > bestScore {
				best, bestScore = n, score
			}
		} else if len(t.nodes) == 1 && strings.Contains(out, "authd init --restore") {
			return errOnlyCopyLost
		}
	}
	if best == nil {
		return errors.New("no node can be recovered")
	}
	_, err := t.runAuthd(ctx, best, "node", "recover", "--yes", "--reason",
		"the other nodes are stopped", "--config", best.configPath)
	if err != nil {
		return err
	}
	if err := errors.Join(best.start(), t.waitRecovered(ctx, best)); err != nil {
		return err
	}
	return forEach(t.otherNodes(best), func(n *node) error {
		return t.joinNode(ctx, best, n, "--replace", "--yes")
	})
}
