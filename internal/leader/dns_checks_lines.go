package leader

import "container/heap"

// lines are the domains that wait for their checks. Each tenant has a line of its own, and tenants take turns. So
// thousands of claims in hundreds of accounts delay nobody else's check by more than one turn of each account.
// The zero value is ready.
type lines struct {
	of    map[string]*line // by tenant
	order inOrder[*line]
	taken uint64 // how many checks were begun
}

type line struct {
	tenant string
	checks inOrder[*watched] // never empty
	turn   int64             // when the tenant's last check began
	last   uint64            // and which one of all that was
	place  int               // in order
}

// next is when it is the tenant's turn.
func (l *line) next() int64 { return max(l.checks[0].next, l.turn) }

// put has a domain checked from a time on.
func (q *lines) put(w *watched, next int64) {
	w.next = next
	l := q.of[w.tenant]
	if l == nil {
		if q.of == nil {
			q.of = make(map[string]*line)
		}
		l = &line{tenant: w.tenant}
		q.of[w.tenant] = l
		heap.Push(&l.checks, w)
		heap.Push(&q.order, l)
		return
	}
	if w.place >= 0 {
		heap.Fix(&l.checks, w.place)
	} else {
		heap.Push(&l.checks, w)
	}
	heap.Fix(&q.order, l.place)
}

// take takes the domain whose turn it is; nil: none is due.
func (q *lines) take(now int64) *watched {
	if len(q.order) == 0 || q.order[0].next() > now {
		return nil
	}
	l := q.order[0]
	w := heap.Pop(&l.checks).(*watched)
	q.taken++
	l.turn, l.last = now, q.taken
	if len(l.checks) > 0 {
		heap.Fix(&q.order, 0)
	} else {
		heap.Pop(&q.order)
		delete(q.of, l.tenant)
	}
	return w
}

// remove takes a domain out of its line.
func (q *lines) remove(w *watched) {
	l := q.of[w.tenant]
	heap.Remove(&l.checks, w.place)
	if len(l.checks) > 0 {
		heap.Fix(&q.order, l.place)
	} else {
		heap.Remove(&q.order, l.place)
		delete(q.of, l.tenant)
	}
}

// before: the earliest check comes first.
func (w *watched) before(o *watched) bool { return w.next < o.next }
func (w *watched) moved(place int)        { w.place = place }

// before: the tenant comes first whose turn is next. Of several, it is the one that has waited longest.
func (l *line) before(o *line) bool {
	if a, b := l.next(), o.next(); a != b {
		return a < b
	}
	return l.last < o.last
}
func (l *line) moved(place int) { l.place = place }

// placed is an item of a heap. It knows its place; -1: it is not in the heap.
type placed[T any] interface {
	before(T) bool
	moved(place int)
}

var (
	_ placed[*watched] = (*watched)(nil)
	_ placed[*line]    = (*line)(nil)
)

// inOrder is a heap.
type inOrder[T placed[T]] []T

func (h inOrder[T]) Len() int { return len(h) }

// Less implements sort.Interface.
func (h inOrder[T]) Less(i, j int) bool { return h[i].before(h[j]) }
func (h inOrder[T]) Swap(i, j int) {
	h[i], h[j] = h[j], h[i]
	h[i].moved(i)
	h[j].moved(j)
}
func (h *inOrder[T]) Push(x any) {
	x.(T).moved(len(*h))
	*h = append(*h, x.(T))
}
func (h *inOrder[T]) Pop() any {
	last := len(*h) - 1
	x := (*h)[last]
	x.moved(-1)
	clear((*h)[last:])
	*h = (*h)[:last]
	return x
}
