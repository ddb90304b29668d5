//go:build lab

package main

import (
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"regexp"
	"strings"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"

	"authd/cluster/disk"
	"authd/cluster/peer"
	"authd/state"
)

// installSnapshots replaces the Raft data of every node with a snapshot of the generated state, so
// that the nodes start with no log to replay.
func (g *generator) installSnapshots() error {
	nodes, err := g.readMembers()
	if err != nil {
		return err
	}
	var members raft.Configuration
	for _, n := range nodes {
		members.Servers = append(members.Servers, raft.Server{
			ID:      raft.ServerID(n.id),
			Address: peer.RaftAddress(n.id, n.addr),
		})
	}
	for _, n := range nodes {
		dir := filepath.Join(g.clusterDir, n.id)
		for _, old := range []string{"raft.db", "applied", "known-peers", "snapshots"} {
			if err := os.RemoveAll(filepath.Join(dir, old)); err != nil {
				return err
			}
		}
		if err := writeRaftSnapshot(dir, n.id, g.st, members); err != nil {
			return fmt.Errorf("write snapshot for %s: %w", n.id, err)
		}
	}
	return nil
}

func writeRaftSnapshot(dir, nodeID string, st state.State, members raft.Configuration) (err error) {
	store, err := disk.Open(disk.Config{
		Dir: dir, ID: nodeID, Logger: slog.Default(), RaftLogger: hclog.NewNullLogger(),
		OnFailure: func(error) {}, CheckSpace: func(int64) error { return nil },
	})
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, store.Close()) }()
	const term = 1
	_, encoder := raft.NewInmemTransport("") // used only to encode the members
	sink, err := store.Snapshots.Create(raft.SnapshotVersionMax, st.Index(), term, members, 1, encoder)
	if err != nil {
		return err
	}
	if err := st.WriteSnapshot(sink); err != nil {
		return errors.Join(err, sink.Cancel())
	}
	return sink.Close()
}

// A member is the ID and peer address of a cluster node.
type member struct{ id, addr string }

// peerListenRE matches the peer listen address in a node's configuration file.
var peerListenRE = regexp.MustCompile(`(?s)\[peer\][^\[]*?\nlisten\s*=\s*"([^"]+)"`)

// readMembers reads the nodes' IDs and peer addresses from their configuration files.
func (g *generator) readMembers() ([]member, error) {
	files, err := filepath.Glob(filepath.Join(g.clusterDir, "node-*.toml"))
	if err != nil {
		return nil, err
	}
	var list []member
	for _, file := range files {
		text, err := os.ReadFile(file)
		if err != nil {
			return nil, err
		}
		match := peerListenRE.FindSubmatch(text)
		if match == nil {
			return nil, fmt.Errorf("%s: missing listen in [peer]", file)
		}
		id := strings.TrimSuffix(filepath.Base(file), ".toml")
		list = append(list, member{id, string(match[1])})
	}
	if len(list) == 0 {
		return nil, fmt.Errorf("no nodes in %s: run `authd dev --empty --data-dir %[1]s` and stop it", g.clusterDir)
	}
	return list, nil
}
