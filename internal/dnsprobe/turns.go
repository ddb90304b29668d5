package dnsprobe

import (
	"cmp"
	"context"
	"errors"
	"math"
	"net/netip"
	"slices"
	"sync"
	"time"

	"authd/zone"
)

// A server gets at most perSecond questions from this node within any second. More wait, and go one by one, so that
// nobody waits for a second with each question. Each rank has some of the turns. In a rank, the shares take turns, and so do the parties of one share.
const (
	perSecond = 10
	// maxWaiting is how many questions of one rank wait for a server before it is busy. Then only a party that has
	// none there may begin another check, until questions of as many parties wait.
	maxWaiting = 300
	// maxPatience is how long a question waits if a person waits for the answer. A check has up to 25 at a time, and others may have half of the
	// turns.
	maxPatience = 5 * time.Second
)

var errBusy = errors.New("too many other questions wait for this server")

// Rank says whose questions a busy server gets first. Accounts are free, so a rule by tenant alone would be none:
// a domain whose records were found once comes before those that never proved anything.
type Priority uint8

const (
	PriorityProvenInteractive   Priority = iota // a domain whose records were found once, while a person waits for the answer
	PriorityProven                              // the same, while nobody waits
	PriorityUnprovenInteractive                 // a domain that never proved anything, while a person waits
	PriorityUnproven                            // its first check
	PriorityLow                                 // what has time: the rest after a first check, and checks of claims that were checked before
	ranks
)

// shares says whose turn each of ten is. If nobody of that rank waits, somebody else gets the turn (line.spare). So each rank
// has a part that no other can take, and this part binds only while others wait.
var shares = [perSecond]Priority{PriorityProvenInteractive, PriorityUnprovenInteractive, PriorityUnproven, PriorityUnprovenInteractive, PriorityProven, PriorityUnprovenInteractive, PriorityUnproven, PriorityUnprovenInteractive, PriorityProven, PriorityLow}

// Party is for whom a question is asked: a tenant, and the domain that somebody pays a registry for. Both take turns. A
// tenant with a thousand domains gets no more turns than one with a single domain. And somebody with hundreds of
// accounts gets no more turns by proving names that a DNS host gives away, because the host pays for one domain.
type Requester struct {
	// Share is for something that somebody pays for, such as a registered domain. All who proved nothing have the same. However many accounts
	// have a share, they get no more turns than another share.
	Bucket           string
	Tenant           string
	RegisteredDomain zone.Name // empty: nobody has proven which one
}

// Turns has a line for each address. The zero value is ready. Several Probers may share one, so that together they ask no
// server more often than one would.
type RateLimiter struct {
	mu    sync.Mutex // guards what follows, and the lines
	lines map[netip.Addr]*line
}

type line struct {
	asked  [perSecond]time.Time // when the last questions went, in a ring
	next   int                  // the oldest of them
	ranks  [ranks][]*waiting    // in the order in which they came
	count  int
	turned uint64      // how many of them had their turn
	timer  *time.Timer // calls serve
}

// waiting is a question.
type waiting struct {
	party Requester
	turn  chan struct{}
	// share, tenant and paid are the numbers of the last turns that these had; at first, that of the last turn of all.
	share, tenant, paid uint64
}

// before says whether a question's turn is before another's: its party has waited longer since its last turn.
func (w *waiting) before(o *waiting) bool {
	return cmp.Or(cmp.Compare(max(w.tenant, w.paid), max(o.tenant, o.paid)), cmp.Compare(w.tenant, o.tenant)) < 0
}

// wait returns when a question may go to an address. It fails with errBusy if that would take too long.
func (t *RateLimiter) wait(ctx context.Context, to netip.Addr, p Requester, e *QueryBudget) error {
	if err := ctx.Err(); err != nil {
		return err
	}
	t.mu.Lock()
	l := t.lines[to]
	if l == nil {
		if t.lines == nil {
			t.lines = map[netip.Addr]*line{}
		}
		l = &line{timer: time.AfterFunc(time.Second, func() { t.serve(to) })}
		t.lines[to] = l
	}
	if l.count == 0 && l.take(time.Now()) {
		e.joined.Store(true)
		t.mu.Unlock()
		return nil
	}
	turn := l.join(e.rank, p, e.joined.Load())
	l.arm(time.Now())
	t.mu.Unlock()
	if turn == nil {
		e.busy.Store(true)
		return errBusy
	}
	e.joined.Store(true)
	if e.rank == PriorityProvenInteractive || e.rank == PriorityUnprovenInteractive {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, maxPatience)
		defer cancel()
	}
	select {
	case <-turn:
		return nil
	case <-ctx.Done():
		t.mu.Lock()
		defer t.mu.Unlock()
		l.leave(e.rank, turn)
		if cause := context.Cause(ctx); cause == errEffort {
			return cause
		}
		e.busy.Store(true)
		return errBusy
	}
}

