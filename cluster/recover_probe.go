package cluster

import (
	"context"
	"crypto/x509"
	"fmt"
	"net"
	"slices"
	"sync"
	"time"

	"authd/cluster/peer"
	"authd/cluster/state"
	"authd/cluster/state/nodes"
	"authd/zone"
)

// If a majority of the old members is still running, it remains a cluster, and no log entry can
// tell it that it was abandoned. A recovery therefore first probes every member and name server
// that it can reach. The operator must vouch for the rest.

// livenessProbeTimeout is how long a member or name server may take to respond to a probe.
const livenessProbeTimeout = 5 * time.Second

// FindLiveMembers probes the peer addresses of the lost members. It returns a description of each
// node of this cluster, and of each process that accepts the connection without identifying itself.
func (r *Recovery) FindLiveMembers(ctx context.Context) []string { return r.findLiveMembers(ctx, nil) }

func (r *Recovery) findLiveMembers(ctx context.Context, network peer.Network) []string {
	ca, err := x509.ParseCertificate(r.state.Nodes().CA().Certificate)
	// If the state has lost the CA, any certificate may be a member's.
	isForeign := func(c *x509.Certificate) bool { return err == nil && c.CheckSignatureFrom(ca) != nil }
	return probeAll(ctx, r.LostMembers, func(ctx context.Context, m Member) string {
		cert, unresponsive := peer.FetchCertificate(ctx, network, m.Address)
		switch {
		case unresponsive:
			return fmt.Sprintf("an unidentified process accepts connections at %s, the address of node %s", m.Address, m.ID)
		case cert == nil || isForeign(cert) && !isPlaceholder(cert, m.ID):
			return ""
		}
		return fmt.Sprintf("node %s is still running at %s", peer.NodeIDFromCert(cert), m.Address)
	})
}

// FindLiveNameServers returns a description of each of the cluster's name server addresses that
// answers authoritatively for a platform zone. This node is stopped, so such an answer comes from
// the old cluster or from its replacement. Old nodes may be reachable by DNS even if their peer
// addresses are not.
func (r *Recovery) FindLiveNameServers(ctx context.Context) []string {
	client := zone.NewClient(zone.NewIndex())
	defer client.Close()
	return r.findLiveNameServers(ctx, client.Query)
}

func (r *Recovery) findLiveNameServers(ctx context.Context, query func(ctx context.Context, server string, q []zone.Question) ([][]byte, error)) []string {
	var apex zone.Name
	for p := range r.state.PlatformConfig().AllZones() {
		apex = p.Apex
		break
	}
	var servers []string
	for s := range r.state.PlatformConfig().NameServers() {
		for _, a := range s.Addresses {
			servers = append(servers, net.JoinHostPort(a.String(), "53"))
		}
	}
	if apex.String() == "" {
		return nil
	}
	return probeAll(ctx, servers, func(ctx context.Context, server string) string {
		replies, err := query(ctx, server, []zone.Question{{Name: apex, Type: zone.TypeSOA}})
		if err != nil || len(replies[0]) < 4 {
			return ""
		}
		const authoritative, rcode = 4, 15 // RFC 1035, section 4.1.1
		if replies[0][2]&authoritative == 0 || replies[0][3]&rcode != 0 {
			return ""
		}
		return fmt.Sprintf("%s still answers DNS queries for %s", server, apex)
	})
}

// probeAll calls probe for all targets concurrently, and returns the nonempty results in the order
// of targets.
func probeAll[T any](ctx context.Context, targets []T, probe func(ctx context.Context, target T) string) []string {
	ctx, cancel := context.WithTimeout(ctx, livenessProbeTimeout)
	defer cancel()
	found := make([]string, len(targets))
	var wg sync.WaitGroup
	for i, target := range targets {
		wg.Go(func() { found[i] = probe(ctx, target) })
	}
	wg.Wait()
	return slices.DeleteFunc(found, func(s string) bool { return s == "" })
}

// recoveredState returns the first state of the next epoch. Its audit log has the operator's
// statement, and it no longer waits for the lost members.
func (r *Recovery) recoveredState(statement string, at time.Time) state.State {
	newEntry := func(c state.Command) state.Entry {
		return state.Entry{Actor: "node-recover", Reason: statement, Command: c}
	}
	lost := make([]string, len(r.LostMembers))
	for i, m := range r.LostMembers {
		lost[i] = m.ID
	}
	entries := []state.Entry{newEntry(state.RecordClusterEvent{Action: state.ClusterRecovered, Node: r.Survivor.ID, NodesRemovedByRecovery: lost})}
	for _, m := range r.LostMembers {
		entries = append(entries,
			newEntry(nodes.EndJoin{ID: m.ID, NodeRemoved: true}),
			newEntry(nodes.MarkDown{Node: m.ID}))
		for _, c := range milterTokenRevocations(r.state, m.ID) {
			entries = append(entries, newEntry(c))
		}
	}
	// Raft's own entries do not advance the state's index, but the snapshot covers them too.
	st, _, _ := r.state.Apply(r.LastIndex, entries)
	return st.WithNextEpoch(at.Unix())
}
