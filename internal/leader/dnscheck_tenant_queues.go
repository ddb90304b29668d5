package leader

import "container/heap"

// tenantQueues holds the domains that are waiting for a check. Each tenant has its own queue, and
// the tenants are served in round-robin order. Thousands of claims in hundreds of accounts thus
// delay another tenant's check by at most one check per account. The zero value is ready to use.
type tenantQueues struct {
	byTenant  map[string]*tenantQueue
	order     indexedHeap[*tenantQueue]
	numPopped uint64 // checks started so far
}

// A tenantQueue holds the scheduled checks of one tenant.
type tenantQueue struct {
	tenant     string
	checks     indexedHeap[*scheduleEntry] // never empty
	lastPopAt  int64                       // when the tenant's last check started
	lastPopSeq uint64                      // numPopped at that time, to break ties
	heapIndex  int                         // index in tenantQueues.order
}

// nextAt returns the time at which the tenant is next served.
func (tq *tenantQueue) nextAt() int64 { return max(tq.checks[0].nextAt, tq.lastPopAt) }

// schedule adds e to its tenant's queue, or moves it, so that it is due at the given time.
func (q *tenantQueues) schedule(e *scheduleEntry, at int64) {
	e.nextAt = at
	tq := q.byTenant[e.tenant]
	if tq == nil {
		if q.byTenant == nil {
			q.byTenant = make(map[string]*tenantQueue)
		}
		tq = &tenantQueue{tenant: e.tenant}
		q.byTenant[e.tenant] = tq
		heap.Push(&tq.checks, e)
		heap.Push(&q.order, tq)
		return
	}
	if e.heapIndex >= 0 {
		heap.Fix(&tq.checks, e.heapIndex)
	} else {
		heap.Push(&tq.checks, e)
	}
	heap.Fix(&q.order, tq.heapIndex)
}

// pop removes and returns the next entry to check, or returns nil if none is due.
func (q *tenantQueues) pop(now int64) *scheduleEntry {
	if len(q.order) == 0 || q.order[0].nextAt() > now {
		return nil
	}
	tq := q.order[0]
	e := heap.Pop(&tq.checks).(*scheduleEntry)
	q.numPopped++
	tq.lastPopAt, tq.lastPopSeq = now, q.numPopped
	if len(tq.checks) > 0 {
		heap.Fix(&q.order, 0)
	} else {
		heap.Pop(&q.order)
		delete(q.byTenant, tq.tenant)
	}
	return e
}

// remove removes e from its tenant's queue.
func (q *tenantQueues) remove(e *scheduleEntry) {
	tq := q.byTenant[e.tenant]
	heap.Remove(&tq.checks, e.heapIndex)
	if len(tq.checks) > 0 {
		heap.Fix(&q.order, tq.heapIndex)
	} else {
		heap.Remove(&q.order, tq.heapIndex)
		delete(q.byTenant, tq.tenant)
	}
}

// less orders entries by due time.
func (e *scheduleEntry) less(other *scheduleEntry) bool { return e.nextAt < other.nextAt }
func (e *scheduleEntry) setHeapIndex(heapIndex int)     { e.heapIndex = heapIndex }

// less orders tenants by when they are next served. Ties go to the tenant that was served least
// recently.
func (tq *tenantQueue) less(other *tenantQueue) bool {
	if a, b := tq.nextAt(), other.nextAt(); a != b {
		return a < b
	}
	return tq.lastPopSeq < other.lastPopSeq
}
func (tq *tenantQueue) setHeapIndex(heapIndex int) { tq.heapIndex = heapIndex }

// A heapItem is an element of an indexedHeap. It is told its index, which is -1 once it has been
// removed.
type heapItem[T any] interface {
	less(T) bool
	setHeapIndex(heapIndex int)
}

var (
	_ heapItem[*scheduleEntry] = (*scheduleEntry)(nil)
	_ heapItem[*tenantQueue]   = (*tenantQueue)(nil)
)

// An indexedHeap implements heap.Interface for items that track their own index.
type indexedHeap[T heapItem[T]] []T

func (h indexedHeap[T]) Len() int { return len(h) }

// Less implements sort.Interface.
func (h indexedHeap[T]) Less(i, j int) bool { return h[i].less(h[j]) }
func (h indexedHeap[T]) Swap(i, j int) {
	h[i], h[j] = h[j], h[i]
	h[i].setHeapIndex(i)
	h[j].setHeapIndex(j)
}
func (h *indexedHeap[T]) Push(x any) {
	x.(T).setHeapIndex(len(*h))
	*h = append(*h, x.(T))
}
func (h *indexedHeap[T]) Pop() any {
	last := len(*h) - 1
	x := (*h)[last]
	x.setHeapIndex(-1)
	clear((*h)[last:])
	*h = (*h)[:last]
	return x
}
