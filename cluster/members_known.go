package cluster

import (
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"strings"
	"sync"
	"time"

	"authd/cluster/disk"
)

// vouched are members that this node does not know yet, but other members do.
type vouched struct {
	// mu guards what follows.
	mu    sync.Mutex
	ids   map[string]bool
	asked time.Time // when others were last asked whom they know
}

// mayConnect says whether a node that has shown a certificate of the cluster may connect.
// A new node knows nobody and accepts every node that the CA vouches for. One that was
// away may not know a member that was added meanwhile: it asks those that it knows.
func (ms *Members) mayConnect(id string) bool {
	members := ms.all()
	if len(members) == 0 || contains(members, id) {
		return true
	}
	p := &ms.vouched
	p.mu.Lock()
	if time.Since(p.asked) < askTime {
		defer p.mu.Unlock()
		return p.ids[id]
	}
	p.asked = time.Now()
	p.mu.Unlock()
	vouched := make(map[string]bool)
	own := ms.data.State().Index()
	for _, r := range ms.ask(ms.life, ms.others()) {
		if r.AppliedIndex < own {
			continue // knows less than this node
		}
		for _, m := range r.Members {
			vouched[m.ID] = true
		}
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	p.ids = vouched
	return vouched[id]
}

// met remembers on disk which nodes have ever taken part with a log. If such a node comes back with
// an empty disk, the others do not take it for a new founder. Otherwise it would vote, although it
// has lost entries that it had acknowledged.
type met struct {
	path string
	// mu guards ids.
	mu  sync.Mutex
	ids map[string]bool
}

func openMet(path string) (*met, error) {
	text, err := os.ReadFile(path)
	if err != nil && !errors.Is(err, os.ErrNotExist) {
		return nil, fmt.Errorf("reading known nodes: %w", err)
	}
	m := &met{path: path, ids: make(map[string]bool)}
	for _, id := range strings.Fields(string(text)) {
		m.ids[id] = true
	}
	return m, nil
}

func (m *met) has(id string) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.ids[id]
}

// others are all but one node, in order.
func (m *met) others(id string) (ids []string) {
	m.mu.Lock()
	defer m.mu.Unlock()
	for other, known := range m.ids {
		if known && other != id {
			ids = append(ids, other)
		}
	}
	slices.Sort(ids)
	return ids
}

// set adds or removes a node; it touches the disk only when that is news.
func (m *met) set(id string, known bool) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.ids[id] == known {
		return nil
	}
	m.ids[id] = known
	var b strings.Builder
	for id, known := range m.ids {
		if known {
			b.WriteString(id + "\n")
		}
	}
	return disk.ReplaceFile(m.path, func(w io.Writer) error {
		_, err := io.WriteString(w, b.String())
		return err
	})
}

// checkUnknown refuses to found a cluster that this node was in before.
func (ms *Members) checkUnknown() error {
	for id, r := range ms.ask(ms.life, ms.others()) {
		if r.KnowsCaller {
			return fmt.Errorf("node %s has taken part in this cluster before, says %s, but its data directory is empty: a voter that lost its log must not vote; remove it from the cluster and add it again", ms.self, id)
		}
	}
	return nil
}
