package keystore

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"authd/api"
	"authd/internal/agent/agenttest"
	"authd/internal/testenv"
)

// newPopulatedCacheDir returns the directory and key file of a cache that holds two domains.
func newPopulatedCacheDir(t *testing.T) (dir, key string) {
	t.Helper()
	dir = filepath.Join(t.TempDir(), "cache")
	key = filepath.Join(t.TempDir(), "key")
	s := newTestAgent(t, agenttest.NewCluster(), Options{Dir: dir, KeyFile: key})
	s.cluster.SetKey(sampleFromDomain, "one")
	s.cluster.SetKey("zeta.example", "two")
	s.activeSelector(t, sampleFromDomain)
	s.activeSelector(t, "zeta.example")
	s.store.Close()
	return dir, key
}

func TestCachedKeysSurviveRestart(t *testing.T) {
	dir, key := newPopulatedCacheDir(t)
	s := newTestAgent(t, agenttest.NewUnreachableCluster(), Options{Dir: dir, KeyFile: key})
	s.clock.Advance(time.Hour)
	if got := s.activeSelector(t, sampleFromDomain); got != "one" {
		t.Errorf("selector after a restart = %q, want one", got)
	}
	s.clock.Advance(24 * time.Hour)
	s.get(t, sampleQuery, unavailable)
}

func TestCacheUnreadableWithoutKey(t *testing.T) {
	dir, _ := newPopulatedCacheDir(t)
	files, err := filepath.Glob(filepath.Join(dir, "*"+cacheSuffix))
	if err != nil || len(files) != 1 {
		t.Fatalf("cache files = %v, %v; want 1", files, err)
	}
	for _, f := range files {
		text, err := os.ReadFile(f)
		if err != nil {
			t.Fatal(err)
		}
		for _, secret := range []string{"acme", "zeta", "PEM", "selector"} {
			if bytes.Contains(text, []byte(secret)) || strings.Contains(f, secret) {
				t.Errorf("cache file %s reveals %q", f, secret)
			}
		}
	}
	otherKey := filepath.Join(t.TempDir(), "key")
	s := newTestAgent(t, agenttest.NewUnreachableCluster(), Options{Dir: dir, KeyFile: otherKey})
	s.get(t, sampleQuery, unavailable)
}

// listItems returns n items of the feed whose keys have the given selector.
func listItems(n int, selector string) (items []api.FromDomainKeys) {
	for i := range n {
		items = append(items, agenttest.FeedItem(fmt.Sprintf("d%d.example", i), selector))
	}
	return items
}

// catchUp reads two pages of a feed whose full list has items, and whose cursor is then "2".
func (a *testAgent) catchUp(t *testing.T, items []api.FromDomainKeys) {
	t.Helper()
	a.cluster.FeedPages = map[string]api.SigningChanges{"": agenttest.FeedPage("", 2, items...), "2": agenttest.FeedPage("2", 2)}
	a.cluster.SetDown(false, "one", "two")
	a.clock.Advance(time.Minute)         // so that even an empty page is written
	_ = a.store.readPage(t.Context(), 0) // it may discover a failure
	if err := a.store.readPage(t.Context(), 0); err != nil {
		t.Fatalf("readPage() = %v", err)
	}
	a.store.refetchMarked(t.Context())
	a.cluster.SetDown(true, "one", "two")
}

// countStored returns for how many items the replica has the selector.
func (a *testAgent) countStored(items []api.FromDomainKeys, selector string) (n int) {
	for _, item := range items {
		if set := a.store.replica.lookup(Query{FromDomain: item.From}).set; set != nil && set.Doc.Selector == selector {
			n++
		}
	}
	return n
}

