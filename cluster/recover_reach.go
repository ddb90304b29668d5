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

// Where most of the old members live they are a cluster, and go on as one: nothing in a
// log can tell them that they were given up. So before a recovery everything that can
// be asked is asked, and the rest an operator has to answer for.

// reachTime is how long something that lives may take to show it.
const livenessProbeTimeout = 5 * time.Second

// Living lists what lives of the cluster that is to be given up, as far as it can be
// reached from here: processes at the node links of the others that show certificates
// of one of roots. Empty: nothing.
func (r *Recovery) FindLiveMembers(ctx context.Context, roots *x509.CertPool) []string {
	return r.findLiveMembers(ctx, nil, roots)
}

func (r *Recovery) findLiveMembers(ctx context.Context, network peer.Network, roots *x509.CertPool) []string {
	return probeAll(ctx, r.LostMembers, func(ctx context.Context, m Member) string {
		cert, unresponsive := peer.Identify(ctx, network, m.Address)
		switch {
		case unresponsive:
			return fmt.Sprintf("something at %s, the address of node %s, takes connections and does not say what it is", m.Address, m.ID)
		case cert == nil || !isSignedByRoots(cert, roots):
			return ""
		}
		return fmt.Sprintf("node %s lives at %s", peer.NodeName(cert), m.Address)
	})
}

// Answering lists the addresses of name servers that answer for a platform zone although
// this node does not run: there the old cluster answers, or whatever took its place. Old
// nodes may be reached there when their node links are not.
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
		const authoritative, rcode = 4, 15 // RFC 1035 section 4.1.1
		if replies[0][2]&authoritative == 0 || replies[0][3]&rcode != 0 {
			return ""
		}
		return fmt.Sprintf("%s answers DNS for %s", server, apex)
	})
}

// askEach asks all at once, and gives what was found in order.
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

// recovered is the machine as it begins its next epoch: the audit has the operator's
// statement, and nothing waits for the nodes that were given up.
func (r *Recovery) recoveredState(statement string, at time.Time) state.State {
	newEntry := func(c state.Command) state.Entry {
		return state.Entry{Actor: "operator recover", Reason: statement, Command: c}
	}
	lost := make([]string, len(r.LostMembers))
	for i, m := range r.LostMembers {
		lost[i] = m.ID
	}
	entries := []state.Entry{newEntry(state.RecordClusterEvent{Event: "cluster.recovered", Node: r.Member.ID, LostNodes: lost})}
	for _, m := range r.LostMembers {
		entries = append(entries,
			newEntry(nodes.CloseInvitation{ID: m.ID, Removed: true}),
			newEntry(nodes.MarkDown{Node: m.ID}))
	}
	// Entries of Raft's own move no machine's index; the snapshot stands for them too.
	st, _, _ := r.state.Apply(r.LastIndex, entries)
	return st.NextEpoch(at.Unix())
}
