package setup

import (
	"sync"
	"time"

	"authd/cluster/state"
	"authd/zone"
)

// A pageTracker limits how often each domain's setup page can cause work on one node.
type pageTracker struct {
	mu           sync.Mutex // guards lastActionAt
	lastActionAt map[pageAction]time.Time
}

// A pageAction identifies a rate-limited action on one domain's setup page.
type pageAction struct {
	domain state.ID
	kind   uint8
	mode   zone.Mode // only for actionOpen, because each mode has its own records
}

const (
	actionOpen       uint8 = iota // load the page, which causes a check
	actionCheck                   // check the DNS now
	actionChangeMode              // switch between delegated and CNAME mode
)

const maxPageTrackerEntries = 10_000

// allow reports whether at least interval has passed since the last such action. If so, it records
// the action.
func (t *pageTracker) allow(key pageAction, interval time.Duration, now time.Time) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.lastActionAt == nil {
		t.lastActionAt = map[pageAction]time.Time{}
	}
	if last, ok := t.lastActionAt[key]; ok && now.Sub(last) < interval && !now.Before(last) {
		return false
	}
	if _, ok := t.lastActionAt[key]; !ok {
		evictIfFull(t.lastActionAt, func(t time.Time) bool { return now.Sub(t) >= time.Minute })
	}
	t.lastActionAt[key] = now
	return true
}

// evictIfFull makes room for a new entry if m has maxPageTrackerEntries. It deletes expired entries
// first, and then arbitrary ones.
func evictIfFull[K comparable, V any](m map[K]V, isExpired func(V) bool) {
	if len(m) < maxPageTrackerEntries {
		return
	}
	for k, v := range m {
		if isExpired(v) {
			delete(m, k)
		}
	}
	for k := range m {
		if len(m) < maxPageTrackerEntries {
			return
		}
		delete(m, k)
	}
}
