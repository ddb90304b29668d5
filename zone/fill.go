package zone

import (
	"runtime"
	"slices"
	"sync"
)

// Fill is Put("", b) for every branch of a list, on all cores where nothing is in
// the tree yet: a million branches at the start of a node.
func (e *Editor) BulkLoad(list []Answers) {
	numWorkers := runtime.GOMAXPROCS(0)
	if len(list) < 1000*numWorkers || !e.isEmpty() {
		for _, b := range list {
			e.Put("", b)
		}
		return
	}
	e.bulkLoadParallel(numWorkers, list)
}

// fillOn fills an editor without shards on some cores.
func (e *Editor) bulkLoadParallel(numWorkers int, list []Answers) {
	workers := make([]*bulkLoadWorker, numWorkers)
	var wg sync.WaitGroup
	for i := range workers {
		c := &sharedTables{pools: e.shared.pools, platforms: e.shared.platforms}
		w := &bulkLoadWorker{Editor: Editor{index: e.index, shared: c, entDeltas: make(map[Name]int32)}, shardStart: make([]int32, shardCount+1)}
		workers[i] = w
		chunk := list[len(list)*i/numWorkers : len(list)*(i+1)/numWorkers]
		wg.Go(func() { w.collect(chunk) })
	}
	wg.Wait()
	for _, w := range workers {
		for k := range w.shared.hashedDepths {
			e.shared.anchorDepths[k] |= w.shared.anchorDepths[k]
			e.shared.hashedDepths[k] |= w.shared.hashedDepths[k]
		}
		for n, delta := range w.entDeltas {
			e.entDeltas[n] += delta
		}
	}
	shards := make([]*shard, shardCount)
	for i := range numWorkers {
		from, to := shardCount*i/numWorkers, shardCount*(i+1)/numWorkers
		wg.Go(func() { buildShards(workers, shards, from, to) })
	}
	wg.Wait()
	for i, s := range shards {
		if s != nil {
			e.shards[i] = s
		}
	}
}

// blank says whether neither the tree nor the editor has a shard.
func (e *Editor) isEmpty() bool {
	if len(e.shards) > 0 {
		return false
	}
	for i := range e.index.shards {
		if e.index.shards[i].Load() != nil {
			return false
		}
	}
	return true
}

// fill is what one core makes of its part of the branches: an editor that is
// never committed, and the slots in order of their shards.
type bulkLoadWorker struct {
	Editor
	slots      []indexSlot
	shardStart []int32 // where a shard's slots begin; one more at the end
}

func (w *bulkLoadWorker) collect(list []Answers) {
	unsorted := make([]indexSlot, 0, len(list)+len(list)/2)
	for _, b := range list {
		anchors := b.servedAnchors()
		for _, key := range w.indexKeys(anchors) {
			unsorted = append(unsorted, indexSlot{key, b})
			w.shardStart[shardIndex(key)+1]++
		}
		w.adjustENTCounts(b, 1)
	}
	for i := range shardCount {
		w.shardStart[i+1] += w.shardStart[i]
	}
	next := slices.Clone(w.shardStart)
	w.slots = make([]indexSlot, len(unsorted))
	for _, s := range unsorted {
		i := shardIndex(s.hash)
		w.slots[next[i]] = s
		next[i]++
	}
}

// build makes the shards of a range of what all cores collected, as full as
// single inserts leave them on average.
func buildShards(workers []*bulkLoadWorker, shards []*shard, from, to int) {
	for i := from; i < to; i++ {
		used := 0
		for _, w := range workers {
			used += int(w.shardStart[i+1] - w.shardStart[i])
		}
		if used == 0 {
			continue
		}
		s := &shard{slots: make([]indexSlot, max(minShardSlots, used*3/2+1))}
		for _, w := range workers {
			for _, entry := range w.slots[w.shardStart[i]:w.shardStart[i+1]] {
				s.insert(entry.hash, entry.answers)
			}
		}
		shards[i] = s
	}
}
