package cluster

import (
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"sync"
	"time"

	"authd/cluster/disk"
)

// peerReportedMembers caches the member IDs that other members report, which may include some that
// this node does not know yet.
type peerReportedMembers struct {
	// mu guards the fields below.
	mu         sync.Mutex
	ids        map[string]bool
	lastPollAt time.Time // when the other members were last polled
}

func (r *peerReportedMembers) forget(id string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	delete(r.ids, id)
}

// mayConnect reports whether a node with a valid cluster certificate may connect. A new node has no
// configuration and accepts all such nodes. A node that was down may not know a member that was
// added in the meantime, so it polls the members that it knows.
func (ms *Members) mayConnect(id string) bool {
	members := ms.list()
	if len(members) == 0 || containsMember(members, id) {
		return true
	}
	cache := &ms.reportedByPeers
	cache.mu.Lock()
	if time.Since(cache.lastPollAt) < statusRPCTimeout {
		defer cache.mu.Unlock()
		return cache.ids[id]
	}
	cache.lastPollAt = time.Now()
	cache.mu.Unlock()
	vouched := make(map[string]bool)
	applied := ms.node.State().Index()
	for _, r := range ms.pollStatus(ms.node.ctx, ms.listOthers()) {
		if r.AppliedIndex < applied {
			continue // that node is behind this one
		}
		for _, m := range r.Members {
			vouched[m.ID] = true
		}
	}
	cache.mu.Lock()
	defer cache.mu.Unlock()
	cache.ids = vouched
	return vouched[id]
}

// knownPeers is the persistent set of nodes that have ever taken part in Raft with a log. It tells
// a node that lost log entries whether it was alone, and a leader whether a new member has started.
type knownPeers struct {
	path       string
	wasCorrupt bool // the file was damaged, so ids started empty
	// mu guards the fields below.
	mu    sync.Mutex
	ids   map[string]bool
	dirty bool // the last write failed, so the file may differ from ids
}

// knownPeersFile is the name of the file for [knownPeers] in the data directory.
const knownPeersFile = "known-peers"

func openKnownPeers(path string) (*knownPeers, error) {
	text, err := disk.ReadCheckedFile(path)
	corrupt := errors.Is(err, disk.ErrCorrupt)
	if err != nil && !errors.Is(err, os.ErrNotExist) && !corrupt {
		return nil, fmt.Errorf("reading known nodes: %w", err)
	}
	k := &knownPeers{path: path, ids: make(map[string]bool), wasCorrupt: corrupt}
	for _, id := range strings.Fields(text) {
		k.ids[id] = true
	}
	return k, nil
}

func (k *knownPeers) contains(id string) bool {
	k.mu.Lock()
	defer k.mu.Unlock()
	return k.ids[id]
}

// listExcept returns the sorted IDs of all known nodes other than id.
func (k *knownPeers) listExcept(id string) (ids []string) {
	k.mu.Lock()
	defer k.mu.Unlock()
	for other, known := range k.ids {
		if known && other != id {
			ids = append(ids, other)
		}
	}
	slices.Sort(ids)
	return ids
}

// setKnown adds or removes a node. It writes the file only if the set changes or the last write
// failed.
func (k *knownPeers) setKnown(id string, known bool) error {
	k.mu.Lock()
	defer k.mu.Unlock()
	if k.ids[id] == known && !k.dirty {
		return nil
	}
	k.ids[id] = known
	var b strings.Builder
	for id, known := range k.ids {
		if known {
			b.WriteString(id + "\n")
		}
	}
	err := disk.WriteCheckedFile(k.path, b.String())
	k.dirty = err != nil
	return err
}
