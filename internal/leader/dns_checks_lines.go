package leader

import "container/heap"

// lines are the domains that wait for their checks. Each tenant has a line of its own, and tenants take turns. So
// thousands of claims in hundreds of accounts delay nobody else's check by more than one turn of each account.
// The zero value is ready.
type tenantQueues struct {
	byTenant  map[string]*tenantQueue // by tenant
	order     indexedHeap[*tenantQueue]
	numPopped uint64 // how many checks were begun
}

type tenantQueue struct {
	tenant     string
	checks     indexedHeap[*scheduleEntry] // never empty
	lastPopAt  int64                       // when the tenant's last check began
	lastPopSeq uint64                      // and which one of all that was
	heapIndex  int                         // in order
}

// next is when it is the tenant's turn.
func (tq *tenantQueue) nextAt() int64 { return max(tq.checks[0].nextAt, tq.lastPopAt) }

// put has a domain checked from a time on.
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

// take takes the domain whose turn it is; nil: none is due.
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

// remove takes a domain out of its line.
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

// before: the earliest check comes first.
func (e *scheduleEntry) less(other *scheduleEntry) bool { return e.nextAt < other.nextAt }
func (e *scheduleEntry) setHeapIndex(heapIndex int)     { e.heapIndex = heapIndex }

// before: the tenant comes first whose turn is next. Of several, it is the one that has waited longest.
func (tq *tenantQueue) less(other *tenantQueue) bool {
	if a, b := tq.nextAt(), other.nextAt(); a != b {
		return a < b
	}
	return tq.lastPopSeq < other.lastPopSeq
}
func (tq *tenantQueue) setHeapIndex(heapIndex int) { tq.heapIndex = heapIndex }

// placed is an item of a heap. It knows its place; -1: it is not in the heap.
type heapItem[T any] interface {
	less(T) bool
	setHeapIndex(heapIndex int)
}

var (
	_ heapItem[*scheduleEntry] = (*scheduleEntry)(nil)
	_ heapItem[*tenantQueue]   = (*tenantQueue)(nil)
)

// inOrder is a heap.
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