// serve gives turns away, and comes again until nobody asked for a second.
func (t *RateLimiter) serve(to netip.Addr) {
	t.mu.Lock()
	defer t.mu.Unlock()
	l, now := t.lines[to], time.Now()
	if l == nil {
		return // the timer was set anew while another call waited for the lock, and that one removed the line
	}
	if whose := shares[l.next]; l.count > 0 && now.Sub(l.last()) >= time.Second/perSecond && l.take(now) {
		close(l.first(whose))
	}
	if l.count == 0 && now.Sub(l.last()) >= time.Second {
		delete(t.lines, to)
		return
	}
	l.arm(now)
}

// last is when the last question went.
func (l *line) last() time.Time { return l.asked[(l.next+perSecond-1)%perSecond] }

// arm makes serve come when the next turn is due, or the line may go.
func (l *line) arm(now time.Time) {
	due := l.last().Add(time.Second)
	if l.count > 0 {
		due = l.last().Add(time.Second / perSecond)
		if free := l.asked[l.next].Add(time.Second); free.After(due) {
			due = free
		}
	}
	l.timer.Reset(due.Sub(now))
}

// take notes a question, if one may go now.
func (l *line) take(now time.Time) bool {
	if now.Sub(l.asked[l.next]) < time.Second {
		return false
	}
	l.asked[l.next] = now
	l.next = (l.next + 1) % perSecond
	return true
}

// join queues a question; nil: too many are there. A check that has begun always goes on.
func (l *line) join(r Priority, p Requester, begun bool) chan struct{} {
	if !begun && l.full(r, p) {
		return nil
	}
	w := &waiting{party: p, turn: make(chan struct{}), tenant: l.turned, paid: l.turned}
	if l.turned > 0 { // whoever comes now goes before the share that had the last turn
		w.share = l.turned - 1
	}
	for _, q := range l.ranks { // a tenant's share changes when it proves a domain
		for _, o := range q {
			if o.party.Tenant == p.Tenant {
				o.party.Bucket = p.Bucket
			}
		}
	}
	l.ranks[r] = append(l.ranks[r], w)
	l.count++
	return w.turn
}

// full says whether a party may begin no check here. If many questions wait, it needs to be a new one.
func (l *line) full(r Priority, p Requester) bool {
	if len(l.ranks[r]) < maxWaiting {
		return false
	}
	shares, tenants, paid := map[string]bool{}, map[string]bool{}, map[zone.Name]bool{}
	for _, w := range l.ranks[r] {
		shares[w.party.Bucket], tenants[w.party.Tenant], paid[w.party.RegisteredDomain] = true, true, true
	}
	if !shares[p.Bucket] {
		return len(shares) >= maxWaiting
	}
	if p.RegisteredDomain != "" && !paid[p.RegisteredDomain] {
		return tenants[p.Tenant] || len(paid) >= maxWaiting
	}
	return tenants[p.Tenant] || len(tenants) >= maxWaiting
}

// first takes the question whose turn it is: one of a rank, or another one if nobody of that rank waits. Shares take turns in both.
func (l *line) first(r Priority) chan struct{} {
	if len(l.ranks[r]) == 0 {
		r = l.spare()
	}
	first := l.ranks[r][0]
	for _, w := range l.ranks[r] {
		if w.share < first.share || w.share == first.share && w.before(first) {
			first = w
		}
	}
	l.leave(r, first.turn)
	l.turned++
	for _, q := range l.ranks {
		for _, w := range q {
			if w.party.Bucket == first.party.Bucket {
				w.share = l.turned
			}
		}
	}
	for _, w := range l.ranks[r] {
		if w.party.Tenant == first.party.Tenant {
			w.tenant = l.turned
		}
		if w.party.RegisteredDomain == first.party.RegisteredDomain {
			w.paid = l.turned
		}
	}
	return first.turn
}

// spare is the rank of the question that gets a turn which its own rank does not need: the highest rank of the share that has waited longest. What
// has time comes last. Otherwise, those whose domains were just found would keep back all who are still new.
func (l *line) spare() Priority {
	next, since := PriorityLow, uint64(math.MaxUint64)
	for r := range PriorityLow {
		for _, w := range l.ranks[r] {
			if w.share < since {
				next, since = r, w.share
			}
		}
	}
	return next
}

// leave takes a question out of its line.
func (l *line) leave(r Priority, turn chan struct{}) {
	if i := slices.IndexFunc(l.ranks[r], func(w *waiting) bool { return w.turn == turn }); i >= 0 {
		l.ranks[r] = slices.Delete(l.ranks[r], i, i+1)
		l.count--
	}
}
