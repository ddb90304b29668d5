package disk

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/hashicorp/raft"
)

// raft.FileSnapshotStore keeps a snapshot's index, term and configuration in a JSON file without a
// checksum. One changed digit there would make a node skip or repeat log entries. Each snapshot
// therefore has a second, checked file with the same information, and the two must agree.
const (
	snapshotMetaFile        = "meta.json"
	snapshotCheckedMetaFile = "meta.checked"
)

// describeMeta returns the text of the snapshotCheckedMetaFile for meta. It omits the size, which
// is compared with the state file.
func describeMeta(meta *raft.SnapshotMeta) string {
	var b strings.Builder
	fmt.Fprintf(&b, "id %s\nversion %d\nindex %d\nterm %d\nconfiguration %d\n", meta.ID, meta.Version, meta.Index, meta.Term, meta.ConfigurationIndex)
	for _, s := range meta.Configuration.Servers {
		fmt.Fprintf(&b, "server %q %q %d\n", s.ID, s.Address, s.Suffrage)
	}
	return b.String()
}

// readMeta returns the verified metadata of the snapshot with the given ID.
func (s *Snapshots) readMeta(id string) (*raft.SnapshotMeta, error) {
	dir := filepath.Join(s.dir, snapshotDir, id)
	want, err := ReadCheckedFile(filepath.Join(dir, snapshotCheckedMetaFile))
	if err != nil {
		return nil, err
	}
	text, err := os.ReadFile(filepath.Join(dir, snapshotMetaFile))
	if err != nil {
		return nil, err
	}
	meta := new(raft.SnapshotMeta)
	if json.Unmarshal(text, meta) != nil || meta.ID != id || describeMeta(meta) != want {
		return nil, fmt.Errorf("%s: %w", snapshotMetaFile, ErrCorrupt)
	}
	return meta, nil
}

// listAll returns the metadata of all complete snapshots, newest first, and the errors of those
// whose metadata is unreadable, by ID.
func (s *Snapshots) listAll() (metas []*raft.SnapshotMeta, unreadable map[string]error, err error) {
	entries, err := os.ReadDir(filepath.Join(s.dir, snapshotDir))
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, nil, fmt.Errorf("listing snapshots: %w", err)
	}
	unreadable = make(map[string]error)
	for _, e := range entries {
		if !e.IsDir() || strings.HasSuffix(e.Name(), tmpSuffix) {
			continue
		}
		if meta, err := s.readMeta(e.Name()); err != nil {
			unreadable[e.Name()] = err
		} else {
			metas = append(metas, meta)
		}
	}
	slices.SortFunc(metas, func(a, b *raft.SnapshotMeta) int {
		return cmp.Or(cmp.Compare(b.Term, a.Term), cmp.Compare(b.Index, a.Index), cmp.Compare(b.ID, a.ID))
	})
	return metas, unreadable, nil
}
