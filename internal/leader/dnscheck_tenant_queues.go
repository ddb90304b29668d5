package leader

import "container/heap"

// tenantCheckQueues holds the domains that are waiting for a check. Each tenant has its own queue,
// and the tenants are served in round-robin order. Thousands of claims in hundreds of accounts thus
// delay another tenant's check by at most one check per account. The zero value is ready to use.
type tenantCheckQueues struct {
	byTenant          map[string]*tenantCheckQueue
	tenantsByNextTurn indexedHeap[*tenantCheckQueue]
	numPopped         uint64 // checks started so far
}

// A tenantCheckQueue holds the scheduled checks of one tenant.
type tenantCheckQueue struct {
	tenant     string
	checks     indexedHeap[*checkScheduleEntry] // never empty
	lastPopAt  int64                            // when the tenant's last check started
	lastPopSeq uint64                           // numPopped at that time, to break ties
	heapIndex  int                              // index in tenantCheckQueues.tenantsByNextTurn
}

// nextTurnAt returns the time at which the tenant is next served.
func (tq *tenantCheckQueue) nextTurnAt() int64 { return max(tq.checks[0].nextCheckAt, tq.lastPopAt) }

// schedule adds e to its tenant's queue, or moves it, so that it is due at the given time.
func (q *tenantCheckQueues) schedule(e *checkScheduleEntry, at int64) {
	e.nextCheckAt = at
	tq := q.byTenant[e.tenant]
	if tq == nil {
		if q.byTenant == nil {
			q.byTenant = make(map[string]*tenantCheckQueue)
		}
		tq = &tenantCheckQueue{tenant: e.tenant}
		q.byTenant[e.tenant] = tq
		heap.Push(&tq.checks, e)
		heap.Push(&q.tenantsByNextTurn, tq)
		return
	}
	if e.heapIndex >= 0 {
		heap.Fix(&tq.checks, e.heapIndex)
	} else {
		heap.Push(&tq.checks, e)
	}
	heap.Fix(&q.tenantsByNextTurn, tq.heapIndex)
}

// pop removes and returns the next entry to check, or returns nil if none is due.
func (q *tenantCheckQueues) pop(now int64) *checkScheduleEntry {
	if len(q.tenantsByNextTurn) == 0 || q.tenantsByNextTurn[0].nextTurnAt() > now {
		return nil
	}
	tq := q.tenantsByNextTurn[0]
	e := heap.Pop(&tq.checks).(*checkScheduleEntry)
	q.numPopped++
	tq.lastPopAt, tq.lastPopSeq = now, q.numPopped
	if len(tq.checks) > 0 {
		heap.Fix(&q.tenantsByNextTurn, 0)
	} else {
		heap.Pop(&q.tenantsByNextTurn)
		delete(q.byTenant, tq.tenant)
	}
	return e
}

// remove removes e from its tenant's queue.
func (q *tenantCheckQueues) remove(e *checkScheduleEntry) {
	tq := q.byTenant[e.tenant]
	heap.Remove(&tq.checks, e.heapIndex)
	if len(tq.checks) > 0 {
		heap.Fix(&q.tenantsByNextTurn, tq.heapIndex)
	} else {
		heap.Remove(&q.tenantsByNextTurn, tq.heapIndex)
		delete(q.byTenant, tq.tenant)
	}
}

// less orders entries by due time.
func (e *checkScheduleEntry) less(other *checkScheduleEntry) bool {
	return e.nextCheckAt < other.nextCheckAt
}
func (e *checkScheduleEntry) setHeapIndex(heapIndex int) { e.heapIndex = heapIndex }

// less orders tenants by when they are next served. Ties go to the tenant that was served least
// recently.
func (tq *tenantCheckQueue) less(other *tenantCheckQueue) bool {
	if a, b := tq.nextTurnAt(), other.nextTurnAt(); a != b {
		return a < b
	}
	return tq.lastPopSeq < other.lastPopSeq
}
func (tq *tenantCheckQueue) setHeapIndex(heapIndex int) { tq.heapIndex = heapIndex }

// A heapItem is an element of an indexedHeap. It is told its index, which is -1 once it has been
// removed.
type heapItem[T any] interface {
	less(T) bool
	setHeapIndex(heapIndex int)
}

var (
	_ heapItem[*checkScheduleEntry] = (*checkScheduleEntry)(nil)
	_ heapItem[*tenantCheckQueue]   = (*tenantCheckQueue)(nil)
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
