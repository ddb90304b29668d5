package failover

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"slices"
	"strings"
	"time"

	"authd/api"
	"authd/api/english"
)

// A NodeError says why a configured node did not answer.
type NodeError struct {
	Address string
	Err     error
}

// Survey asks each node for the From domains that the token may sign for, and writes a line about
// each node to w. It asks the configured nodes, those saved in cacheDir, and the members that a
// node lists.
//
// It returns the domains from the last node that answered, and a problem for each configured node
// that failed, unless that node has left the cluster. A node's failure never results in err.
func Survey(
	ctx context.Context, cfg api.ClientConfig, cacheDir string, logger *slog.Logger, w io.Writer,
) (domains []api.FromDomainKeys, problems []NodeError, err error) {
	nodes, err := New(cfg, Options{Logger: logger})
	if err != nil {
		return nil, nil, err
	}
	defer nodes.Close()
	_ = nodes.LoadLearnedNodes(cacheDir) // the caller may not be allowed to read the cache
	var b strings.Builder
	var members []api.NodeEndpoint
	results := map[*node]error{}
	for {
		list := nodes.listNodes()
		i := slices.IndexFunc(list, func(n *node) bool { _, isAsked := results[n]; return !isAsked })
		if i < 0 {
			break
		}
		n, start := list[i], time.Now()
		all, err := ListDomains(ctx, n.api)
		results[n] = err
		if err != nil {
			continue
		}
		domains = all.Items
		took := time.Since(start).Round(time.Millisecond)
		fmt.Fprintf(&b, "%s responded in %s: %s\n", n.address, took, english.Count(len(domains), "From domain"))
		if members == nil && len(all.Nodes) > 0 {
			members = nodes.completeMembers(all.Nodes)
			nodes.setMembers(members)
		}
	}
	for _, n := range nodes.listNodes() {
		mayBeMember := func(m api.NodeEndpoint) bool { return m.URL == n.address || m.URL == "" }
		isGone := errors.Is(results[n], api.ErrUnreachable) && members != nil && !slices.ContainsFunc(members, mayBeMember)
		switch {
		case results[n] == nil:
		case n.isLearned:
			fmt.Fprintf(&b, "%s is a node, but the agent cannot use it now: %v\n", n.address, results[n])
		case isGone:
			fmt.Fprintf(&b, "%s is unreachable, and no node has that address, so the agent uses the others\n", n.address)
		default:
			problems = append(problems, NodeError{Address: n.address, Err: results[n]})
		}
	}
	_, err = io.WriteString(w, b.String())
	return domains, problems, err
}
