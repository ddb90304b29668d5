package failover

import (
	"context"
	"encoding/json"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"authd/api"
	"authd/internal/atomicfile"
)

const (
	// learnedNodesFile is in cache_dir. It is not encrypted, because a reboot erases the cache's key,
	// and the agent then needs a node more than ever. A node must still prove its identity with TLS.
	learnedNodesFile = "nodes.json"
	// probeInterval is how often the agent finds out which nodes it can reach.
	probeInterval = 5 * time.Second
)

// savedNodes is the content of learnedNodesFile.
type savedNodes struct {
	// Configured is the setting "nodes" under which Members was learned. The operator changes it
	// after a restore, when the old cluster may still run, with the same CA and tokens.
	Configured []string           `json:"configured"`
	Members    []api.NodeEndpoint `json:"members"`
}

// LoadLearnedNodes adds the nodes that an earlier process saved in dir, and makes fc save them there.
// It does nothing if dir is empty. Call it before any request.
func (fc *Client) LoadLearnedNodes(dir string) error {
	if dir == "" {
		return nil
	}
	fc.learnedNodesDir = dir
	text, err := os.ReadFile(filepath.Join(dir, learnedNodesFile))
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	} else if err != nil {
		return err
	}
	var saved savedNodes
	if err := json.Unmarshal(text, &saved); err != nil {
		return err
	}
	if slices.Equal(saved.Configured, fc.config.NodeAddresses) {
		fc.setMembers(saved.Members)
	}
	return nil
}

// learn takes the cluster's members, as a node has listed them, and uses them from now on in
// addition to the configured nodes. It saves them for the next start. It ignores an empty list,
// which is what a stale node sends.
func (fc *Client) learn(members []api.NodeEndpoint) {
	fc.learnMu.Lock()
	defer fc.learnMu.Unlock()
	members = fc.completeMembers(members)
	if len(members) == 0 || slices.Equal(members, fc.members) {
		return
	}
	fc.setMembers(members)
	fc.logger.Info("learned of the cluster's nodes", "nodes", members)
	if fc.learnedNodesDir == "" {
		return
	}
	text, _ := json.Marshal(savedNodes{fc.config.NodeAddresses, members}) // strings always encode
	if err := atomicfile.WriteBytes(filepath.Join(fc.learnedNodesDir, learnedNodesFile), text); err != nil {
		fc.logger.Error("cannot save the list of nodes: after a restart, the agent needs a configured one", "error", err)
	}
}

// completeMembers returns a copy of members. If a member is listed without a URL, the copy has the
// entry that the client already knows for that member's ID, if any.
func (fc *Client) completeMembers(members []api.NodeEndpoint) []api.NodeEndpoint {
	members = slices.Clone(members)
	for i, m := range members {
		j := slices.IndexFunc(fc.members, func(old api.NodeEndpoint) bool { return old.ID == m.ID })
		if m.URL == "" && j >= 0 {
			members[i] = fc.members[j]
		}
	}
	return members
}

// setMembers makes the client use the configured nodes, followed by those of the cluster's members
// that are not among them.
func (fc *Client) setMembers(members []api.NodeEndpoint) {
	fc.members = members
	if fc.config.Token == "" {
		return // the local socket needs none, but any other node does
	}
	old := fc.listNodes()
	nodes := slices.Clone(old[:len(fc.config.NodeAddresses)])
	for _, m := range members {
		hasURL := func(n *node) bool { return n.address == m.URL }
		if !strings.HasPrefix(m.URL, "https://") || slices.ContainsFunc(nodes, hasURL) {
			continue
		}
		if i := slices.IndexFunc(old, hasURL); i >= 0 {
			nodes = append(nodes, old[i])
		} else if n, err := newNode(fc.config, m.URL); err == nil {
			n.isLearned = true
			n.isUnreachable.Store(true) // until a probe shows otherwise
			nodes = append(nodes, n)
		}
	}
	fc.nodes.Store(&nodes)
	for _, n := range old {
		if !slices.Contains(nodes, n) {
			n.api.Close()
		}
	}
	select {
	case fc.nodesChanged <- struct{}{}:
	default:
	}
}

// ProbeNodes finds out which nodes are reachable, until ctx is done. A firewall or NAT may swallow all
// packets to a learned address, and mail must not wait to discover that.
func (fc *Client) ProbeNodes(ctx context.Context) {
	for ctx.Err() == nil {
		var wg sync.WaitGroup
		for _, n := range fc.listNodes() {
			wg.Go(func() { fc.probe(ctx, n) })
		}
		wg.Wait()
		select {
		case <-time.After(probeInterval):
		case <-fc.nodesChanged:
		case <-ctx.Done():
		}
	}
}

func (fc *Client) probe(ctx context.Context, n *node) {
	ctx, cancel := context.WithTimeout(ctx, fc.timeout)
	defer cancel()
	_, err := n.api.GetHealth(ctx)
	_, isReply := errors.AsType[*api.Problem](err)
	n.isUnreachable.Store(err != nil && !isReply)
}