// Whatever the damage, the agent must start, take no replaced key for current, and repair the file.
func TestDamagedReplicaIsRepaired(t *testing.T) {
	dir, key := t.TempDir(), filepath.Join(t.TempDir(), "key")
	items := listItems(30, "new")
	s := newTestAgent(t, agenttest.NewUnreachableCluster(), Options{Dir: dir, KeyFile: key})
	s.apply(t, agenttest.FeedPage("", 1, listItems(len(items), "old")...))
	s.apply(t, agenttest.FeedPage("1", 2, items...))
	s.store.Close()
	intact, err := os.ReadFile(filepath.Join(dir, currentFile))
	if err != nil {
		t.Fatal(err)
	}
	pageSize := os.Getpagesize()
	numPages := len(bytes.TrimRight(intact, "\x00")) / pageSize
	intact = intact[:min(len(intact), (numPages+2)*pageSize)]
	random := rand.New(rand.NewPCG(testenv.Get(t, 1), 1))
	for i := range testenv.Size(72, 6000) {
		file, page := slices.Clone(intact), random.IntN(numPages)*pageSize
		switch i % 6 {
		case 0:
			file = file[:page]
		case 1:
			clear(file[page : page+pageSize])
		case 2:
			file[page+15] ^= 0x40 // the page claims a billion further ones
		case 3:
			file[page+random.IntN(48)] ^= 1 << random.IntN(8)
		case 4:
			file[page+random.IntN(pageSize)] ^= 1 << random.IntN(8)
		case 5:
			misleadPages(file, pageSize, random)
		}
		dir := t.TempDir()
		if err := os.WriteFile(filepath.Join(dir, currentFile), file, 0o600); err != nil {
			t.Fatal(err)
		}
		s := newTestAgent(t, agenttest.NewUnreachableCluster(), Options{Dir: dir, KeyFile: key})
		if s.countStored(items, "old") > 0 && s.store.replica.nextCursor(s.clock.Now()) == "2" {
			t.Errorf("damage %d: the replica has replaced keys at the current cursor", i)
		}
		if s.store.replica.nextCursor(s.clock.Now()) == "1" { // bbolt has lost the last transaction
			_ = s.store.applyChanges(agenttest.FeedPage("1", 2, items...)) // the next pages show the result
		}
		s.catchUp(t, items)
		if got := s.countStored(items, "new"); got != len(items) {
			t.Errorf("damage %d: the replica has %d current keys after a node has answered, want %d", i, got, len(items))
		}
		s.store.Close()
	}
}

// misleadPages damages either the branches or the leaves of a bbolt file, so that a search misses a
// value, although all values are intact and their number is right.
func misleadPages(file []byte, pageSize int, random *rand.Rand) {
	const branchFlag, leafFlag, first, second = 1, 2, 16, 32 // the last two are offsets of elements
	order, wanted := binary.NativeEndian, uint16(branchFlag+random.IntN(2))
	for id := range len(file) / pageSize {
		p := file[id*pageSize:]
		switch flags, count := order.Uint16(p[8:]), order.Uint16(p[10:]); {
		case order.Uint64(p) != uint64(id) || flags != wanted: // a page may continue the previous one
		case flags == branchFlag:
			p[second+order.Uint32(p[second:])] ^= 1 << random.IntN(8) // the first byte of the key
		case flags == leafFlag && count == 2: // and so not the root, which has the five buckets
			copy(p[second:], p[first:second])
			order.PutUint32(p[second+4:], order.Uint32(p[first+4:])-(second-first)) // the data's position
		}
	}
}

func TestFullDiskMovesReplicaIntoLimitedMemory(t *testing.T) {
	dir := t.TempDir()
	s := newTestAgent(t, agenttest.NewCluster(), Options{Dir: dir, KeyFile: filepath.Join(t.TempDir(), "key")})
	r := s.store.replica
	r.maxFallbackSize = 256 << 10
	s.catchUp(t, listItems(10, "old"))
	r.current().file.db.MaxSize = 1 // the file cannot grow
	items := listItems(200, "new")
	if err := s.store.applyChanges(agenttest.FeedPage("2", 3, items...)); err == nil {
		t.Fatal("applyChanges() on a full disk = nil, want an error")
	}
	if got := s.activeSelector(t, items[0].From); got != "old" {
		t.Errorf("selector without a node = %q, want old", got)
	}

	after := r.nextCursor(s.clock.Now())
	for chunk := range slices.Chunk(items, 10) {
		page := agenttest.FeedPage(after, 2, chunk...)
		page.FullListComplete = chunk[9].From == items[199].From
		s.apply(t, page)
		after = page.NextCursor
	}
	if got := s.countStored(items, "new"); got < 10 || got > 100 {
		t.Errorf("%d of 200 keys are in memory, want only as many as fit", got)
	}
	s.apply(t, agenttest.FeedPage("2", 2, agenttest.FeedItem(items[0].From, "newer")))
	if got := s.activeSelector(t, items[0].From); got != "newer" {
		t.Errorf("selector after a change in full memory = %q, want newer", got)
	}
	s.cluster.SetDown(false, "one", "two")
	for _, item := range items[1:] {
		s.cluster.SetKey(item.From, "new")
		s.activeSelector(t, item.From)
	}
	if files, _ := filepath.Glob(dir + "/*"); len(files) > 0 {
		t.Errorf("files = %q, want none, because they would have replaced keys", files)
	}

	s.clock.Advance(diskRetryDelay)
	s.catchUp(t, items)
	if got := s.countStored(items, "new"); got != len(items) || !r.current().isOnDisk {
		t.Errorf("after the retry, the replica has %d keys, on disk: %t; want all, true", got, r.current().isOnDisk)
	}
}

