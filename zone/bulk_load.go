package zone

import (
	"runtime"
	"slices"
	"sync"
)

// BulkLoad is equivalent to calling Put("", b) for each b in list. If the index is empty and the
// list is long, it uses all CPUs, which matters when a node starts with a million domains.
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

// bulkLoadParallel loads list into an empty editor using numWorkers goroutines.
func (e *Editor) bulkLoadParallel(numWorkers int, list []Answers) {
	workers := make([]*bulkLoadWorker, numWorkers)
	var wg sync.WaitGroup
	for i := range workers {
		c := &sharedTables{poolsByNumber: e.shared.poolsByNumber, platforms: e.shared.platforms}
		w := &bulkLoadWorker{Editor: *e.index.Edit(), firstSlotByShard: make([]int32, shardCount+1)}
		w.shared = c
		workers[i] = w
		chunk := list[len(list)*i/numWorkers : len(list)*(i+1)/numWorkers]
		wg.Go(func() { w.collectSlots(chunk) })
	}
	wg.Wait()
	for _, w := range workers {
		for k := range w.shared.hashedDepths {
			e.shared.anchorDepths[k] |= w.shared.anchorDepths[k]
			e.shared.hashedDepths[k] |= w.shared.hashedDepths[k]
		}
		for n, delta := range w.entCountDeltas {
			e.entCountDeltas[n] += delta
		}
	}
	shards := make([]*indexShard, shardCount)
	for i := range numWorkers {
		from := shardCount * i / numWorkers
		to := shardCount * (i + 1) / numWorkers
		wg.Go(func() { buildShards(workers, shards, from, to) })
	}
	wg.Wait()
	for i, s := range shards {
		if s != nil {
			e.modifiedShards[i] = s
		}
	}
}

// isEmpty reports whether neither the index nor the editor has any shard.
func (e *Editor) isEmpty() bool {
	if len(e.modifiedShards) > 0 {
		return false
	}
	for i := range e.index.shards {
		if e.index.shards[i].Load() != nil {
			return false
		}
	}
	return true
}

// A bulkLoadWorker prepares the index slots for one chunk of a bulk load, grouped by shard. Its
// Editor only collects depths and ENT counts and is never committed.
type bulkLoadWorker struct {
	Editor
	slots            []indexSlot
	firstSlotByShard []int32 // index of each shard's first slot, followed by len(slots)
}

func (w *bulkLoadWorker) collectSlots(list []Answers) {
	unsorted := make([]indexSlot, 0, len(list)+len(list)/2)
	for _, b := range list {
		anchors := b.servedAnchors()
		for _, key := range w.registerAnchorKeys(anchors) {
			unsorted = append(unsorted, indexSlot{key, b})
			w.firstSlotByShard[shardIndex(key)+1]++
		}
		w.adjustENTCounts(b, 1)
	}
	for i := range shardCount {
		w.firstSlotByShard[i+1] += w.firstSlotByShard[i]
	}
	next := slices.Clone(w.firstSlotByShard)
	w.slots = make([]indexSlot, len(unsorted))
	for _, s := range unsorted {
		i := shardIndex(s.hash)
		w.slots[next[i]] = s
		next[i]++
	}
}

// buildShards builds shards[from:to] from the slots that the workers collected. It sizes each shard
// to the average load factor that individual inserts would produce.
func buildShards(workers []*bulkLoadWorker, shards []*indexShard, from, to int) {
	for i := from; i < to; i++ {
		used := 0
		for _, w := range workers {
			used += int(w.firstSlotByShard[i+1] - w.firstSlotByShard[i])
		}
		if used == 0 {
			continue
		}
		s := &indexShard{slots: make([]indexSlot, max(minShardSlots, used*3/2+1))}
		for _, w := range workers {
			for _, entry := range w.slots[w.firstSlotByShard[i]:w.firstSlotByShard[i+1]] {
				s.insert(entry.hash, entry.answers)
			}
		}
		shards[i] = s
	}
}