// A cursor belongs to its token, settings and release. The old keys serve until the new list ends.
func TestNewSourceListsAgainAndLeavesNoOldKey(t *testing.T) {
	dir, key := t.TempDir(), filepath.Join(t.TempDir(), "key")
	items := listItems(2, "one")
	restart := func(source string) *testAgent {
		return newTestAgent(t, agenttest.NewUnreachableCluster(), Options{Dir: dir, KeyFile: key, Source: source})
	}
	s := restart("old")
	s.catchUp(t, items)
	s.store.Close()
	s = restart("new")
	if cursor := s.store.replica.nextCursor(s.clock.Now()); cursor != "" {
		t.Errorf("cursor = %q, want none", cursor)
	}
	partial := agenttest.FeedPage("", 7, items[0])
	partial.FullListComplete = false
	s.apply(t, partial)
	s.store.Close()
	s = restart("new")
	if cursor := s.store.replica.nextCursor(s.clock.Now()); cursor != "7" || s.countStored(items, "one") != 2 {
		t.Errorf("during the list, cursor = %q with %d keys, want 7 with 2", cursor, s.countStored(items, "one"))
	}
	s.apply(t, agenttest.FeedPage("7", 8))
	omitted := s.store.replica.dir.cipher.keyOf(Query{FromDomain: items[1].From})
	files, _ := filepath.Glob(dir + "/*")
	for _, f := range files {
		if text, err := os.ReadFile(f); err != nil || bytes.Contains(text, omitted) {
			t.Errorf("%s still has the key that the list omits (error: %v)", f, err)
		}
	}
}

// An attacker who can write the cache must not be able to give one domain the keys of another.
func TestReplicaRejectsSwappedValues(t *testing.T) {
	s := newTestAgent(t, agenttest.NewUnreachableCluster(), Options{})
	items := listItems(2, "one")
	s.apply(t, agenttest.FeedPage("", 1, items...))
	r := s.store.replica
	err := r.current().update(func(tx *replicaTx) error {
		thief, err1 := tx.find(Query{FromDomain: items[1].From})
		victim, err2 := tx.find(Query{FromDomain: items[0].From})
		return errors.Join(err1, err2, tx.buckets[listedBucket].Put(thief.key, victim.value))
	})
	if err != nil {
		t.Fatal(err)
	}
	s.get(t, Query{FromDomain: items[1].From}, unavailable)
}

// Any name below a wildcard has keys, so a sender could otherwise fill the disk.
func TestUnlistedNamesDisplaceOnlyEachOther(t *testing.T) {
	s := newAgentFollowingFeed(t)
	g := s.store.replica.current()
	fill := func(tx *replicaTx) error { return tx.buckets[requestedBucket].SetSequence(maxRequestedSets) }
	if err := g.update(fill); err != nil {
		t.Fatal(err)
	}
	for i := range 200 {
		from := fmt.Sprintf("n%d.platform.example", i)
		s.cluster.SetSigningDomain(from, []string{"platform.example", "mail.platform.example"}[i%2], "one")
		s.activeSelector(t, from)
	}
	if list := g.listQueries(requestedBucket, nil, 1000); len(list) > 50 || !slices.Contains(list, Query{FromDomain: sampleFromDomain}) {
		t.Errorf("%d requested sets remain, want few, including that of %s", len(list), sampleFromDomain)
	}
}
